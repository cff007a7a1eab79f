"""What one item needs of the machine that runs it, as that travels to workers and is stored in detached jobs.

`requirement_search.py` finds it in the submitter, and `requirement_checks.py` checks it in a worker. A worker that
lacks something raises `CommandNotFound`, which sends the item to another machine without counting an attempt.
"""

import re
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from zlb.pickled_names import keep_name

BEFORE_REMEDY = ". To use any machine, "
"""Divides the text of an unmet requirement, so that the machine's name can be inserted."""
OR_DECLARING = " (or, if each machine has its own, {})"
"""A further remedy, which follows that one."""
_OLD_DECLARING = ". To use each machine's own, "
"""In the advice of some stored jobs, it comes first."""
PRESENT, EQUAL, SHARED = "present", "equal", "shared"
"""A machine needs any entry of that name, at least an equal replica, or the submitter's own entry."""
_VARIABLE = re.compile(r"\0(?:(\w+)|\?)\0")
"""It also matches an unknown value, or the text between two of those would pass for a name."""


class RequiredPath(NamedTuple):
    """An outside path that exists in the submitter. Fields may only be appended."""

    shown: str
    spelling: str
    """As the command reaches it. A variable is written as NUL, its name, NUL, because machines may differ in it."""
    level: str
    substitute: str = ""
    """An entry of this directory that the command names, and the submitter lacks. A machine that has it qualifies."""
    identity: tuple[int, int, int] = (0, 0, 0)
    """Stands for `evidence` in stored jobs that lack it."""
    pattern: str = ""
    read_bytes: int = 0
    digest: bytes = b""
    """These three describe a replica: see `digest_entries`. Without a digest, none qualifies."""
    is_followed: bool = True
    """See `PathWord`."""
    output: str = ""
    """The name of a file in this directory to which the command redirects."""
    script: str = ""
    """Set if only this script names the path."""
    new_entry: str = ""
    """The name in this directory that the command may create. It may have a `*`."""
    shown_pattern: str = ""
    """For messages, if `shown` is only one match of it."""
    evidence: tuple[Any, ...] = ()
    """The fields of an `Evidence` for this directory, or for that of this file."""
    is_directory: bool = False
    kind: str = "data"
    """The value of its `PathKind`."""
    is_in_cache: bool = False
    written: str = ""
    """A pattern for what the command is known to overwrite or delete there."""
    is_removed: bool = False
    """Whether `rm` names it. Any other use of the path has a requirement of its own."""


class ItemNeeds(NamedTuple):
    """All that one item needs."""

    paths: tuple[RequiredPath, ...]
    advice: str
    """Ends a message about any of the paths."""
    appends: bool = False
    """Whether the command may append to one of them, which cannot be taken back."""
    programs: tuple[str, ...] = ()
    optional_programs: tuple[str, ...] = ()
    """These two are for an item that is a command line: see `simple_commands.py`."""
    variables: tuple[tuple[str, str], ...] = ()
    """Those that its scripts read, or that it names as a command line, unless all items get them."""
    round_mark: bytes = b""
    """`FIRST_ROUND` if it had better use a peer's own of some path than fail. In the `LAST_ROUND` it then does."""
    single_advice: tuple[str, ...] = ()
    """For each path: the advice for a machine that shares all the others. Empty if that is always `advice`."""
    spare_tag: str = ""
    """That of the run: see `SpareTrail`."""

    def show_written(self) -> str:
        """Return the first path that the command overwrites or deletes, for a message; "" if there is none."""
        return next((_show_spelling(path.written) for path in self.paths if path.written), "")

    def __reduce__(self) -> tuple[object, ...]:
        fields = self._asdict() | {"paths": list(map(tuple, self.paths))}
        return load_requirements, ("", fields)


@keep_name
def load_requirements(unused: str, fields: Mapping[str, Any]) -> ItemNeeds:
    """Stored jobs pass two arguments. Fields that another release has added are dropped."""
    width = len(RequiredPath._fields)
    paths = tuple(RequiredPath(*row[:width]) for row in fields["paths"])
    known = {name: fields[name] for name in ItemNeeds._fields if name in fields}
    known["paths"] = paths
    return ItemNeeds(**known)


def expand(spelling: str, variables: Mapping[str, str], quote: Callable[[str], str] = str) -> str:
    """Insert the variables, and leave unknown values as they are."""

    def insert(found: re.Match[str]) -> str:
        if found[1] is None:
            return found[0]
        return quote(variables.get(found[1], ""))

    if "\0" not in spelling:
        return spelling
    return _VARIABLE.sub(insert, spelling)


def _show_spelling(spelling: str) -> str:
    """Return it for a message: with variables as a shell writes them, and `*` for an unknown value."""

    def show(found: re.Match[str]) -> str:
        if found[1] is None:
            return "*"
        needs_braces = re.match(r"\w", spelling[found.end() :])
        return f"${{{found[1]}}}" if needs_braces else f"${found[1]}"

    return _VARIABLE.sub(show, spelling)


def name_machine(error: str, where: str) -> str:
    """Add a text such as `, on lab` to an item's error, so that it still ends with its remedy."""
    cause, divider, remedy = error.partition(_OLD_DECLARING)
    if not divider:
        cause, divider, remedy = error.partition(BEFORE_REMEDY)
    return cause + where + divider + remedy
