"""Pickles results for a checkpoint. They name the program's classes, so a later run gets instances of its own."""

import io
import pickle
import pkgutil
from collections.abc import Mapping
from typing import Any

from zlb.calls.exchange.pickling import dump_by_name, load_value_pickler


def dump_result(value: object, classes: Mapping[str, type]) -> bytes:
    """`classes` has those that pickle cannot look up: they were defined in a function, or are only copies here."""
    try:
        return dump_by_name(value)
    except pickle.PicklingError, AttributeError, TypeError:
        names = {id(kind): name for name, kind in classes.items()}

    class NamingPickler(load_value_pickler()):  # type: ignore[misc]
        def persistent_id(self, part: object) -> str | None:
            return names.get(id(part))

    file = io.BytesIO()
    NamingPickler(file, 5).dump(value)
    return file.getvalue()


def load_result(data: bytes, classes: Mapping[str, type]) -> Any:
    """`classes` has those that were defined in a function. Raise whatever unpickling does."""
    try:
        return pickle.loads(data)
    except pickle.UnpicklingError:  # it names a class by a persistent id
        return _NamingUnpickler(data, classes).load()


class _NamingUnpickler(pickle.Unpickler):
    """An unpickler for the names that `dump_result` writes."""

    def __init__(self, data: bytes, classes: Mapping[str, type]) -> None:
        super().__init__(io.BytesIO(data))
        self._classes = classes

    def persistent_load(self, name: str) -> Any:
        return self._classes.get(name) or pkgutil.resolve_name(name)
