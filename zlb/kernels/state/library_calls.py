"""Follows a call of a library, whose code is not read. `library_effects.py` says what it changes."""

from collections.abc import Hashable
from functools import partial
from itertools import filterfalse
from types import BuiltinFunctionType, FunctionType, MethodType

from zlb.kernels.functions.user_function import UserFunction
from zlb.kernels.state.attributes import Attributes
from zlb.kernels.state.flow import Flow, Follower
from zlb.kernels.state.inspection import read_fields
from zlb.kernels.state.items import Items
from zlb.kernels.state.library_effects import (
    CHANGE_FIRST,
    CHANGE_NAMED,
    LEAVE_ARGUMENTS,
    MUTATORS,
    NESTERS,
    PICKERS,
    RESETS,
    changes_silently,
    is_container,
    is_reader,
    list_changed,
)
from zlb.kernels.state.library_objects import find_receiver, has_position, is_immutable, is_known
from zlb.kernels.state.reach import OPAQUE
from zlb.kernels.state.values import (
    ANY_KEY,
    COMPUTED,
    NOTHING,
    POSITION,
    Call,
    Closure,
    Existing,
    Made,
    Method,
    Origin,
    Value,
    find_holder,
    join,
    list_objects,
)


class LibraryCalls:
    """Calls the functions and methods of libraries."""

    def __init__(self, flow: Flow, attributes: Attributes, items: Items, follower: Follower) -> None:
        self._flow = flow
        self._attributes = attributes
        self._items = items
        self._follower = follower
        self._memory = flow.memory
        self._objects = flow.library_objects

    def call_function(self, callee: Existing, call: Call) -> Value:
        """Call a function, a class or another callable object."""
        function = callee.value
        if not callable(function):  # one of several things that a value may be
            return NOTHING
        is_class = issubclass(type(function), type)
        is_function = type(function) in (FunctionType, MethodType, BuiltinFunctionType)
        name = str((read_fields(function) or {}).get("__name__", ""))
        if is_class or is_function:
            name = function.__name__
        elif not hasattr(type(function), "__get__") and self._objects.is_unknown(callee):
            return self.call_method(callee, "__call__", call)
        if special := self._call_builtin(name, call):
            return special
        self._change(list_changed(function, call, call.site in self._flow.discarded), call)
        self._change_arguments(name, call)
        return self._compute(name, call, function if is_class else None)

    def call_unknown(self, call: Call) -> Value:
        """Call something of which not even the name is known."""
        self._change_arguments("", call)
        return self._compute("", call)

    def call_method(self, owner: Existing | Made, name: str, call: Call) -> Value:
        is_unknown = isinstance(owner, Existing) and self._objects.is_unknown(owner, name)
        if not is_unknown and self._store_surely(owner, name, call):
            return COMPUTED
        self._change_arguments(name, call)
        if is_unknown or self._changes_receiver(owner, name, call):
            self._flow.change(owner, self._find_added(name, call))
        elif isinstance(owner, Existing) and self._objects.has_position(owner, name):
            self._items.advance(owner, call.join())
        if name == "__getitem__":
            self._items.ask_for_key(Value.of(owner), call.join())
        if name == "get" and call.positional and call.positional[0].key != ANY_KEY:
            item = self._items.read_one_item(owner, call.positional[0].key)
            return join([item, *call.positional[1:], COMPUTED]).depending_on(self._memory.read_keys(owner))
        if name == "pack_into" and (stored := self._call_builtin(name, call.with_first(Value.of(owner)))):
            return stored
        return self._compute(name, call.with_first(Value.of(owner)))

    def _store_surely(self, owner: Existing | Made, name: str, call: Call) -> bool:
        """Follow a method that replaces what some places held. Return whether it is one."""
        stores: dict[Hashable, Value]
        if name in RESETS:
            stores = {ANY_KEY: self._memory.read_whole(call.join())}
        elif name == "seek" and len(call.positional) == 1:
            stores = {POSITION: self._memory.read_whole(call.join())}
        elif name == "__setitem__" and len(call.positional) == 2 and call.positional[0].key != ANY_KEY:
            stores = {call.positional[0].key: call.positional[1]}
        elif name == "update" and call.named and not call.positional and call.rest == NOTHING:
            stores = dict(call.named.items())
        else:
            return False
        for key, value in stores.items():
            self._flow.write(owner, key, value, is_sure=True)
        return True

    def _changes_receiver(self, owner: Existing | Made, name: str, call: Call) -> bool:
        if isinstance(owner, Made):
            return name in MUTATORS or (self._memory.is_kept(owner) and self._may_change_kept(owner, name))
        is_discarded = call.site in self._flow.discarded
        if name in MUTATORS:  # the `add` of a point on a curve returns a new one
            holds_data = is_container(owner) or self._objects.has_position(owner)
            return holds_data or is_discarded or name.startswith("pop")
        if not is_discarded or self._objects.has_position(owner, name):
            return False
        kinds = (kind for kind in self._objects.list_kinds(owner) if hasattr(kind, name))
        return any(map(changes_silently, kinds))

    def _may_change_kept(self, owner: Made, name: str) -> bool:
        if isinstance(owner.maker, type):
            return has_position(owner.maker) or not is_known(owner.maker)
        return not is_reader(name)

    def _find_added(self, name: str, call: Call) -> Value:
        arguments = call.join()
        if name.endswith(("update", "extend")):
            return join([arguments, self._items.list_items(arguments)])
        if name in MUTATORS:
            return arguments
        return self._memory.read_whole(arguments)

    def _change_arguments(self, name: str, call: Call) -> None:
        """A library may call any method of what it gets."""
        changed = [call.named[keyword] for keyword in CHANGE_NAMED if keyword in call.named]
        if name in CHANGE_FIRST:
            changed += call.positional[:1]
        if name == "next" and call.positional:
            changed += (Value.of(one) for one in list_objects(call.positional[0]) if self._is_kept(one))
        if name not in LEAVE_ARGUMENTS:
            changed += (Value.of(one) for one in list_objects(call.join()) if self._changes_by_use(one))
        self._change(changed, call)

    def _is_kept(self, origin: Existing | Made) -> bool:
        return isinstance(origin, Made) and self._memory.is_kept(origin)

    def _changes_by_use(self, origin: Existing | Made) -> bool:
        if isinstance(origin, Existing):
            return self._objects.has_position(origin) or self._objects.is_unknown(origin)
        return self._is_kept(origin) and origin.maker is not None and self._may_change_kept(origin, "")

    def _change(self, arguments: list[Value], call: Call) -> None:
        """They may then hold any other argument, or its items."""
        for origin in list_objects(join(arguments)):
            if isinstance(origin, Made) or origin.is_deep or _may_change(origin.value):
                given = call.join()
                added = join([given, self._items.list_items(given), self._memory.read_whole(given)])
                self._flow.change(origin, added._replace(origins=added.origins - {origin}))

    def _compute(self, name: str, call: Call, maker: object = None) -> Value:
        """It reads all that it gets, may call any function among that, and returns something that holds the items."""
        arguments = call.join()
        items = self._items.iterate(arguments, call.site)
        results = [items.depending_on(self._attributes.convert(arguments))]
        callbacks = frozenset(filter(self._may_have_effect, arguments.origins))
        passed = join([items, arguments])
        passed = passed._replace(origins=frozenset(filterfalse(self._may_have_effect, passed.origins)))
        for origin in callbacks:
            callback = partial(self._follower.call_one, origin, Call((call.site, "callback"), [], {}, passed))
            results.append(self._flow.maybe(results[0], callback))
        result = join(results)
        if name in PICKERS:
            return join([result, *call.positional[1:]])
        if name == "deepcopy":
            result = self._memory.read_whole(result)
        made = Made((call.site, name), self._flow.frame, maker=maker)
        self._flow.write(made, ANY_KEY, result)
        if name in NESTERS:
            self._flow.write(made, ANY_KEY, self._flow.make((call.site, "tuples"), result))
        if name == "partial":
            self._flow.write(made, ANY_KEY, arguments)
        return Value.of(made).depending_on(result)

    def _call_builtin(self, name: str, call: Call) -> Value | None:
        """Return None unless it is one that reads or stores a single place."""
        match name, call.positional:
            case "vars", [owner]:
                return self._attributes.read_attribute(owner, "__dict__", call.site)
            case "type", [value] if (classes := self._attributes.find_types(value)).origins:
                return classes
            case "globals", []:
                return Value.of(Existing.of(self._flow.frame.function.__globals__, ""))
            case "getattr", [owner, key, *default] if type(key.key) is str:
                return join([self._attributes.read_attribute(owner, key.key, call.site), *default])
            case "setattr", [owner, key, value]:
                for origin in list_objects(owner):
                    is_sure = len(owner.origins) == 1 and key.key != ANY_KEY
                    self._flow.write(find_holder(origin), key.key, value.depending_on(key), is_sure)
                return COMPUTED
            case "pack_into", [layout, buffer, offset, *values]:
                where = layout.key, offset.key
                for origin in list_objects(buffer):
                    is_sure = len(buffer.origins) == 1 and ANY_KEY not in where
                    self._flow.write(origin, where, self._memory.read_whole(join([offset, *values])), is_sure)
                return COMPUTED
        return None

    def _may_have_effect(self, origin: Origin) -> bool:
        """Return whether it is a callback that must be followed."""
        match origin:
            case Existing(value=function) if type(function) is FunctionType:
                return self._flow.is_own(str(function.__globals__.get("__name__")))
            case Existing(value=function):
                kind = type(function)
                is_bound = kind is MethodType or find_receiver(function) is not None
                return is_bound or kind is partial or issubclass(kind, UserFunction)
            case Method(Existing(is_deep=False) as owner, str(name)):
                return callable(getattr(type(owner.value), name, None))
            case Method(function=function):
                return type(function) is not str
        return isinstance(origin, Closure)


def _may_change(value: object) -> bool:
    return not (is_immutable(type(value)) or issubclass(type(value), OPAQUE))
