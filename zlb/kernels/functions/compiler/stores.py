"""A kernel's stores in global dicts, lists and objects, such as `block.nonce = n`. Compiled code never performs one.

A field is *private* if no integer can tell what an earlier one has stored, so that a variable can stand for it. That
needs three things: the kernel reads it, but only after storing it, and it is stored before each result and before each
construct that is left to Python. Any other field is *shared*: it is the user's output, or carries state. Its store
gives up, so Python performs it.

    unknown ── a store is translated ──► private ── one of the three fails ──► shared

Each step restarts the translation. `search.py` sees to what the user finds in a private field afterwards.
"""

from collections.abc import Callable, Iterable, Iterator, MutableMapping
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from zlb.kernels.functions.compiler.values import Known

ABSENT = object()


class Field(NamedTuple):
    """A key of a global dict, which may be an object's `__dict__`. Or an index of a global list, as text."""

    owner: Known
    name: str


class ListFields(MutableMapping[str, Any]):
    """The items of a list, by their indices as text."""

    def __init__(self, items: list[Any]) -> None:
        self._items = items

    def __getitem__(self, name: str) -> Any:
        if int(name) >= len(self._items):
            raise KeyError(name)
        return self._items[int(name)]

    def __setitem__(self, name: str, item: Any) -> None:
        self._items[int(name)] = item

    def __delitem__(self, name: str) -> None:
        del self._items[int(name)]

    def __iter__(self) -> Iterator[str]:
        return map(str, range(len(self._items)))

    def __len__(self) -> int:
        return len(self._items)

    def copy(self) -> dict[str, Any]:
        return dict(self)


type Whole = dict[str, Any] | ListFields


def view_fields(whole: Any) -> Whole:
    return ListFields(whole) if type(whole) is list else whole


@dataclass(frozen=True)
class Stores:
    """What a translation assumes about the fields that a kernel stores."""

    private: tuple[Field, ...] = ()
    shared: frozenset[Field] = frozenset()
    spelled: frozenset[Known] = frozenset()
    """The dicts with private fields that become text as a whole before each result. This is not an assumption."""

    def __bool__(self) -> bool:
        return bool(self.private or self.shared)

    def assume_private(self, field: Field) -> Stores:
        return Stores((*self.private, field), self.shared)

    def share(self, fields: Iterable[Field]) -> Stores:
        shared = self.shared.union(fields)
        return Stores(tuple(one for one in self.private if one not in shared), shared, self.spelled)

    def has_private(self, whole: object) -> bool:
        return any(field.owner.object is whole for field in self.private)

    def list_names(self, whole: object) -> list[str]:
        """Return the keys of a dict that the kernel stores."""
        return [name for owner, name in (*self.private, *self.shared) if owner.object is whole]

    def undo_after(
        self, compute: Callable[[int], Any], unsealed: dict[Known, dict[str, Any]], stored: set[str]
    ) -> Callable[[int], Any]:
        """Return `compute`, which then gives the private fields their former values.

        After a hit it also restores the other fields that the kernel stores in their dicts, or its `hash` would stay
        beside the `nonce` of another hit. Confirming the hit repeats those stores. Nothing repeats those of other
        integers, such as a record. `stored` has the keys in the kernel's code, of which the compiler may not see all.
        The remaining fields belong to the program, whose threads may change them meanwhile.

        A hit may *seal* a block: after a `print`, where the compiler does not see it, it stores `block.hash` in the
        dict that it has hashed. Its confirmation would then hide the lower hits that other threads have yet to reach.
        So `unsealed` collects the former values of such fields during one search, and each integer sees those.
        """
        if not self.private:
            return compute
        names: dict[Known, list[str]] = {}
        for owner, name in self.private:
            names.setdefault(owner, []).append(name)
        for owner, private in names.items():
            whole = view_fields(owner.object)
            if owner in self.spelled:
                compute = partial(_compute_unsealed, compute, whole, unsealed.setdefault(owner, {}))
            written = stored.union(self.list_names(owner.object))
            compute = partial(_compute_and_undo, compute, whole, private, written)
        return compute


def _compute_and_undo(
    compute: Callable[[int], Any], whole: Whole, private: list[str], written: set[str], n: int
) -> Any:
    former = whole.copy()
    try:
        if result := compute(n):
            whole.update({name: former[name] for name in former.keys() & written})
        return result
    finally:
        for name in private:
            if name in former:
                whole[name] = former[name]


def _compute_unsealed(compute: Callable[[int], Any], whole: Whole, unsealed: dict[str, Any], n: int) -> Any:
    former = whole.copy()
    try:
        _assign(whole, unsealed)
        if result := compute(n):
            for name, value in whole.copy().items():
                if former.get(name, ABSENT) is not value:
                    unsealed.setdefault(name, former.get(name, ABSENT))
        return result
    finally:
        _assign(whole, {name: former.get(name, ABSENT) for name in unsealed})


def _assign(whole: Whole, values: dict[str, Any]) -> None:
    for name, value in values.items():
        if value is ABSENT:
            whole.pop(name, None)
        else:
            whole[name] = value


class Restart(Exception):
    """Raised when the assumptions have changed, so that all types that were found are void."""

    def __init__(self, stores: Stores) -> None:
        self.stores = stores
