"""Kernels: the code that tests integers for hits. This module finds them by name.

A job names a kernel and its parameters but carries no code, so peers can run searches for strangers. The package
imports no other layer, except that it loads a named task as a kernel. Read `interface.py` first; `hashes/` has the
built-in hash kernels.

Other packages add kernels as entry points in the group `zlb.kernels`, each with the kernel's name and resolving to a
`Kernel`. Importing this module loads neither a compiler nor numpy.
"""

import threading
from importlib import import_module
from typing import TYPE_CHECKING, cast

from zlb.kernels.hashes.functions.registry import HASHES, find_hash, name_constant
from zlb.kernels.interface import GROUP, Found, Hit, Kernel, KernelError, Search

if TYPE_CHECKING:
    from importlib.metadata import EntryPoints

__all__ = [
    "Found",
    "Hit",
    "Kernel",
    "KernelError",
    "Search",
    "kernel_names",
    "load_kernel",
    "register_kernel",
]

OTHER_VERSION = "has another version of kernel"
_registered: dict[str, Kernel] = {}
"""Kernels that `register_kernel` was given in this process."""
_versions: dict[str, str] = {}
"""By name: that of each user's kernel when it was first asked for, before a search could change its globals."""
_finding_version = threading.Lock()
FILE_MODULE = "__kernel_file__"
"""The `__name__` of a kernel's file. No worker can import that, so its code travels by value, and runs once."""
OWN = {
    **dict.fromkeys(HASHES, "zlb.kernels.hashes.kernel"),
    "sleep": "zlb.kernels.dummy",
    "spin": "zlb.kernels.dummy",
}
"""The module that has each of zlb's own kernels, as a constant in capitals. Packages cannot replace them."""

FAMILIES = {"task": "zlb.calls.named_tasks"}
"""For kernels called `FAMILY:MEMBER`, the module whose function `make_kernel` makes them, given MEMBER."""


class UnknownKernel(KernelError):
    """Raised if no installed package has a kernel of that name."""

    def __init__(self, name: str, known_names: tuple[str, ...]) -> None:
        meant = find_hash(name)
        known = ", ".join(known_names) or "none"
        remedy = f"write {meant}" if meant in known_names else f"installed kernels: {known}"
        super().__init__(f"no kernel is named {name[:60]!a}; {remedy}")
        self.name = name
        self.known_names = known_names


def register_kernel(kernel: Kernel) -> None:
    """Let `load_kernel` find a kernel, in this process only. Raise KernelError if an installed one has its name."""
    if _registered.get(kernel.name) is kernel:  # as for each search of a sweep; the check below is slow
        return
    if kernel.name in kernel_names() and _load_installed(kernel.name) is not kernel:
        raise KernelError(f"a kernel named {kernel.name} is already installed; choose another name")
    _registered[kernel.name] = kernel
    _versions.pop(kernel.name, None)


def kernel_names() -> tuple[str, ...]:
    """Return the names of all installed kernels, sorted, without importing them."""
    return tuple(sorted({*OWN, *_find_entry_points().names}))


def load_kernel(name: str) -> Kernel:
    """Return the registered or installed kernel called `name`.

    Raises KernelError if there is none, if two packages have different kernels of that name, or if its
    package cannot be imported.
    """
    if name in _registered:
        return _registered[name]
    return _load_installed(name)


def has_kernel(name: str) -> bool:
    """Return whether a kernel of that name is registered or installed, without importing it."""
    return name in _registered or name in kernel_names()


def find_version(name: str) -> str:
    """Load a user's kernel, and return its version: see `versions.py`. It is empty if the kernel cannot be loaded."""
    from zlb.kernels.copies.versions import identify_version

    with _finding_version:
        if name not in _versions:
            try:
                _versions[name] = identify_version(load_kernel(name))
            except KernelError:  # whoever wants to search with it gets this error
                return ""
        return _versions[name]


def explain_other_version(name: str, submitted: str) -> str:
    """Return why this process must not search for a job with that version of a kernel; empty if it may."""
    if not submitted:
        return ""
    from zlb.kernels.copies.versions import is_same_version

    loaded = find_version(name)
    if not loaded or is_same_version(submitted, loaded):
        return ""
    return (
        f"{OTHER_VERSION} {name}, or other values of its globals or caches: "
        "install the submitter's version there and restart it, or send the kernel"
    )


def _load_installed(name: str) -> Kernel:
    if name in OWN:  # first, as looking for entry points takes longer than loading a kernel
        return cast(Kernel, getattr(import_module(OWN[name]), name_constant(name)))
    family, colon, member = name.partition(":")
    if colon and family in FAMILIES:
        return cast(Kernel, import_module(FAMILIES[family]).make_kernel(member))
    found = _find_entry_points().select(name=name)
    providers = sorted({entry.value for entry in found})
    if not providers:
        raise UnknownKernel(name, kernel_names())
    if len(providers) > 1:
        raise KernelError(f"kernel {name!a} is provided more than once: {', '.join(providers)}")
    try:
        kernel = cast(Kernel, next(iter(found)).load())
    except Exception as error:  # its module runs now
        raise KernelError(f"kernel {name!a} is installed but cannot be loaded: {error!r}") from error
    from zlb.kernels.copies.user_modules import find_user_modules

    find_user_modules(kernel)  # which reads their files now, before an edit
    return kernel


def _find_entry_points() -> EntryPoints:
    from importlib.metadata import entry_points  # 20 ms

    return entry_points(group=GROUP)
