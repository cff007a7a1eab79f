"""Follows a call of a library, whose code is not read. `library_effects.py` says what it changes."""

from functools import partial
from itertools import filterfalse
from types import FunctionType, MethodType

from zlb.kernels.functions.user_function import UserFunction
from zlb.kernels.state.attributes import Attributes
from zlb.kernels.state.flow import Flow, Follower
from zlb.kernels.state.items import Items
from zlb.kernels.state.library_effects import (
    CHANGE_FIRST,
    MUTATORS,
    PICKERS,
    RESETS,
    has_steps,
    is_container,
)
from zlb.kernels.state.values import (
    ANY_KEY,
    COMPUTED,
    NOTHING,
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

    def call_library_method(self, owner: Existing | Made, name: str, call: Call) -> Value:
        receiver = Value.of(owner)
        arguments = call.join()
        added = join(
            [arguments, self._items.list_items(arguments) if name.endswith(("update", "extend")) else NOTHING]
        )
        if name in RESETS:
            self._flow.write(owner, ANY_KEY, self._memory.read_whole(arguments), is_sure=True)
            return COMPUTED
        if name == "__setitem__" and len(call.positional) == 2 and call.positional[0].key != ANY_KEY:
            self._flow.write(owner, call.positional[0].key, call.positional[1], is_sure=True)
            return COMPUTED
        if name == "update" and call.named and not call.positional and call.rest == NOTHING:
            for key, value in call.named.items():
                self._flow.write(owner, key, value, is_sure=True)
            return COMPUTED
        has_effect = is_container(owner) or call.site in self._flow.discarded or name.startswith("pop")
        if name in MUTATORS and has_effect:  # the `add` of a point on a curve returns a new one
            self._flow.write(owner, ANY_KEY, added)
        elif isinstance(owner, Existing) and has_steps(owner.value):
            self._items.advance(owner, arguments)
            return self.call_library(name, call).depending_on(self._memory.read_whole(receiver))
        if name == "get" and call.positional and call.positional[0].key != ANY_KEY:
            return join(
                [self._items.read_one_item(owner, call.positional[0].key), *call.positional[1:], COMPUTED]
            )
        return self.call_library(name, call.with_first(receiver))

    def call_library(self, name: str, call: Call) -> Value:
        """It reads all that it gets, may call any function among that, and returns something that holds the items."""
        arguments = call.join()
        first = call.positional[0] if call.positional else NOTHING
        if special := self._call_builtin(name, call):
            return special
        items = self._items.iterate(arguments, call.site)
        results = [items.depending_on(self._attributes.convert(arguments))]
        callbacks = frozenset(filter(self._is_users_callable, arguments.origins))
        passed = join([items, arguments])
        passed = passed._replace(origins=frozenset(filterfalse(self._is_users_callable, passed.origins)))
        for origin in callbacks:
            callback = partial(self._follower.call_one, origin, Call((call.site, "callback"), [], {}, passed))
            results.append(self._flow.maybe(results[0], callback))
        result = join(results)
        changed = first if name in CHANGE_FIRST else call.named.get("out", NOTHING)
        for origin in list_objects(changed):
            self._flow.write(origin, ANY_KEY, result)
        if name in PICKERS:
            return join([result, *call.positional[1:]])
        if name == "deepcopy":
            result = self._memory.read_whole(result)
        made = Made((call.site, name), self._flow.frame)
        holds_others = name in ("enumerate", "zip", "items", "product", "partial")
        self._flow.write(
            made,
            ANY_KEY,
            join([result, Value.of(made), arguments if name == "partial" else NOTHING])
            if holds_others
            else result,
        )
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

    def _is_users_callable(self, origin: Origin) -> bool:
        if isinstance(origin, Existing):
            kind = type(origin.value)
            if kind is FunctionType:
                return self._flow.is_own(str(origin.value.__globals__.get("__name__")))
            return kind in (MethodType, partial) or issubclass(kind, UserFunction)
        return isinstance(origin, Closure) or (
            isinstance(origin, Method) and type(origin.function) is not str
        )
