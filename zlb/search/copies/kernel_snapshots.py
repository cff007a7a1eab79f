"""Fixes a user's kernel and its globals for one search.

copied       The usual case. Every process loads the one `KernelCopy`.
not copied   It holds something like a lock, or looks things up by name. This process runs the program's own kernel,
             and the search fails if the program changes that. Other processes get it as they get any function.
tied         Another process could compute something else. It is not copied, and it does not leave this process.
"""

import sys
from collections.abc import Callable
from functools import cache
from importlib.machinery import PathFinder

from zlb.calls.exchange.host_variables import belongs_to_host
from zlb.calls.exchange.installed import is_installed
from zlb.kernels.copies.change_watch import ChangeWatch
from zlb.kernels.copies.changed_libraries import list_library_members, list_names
from zlb.kernels.copies.library_marks import take_marks, take_zone_marks
from zlb.kernels.copies.process_ties import (
    explain_addresses,
    explain_tie,
    find_builtin,
    list_read_variables,
    read_names,
)
from zlb.kernels.copies.snapshot import KernelSnapshot
from zlb.kernels.copies.user_modules import find_user_modules
from zlb.kernels.functions.references import is_library
from zlb.kernels.functions.user_function import UserFunction
from zlb.kernels.interface import Kernel
from zlb.search.copies.kernel_pickler import KernelPickler

LOOKUP_LIBRARIES = frozenset({"pickle", "_pickle", "cloudpickle", "dill", "importlib", "inspect", "pkgutil"})
"""These find the program's own classes and modules by name, instead of their copies."""
LOOKUP_BUILTINS = "eval", "exec", "globals", "__import__"
SILENT_LOOKUPS = "__subclasses__", "__globals__"


def take_snapshot(kernel: Kernel) -> KernelSnapshot:
    is_own = choose_own_modules(kernel)
    pickler = KernelPickler(is_own)

    def leave_uncopied(why: str, tie: str) -> KernelSnapshot:
        return KernelSnapshot(
            kernel,
            kernel,
            None,
            why,
            tie,
            ChangeWatch.of_kernel(pickler.functions, kernel, is_own, pickler.written),
        )

    try:
        copy = pickler.copy(kernel)
    except Exception as error:  # noqa: BLE001 - a library's `__reduce__` may raise anything
        why = f"copying it raises {error!r:.100}"
        return leave_uncopied(why, why)
    if tie := _explain_tie(pickler):
        return leave_uncopied(tie, tie)
    if why := _explain_uncopied(pickler, is_own):
        return leave_uncopied(why, _explain_tie_without_copy(pickler, why))
    try:
        loaded = copy.load(is_home=True).kernel
    except Exception as error:  # noqa: BLE001 - as above
        why = f"copying it raises {error!r:.100}"
        return leave_uncopied(why, _explain_tie_without_copy(pickler, why))
    if isinstance(loaded, UserFunction) and isinstance(kernel, UserFunction):
        loaded.copied_from = kernel
    zone_marks = take_zone_marks(list_names(pickler.functions))
    copy.marks = {**take_marks(list_library_members(pickler.functions)), **zone_marks}
    watch = ChangeWatch.of_values(pickler.functions, pickler.shared)
    return KernelSnapshot(kernel, loaded, copy, "it is too large, or part of a library", "", watch)


def _explain_tie(pickler: KernelPickler) -> str:
    if pickler.is_hashed_by_address and find_builtin(pickler.functions, "hash"):
        return "hash() of an object differs between processes: use hashlib or zlib.crc32"
    for name in list_read_variables(pickler.functions):
        if not belongs_to_host(name):
            return f"other processes may lack the environment variable {name}: read it into a global first"
    return explain_tie(pickler.functions, is_copied=True)


def _explain_uncopied(pickler: KernelPickler, is_own: Callable[[str], bool]) -> str:
    if pickler.obstacle:
        return f"zlb cannot copy {pickler.obstacle}"
    names = [read_names(function.__code__) for function in pickler.functions]
    imports = set[str]().union(*(one.imports for one in names))
    used = {*pickler.libraries, *(name.partition(".")[0] for name in imports)}
    lookups = [
        find_builtin(pickler.functions, *LOOKUP_BUILTINS),
        _find_silent_lookup(pickler),
        *sorted(used & LOOKUP_LIBRARIES),
        *(f"import {name or '.'} within a function" for name in sorted(imports) if _may_be_own(name, is_own)),
        *("__file__" for one in names if "__file__" in one.variables),
    ]
    return next((f"it uses {lookup}" for lookup in lookups if lookup), "")


def _find_silent_lookup(pickler: KernelPickler) -> str:
    """Return a way to search the program that raises no exception for what another process lacks."""
    attributes = set[str]().union(
        *(read_names(function.__code__).attributes for function in pickler.functions)
    )
    if "modules" in attributes and "sys" in pickler.libraries:
        return "sys.modules"
    return min(attributes.intersection(SILENT_LOOKUPS), default=find_builtin(pickler.functions, "globals"))


def _explain_tie_without_copy(pickler: KernelPickler, why: str) -> str:
    if lookup := _find_silent_lookup(pickler):
        return f"another process has only the variables that it names, but it uses {lookup}"
    if pickler.has_links:
        return f"its variables share memory, which needs a copy, but {why}"
    functions = pickler.functions
    return explain_tie(functions, is_copied=False) or explain_addresses(functions, pickler.anonymous)


def choose_own_modules(kernel: Kernel) -> Callable[[str], bool]:
    """Return the test for a module whose code and variables are copied."""
    file = getattr(sys.modules.get(kernel.__module__), "__file__", None)
    installed = find_user_modules(kernel).texts if file and is_installed(file) else {}

    @cache
    def is_own(name: str) -> bool:
        package = name.partition(".")[0]
        if name == "__main__" or name in installed:
            return True
        if name.startswith("_cython_"):  # the types that compiled libraries share, in a module without a file
            return False
        module = sys.modules.get(name) or sys.modules.get(package)
        variables = getattr(module, "__dict__", {})
        paths = [variables["__file__"]] if variables.get("__file__") else list(variables.get("__path__", ()))
        if package == "zlb" or not paths:
            return package != "zlb" and not is_library(name) and (package == name or is_own(package))
        is_compiled = paths[0].endswith((".so", ".pyd"))
        return not is_compiled and not is_library(name) and not any(map(is_installed, paths))

    return is_own


def _may_be_own(name: str, is_own: Callable[[str], bool]) -> bool:
    """A module that is nowhere to be found may be a relative import."""
    package = name.partition(".")[0]
    if package in sys.modules or is_library(package):
        return is_own(package)
    spec = PathFinder.find_spec(package) if package else None
    return spec is None or is_own(name) and not is_installed(spec.origin or "")
