"""Compares a user's kernel, with all that it can reach, to the one that has written a checkpoint."""

from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple

from zlb.core.humanize import list_some
from zlb.kernels import FILE_MODULE

NAMED_MAX = 5
UNKNOWN = ""
"""Stands for the digest of a part that cannot be compared."""
INSTALLED = "the kernel's installed package"
"""A part that every user's kernel has."""
PYTHON_PART = "the version of Python"
"""It is not compared, but explains a difference. Without it, code has counted by its instructions."""
NOT_INSTALLED = "none"
FILE = "the file "
"""Begins the part for a file whose path stands in the kernel. One that comes or goes may be the kernel's own log."""
REMEDY = (
    'Pass --if-changed restart (if_changed="restart" in Python) to set the saved progress aside, '
    "or reuse to accept it"
)


class KernelCode(NamedTuple):
    """The present kernel, and what to do with the progress of another."""

    parts: dict[str, str]
    """A digest for each name. A built-in kernel has none."""
    if_changed: str = "error"
    list_written: Callable[[], Collection[str]] = tuple
    """Returns the parts for the files that have changed during this run, as the kernel may write them."""
    digest_instructions: Callable[[], dict[str, str]] = dict
    """Returns the parts with code counting by its instructions, as in earlier checkpoints and in lending records."""

    def list_saved(self) -> dict[str, str]:
        written = self.list_written()
        return {name: digest for name, digest in self.parts.items() if name not in written}


def _show_parts(names: Collection[str]) -> str:
    return list_some(sorted(name.removeprefix(f"{FILE_MODULE}.") for name in names), NAMED_MAX)


def explain_difference(saved: Mapping[str, str], current: Mapping[str, str]) -> str:
    """Return why saved progress may not hold for the current kernel; empty if it does."""
    names = (saved.keys() | current.keys()) - {PYTHON_PART}
    unknown = {name for name in names if UNKNOWN in (saved.get(name), current.get(name))}
    edited = {
        name for name in (names & saved.keys() & current.keys()) - unknown if saved[name] != current[name]
    }
    unmatched = {name for name in saved.keys() ^ current.keys() if not name.startswith(FILE)}
    if changed := edited or unmatched - unknown:
        is_same_python = PYTHON_PART in saved and saved[PYTHON_PART] == current.get(PYTHON_PART)
        other_cause = "" if is_same_python else f", or to {PYTHON_PART}"
        return f"it was written before a change to {_show_parts(changed)}{other_cause}"
    if unknown:
        return f"zlb cannot compare {_show_parts(unknown)} with the run that wrote it"
    return ""
