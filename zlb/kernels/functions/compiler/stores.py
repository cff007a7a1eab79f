"""A kernel's stores in global dicts and objects, such as `block.nonce = n`. Compiled code never performs one.

A field is *private* if no integer can tell what an earlier one has stored, so that a variable can stand for it. That
needs three things: the kernel reads it, but only after storing it, and it is stored before each result and before each
construct that is left to Python. Any other field is *shared*: it is the user's output, or carries state. Its store
gives up, so Python performs it.

    unknown ── a store is translated ──► private ── one of the three fails ──► shared

Each step restarts the translation. `search.py` sees to what the user finds in a private field afterwards.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import NamedTuple

from zlb.kernels.functions.compiler.values import Known


class Field(NamedTuple):
    """A key of a global dict, which may be an object's `__dict__`."""

    owner: Known
    name: str


@dataclass(frozen=True)
class Stores:
    """What a translation assumes about the fields that a kernel stores."""

    private: tuple[Field, ...] = ()
    shared: frozenset[Field] = frozenset()

    def __bool__(self) -> bool:
        return bool(self.private or self.shared)

    def assume_private(self, field: Field) -> Stores:
        return Stores((*self.private, field), self.shared)

    def share(self, fields: Iterable[Field]) -> Stores:
        shared = self.shared.union(fields)
        return Stores(tuple(one for one in self.private if one not in shared), shared)

    def list_names(self, whole: object) -> list[str]:
        """Return the keys of a dict that the kernel stores."""
        return [name for owner, name in (*self.private, *self.shared) if owner.object is whole]

    @contextmanager
    def undoing(self) -> Iterator[None]:
        """Give each dict with a private field its former values after Python has computed some integers.

        That includes its other fields, so that the `hash` of a hit does not stay beside the `nonce` of another.
        """
        former = [(owner.object, owner.object.copy()) for owner in {field.owner for field in self.private}]
        try:
            yield
        finally:
            for whole, values in former:
                whole.update(values)


class Restart(Exception):
    """Raised when the assumptions have changed, so that all types that were found are void."""

    def __init__(self, stores: Stores) -> None:
        self.stores = stores
