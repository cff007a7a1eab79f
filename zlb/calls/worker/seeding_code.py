"""Reads from the bytecode of a call whether it seeds a random generator."""

import dis
import gc
from collections.abc import Iterator
from functools import lru_cache
from types import CodeType, FunctionType, ModuleType
from typing import NamedTuple

from zlb.calls.exchange.installed import is_installed
from zlb.calls.packing.bytecode import list_names
from zlb.calls.program.common.module_digests import is_generator
from zlb.calls.program.common.snapshots import IMMUTABLE
from zlb.calls.program.common.source_reports import find_own_file

OBJECTS_MAX = 10_000
"""The search for code goes breadth first, and ends after this many objects."""
_SEEDING_METHODS = frozenset({"seed", "seed_instance", "reseed", "setstate", "set_state", "advance"})
_SEEDING_FUNCTIONS = frozenset({"seed", "set_seed", "set_random_seed", "seed_everything"})
"""Libraries seed the global generators with these."""
_LIBRARIES = (["random"], ["np", "random"], ["numpy", "random"])


class Seeding(NamedTuple):
    """What the program's own code in a call does."""

    seeds_object: bool
    seeds_library: bool
    """Whether it seeds the global generator of `random` or NumPy."""
    uses_library: bool


def read_seeding(call: object) -> Seeding:
    """`call` is any object that holds the function and the arguments."""
    found = [Seeding(False, False, False)]
    for function in _list_own_functions(call):
        found.append(_read_code(function.__code__))
        imported = map(function.__globals__.get, list_names(function.__code__))
        if any(is_generator(getattr(value, "__self__", None)) for value in imported if callable(value)):
            found.append(Seeding(False, False, True))  # `from random import gauss`
    return Seeding(*map(any, zip(*found, strict=True)))


def _list_own_functions(call: object) -> Iterator[FunctionType]:
    pending = [call]
    seen = {id(call)}
    for value in pending:
        if type(value) is FunctionType and _is_own(value):
            yield value
        for part in _list_parts(value)[:OBJECTS_MAX]:
            if type(part) not in IMMUTABLE and id(part) not in seen and len(pending) < OBJECTS_MAX:
                seen.add(id(part))
                pending.append(part)


def _is_own(function: FunctionType) -> bool:
    is_of_zlb = str(function.__globals__.get("__name__")).startswith("zlb.")
    return not (is_of_zlb or is_installed(function.__code__.co_filename))


def _list_parts(value: object) -> list[object]:
    """Of namespaces, only the entries count that code names."""
    if isinstance(value, type):
        is_own = value.__module__ == "__main__" or find_own_file(value.__module__)
        return [*vars(value).values(), *value.__bases__] if is_own else []
    if type(value) is ModuleType:
        return []
    if type(value) is not FunctionType:
        return gc.get_referents(value)
    parts: list[object] = [value.__closure__, value.__defaults__]
    if _is_own(value):
        names = list_names(value.__code__)
        parts += map(value.__globals__.get, names)
        for part in parts:  # which grows by the attributes of the program's modules
            if type(part) is ModuleType and find_own_file(part.__name__):
                parts += (found for name in names if (found := vars(part).get(name, 0)) is not part)
                if len(parts) > OBJECTS_MAX:  # modules may import each other
                    break
    return parts


@lru_cache(maxsize=1024)
def _read_code(code: CodeType) -> Seeding:
    seeds_object = seeds_library = False
    names: list[str] = []  # of the latest variable, and of the attributes that were read from it
    for step in dis.get_instructions(code):
        if step.opname == "LOAD_ATTR":
            if step.argval in _SEEDING_METHODS:
                seeds_library = True  # a module may have any name
                seeds_object |= names not in _LIBRARIES
            else:
                seeds_library |= step.argval in _SEEDING_FUNCTIONS
            names.append(step.argval)
        elif step.opname.startswith("LOAD_"):
            names = [str(step.argval)]
            seeds_library |= step.opname == "LOAD_GLOBAL" and step.argval in _SEEDING_FUNCTIONS
        else:
            seeds_object |= step.opname == "STORE_ATTR" and names[-1:] == ["bit_generator"]
            names = []
    if code.co_name in ("__init__", "__post_init__"):  # the first seed is what all copies share
        seeds_object = False
    found = [Seeding(seeds_object, seeds_library, "random" in code.co_names)]
    found += (_read_code(constant) for constant in code.co_consts if isinstance(constant, CodeType))
    return Seeding(*map(any, zip(*found, strict=True)))
