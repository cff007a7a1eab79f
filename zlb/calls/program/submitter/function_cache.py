"""Avoids pickling a script's function again at every `submit`, which would cost more than the rest of a short call.

A call must see the globals and closure variables as they were at `submit`. So a pickle is reused only if the function
refers to nothing mutable, and still refers to the same objects.
"""

import operator
import sys
from collections.abc import Callable, Mapping
from functools import lru_cache
from itertools import chain, repeat
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType

from zlb.calls.packing.bytecode import list_names
from zlb.calls.packing.deferred_values import read_annotations
from zlb.calls.packing.pickled_calls import PackedFunction, is_importable, pack_function
from zlb.calls.program.common.module_variables import Place
from zlb.calls.program.common.snapshots import IMMUTABLE, UNDEFINED
from zlb.workspace.inputs.input_files import CallFiles, collect_files

REFERENCES_MAX = 256
FUNCTIONS_MAX = 32
_get_contents = operator.attrgetter("cell_contents")


class FunctionCache:
    """The pickles of functions, for reuse while the functions are unchanged."""

    def __init__(self) -> None:
        self._packed: dict[int, tuple[list[object], int, PackedFunction]] = {}
        """By the id of the code, which the references keep alive. Hashing code takes a microsecond."""

    def pack(
        self, function: Callable[..., object], places: Mapping[int, Place]
    ) -> tuple[PackedFunction, CallFiles | None]:
        """Also return the files that the function holds. A cached one has none, as they are mutable."""
        references: list[object] = []
        if type(function) is not FunctionType or not _collect(function, references):
            return collect_files(pack_function, function, places)
        if cached := self._packed.get(id(function.__code__)):
            known, modules, packed = cached  # the pickle also lists the submodules that were imported
            is_same = len(known) == len(references) and all(map(operator.is_, known, references, strict=True))
            if is_same and modules == len(sys.modules):
                return packed, None
        if len(self._packed) >= FUNCTIONS_MAX:
            self._packed.clear()
        packed = pack_function(function)
        self._packed[id(function.__code__)] = references, len(sys.modules), packed
        return packed, None


def _collect(value: object, references: list[object]) -> bool:
    """Append `value` and everything that is pickled with it. Return False if any of that is mutable."""
    references.append(value)
    if type(value) in IMMUTABLE:
        return True
    if len(references) > REFERENCES_MAX:
        return False
    if type(value) is FunctionType:
        if is_importable(value):
            return True
        code = value.__code__
        parts: list[object] = [value.__defaults__]
        if value.__closure__:
            try:
                parts += map(_get_contents, value.__closure__)
            except ValueError:  # an empty cell
                return False
        if code.co_names or CodeType in map(type, code.co_consts):
            parts += map(value.__globals__.get, _list_names(code), repeat(UNDEFINED))
        if value.__kwdefaults__ or value.__dict__:
            parts += chain(*(value.__kwdefaults__ or {}).items(), [UNDEFINED], *vars(value).items())
        references += code, value.__name__, value.__qualname__, value.__doc__
        references += read_annotations(value).values()
        if IMMUTABLE.issuperset(map(type, parts)):
            references += parts
            return True
        return all(_collect(UNDEFINED if part is value else part, references) for part in parts)
    if type(value) is tuple:
        return len(value) < REFERENCES_MAX and all(_collect(part, references) for part in value)
    if type(value) is BuiltinFunctionType:
        return isinstance(value.__self__, ModuleType)
    return isinstance(value, type | ModuleType) and is_importable(value)


_list_names = lru_cache(REFERENCES_MAX)(list_names)
