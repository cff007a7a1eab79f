"""Binds the variables of the program's own modules to values from the submitter, in a way that can be undone.

Where possible the worker's own object takes on the submitter's state, because other variables and default arguments
may hold it too. The same serves objects that a script's function shares with a module: see `SharedObjects`.
"""

import builtins
import sys
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from importlib import import_module
from types import SimpleNamespace
from typing import Any

from zlb.calls.exchange.installed import is_installed
from zlb.calls.exchange.unsent import Unsent
from zlb.calls.program.common.context_values import (
    read_context,
    unset_context_variable,
    write_context_variable,
)
from zlb.calls.program.common.snapshots import (
    UNDEFINED,
    cache_by_type,
    is_written_in_python,
    take_fingerprint,
)

Variable = tuple[str, str, str]
"""A module, the dotted name of one of its classes or functions or an empty string, and an attribute."""
Change = tuple[tuple[Variable, ...], bytes]
"""Variables that hold the same object, and its pickle. Empty bytes mean that they were deleted."""
ModuleChanges = tuple[dict[str, bool], tuple[Change, ...]]
"""The watched modules, each with whether the changes may affect it; and the changes."""
Keys = tuple[str, ...]
"""Lead from a variable to one of its fields."""
Place = tuple[tuple[Variable, ...], Keys]
"""Variables that hold the same object, and the keys or attributes that lead on from there."""

IN_PLACE = b"in place"
"""Follows the pickle of a change if the worker should keep its own object."""
OFFERED = b"offered"
"""Ends the trailer of an offer, which comes before `IN_PLACE`. See `offers.py`."""
SHARED = "zlb: shared with a module"
"""Marks such an object in a function's pickle, as `typing.cast((SHARED, place), value)`."""
_CONTAINERS = (OrderedDict, defaultdict, Counter, dict, list, set)
_BASES = (*_CONTAINERS, SimpleNamespace, object)


@cache_by_type
def can_change_in_place(kind: type) -> bool:
    """Return whether the items and the `__dict__` of an object are all its state, and pickle makes a copy of it."""
    if kind is object:
        return False
    added = [base for base in kind.__mro__ if base not in _BASES]
    if not all(map(is_written_in_python, added)):
        return False
    has_contents = issubclass(kind, _CONTAINERS) or kind.__dictoffset__
    if not has_contents or any(map(_hides_state, added)) or hasattr(kind, "__get__"):
        return False
    return str(kind.__module__).partition(".")[0] not in ("os", "threading", "weakref", "_weakrefset")


def _hides_state(base: type) -> bool:
    """Return whether a class adds slots, or its own way of being pickled."""
    members = vars(base)
    return bool(members.get("__slots__")) or "__reduce__" in members or "__reduce_ex__" in members


def _read_state(value: Any) -> tuple[list[Any], dict[str, Any]]:
    base: Any = next((base for base in _CONTAINERS if isinstance(value, base)), None)
    if base is None:
        items = []
    elif issubclass(base, dict):
        items = base.items(value)
    else:
        items = base.__iter__(value)
    return list(items), dict(vars(value)) if type(value).__dictoffset__ else {}


def _write_state(value: Any, items: list[Any], attributes: dict[str, Any]) -> None:
    """This bypasses the methods of subclasses, which may refuse changes."""
    if isinstance(value, dict):
        base: Any = OrderedDict if isinstance(value, OrderedDict) else dict
        base.clear(value)
        for key, item in items:
            base.__setitem__(value, key, item)
    elif isinstance(value, list):
        list.__setitem__(value, slice(None), items)
    elif isinstance(value, set):
        set.clear(value)
        set.update(value, items)
    if type(value).__dictoffset__ and not (isinstance(value, dict) and vars(value) is value):
        vars(value).clear()
        vars(value).update(attributes)


class Binding:
    """A reversible assignment of the submitter's value to a place. `value` is what the place then holds."""

    def __init__(self, place: Place, value: object, is_in_place: bool) -> None:
        self.place = place
        self._copy = value  # a finalizer of the copy must not run while its state is in use
        own = read_place(place)
        self._is_in_place = is_in_place and type(own) is type(value) and can_change_in_place(type(own))
        self.value = own if self._is_in_place else value
        self._hidden_state = _read_state(value) if self._is_in_place else ([], {})
        self._originals: dict[Variable, object] = {}
        """What the variables hold while it is off. It has only those whose modules have been imported."""

    @property
    def is_outdated(self) -> bool:
        """Whether the object that it changes is no longer in its place."""
        return self._is_in_place and read_place(self.place) is not self.value

    def switch_on(self) -> None:
        self._swap_state()
        if not self.place[1]:
            for variable in self.place[0]:
                if variable[0] in sys.modules:
                    self._originals.setdefault(variable, read_variable(variable))
        for variable, original in self._originals.items():
            if read_variable(variable) is original:
                _write(variable, self.value)

    def switch_off(self, keeps_assigned: bool) -> None:
        """With `keeps_assigned`, a variable that was assigned in this process stays as it is."""
        self._swap_state()
        for variable, original in self._originals.items():
            if not keeps_assigned or read_variable(variable) is self.value:
                _write(variable, original)

    def renew(self) -> None:
        """While it is off, note what the variables hold now."""
        self._originals = {variable: read_variable(variable) for variable in self._originals}

    def _swap_state(self) -> None:
        if self._is_in_place:
            state = _read_state(self.value)
            _write_state(self.value, *self._hidden_state)
            self._hidden_state = state


Bindings = list[Binding]


class SharedObjects:
    """Objects that the script's functions share with modules, as after `from config import cfg`.

    A function's pickle has a copy of each. While that function is in use, the module's object has the state of the
    copy and takes its place. So the function's snapshot sees what a call changes, and the next call starts afresh.
    """

    def __init__(self) -> None:
        self.active: Bindings = []
        self._initialized: dict[int, tuple[object, dict[Any, object]]] = {}
        """The objects that the initializer has modified, by id, with the entries that it has assigned."""

    def use(self, bindings: Bindings) -> bool:
        """Switch to those of another function; `add` appends to them. Return False if it must be loaded again."""
        if bindings is not self.active:
            for binding in reversed(self.active):
                binding.switch_off(keeps_assigned=False)
            if any(binding.is_outdated for binding in bindings):
                self.active = []
                return False
            self.active = bindings
            for binding in bindings:
                binding.renew()
                binding.switch_on()
        return True

    def add(self, place: Place, copy: object) -> tuple[object, bool]:
        """Return what the function gets for its copy, and whether that belongs to the process."""
        with suppress(Exception):  # a call that needs the module will raise the same
            import_module(place[0][0][0])
        own = read_place(place)
        if id(own) in self._initialized:
            return own, True
        binding = Binding(place, copy, is_in_place=True)
        self.active.append(binding)
        binding.switch_on()
        return binding.value, False

    @contextmanager
    def watch_initializer(self) -> Iterator[None]:
        """Keep what the initializer does to the objects of the program's modules."""
        values = [binding.value for binding in self.active]
        for name, module in list(sys.modules.items()):
            path = getattr(module, "__dict__", {}).get("__file__")
            if isinstance(path, str) and not is_installed(path) and name.partition(".")[0] != "zlb":
                values += (value for value in vars(module).values() if can_change_in_place(type(value)))
        before = [
            (value, take_fingerprint(value), dict(_list_entries(value)))
            for value in values
            if value is not vars(builtins)
        ]
        yield
        for value, fingerprint, entries in before:
            if take_fingerprint(value) != fingerprint:
                now = _list_entries(value).items()
                assigned = {key: part for key, part in now if entries.get(key, UNDEFINED) is not part}
                self._initialized[id(value)] = value, assigned
        self.active = [binding for binding in self.active if id(binding.value) not in self._initialized]

    def restore_initialized(self, value: object) -> None:
        """Put back the entries that the initializer has assigned in an object which the submitter has changed."""
        if id(value) in self._initialized:
            _list_entries(value).update(self._initialized[id(value)][1])


def _list_entries(value: object) -> dict[Any, object]:
    return value if isinstance(value, dict) else getattr(value, "__dict__", {})


shared_objects = SharedObjects()


def find_owner(module: str, kind: str) -> Any:
    """Return the module or class that the first two parts of a `Variable` name; None if it does not exist."""
    owner: object = sys.modules.get(module)
    if kind:
        for name in kind.split("."):
            owner = None if type(owner) is Unsent else getattr(owner, name, None)
    return owner


def name_variables(variables: Iterable[Variable]) -> str:
    """Return their dotted names, for a message."""
    return ", ".join(".".join(filter(None, variable)) for variable in sorted(variables))


def read_variable(variable: Variable) -> object:
    owner = find_owner(*variable[:2])
    members = read_context(owner) if type(owner) is ContextVar else getattr(owner, "__dict__", {})
    return members.get(variable[2], UNDEFINED)


def read_place(place: Place, default: object = UNDEFINED) -> object:
    value = read_variable(place[0][0])
    for key in place[1]:
        value = (value if type(value) is dict else getattr(value, "__dict__", {})).get(key, UNDEFINED)
    return default if value is UNDEFINED else value


def _write(variable: Variable, value: object) -> None:
    if (owner := find_owner(*variable[:2])) is None or read_variable(variable) is value:
        return
    if type(owner) is Unsent:  # it has replaced a context or a class
        return
    if type(owner) is ContextVar and value is UNDEFINED:
        unset_context_variable(owner)
    elif type(owner) is ContextVar:
        write_context_variable(owner, value)
    elif value is UNDEFINED:
        delattr(owner, variable[2])
    else:
        setattr(owner, variable[2], value)
