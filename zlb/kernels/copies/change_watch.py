"""Notices a change to what a search shares with its program, because it could not be copied."""

import dis
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import pairwise
from types import CodeType, FunctionType
from typing import Any

from zlb.kernels.copies.buffers import is_buffer
from zlb.kernels.copies.changed_libraries import list_library_members
from zlb.kernels.copies.filled_caches import read_entries
from zlb.kernels.copies.library_marks import CONSTANTS
from zlb.kernels.copies.process_ties import read_names
from zlb.kernels.copies.variable_digests import VariableDigests
from zlb.kernels.functions.references import list_code

ASSIGNMENTS = frozenset({"STORE_GLOBAL", "STORE_DEREF", "STORE_ATTR"})
LOADS = frozenset({"LOAD_GLOBAL", "LOAD_DEREF", "LOAD_ATTR"})
ITEM_STORES = frozenset({"STORE_SUBSCR", "STORE_SLICE", "DELETE_SUBSCR"})
MUTATORS = frozenset(
    {
        "__setitem__",
        "add",
        "append",
        "clear",
        "discard",
        "extend",
        "fill",
        "insert",
        "pop",
        "remove",
        "setdefault",
        "sort",
        "update",
    }
)
CONSTRUCTORS = "__init__", "__post_init__"


class ChangeWatch:
    """What some values were when a search began."""

    def __init__(self, functions: Sequence[FunctionType], digest: Callable[[], Mapping[str, bytes]]) -> None:
        """Watch the libraries' functions that `functions` call, and what `digest` covers."""
        self._digest = digest
        self._digests = digest()
        self._bindings: dict[str, tuple[Mapping[str, Any], str, object]] = {}
        """By label: a namespace, a name in it, and its value."""
        self._caches: list[tuple[Any, dict[object, object]]] = []
        """Each function whose `functools.cache` had entries, with those."""
        for module, name, value in list_library_members(functions):
            if callable(value) or type(value) in CONSTANTS:
                self._bindings[f"{module.__name__}.{name}"] = vars(module), name, value

    @classmethod
    def of_values(cls, functions: Sequence[FunctionType], values: Mapping[str, object]) -> ChangeWatch:
        def digest() -> dict[str, bytes]:
            digests = VariableDigests(lambda module: False)
            return {label: digests.digest(value) for label, value in values.items()}

        return cls(functions, digest)

    @classmethod
    def of_kernel(
        cls,
        functions: Sequence[FunctionType],
        kernel: object,
        is_own: Callable[[str], bool],
        aliases: Sequence[object],
    ) -> ChangeWatch:
        """Watch all that a kernel reaches, except for what its own code writes. That may include the `aliases`."""
        codes = [
            code for one in functions if one.__name__ not in CONSTRUCTORS for code in list_code(one.__code__)
        ]
        assigned = {
            step.argval for code in codes for step in dis.get_instructions(code) if step.opname in ASSIGNMENTS
        }
        written = assigned.union(*map(list_mutated, codes))
        stores_items = any(
            step.opname in ITEM_STORES for code in codes for step in dis.get_instructions(code)
        )
        skipped = [one for one in aliases if stores_items or not is_buffer(one)]
        cached_functions: list[object] = []

        def digest() -> dict[str, bytes]:
            digests = VariableDigests(is_own, written)
            digests.skip(skipped)
            found = digests.collect(kernel)
            cached_functions[:] = digests.cached_functions
            return found

        watch = cls(functions, digest)
        watch._caches = [(one, results) for one in cached_functions if (results := _read_results(one))]
        for function in functions:
            variables = function.__globals__
            for name in (read_names(function.__code__).variables - assigned) & variables.keys():
                if type(variables[name]) not in (int, float, str, bytes):  # an equal one does no harm
                    watch._bindings[name] = variables, name, variables[name]
        return watch

    def list_changed(self) -> list[str]:
        now = self._digest()
        changed = {label for label, digest in self._digests.items() if now.get(label) != digest}
        for label, (variables, name, value) in self._bindings.items():
            if variables.get(name) is not value:
                changed.add(label)
        changed.update(
            f"the cache of {one.__name__}" for one, old in self._caches if _has_other_result(one, old)
        )
        return sorted({label.rpartition(".")[2] if label in self._digests else label for label in changed})


def _read_results(cached: object) -> dict[object, object]:
    """A typed cache tells 1 from 1.0, so the keys include the types."""
    results: dict[object, object] = {}
    for arguments, keywords, result in read_entries(cached):
        types = tuple(map(type, (*arguments, *keywords.values())))
        results[arguments, tuple(keywords.items()), types] = result
    return results


def _has_other_result(cached: object, old: Mapping[object, object]) -> bool:
    """The kernel's own calls may add and evict entries, so only those count that are there both times."""
    now = _read_results(cached)
    digests = VariableDigests(lambda module: False)
    replaced = [key for key in old.keys() & now.keys() if old[key] is not now[key]]
    return any(digests.digest(old[key]) != digests.digest(now[key]) for key in replaced)


def list_mutated(code: CodeType) -> Iterator[str]:
    """Yield the variables and attributes whose items the code changes. Of a literal key, only that is yielded."""
    steps = list(dis.get_instructions(code))
    for at, (step, following) in enumerate(pairwise(steps)):
        if (
            step.opname in LOADS
            and following.opname in LOADS
            and following.argval in MUTATORS
            or following.opname in ITEM_STORES
            and type(step.argval) is str
            and step.opname == "LOAD_CONST"
        ):
            yield step.argval
        elif following.opname in ITEM_STORES:
            owners = [one for one in steps[:at] if one.opname in LOADS and _begin_together(one, following)]
            yield from (owner.argval for owner in owners[-1:])


def _begin_together(first: dis.Instruction, second: dis.Instruction) -> bool:
    """Return whether their expressions begin at the same place, as `table` and `table[n]` do."""
    a, b = first.positions, second.positions
    return bool(a and b and (a.lineno, a.col_offset) == (b.lineno, b.col_offset))
