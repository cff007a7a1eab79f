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


@dataclass(frozen=True)
class Work:
    """Something to do for each of a few items.

    The program `visit KEY` lets a scenario count, hold and fail an item from outside, on whichever machine it runs.
    """

    count: int = choice(1, 2, 3, 3, 4, rate=0.95)
    names: str = choice("plain", "odd", "odd", "duplicate", rate=0.4)
    folder: str = choice("here", *list(FOLDERS)[1:], rate=0.5)
    checkpoint: bool = flag(0.6)
    visits: bool = flag(0.8)
    failure: str = choice("", "busy", "busy", "bad input", rate=0.35)
    """Of the second item. `busy` fails before it has done anything, and is over by the second round. `bad input` fails
    after its work, each time."""
    edition: str = "first"
    """Not drawn: a morning may use a `draft` before it, or an `edited` one afterwards."""

    def list_items(self, disk: Path) -> list[str]:
        folders = [folder.format(disk=disk) for folder in FOLDERS[self.folder]]
        if len(folders) > 1:
            return [folder + NAMES[self.names][0] for folder in folders[: self.count]]
        return [folders[0] + name for name in NAMES[self.names][: self.count]]

    def list_inputs(self, disk: Path) -> dict[str, str]:
        inputs = {item: f"{9 - index}\n{index}\n" for index, item in enumerate(self.list_items(disk))}
        if self.failure == "bad input":
            inputs[self.list_items(disk)[self.failing_index]] = "bad\n1\n"
        return inputs

    def fill_edition(self, code: str) -> str:
        """The numbers differ in length, or Python might keep its .pyc."""
        number = "300" if self.edition == "edited" else "2"
        return code.replace("EDITION", number) + "\n"

    @property
    def failing_index(self) -> int:
        return min(1, self.count - 1)

    @property
    def has_duplicates(self) -> bool:
        return len(set(self.list_items(Path("/")))) < self.count


@dataclass(frozen=True)
class Body:
    """What is done for an item."""

    text: str
    outputs: tuple[str, ...] = ()
    """The patterns of the files that it writes."""
    writes: str = "nothing"
    """`nothing`, `own` files for each item, its `input`, a `common` file, a common `log`, or `undeclared` files."""
    reads_item: bool = True

    @property
    def may_repeat(self) -> bool:
        """Whether doing it twice for an item leaves the same files as once."""
        return self.writes not in ("input", "log")
