"""Compares one variable with its baseline, and says what a worker needs in order to get the same value.

Only the fields that differ travel. So a settings object in which the program has set a rate keeps the worker's own
paths, and its secrets stay at home. The pickle builds the new value from the worker's, with nothing but the standard
library, so that peers of 0.3.0 can load it too.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator
from functools import cached_property
from importlib import import_module
from operator import attrgetter, getitem, methodcaller
from types import SimpleNamespace
from typing import Any

from zlb.calls.packing.process_state import is_library_object, refer
from zlb.calls.worker.module_digests import (
    Homes,
    Summary,
    VariableEncoder,
    digest_entry,
    find_place,
    is_generator,
    is_of_singledispatch,
    list_fields,
    name_entry,
)
from zlb.calls.worker.module_variables import Variable, find_owner
from zlb.calls.worker.pickling import CallOnLoad
from zlb.calls.worker.snapshots import UNDEFINED

Keys = tuple[str, ...]
"""Lead from a variable to one of its fields."""
SAME = object()
"""The worker has the value already."""
SET_UP = "Set it up in Grid(initializer=...), or in a function with functools.cache."
PASS_SEEDS = "Pass each call its own seed."
SEED_BITS_MAX = 96
"""NumPy remembers a generator's seed, and takes 128 bits from the system if it is given none."""


def format_variable(variable: Variable, keys: Keys = ()) -> str:
    return ".".join(filter(None, (*variable, *keys)))


def refer_to(variable: Variable) -> CallOnLoad:
    """Return what is unpickled as the worker's own value of a variable."""
    return CallOnLoad(
        attrgetter(".".join(filter(None, variable[1:]))), CallOnLoad(import_module, variable[0])
    )


class Comparison:
    """`baseline` is None if the whole value must travel. `import_again` returns the baseline of a second import."""

    def __init__(
        self,
        variable: Variable,
        value: object,
        baseline: Summary | None,
        homes: Homes,
        import_again: Callable[[], Summary | None],
    ) -> None:
        self.variable, self.value = variable, value
        self._baseline, self._import_again = baseline, import_again
        encoder = VariableEncoder(variable, homes)
        self.summary = encoder.summarize(value)
        self._references = encoder.references | {id(value): homes.get(id(value))}
        self.targets = set(self._list_targets(self.summary))
        """The homes that it refers to in its fields."""
        self._whole: set[Keys] = set()
        self._kept: dict[Keys, Summary] = {}
        """The fields that workers compute for themselves."""
        self.doubt = ""
        """How calls see the variable, and the remedy, if that may not be as the program has it."""
        self.is_changed = self._compare(value, self.summary, baseline, ())
        self.objects = list(self._list_objects())
        """The fields that can be changed in place."""
        if self.is_changed and find_place(value) == (variable[0], ".".join(filter(None, variable[1:]))):
            self.is_changed = False  # pickle would only name it
            if baseline:  # else it is left over from before a reload
                self.doubt = (
                    f"with the default arguments, closure or enum values of their own import. {SET_UP}"
                )
        elif encoder.opaque:
            self.doubt = (
                f"as it is after its import, because a {encoder.opaque[0]} cannot be compared. {SET_UP}"
            )
        elif encoder.has_generator and any(map(self._has_generator, self._whole)):
            self.doubt = f"with the same random state in every worker. {PASS_SEEDS}"

    def holds_with(self, homes: Homes) -> bool:
        """Return whether the objects that it shares with other variables still have the same homes."""
        return all(homes.get(number) == home for number, home in self._references.items())

    @property
    def is_in_place(self) -> bool:
        """Whether the worker should change its own object, which others may hold too, rather than replace it."""
        return bool(self._baseline and self.summary.kind and self.summary.kind == self._baseline.kind)

    def _list_targets(self, summary: Summary) -> Iterator[Variable]:
        if summary.home and summary.home != self.variable:
            yield summary.home
        for field in (summary.fields or {}).values():
            yield from self._list_targets(field)

    def _compare(self, value: Any, ours: Summary, theirs: Summary | None, keys: Keys) -> bool:
        if theirs and ours.fields is not None and theirs.fields is not None and ours.kind == theirs.kind:
            fields = list_fields(value) or {}
            changes = [
                self._compare(fields.get(key), field, theirs.fields.get(key), (*keys, key))
                for key, field in ours.fields.items()
            ]
            if list(ours.fields) == list(theirs.fields):
                self._kept[keys] = ours
                return any(changes) or not theirs.digest
            return True
        if theirs and ours.digest == theirs.digest:
            self._kept[keys] = ours
            return False
        if theirs and is_generator(value) and self._keep_generator(value, theirs, keys):
            return False
        self._whole.add(keys)
        return True

    def _keep_generator(self, generator: Any, first: Summary, keys: Keys) -> bool:
        """Return whether workers should keep one that each import seeds anew. Its copies would all draw the same."""
        entropy = getattr(
            getattr(getattr(generator, "bit_generator", None), "seed_seq", None), "entropy", None
        )
        is_seeded = entropy is not None and not (type(entropy) is int and entropy >> SEED_BITS_MAX)
        if is_seeded or is_library_object(generator):
            return False
        second = self._import_again()
        for key in keys:
            second = second and (second.fields or {}).get(key)
        if second is None or second.digest == first.digest:
            return False
        if entropy is None:
            self.doubt = (
                f"with a random state of their worker's own, even if you have seeded yours. {PASS_SEEDS}"
            )
        return True

    def _find(self, keys: Keys) -> object:
        value = self.value
        for key in keys:
            value = (list_fields(value) or {}).get(key)
        return value

    def _has_generator(self, keys: Keys) -> bool:
        encoder = VariableEncoder(self.variable, {})
        encoder.summarize(value := self._find(keys))
        return encoder.has_generator and not is_library_object(value)

    @cached_property
    def expected(self) -> dict[str, tuple[Variable, Keys, str]]:
        """The entries that a worker should report as this process has them, each with its digest."""
        return {
            name_entry(self.variable, keys): (self.variable, keys, digest_entry(summary))
            for keys, summary in self._kept.items()
        }

    def _list_objects(self) -> Iterator[tuple[Keys, object]]:
        pending: list[tuple[Keys, Summary]] = [((), self.summary)]
        for keys, summary in pending:
            if summary.kind and keys:
                yield keys, self._find(keys)
            pending += (((*keys, key), field) for key, field in (summary.fields or {}).items())

    def make_change(self, changed: Container[Variable]) -> object:
        """Return what to pickle. References to `changed` homes are renewed, as peers of 0.3.0 replace their objects."""
        if self.value is UNDEFINED:
            return UNDEFINED
        own = refer_to(self.variable)
        if registered := self._list_registered():  # assigning another `registry` would have no effect
            function = refer_to((self.variable[0], "", self.variable[1]))
            added = [CallOnLoad(methodcaller("register", *pair), function) for pair in registered]
            return CallOnLoad(getitem, (added, own), 1)
        change = self._make(self.value, self.summary, (), own, changed)
        return own if change is SAME else change

    def _list_registered(self) -> list[tuple[type, object]]:
        """Return the entries of the `registry` of a `functools.singledispatch` function, except for its default."""
        function = find_owner(*self.variable[:2])
        if self.variable[2] != "registry" or not is_of_singledispatch(function):
            return []
        return [pair for pair in function.registry.items() if pair[1] is not function.__wrapped__]

    def _make(
        self, value: Any, summary: Summary, keys: Keys, own: object, changed: Container[Variable]
    ) -> object:
        if summary.home and (keys in self._whole or summary.home in changed):
            return refer_to(summary.home)
        if keys in self._whole:
            return refer(value, keys[-1] if keys else self.variable[2])
        if summary.fields is None:
            return SAME
        values = list_fields(value) or {}
        own_fields = own if type(value) is dict else CallOnLoad(vars, own)
        fields, is_same = {}, keys in self._kept
        for key, field in summary.fields.items():
            own_field = CallOnLoad(getitem, own_fields, key)
            change = self._make(values.get(key), field, (*keys, key), own_field, changed)
            fields[key] = own_field if change is SAME else change
            is_same &= change is SAME
        if is_same and (keys or self._baseline and self._baseline.digest):
            return SAME
        if type(value) is dict:
            return fields
        is_namespace = isinstance(value, SimpleNamespace)
        new = CallOnLoad(
            methodcaller("__new__", CallOnLoad(type, own)), SimpleNamespace if is_namespace else object
        )
        return CallOnLoad(
            getitem, (new, CallOnLoad(methodcaller("update", fields), CallOnLoad(vars, new))), 0
        )
