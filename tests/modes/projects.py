"""Commands and maps that take their project along, for `bin/compare projects`.

Besides its usual work, each item may change the entries in a directory of its own, `own/KEY.d`, and use a
directory outside the project. `DISK` stands for the project's parent.
"""

import shlex
from dataclasses import dataclass
from pathlib import Path

from tests.modes import commands, maps
from tests.modes.choices import choice, flag
from tests.modes.commands import Commands
from tests.modes.maps import Map
from tests.modes.private_packages import PACKAGES
from tests.modes.surroundings import (
    OWN_PATH_IN_PYTHON,
    OWN_PATHS,
    RAW_FILES,
    SHARED_USES,
    SPELLINGS,
    TAKING_USES,
    USES,
)
from tests.modes.work import Body

ENTRIES = (
    "mkdir dir empty; echo text > file; echo inner > dir/inner; ln -s file link; echo 'echo tool' > tool;"
    " chmod 750 tool; touch -d @1000000000 file"
)
"""Fills an item's directory."""
CHANGES = {
    "inspect": "cat link; ./tool; stat -c '%n %F %a' *; stat -c %Y file",
    "delete": "rm -f file",
    "delete directory": "rm -rf dir empty link",
    "compress": "[ ! -e file ] || gzip -nf file",
    "rename directory": "if [ -e dir/inner ]; then rm -rf moved; mv dir moved; fi; rm -rf dir",
    "file to directory": "rm -rf file; mkdir file; echo new > file/inner",
    "directory to file": "rm -rf dir; echo new > dir",
    "link": "ln -sfn dir link; ln -sfn nowhere dangling",
    "write through link": "echo new > link",
    "empty directory": "mkdir -p new/empty",
    "mode": "chmod +x file; chmod -x tool",
}
"""Each can be repeated, also after a part of it has been delivered, provided that new files arrive before deletions."""
LIST_ENTRIES = "find own -printf '%p %y %m %l\\n' | sort"
CHECK_COPY = f"printenv IN_PLACE > /dev/null || {LIST_ENTRIES} | diff - entries"
"""Prints what earlier items have left in this copy. The oracle has no copies, and sets that variable."""
IGNORED = {"inputs": "*.txt", "outputs": "out/\n*.out"}
INSIDE = ("here", "below", "dot", "absolute")


def _select_bodies(bodies: dict[str, Body]) -> dict[str, Body]:
    return {name: body for name, body in bodies.items() if body.reads_item and body.writes != "undeclared"}


COMMAND_BODIES = _select_bodies(commands.BODIES) | {
    **commands.PIPE_BODIES,
    "consume": Body("gzip -n {}", ("{}.gz",), "input"),
    "absolute output": Body("sort {} > DISK/project/{#}.out", ("{#}.out",), "own"),
}
MAP_BODIES = _select_bodies(maps.BODIES) | {
    "consume": Body('value = path.rename(f"{path}.done").name', ("**/*.done",), "input"),
}


@dataclass(frozen=True)
class InProject:
    """The choices that a project adds to either kind of work."""

    copy: str = choice("overlay", "portable", rate=0.5)
    root: str = choice(".", "..", rate=0.25)
    by_variable: bool = flag(0.25)
    """Whether `ZLB_PROJECT` switches it on."""
    ignores: str = choice("", *IGNORED, rate=0.3)
    """Ignored inputs are sent item by item."""
    entry_change: str = choice("", *CHANGES, rate=0.85)
    checks_copy: bool = flag(0.7)
    dies_in_delivery: bool = flag(0.8)
    """Whether a kill counts only the writes among the user's files."""
    outside: str = choice("", *SPELLINGS, rate=0.4)
    outside_use: str = choice(*USES, rate=0.85)
    include: str = choice("option", "variable", "one file", "forgotten", rate=0.5)
    """How the directory `raw`, and that of the items if it is outside, become parts of the project."""
    own_path: str = choice("", *OWN_PATHS, rate=0.3)
    package: str = choice("", *PACKAGES, rate=0.3)
    """What items import from a virtual environment that only the laptop has."""
    printed_include: str = ""
    """Not drawn: the path that zlb has advised to include."""

    has_project = True
    declares_files = True
    output_patterns = ()

    @property
    def sends_items(self) -> bool:
        return self.ignores == "inputs"

    @property
    def has_outside_items(self) -> bool:
        return self.root == "." and self.folder not in INSIDE

    @property
    def forgets_include(self) -> bool:
        return self.include == "forgotten"

    def list_includes(self) -> list[str]:
        if self.printed_include:
            return [self.printed_include]
        paths = []
        if self.outside:
            directory = SPELLINGS[self.outside].replace("$HOME", "~")
            paths.append(f"{directory}/table" if self.include == "one file" else directory)
        if self.has_outside_items:
            paths.append("../elsewhere")
        return [] if self.forgets_include else paths

    def list_typed_includes(self) -> list[str]:
        return [] if self.include == "variable" else self.list_includes()

    def suits_release_0_6(self) -> bool:
        return not (self.list_includes() or self.package) and super().suits_release_0_6()

    def suits_release_0_7(self) -> bool:
        return not self.own_path and super().suits_release_0_7()

    def _fits_outside(self) -> bool:
        if self.own_path and (self.outside or self.forgets_include):
            return False
        if self.forgets_include and self.has_outside_items:
            is_only_read = self.body.writes == "nothing" and not self.sends_items
            if self.outside or self.folder == "one name" or not is_only_read:
                return False  # one printed option must be enough, and undo cannot see writes in place
        if self.include == "one file" and (not self.outside or self.outside_use != "read"):
            return False
        if not self.outside:
            return self.outside_use == "read" and (self.include == "option" or self.has_outside_items)
        if self.outside_use == "make" and self.forgets_include:
            return False  # zlb cannot observe the paths in a tool's configuration
        if USES[self.outside_use].writes and (self._has_equal_keys() or self.failure == "bad input"):
            return False
        return self.root == "."

    def is_valid(self) -> bool:
        if not self._fits_outside() or (self.package and self.count > 12):
            return False
        if self.body_name == "consume" and (self.has_duplicates or self.failure == "bad input"):
            return False
        if self.entry_change and (self.count > 40 or self._has_equal_keys()):
            return False
        if self.failure == "bad input" and self.entry_change not in ("", "inspect", "delete"):
            return False
        if self.checks_copy and not self.entry_change:
            return False
        return super().is_valid()

    def list_variables(self) -> dict[str, str]:
        variables = {"ZLB_PROJECT": self.root} if self.by_variable else {}
        if self.copy == "portable":
            variables["ZLB_OVERLAY"] = "0"
        if self.include == "variable":
            variables["ZLB_INCLUDE"] = ":".join(self.list_includes())
        if self.own_path == "declared" and self.by_variable:
            variables["ZLB_PEER_PATH"] = "~/own-data"
        return variables

    def list_files(self, disk: Path) -> dict[str, str]:
        files = super().list_files(disk) | {".git/HEAD": "ref: refs/heads/main\n"}
        if self.ignores:
            files[f"{self.root}/.zlbignore"] = IGNORED[self.ignores] + "\n"
        return files

    def list_outside_files(self) -> dict[str, str]:
        if not self.outside:
            return {}
        return RAW_FILES | {f"{key}.old": "old\n" for key in self._list_possible_keys()}

    def _list_possible_keys(self) -> list[str]:
        """A morning may add an item."""
        larger = type(self)(count=self.count + 1, names=self.names, folder=self.folder)
        return list(dict.fromkeys(map(larger.make_key, range(larger.count))))

    def make_set_up(self) -> str:
        if not self.entry_change:
            return ""
        keys = shlex.join(self._list_possible_keys())
        fill = f'for key in {keys}; do (mkdir -p "own/$key.d"; cd "own/$key.d"; {ENTRIES}); done'
        return f"{fill}; {LIST_ENTRIES} > entries"

    def make_entry_step(self, key: str) -> str:
        if not self.entry_change or self.edition == "draft":
            return ""
        step = f"(cd own/{key}.d || exit; {CHANGES[self.entry_change]})"
        return f"{CHECK_COPY}; {step}" if self.checks_copy else step


@dataclass(frozen=True)
class ProjectCommands(InProject, Commands):
    """A `zlb run --project`."""

    body_name: str = choice("print", *COMMAND_BODIES, rate=1)
    script: str = choice("", *commands.SCRIPTS, rate=0.3)
    shared_use: str = choice("", *SHARED_USES, rate=0.6)
    # These are not drawn.
    files: str = ""
    own_cat: bool = False
    mistake: str = ""

    @property
    def body(self) -> Body:
        return COMMAND_BODIES[self.body_name]

    def is_valid(self) -> bool:
        if self.shared_use and (self.outside or self.own_path or self.forgets_include):
            return False
        return super().is_valid()

    def make_template(self, disk: Path) -> str:
        return super().make_template(disk).replace("SHARED", str(disk.parent.parent / "shared/study"))

    def make_outside_step(self) -> str:
        if self.shared_use and self.edition != "draft":
            return f"{SHARED_USES[self.shared_use]}; survey" + " in" * (self.shared_use in TAKING_USES)
        if self.own_path and self.edition != "draft":
            return OWN_PATHS[self.own_path]
        if not self.outside or self.edition == "draft":
            return ""
        if self.outside_use == "make":
            return "make -s -f outer.mk"
        return "bash outer.sh" if self.outside_use == "script" else self._spell_use()

    def _spell_use(self) -> str:
        return USES[self.outside_use].shell.replace("RAW", SPELLINGS[self.outside])

    def list_programs(self, disk: Path) -> dict[str, str]:
        programs = super().list_programs(disk)
        if self.outside_use == "script":
            programs["outer.sh"] = ". ./inner.sh\n"
            programs["inner.sh"] = self._spell_use().replace("DISK", str(disk))
        if self.outside_use == "make":
            recipe = self._spell_use().replace("DISK", str(disk)).replace("$", "$$")
            programs["outer.mk"] = f"all:\n\t{recipe}\n"
        if self.own_path == "hidden":
            programs["settings.sh"] = "cat ~/.settings | wc -l\n"
        return programs

    def _list_options(self) -> list[str]:
        options = super()._list_options()
        for path in self.list_typed_includes():
            options += ["--include", path]
        if self.by_variable:
            return options
        if self.own_path == "declared":
            options += ["--peer-path", "~/own-data"]
        return ["--project" if self.root == "." else f"--project={self.root}", *options]


@dataclass(frozen=True)
class ProjectMap(InProject, Map):
    """A program that passes `project=`."""

    body_name: str = choice("read", *MAP_BODIES, rate=1)
    # These are not drawn.
    idiom: str = ""
    effect: str = ""
    calls_need_report: bool = False

    @property
    def body(self) -> Body:
        return MAP_BODIES[self.body_name]

    def is_valid(self) -> bool:
        if self.own_path not in ("", "declared"):
            return False  # the other rules are for commands
        if self.checks_copy and self.pool_method == "apply_async":
            return False  # each call gets the project as it is at its own submission
        return super().is_valid()

    def make_outside_step(self) -> str:
        if self.own_path:
            return OWN_PATH_IN_PYTHON
        if not self.outside:
            return ""
        raw = f"Path(os.path.expandvars({SPELLINGS[self.outside]!r})).expanduser()"
        return f"raw = {raw}\nvalue = value, {USES[self.outside_use].python}"

    def list_grid_arguments(self) -> list[str]:
        arguments = super().list_grid_arguments()
        includes = self.list_typed_includes()
        if self.own_path and not self.by_variable:
            return [
                *arguments,
                f"project=zlb.Project({self.root!r}, include={includes!r}, peer_path='~/own-data')",
            ]
        if includes:
            return [*arguments, f"project=zlb.Project({self.root!r}, include={includes!r})"]
        if self.by_variable:
            return arguments
        return [*arguments, "project=True" if self.root == "." else f"project={self.root!r}"]
