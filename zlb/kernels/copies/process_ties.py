"""Finds code of a kernel that would compute something else in another process, or in a copy."""

import dis
import os
import sys
from collections.abc import Collection, Sequence
from functools import lru_cache
from itertools import pairwise
from types import CodeType, FunctionType
from typing import NamedTuple

from zlb.kernels.copies.changed_libraries import find_replaced, list_names
from zlb.kernels.copies.set_order import find_ordered_use
from zlb.kernels.functions.references import list_code

CODES_MAX = 4096
SPELLERS = "str", "repr", "ascii", "format", "format_map", "array2string", "array_str", "array_repr"
PRINT_OPTIONS = {
    "precision": 8,
    "threshold": 1000,
    "linewidth": 75,
    "suppress": False,
    "formatter": None,
    "legacy": False,
    "sign": "-",
    "floatmode": "maxprec",
}
"""NumPy's defaults."""
ATTRIBUTE_STEPS = "LOAD_ATTR", "STORE_ATTR"


class CodeNames(NamedTuple):
    """What a function's code names, including that of its local functions."""

    variables: frozenset[str]
    """The globals and built-ins that it reads."""
    attributes: frozenset[str]
    imports: frozenset[str]
    stored_cells: frozenset[str]


@lru_cache(CODES_MAX)
def read_names(code: CodeType) -> CodeNames:
    steps = [step for block in list_code(code) for step in dis.get_instructions(block)]

    def select(*opnames: str) -> frozenset[str]:
        return frozenset(step.argval for step in steps if step.opname in opnames)

    return CodeNames(
        select("LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS"),
        select("LOAD_ATTR", "IMPORT_FROM"),
        select("IMPORT_NAME"),
        select("STORE_DEREF", "DELETE_DEREF"),
    )


def find_builtin(functions: Sequence[FunctionType], *names: str) -> str:
    """Return one of these built-ins that a function reads; empty if there is none. A `__hash__` may use any."""
    for function in functions:
        read = read_names(function.__code__).variables if function.__name__ != "__hash__" else frozenset()
        for name in read.intersection(names).difference(function.__globals__):
            return name
    return ""


def explain_tie(functions: Sequence[FunctionType], is_copied: bool) -> str:
    """Return why the user's functions must stay in this process, and what helps; empty if they may leave.

    A `KernelCopy` keeps the order of global sets, and watches `hash` itself.
    """
    attributes = {name for function in functions for name in read_names(function.__code__).attributes}
    if replaced := find_replaced(functions):
        return f"the program has replaced {replaced}: let the kernel call a helper of its own instead"
    if _has_print_options() and _may_spell_arrays(functions):
        return "other processes lack your np.set_printoptions: use np.printoptions within the kernel"
    if find_builtin(functions, "id"):
        return "id() differs between processes: remove it"
    if "__hash__" in attributes or (not is_copied and find_builtin(functions, "hash")):
        return "hashes of text differ between processes: use hashlib or zlib.crc32"
    if place := find_ordered_use(functions, _list_global_sets(functions), is_copied):
        return f"the order of a set ({place}) differs between processes: put sorted() around it"
    return ""


def explain_addresses(functions: Sequence[FunctionType], anonymous: Sequence[object]) -> str:
    """Like `explain_tie`, for objects without a `__repr__` that are not in a `KernelCopy`.

    One does not count if it is a global of which the code only takes attributes.
    """
    codes = [code for function in functions for code in list_code(function.__code__)]
    steps = [step for code in codes for step in dis.get_instructions(code)]
    if not any(map(_may_spell, steps)):
        return ""
    bare = {
        step.argval
        for step, following in pairwise(steps)
        if step.opname == "LOAD_GLOBAL" and following.opname not in ATTRIBUTE_STEPS
    }
    harmless = {
        id(function.__globals__.get(name))
        for function in functions
        for name in read_names(function.__code__).variables - bare
    }
    for instance in anonymous:
        if id(instance) not in harmless:
            return f"the text of a {type(instance).__name__} has its address: give that class a __repr__"
    return ""


def list_read_variables(functions: Sequence[FunctionType]) -> list[str]:
    """Return the environment variables of this process that the functions name, if they read any."""
    if not any(map(_reads_environment, functions)):
        return []
    texts: list[object] = []
    for function in functions:
        texts += [text for code in list_code(function.__code__) for text in code.co_consts]
        texts += map(function.__globals__.get, read_names(function.__code__).variables)
    return sorted(
        {text for text in texts if type(text) is str and text.isidentifier() and text in os.environ}
    )


def _reads_environment(function: FunctionType) -> bool:
    names = read_names(function.__code__)
    values = [function.__globals__.get(name) for name in names.variables]
    if any(value is os.environ or value is os.getenv for value in values):
        return True
    has_os = "os" in names.imports or any(value is os for value in values)
    return has_os and not names.attributes.isdisjoint(("environ", "environb", "getenv", "getenvb"))


def _has_print_options() -> bool:
    options = sys.modules["numpy"].get_printoptions() if "numpy" in sys.modules else PRINT_OPTIONS
    return any(options[name] != default for name, default in PRINT_OPTIONS.items())


def _may_spell_arrays(functions: Sequence[FunctionType]) -> bool:
    names = list_names(functions)
    values = (function.__globals__.get(name) for function in functions for name in names)
    has_numpy = any(value is sys.modules["numpy"] or type(value).__module__ == "numpy" for value in values)
    if "printoptions" in names or not (has_numpy or "numpy" in names):
        return False
    codes = (code for function in functions for code in list_code(function.__code__))
    return any(_may_spell(step) for code in codes for step in dis.get_instructions(code))


def _may_spell(step: dis.Instruction) -> bool:
    if step.opname == "LOAD_CONST":
        return isinstance(step.argval, str) and "%" in step.argval
    return step.opname.startswith("FORMAT_") or (step.opname.startswith("LOAD_") and step.argval in SPELLERS)


def _list_global_sets(functions: Sequence[FunctionType]) -> Collection[str]:
    names = set()
    for function in functions:
        for name in read_names(function.__code__).variables:
            if isinstance(function.__globals__.get(name), set | frozenset):
                names.add(name)
    return names
