"""Tells whether two processes have loaded the same version of a user's kernel, so that its name suffices.

A version covers the texts of the user's modules, as bytecode differs between versions of Python. That of a function
also covers the globals and caches that it reaches: a program may have assigned one, or a module may have read it from a
file.
"""

import hashlib
import sys
from types import FunctionType

from zlb.kernels.copies.filled_caches import read_entries
from zlb.kernels.copies.process_ties import explain_addresses, explain_tie
from zlb.kernels.copies.user_modules import UserModules, find_user_modules
from zlb.kernels.copies.variable_digests import VariableDigests
from zlb.kernels.functions.references import list_reached
from zlb.kernels.functions.sources import find_definition
from zlb.kernels.functions.user_function import UserFunction
from zlb.kernels.older.module_versions import is_module_version

DECIMAL_CONTEXT = 28, "ROUND_HALF_EVEN", -999999, 999999
"""Python's default, which the threads of peers have."""
NO_SOURCE = "no source"
"""Stands for the digest of a module without a file, such as a notebook."""


def identify_version(kernel: object) -> str:
    """Return digests, joined by dots: of the kernel's module, of all texts and globals, and of any cached results."""
    modules = find_user_modules(kernel)
    parts: list[object] = [sorted(modules.texts.items()), _list_edited(kernel, modules)]
    digests = VariableDigests(modules.texts.__contains__, folder=modules.folder)
    if isinstance(kernel, UserFunction):
        parts.append(sorted(digests.collect(kernel).items()))
    own_text = modules.texts.get(getattr(kernel, "__module__", ""))
    first = NO_SOURCE if own_text is None else _digest(own_text)
    version = f"{first}.{_digest(ascii(parts))}"
    entries = list(map(read_entries, digests.cached_functions))
    if any(entries):
        return f"{version}.{_digest(ascii(digests.digest(entries)))}"
    return version


def explain_unnameable(kernel: object) -> str:
    """Return why the same version could compute something else in another process; empty if it could not."""
    modules = find_user_modules(kernel)
    decimal = sys.modules.get("decimal")
    if decimal is not None and "decimal" in modules.imported:
        context = decimal.getcontext()
        if (context.prec, context.rounding, context.Emin, context.Emax) != DECIMAL_CONTEXT:
            return "that does not get your decimal context: set it within the kernel"
    functions = _list_functions(kernel, modules)
    digests = VariableDigests(modules.texts.__contains__)
    if isinstance(kernel, UserFunction):
        digests.collect(kernel)
    return explain_tie(functions, is_copied=False) or explain_addresses(functions, digests.anonymous)


def is_same_version(submitted: str, loaded: str) -> bool:
    """If the submitter's caches are empty, the loaded ones do not count: other kernels may have filled them."""
    without_caches = ".".join(loaded.split(".")[:2])
    return submitted in (loaded, without_caches) or is_module_version(submitted, loaded)


def _list_edited(kernel: object, modules: UserModules) -> list[str]:
    """Return the functions whose files no longer have the code that is loaded."""
    written = [one for one in _list_functions(kernel, modules) if one.__code__.co_filename.endswith(".py")]
    return sorted({one.__qualname__ for one in written if find_definition(one) is None})


def _list_functions(kernel: object, modules: UserModules) -> list[FunctionType]:
    functions = [one for one in list_reached(kernel) if type(one) is FunctionType]
    return [one for one in functions if one.__globals__.get("__name__") in modules.texts]


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode(errors="replace")).hexdigest()[:16]
