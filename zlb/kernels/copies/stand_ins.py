"""What a kernel's copy has in place of the things that depend on addresses, or on a process's hashes of text."""

import operator
import sys
from collections.abc import Iterable, Iterator
from enum import Enum
from functools import partialmethod
from numbers import Number
from typing import Any

from zlb.kernels.interface import KernelError

HASH_DIFFERS = (
    "hash() of a {} differs between processes: use hashlib or zlib.crc32, or search on this machine alone"
)


class _Ordered:
    """A set that lists its items in the order of the set that it was copied from."""

    order: list[Any]
    plain: Any

    def __iter__(self) -> Iterator[Any]:
        present = self.plain(self)  # the kernel may have changed it
        first = [item for item in self.order if item in present]
        return iter([*first, *present.difference(first)])

    def __repr__(self) -> str:
        items = ", ".join(map(repr, self))
        if not items:
            return repr(self.plain())
        return f"{{{items}}}" if self.plain is set else f"frozenset({{{items}}})"


class OrderedSet(_Ordered, set[Any]):
    plain = set

    def pop(self) -> Any:
        for item in self:
            self.remove(item)
            return item
        return super().pop()


class OrderedFrozenset(_Ordered, frozenset[Any]):
    plain = frozenset


PLAIN_SETS: dict[type, type] = {OrderedSet: set, OrderedFrozenset: frozenset}


def make_set(kind: Any, items: list[Any]) -> Any:
    """Return a `set` or a `frozenset` that has the items in this order."""
    made = kind(items)
    if all(map(operator.is_, made, items, strict=False)):
        return made
    ordered = OrderedSet(made) if kind is set else OrderedFrozenset(made)
    ordered.order = items
    return ordered


def keep_reprs(instances: list[object], texts: Iterable[str]) -> None:
    """Let copies of objects without a `__repr__` show their originals' addresses. This changes their classes."""
    known: dict[int, str] = {}
    for kind in set(map(type, instances)):
        kind.__repr__ = partialmethod(_recall_repr, known, instances, texts)  # type: ignore[assignment,method-assign]


def _recall_repr(
    instance: object, known: dict[int, str], instances: list[object], texts: Iterable[str]
) -> str:
    """The first call fills `known`, as few kernels make one."""
    if not known:
        known.update(zip(map(id, instances), texts, strict=True))
    return known.get(id(instance)) or object.__repr__(instance)


class HashGuard:
    """`hash` for a copy in another process. It takes only the values that have the same hash everywhere."""

    def __init__(self) -> None:
        self._refused = ""

    def __call__(self, value: object, /) -> int:
        refused = _find_varying(value)
        is_for_lookup = sys._getframe(1).f_code.co_name == "__hash__"
        if refused and not is_for_lookup:
            self._refused = refused
            self.check()
        return hash(value)

    def check(self) -> None:
        """Raise `KernelError` if it has ever refused a value. The kernel may have caught that."""
        if self._refused:
            raise KernelError(HASH_DIFFERS.format(self._refused))


def _find_varying(value: Any) -> str:
    """Return the type of a part whose hash depends on the process; empty if there is none."""
    kind: Any = type(value)
    if kind.__hash__ in (tuple.__hash__, frozenset.__hash__):
        return next(filter(None, map(_find_varying, value)), "")
    # An enum's member may be hashed by its name.
    is_number = isinstance(value, Number) and not isinstance(value, Enum)
    if kind.__hash__ is None or (is_number and value == value):
        return ""
    return kind.__name__
