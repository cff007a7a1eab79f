"""Compares what a kernel takes from libraries with what another process finds there.

After `np.sqrt = np.cbrt` or `math.pi = 3`, nothing in the program shows that the library had anything else, as
`np.abs is np.absolute` too. Only a fresh import does.
"""

import time
from collections.abc import Iterable, Mapping, Set
from importlib import import_module
from types import ModuleType

from zlb.kernels.interface import KernelError

CONSTANTS = bool, int, float, complex, str, bytes
LOCAL_TIME = "localtime", "mktime", "ctime", "fromtimestamp", "timestamp", "astimezone"
OTHER_ZONES = "utc", "UTC", "timezone", "ZoneInfo", "pytz"
ZONE_OFFSETS = "timezone", "altzone"
LibraryMarks = Mapping[tuple[str, str], str]
"""By module and name: the text of a constant, or the own name of a function that has another."""


def take_marks(members: Iterable[tuple[ModuleType, str, object]]) -> LibraryMarks:
    marks = {(module.__name__, name): _mark(value) for module, name, value in members}
    return {(module, name): mark for (module, name), mark in marks.items() if mark not in ("", name)}


def take_zone_marks(names: Set[str]) -> LibraryMarks:
    """Return the offsets of the time zone if code with these names converts local times."""
    if names.isdisjoint(LOCAL_TIME) or not names.isdisjoint(OTHER_ZONES):
        return {}
    return {("time", name): _mark(getattr(time, name)) for name in ZONE_OFFSETS}


def require_marks(marks: LibraryMarks) -> None:
    """Raise `KernelError` if this process has something else."""
    for (module, name), mark in marks.items():
        if _mark(getattr(import_module(module), name, None)) != mark:
            if module == "time" and name in ZONE_OFFSETS:
                raise KernelError("the time zone differs in another process: let the kernel name its zone")
            remedy = "let the kernel use a variable of its own instead"
            raise KernelError(f"{module}.{name} differs in another process: {remedy}")


def _mark(value: object) -> str:
    if type(value) in CONSTANTS:
        return repr(value)
    return str(getattr(value, "__name__", "")) if callable(value) else ""
