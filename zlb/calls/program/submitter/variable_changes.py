"""Compares one variable with its baseline, and says what a worker needs in order to get the same value.

Of a changed variable, only the fields that differ travel. So a settings object in which the program has set a rate
keeps the worker's own paths, and its secrets stay at home. An offer has the other fields too. The pickle builds the new
value from the worker's.

The *baseline* is the variable's summary from the end of its import, if zlb saw that. *Offers* are explained in
`module_state.py`. An object's *home* is the variable that holds it, to which all others only refer
(`common/module_digests.py`).
"""

import io
import sys
import time
from collections.abc import Collection, Container, Mapping
from contextvars import ContextVar
from importlib import import_module
from operator import attrgetter, getitem, methodcaller
from types import ModuleType, SimpleNamespace
from typing import Any

from zlb.calls.exchange.pickling import CallOnLoad
from zlb.calls.packing.pickled_calls import is_importable, pack, pack_value
from zlb.calls.packing.process_state import is_library_object, refer
from zlb.calls.program.common.import_records import import_records
from zlb.calls.program.common.library_values import is_stateless
from zlb.calls.program.common.module_digests import (
    Homes,
    Summary,
    VariableEncoder,
    find_place,
    is_of_singledispatch,
    is_own_module,
    list_fields,
    walk_fields,
)
from zlb.calls.program.common.module_variables import Keys, Variable, find_owner
from zlb.calls.program.common.offers import Offer
from zlb.calls.program.common.snapshots import UNDEFINED
from zlb.calls.program.common.value_encoder import is_of_scalar
from zlb.workspace.warned import warn_once

AS_IT_IS = Summary(b"as it is")
"""The baseline of a variable that has no record."""
SAME = object()
"""The worker has the value already."""
SET_UP = "Set it up in Grid(initializer=...), or in a function with functools.cache."
PASS_SEEDS = "Pass each call its own seed."
SEED_BITS_MAX = 96
"""NumPy remembers a generator's seed, and takes 128 bits from the system if it is given none."""
SLOW_S = 2.0
"""A variable is named once comparing it has taken this much CPU time."""
ITEMS_PER_LOOK = 10_000
"""Reading the clock for each object would slow the comparison."""
SLOW_VARIABLE = (
    "comparing {name} with the workers' copy takes long, and calls wait for that. Load it in a function with "
    "functools.cache, or keep it out of the module and pass it with Grid.put"
)


def format_variable(variable: Variable, keys: Keys = ()) -> str:
    return ".".join(filter(None, (*variable, *keys)))


def refer_to(variable: Variable) -> CallOnLoad:
    """Return what is unpickled as the worker's own value of a variable."""
    module, owner, _ = variable
    if type(find_owner(module, owner)) is ContextVar:
        return CallOnLoad(methodcaller("get"), refer_to((module, "", owner)))
    return CallOnLoad(
        attrgetter(".".join(filter(None, variable[1:]))), CallOnLoad(import_module, variable[0])
    )


def belongs_to_process(value: object) -> bool:
    """Recognise open files, locks and the like."""
    kind = type(value)
    return is_stateless(kind) or (issubclass(kind, io.IOBase) and kind not in (io.StringIO, io.BytesIO))


def _is_foreign(value: object) -> bool:
    """Recognise an object of a library, whose fields are not the program's settings."""
    return type(value) not in (dict, SimpleNamespace) and not is_own_module(type(value).__module__)


def _refer(value: object, name: str = "") -> object:
    """Pickling a module itself would take cloudpickle, which is slow to import."""
    if type(value) is ModuleType and is_importable(value):
        return CallOnLoad(import_module, value.__name__)
    return refer(value, name)


class _TimedEncoder(VariableEncoder):
    """Names a variable that takes seconds, without waiting for the end: a million objects take a minute."""

    def __init__(self, variable: Variable, homes: Homes) -> None:
        super().__init__(variable, homes)
        self._slow_at = time.thread_time() + SLOW_S
        self._look_at_items = ITEMS_PER_LOOK

    def summarize(self, value: object) -> Summary:
        summary = super().summarize(value)
        self._warn_if_slow()  # a list of strings, or an array, is counted only at its start
        return summary

    def _count(self, items: int, size: int) -> None:
        super()._count(items, size)
        if self._items >= self._look_at_items:
            self._look_at_items = self._items + ITEMS_PER_LOOK
            self._warn_if_slow()

    def _warn_if_slow(self) -> None:
        if time.thread_time() >= self._slow_at:
            name = format_variable(self._variable)
            warn_once(f"size of {name}", SLOW_VARIABLE.format(name=name))


class Comparison:
    """A variable against its `baseline`, without which it travels whole. `is_unseeded` is what the source says."""

    def __init__(
        self,
        variable: Variable,
        value: object,
        baseline: Summary | None,
        homes: Homes,
        is_recorded: bool,
        is_unseeded: bool,
    ) -> None:
        self.variable = variable
        self.value = value
        self.is_recorded, self._is_unseeded = is_recorded, is_unseeded
        """Whether the baseline is from the end of the import. If not, it may include the program's changes."""
        encoder = _TimedEncoder(variable, homes)
        self.summary = encoder.summarize(value)
        self.work = encoder.count_work()
        """What it costs to walk the value."""
        is_rebound = import_records.is_rebound(variable, value)
        if is_rebound and encoder.opaque and self.summary.fields is None:  # all connections have one digest
            baseline = None
        self.baseline = baseline = self.summary if baseline is AS_IT_IS else baseline
        self._references = encoder.references | {id(value): homes.get(id(value))}
        parts = dict(walk_fields(self.summary))
        self.targets = {part.home for part in parts.values() if part.home and part.home != variable}
        """The homes that it refers to in its fields."""
        self._whole: set[Keys] = set()
        self.kept: dict[Keys, Summary] = {}
        """The fields that workers compute for themselves, unless they are offered."""
        self._added: set[Keys] = set()
        """The fields that the baseline lacks."""
        self._assigned: set[Keys] = {()} if is_rebound else set()
        """Those, and the others that are known to hold another object than after the import."""
        self._sendable: dict[tuple[int, bool], set[Keys]] = {}
        self.doubt = ""
        """How calls see the variable, and the remedy, if that may not be as the program has it."""
        self.is_changed = self._compare(value, self.summary, baseline, ())
        self.objects = [(keys, self.find_field(keys)) for keys, part in parts.items() if keys and part.kind]
        """The fields that can be changed in place."""
        if self.is_changed and self._is_defined_here(value):
            self.is_changed = False  # pickle would only name it
            if baseline:  # else it is left over from before a reload
                self.doubt = (
                    f"with the default arguments, closure or enum values of their own import. {SET_UP}"
                )
        elif encoder.opaque:
            self.doubt = (
                f"as it is after its import, because a {encoder.opaque[0]} cannot be compared. {SET_UP}"
            )

    def holds_with(self, homes: Homes) -> bool:
        """Return whether the objects that it shares with other variables still have the same homes."""
        return all(homes.get(number) == home for number, home in self._references.items())

    @property
    def is_in_place(self) -> bool:
        """Whether the worker should change its own object, which others may hold too, rather than replace it."""
        return bool(self.baseline and self.summary.kind and self.summary.kind == self.baseline.kind)

    def _compare(self, value: Any, ours: Summary, theirs: Summary | None, keys: Keys) -> bool:
        if theirs and ours.fields is not None and theirs.fields is not None and ours.kind == theirs.kind:
            fields = list_fields(value) or {}
            changes = [
                self._compare(fields.get(key), field, theirs.fields.get(key), (*keys, key))
                for key, field in ours.fields.items()
            ]
            if list(ours.fields) == list(theirs.fields):
                self.kept[keys] = ours
                return any(changes)
            return True
        if ours.has_generator and is_library_object(value):
            theirs = None  # it travels as a reference
        elif ours.has_generator and theirs and self._is_own_generator(value, ours, theirs):
            return False
        if theirs and ours.digest == theirs.digest:
            self.kept[keys] = ours
            return False
        self._whole.add(keys)
        if theirs is None:
            self._added.add(keys)
        if theirs is None or is_of_scalar(theirs.digest):
            self._assigned.add(keys)
        return True

    def _is_own_generator(self, value: Any, ours: Summary, theirs: Summary) -> bool:
        """Return whether workers should keep theirs. Copies of ours would all draw the same numbers."""
        if self.is_recorded and ours.digest == theirs.digest:
            return True
        entropy = getattr(getattr(getattr(value, "bit_generator", None), "seed_seq", None), "entropy", None)
        has_seed = entropy is not None and not (type(entropy) is int and entropy >> SEED_BITS_MAX)
        if has_seed or not theirs.has_generator:
            return False
        if not ((entropy and self.is_recorded) or self._is_unseeded):
            return False
        if entropy is None:
            self.doubt = (
                f"with a random state of their worker's own, even if you have seeded yours. {PASS_SEEDS}"
            )
        return True

    def find_field(self, keys: Keys) -> object:
        value = self.value
        for key in keys:
            value = (list_fields(value) or {}).get(key)
        return value

    def list_unsendable(self) -> dict[Keys, TypeError]:
        """Return the changed fields that cannot be pickled. A library's object counts as one field."""
        found = {}
        for keys in sorted(self._whole):
            try:
                pack_value(
                    _refer(self.find_field(keys), keys[-1] if keys else self.variable[2]), [], sys.maxsize
                )
            except TypeError as error:
                starts = (keys[:length] for length in range(len(keys)))
                found[next((start for start in starts if _is_foreign(self.find_field(start))), keys)] = error
        return found

    def was_assigned(self, keys: Keys) -> bool:
        """Return whether the program has put another object in a field, rather than only used the import's."""
        return keys in self._assigned

    def list_sendable(self, bytes_max: int, is_remote: bool) -> set[Keys]:
        """Return the kept fields that an offer can include."""
        if (bytes_max, is_remote) not in self._sendable:
            self._sendable[bytes_max, is_remote] = {
                keys
                for keys, summary in self.kept.items()
                if summary.size <= bytes_max and not (is_remote and summary.has_own_path)
                if summary.fields is not None
                or summary.home
                or self._can_send(self.find_field(keys), bytes_max)
            }
        return self._sendable[bytes_max, is_remote]

    def _can_send(self, value: object, bytes_max: int) -> bool:
        if belongs_to_process(value) or self._is_defined_here(value):
            return False
        try:
            return len(pack(_refer(value), [], sys.maxsize)) <= bytes_max
        except Exception:  # noqa: BLE001 - workers keep theirs, and a warning follows if it differs
            return False

    def _is_defined_here(self, value: object) -> bool:
        return find_place(value) == (self.variable[0], ".".join(filter(None, self.variable[1:])))

    def make_offer(self) -> Offer:
        """Its digests are those of the fields that have no change in them."""
        changed = {keys[:length] for keys in self._whole for length in range(len(keys) + 1)}
        digests = {keys: summary.digest for keys, summary in self.kept.items() if keys not in changed}
        return Offer(self.is_changed, self.summary.kind, digests)

    def make_change(
        self, changed: Container[Variable], offered: Collection[Keys], replaced: Mapping[Keys, object]
    ) -> object:
        """Return what to pickle. References to `changed` homes are renewed, as a worker may replace their objects.

        `replaced` has what to send for some fields instead of their values.
        """
        if self.value is UNDEFINED:
            return UNDEFINED
        own = refer_to(self.variable)
        if registered := self._list_registered():  # assigning another `registry` would have no effect
            function = refer_to((self.variable[0], "", self.variable[1]))
            added = [CallOnLoad(methodcaller("register", *pair), function) for pair in registered]
            return CallOnLoad(getitem, (added, own), 1)
        change = self._make(self.value, self.summary, (), own, changed, offered, replaced)
        return own if change is SAME else change

    def _list_registered(self) -> list[tuple[type, object]]:
        """Return the entries of the `registry` of a `functools.singledispatch` function, except for its default."""
        function = find_owner(*self.variable[:2])
        if self.variable[2] != "registry" or not is_of_singledispatch(function):
            return []
        return [pair for pair in function.registry.items() if pair[1] is not function.__wrapped__]

    def _make(
        self,
        value: Any,
        summary: Summary,
        keys: Keys,
        own: object,
        changed: Container[Variable],
        offered: Collection[Keys],
        replaced: Mapping[Keys, object],
    ) -> object:
        if keys in replaced:
            return replaced[keys]
        is_sent = keys in self._whole or (keys in offered and summary.fields is None)
        if summary.home and (is_sent or summary.home in changed):
            return refer_to(summary.home)
        if is_sent:
            return _refer(value, keys[-1] if keys else self.variable[2])
        if summary.fields is None:
            return SAME
        values = list_fields(value) or {}
        own_fields = own if type(value) is dict else CallOnLoad(vars, own)
        fields = {}
        is_same = keys in self.kept and keys not in offered
        for key, field in summary.fields.items():
            own_field = CallOnLoad(getitem, own_fields, key)
            change = self._make(values.get(key), field, (*keys, key), own_field, changed, offered, replaced)
            if change is SAME and (*keys, key) in self._added:
                continue
            fields[key] = own_field if change is SAME else change
            is_same &= change is SAME
        if is_same:
            return SAME
        if type(value) is dict:
            return fields
        is_namespace = isinstance(value, SimpleNamespace)
        # With an offer, the worker may have a value of another type.
        kind = type(value) if offered and "<locals>" not in summary.kind else CallOnLoad(type, own)
        new = CallOnLoad(methodcaller("__new__", kind), SimpleNamespace if is_namespace else object)
        return CallOnLoad(
            getitem, (new, CallOnLoad(methodcaller("update", fields), CallOnLoad(vars, new))), 0
        )
