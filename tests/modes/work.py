"""What commands and maps have in common: their items, the files that these name, and how an item fails."""

from dataclasses import dataclass
from pathlib import Path

from tests.modes.choices import choice, flag

NAMES = {
    "plain": ("a.txt", "b.txt", "c.txt", "d.txt", "e.txt"),
    "odd": ("a b.txt", "it's.txt", "é$x.y.txt", 'q"(1).txt', "e;f.txt"),
    "duplicate": ("a.txt", "b.txt", "a.txt", "a.txt", "e.txt"),
}
FOLDERS = {
    "here": ("",),
    "below": ("data/",),
    "dot": ("./",),
    "absolute": ("{disk}/project/",),
    "absolute elsewhere": ("{disk}/elsewhere/",),
    "above": ("../elsewhere/",),
    "one name": ("{disk}/elsewhere/", "{disk}/elsewhere/more/", "", "data/", "data/more/"),
}
"""The directories of the items in turn. With several, all items have the same name."""
KIB, MIB = 1 << 10, 1 << 20
THRESHOLDS = (8 * KIB, 16 * KIB, 64 * KIB, 128 * KIB, MIB, 4 * MIB, 8 * MIB, 16 * MIB, 32 * MIB, 64 * MIB)
"""The sizes at which zlb changes how it reads, sends or stores a file or an output."""
SIZES = tuple(threshold + step for threshold in THRESHOLDS for step in (-1, 0, 1))
INPUT_BYTES_MAX = 130 * MIB
"""Of all items together. The machines' disks are in memory."""
TIMEOUT_S = 6
ANY_MACHINE = "absent|laptop|Desk1|desk2|desk3"
"""Alternative labels, of which each machine has one."""


@dataclass(frozen=True)
class Work:
    """Something to do for each item.

    The program `visit KEY` lets a scenario count, hold and fail an item from outside, on whichever machine it runs.
    """

    count: int = choice(1, 2, 2, 3, 3, 3, 4, 4, 7, 7, 12, 40, 200, rate=0.95)
    names: str = choice("plain", "odd", "odd", "duplicate", rate=0.4)
    folder: str = choice("here", *list(FOLDERS)[1:], rate=0.5)
    checkpoint: bool = flag(0.6)
    visits: bool = flag(0.8)
    failure: str = choice("", "busy", "busy", "bad input", "bad input", "timeout", rate=0.3)
    """Of the second item. `busy` fails before it has done anything, and is over by the second round. `bad input` fails
    after its work, each time. `timeout` is like `busy`, but the item hangs until its time limit."""
    size: int = choice(0, *SIZES, rate=0.08)
    """Of each input in bytes, if that is more than two short lines."""
    has_equal_inputs: bool = flag(0.15)
    is_reversed: bool = flag(0.6)
    """Whether the first items that run at the same time end in reverse order."""
    remarks: bool = flag(0.5)
    """Whether each item prints a line on stderr."""
    has_labels: bool = flag(0.12)
    """Whether it asks for `ANY_MACHINE`."""
    edition: str = "first"
    """Not drawn: a morning may use a `draft` before it, or an `edited` or `rewritten` one afterwards."""
    if_changed: str = ""
    """Not drawn: the morning sets it."""
    keeper: str = ""
    """Not drawn: the machine that is to keep the job."""
    standby: bool = False
    engine: str = ""
    """Not drawn: the mode sets these two."""

    has_project = False
    outside = ""
    own_path = ""
    shared_use = ""
    package = ""
    forgets_include = False

    def suits_release_0_7(self) -> bool:
        """Whether that release has all of its options."""
        return not self.has_labels

    def suits_release_0_6(self) -> bool:
        return True

    @property
    def sends_items(self) -> bool:
        return self.declares_files

    @property
    def output_patterns(self) -> tuple[str, ...]:
        """Those that zlb is told."""
        return self.body.outputs

    def list_variables(self) -> dict[str, str]:
        """Return what the user exports for it."""
        return {}

    def list_outside_files(self) -> dict[str, str]:
        """Return those of the directory `raw`."""
        return {}

    def make_outside_step(self) -> str:
        """Return the code that uses that directory."""
        return ""

    def make_set_up(self) -> str:
        """Return a shell line that creates what `list_files` cannot describe."""
        return ""

    def make_entry_step(self, key: str) -> str:
        """Return a shell line that follows the body, for the item whose key is this shell word."""
        return ""

    def list_items(self, disk: Path) -> list[str]:
        folders = [folder.format(disk=disk) for folder in FOLDERS[self.folder]]
        numbers = range(len(NAMES[self.names]), self.count)
        if len(folders) > 1:
            folders += [f"data/{number}/" for number in numbers]
            return [folder + NAMES[self.names][0] for folder in folders[: self.count]]
        names = [*NAMES[self.names], *(f"n{number}.txt" for number in numbers)]
        return [folders[0] + name for name in names[: self.count]]

    def list_inputs(self, disk: Path) -> dict[str, str]:
        """Return how each input begins. A third line brings it to `size`."""
        inputs = {item: f"{9 - index}\n{index}\n" for index, item in enumerate(self.list_items(disk))}
        if self.has_equal_inputs:
            inputs = dict.fromkeys(inputs, "9\n0\n")
        if self.failure == "bad input":
            inputs[self.list_items(disk)[self.failing_index]] = "bad\n1\n"
        return inputs

    def list_due_messages(self, disk: Path) -> tuple[str, ...]:
        """Return the patterns of what zlb says because of its options, or of an edit that it makes."""
        return ()

    def list_needed_programs(self) -> list[str]:
        """Return those that a minimal system may lack."""
        return []

    def is_valid(self) -> bool:
        if (self.size or self.has_equal_inputs) and not self.body.reads_item:
            return False
        if self.size * self.count > INPUT_BYTES_MAX:
            return False
        if self.size >= THRESHOLDS[-1] - 1 and self.body.writes == "input":
            return False  # such inputs are read-only
        if self.failure == "timeout" and (self.size or self.is_reversed or self._has_equal_keys()):
            return False  # only one item is to be slow
        if self.is_reversed and (self.count == 1 or self._has_equal_keys()):
            return False
        if self.edits_one_copy_twice and (self.size or self.failure or self.halt or self.remarks):
            return False  # the outcome would depend on which version each item gets
        return self.visits or not (self.is_reversed or self.failure in ("busy", "timeout"))

    def _has_equal_keys(self) -> bool:
        return self.count > 1 and self.make_key(0) == self.make_key(min(2, self.count - 1))

    def fill_edition(self, code: str) -> str:
        """The numbers differ in length, or Python might keep its .pyc."""
        number = "300" if self.edition == "edited" else "2"
        return code.replace("EDITION", number) + "\n"

    @property
    def failing_index(self) -> int:
        return min(1, self.count - 1)

    @property
    def has_duplicates(self) -> bool:
        return self.names == "duplicate" and self.count > 2 and self.folder != "one name"

    @property
    def edits_one_copy_twice(self) -> bool:
        return self.has_duplicates and self.body.writes == "input" and self.declares_files

    @property
    def depends_on_order(self) -> bool:
        """Whether its items would race if several ran at once."""
        writes = self.body.writes
        if writes == "log":
            return bool(self.size) and not self.declares_files  # a long line takes several writes
        if writes == "undeclared":
            return self.body.reads_item and not self.declares_files
        return writes == "common" or (self.has_duplicates and writes != "nothing")


@dataclass(frozen=True)
class Body:
    """What is done for an item."""

    text: str
    outputs: tuple[str, ...] = ()
    """The patterns of the files that it writes."""
    writes: str = "nothing"
    """`nothing`, `own` files for each item, its `input`, a `common` file, a common `log`, `undeclared` files, or
    files `elsewhere` by an absolute path."""
    reads_item: bool = True

    @property
    def may_repeat(self) -> bool:
        """Whether doing it twice for an item leaves the same files as once."""
        return self.writes not in ("input", "log")
