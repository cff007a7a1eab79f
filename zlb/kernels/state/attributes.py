"""Follows attributes, and the special methods that Python calls for the user's classes."""

import ast
from collections.abc import Iterable
from functools import partial
from inspect import getattr_static, isdatadescriptor
from types import FunctionType
from typing import Any

from zlb.kernels.state.flow import Flow, Follower
from zlb.kernels.state.inspection import is_array, read_own_attribute
from zlb.kernels.state.library_objects import is_immutable
from zlb.kernels.state.syntax import CONVERSIONS, OPERATORS
from zlb.kernels.state.values import (
    COMPUTED,
    NOTHING,
    Existing,
    Made,
    Method,
    Origin,
    Place,
    Value,
    find_holder,
    join,
    list_objects,
)


class Attributes:
    """Reads, stores and binds the attributes of values."""

    def __init__(self, flow: Flow, follower: Follower) -> None:
        self._flow = flow
        self._follower = follower
        self._memory = flow.memory

    def read_attribute(self, owner: Value, name: str, site: object) -> Value:
        found = [self._read_one_attribute(origin, name, site) for origin in list_objects(owner)]
        if not found or None in owner.origins:
            found.append(COMPUTED)
        return join(found).depending_on(owner)

    def _read_one_attribute(self, owner: Existing | Made, name: str, site: object) -> Value:
        holder = find_holder(owner)
        if name == "__dict__":
            return Value.of(holder)
        if name == "__class__" and (classes := self.find_types(Value.of(owner))).origins:
            return classes
        place = Place(holder, name)
        if isinstance(owner, Made):
            found = [self._memory.read(place) if owner.kind else self._read_library_attribute(owner, name)]
        elif owner.is_deep:
            found = [self._memory.read(place), Value.of(None, owner, Method(owner, name))]
        elif own := read_own_attribute(owner.value, name):
            if not (issubclass(type(owner.value), type) and self.list_classes(owner)):
                return self._flow.read_place(place, own, f"{owner.name}.{name}")
            found = [self._memory.read(place)]
        else:
            found = [self._memory.read(place)] if holder != owner or self.list_classes(owner) else []
        for kind in self.list_classes(owner):
            members = self._flow.read_place(
                Place(Existing.of(kind, kind.__name__), name),
                read_own_attribute(kind, name),
                f"{kind.__name__}.{name}",
            )
            if not self._memory.is_stored(place):
                found += [self._bind(owner, one, site).depending_on(members) for one in members.origins]
        if isinstance(owner, Existing) and not owner.is_deep and not any(one.origins for one in found):
            found.append(self._read_library_attribute(owner, name))
        return join(found)

    def _read_library_attribute(self, owner: Existing | Made, name: str) -> Value:
        """It is a method, or something like the `shape` or the `T` of an array."""
        method = Value.of(Method(owner, name))
        if isinstance(owner, Made):
            return join([method, self._memory.read(Place(owner, name))])
        kind = type(owner.value)
        if issubclass(kind, tuple):
            return join([method, self._memory.reach.find_members(owner)])
        inside = Value.of(Existing.of(owner.value, owner.name, is_deep=True))
        if is_array(owner.value):
            return inside if name in ("T", "flat", "imag", "real") else method
        if isdatadescriptor(getattr_static(kind, name, None)) and not is_immutable(kind):
            return join([inside, COMPUTED])
        return method

    def _bind(self, owner: Existing | Made, member: Origin, site: object) -> Value:
        """Return what a member of a class is as an attribute of `owner`."""
        if not isinstance(member, Existing):
            return Value.of(member)
        value = member.value
        is_class = isinstance(owner, Existing) and issubclass(type(owner.value), type)
        if type(value) is staticmethod:
            return Value.of(Existing.of(value.__func__, ""))
        if type(value) is classmethod:
            kind = owner if is_class else Existing.of(self.list_classes(owner)[0], "")
            return Value.of(Method(kind, Existing.of(value.__func__, "")))
        if type(value) is property and not is_class:
            return self._follower.call(Value.of(Method(owner, Existing.of(value.fget, ""))), site, [], {})
        if type(value) is FunctionType and not is_class:
            return Value.of(Method(owner, member))
        return NOTHING if type(value).__name__ == "member_descriptor" else Value.of(member)

    def store_attribute(self, owner: Value, name: str, value: Value, site: object) -> None:
        for origin in list_objects(owner):
            members = self.find_class_members(origin, name)
            for setter in (one.fset for one in members if type(one) is property):
                self._follower.call(Value.of(Method(origin, Existing.of(setter, ""))), site, [value], {})
            self._flow.write(find_holder(origin), name, value.depending_on(owner), len(owner.origins) == 1)

    def find_inherited(self, name: str, site: object) -> Value:
        """Return the methods that `super().name` may be."""
        receiver = self._flow.read_variable(self._flow.frame.function.__code__.co_varnames[0])
        return join(
            self._bind(owner, Existing.of(member, ""), site)
            for owner in list_objects(receiver)
            for member in self.find_class_members(owner, name)
            if member is not self._flow.frame.function
        )

    def list_classes(self, owner: Existing | Made) -> list[type]:
        """Return the user's classes in which an attribute is looked up."""
        kinds: Iterable[type]
        if isinstance(owner, Made):
            kinds = [owner.kind] if owner.kind else []
        elif owner.is_deep:
            kinds = {type(owner.value), *self._memory.reach.list_kinds(owner)}
        else:
            kinds = [owner.value if issubclass(type(owner.value), type) else type(owner.value)]
        return [base for kind in kinds for base in kind.__mro__ if self._flow.is_own(base.__module__)]

    def find_types(self, value: Value) -> Value:
        """Return the user's classes that `type(value)` may be."""
        kinds = [kind for owner in list_objects(value) for kind in self.list_classes(owner)]
        return Value.of(*(Existing.of(kind, kind.__name__) for kind in kinds)).depending_on(value)

    def find_class_members(self, owner: Existing | Made, name: str) -> list[Any]:
        return [member for kind in self.list_classes(owner) for member in read_own_attribute(kind, name)]

    def call_special(self, owner: Value, name: str, site: object, arguments: list[Value]) -> Value:
        """Call a method such as `__contains__`, if the user has defined it."""
        methods = [
            Method(origin, Existing.of(member, ""))
            for origin in list_objects(owner)
            for member in self.find_class_members(origin, name)
            if type(member) is FunctionType and self._is_handwritten(member)
        ]
        if not methods:
            return NOTHING
        call = partial(self._follower.call, Value.of(*methods), site, arguments, {})
        return call() if len(owner.origins) == 1 else self._flow.maybe(NOTHING, call)

    def _is_handwritten(self, method: FunctionType) -> bool:
        """The methods that `dataclasses`, `namedtuple` and their like add to a class only read its fields."""
        function = vars(method).get("__wrapped__", method)
        if type(function) is not FunctionType:
            return True
        is_generated = "__create_fn__" in function.__code__.co_qualname
        return not is_generated and self._flow.is_own(str(function.__globals__.get("__name__")))

    def convert(self, value: Value) -> Value:
        """Return a number or a text that Python computes from objects, perhaps with their special methods."""
        if not any(map(self.list_classes, list_objects(value))):
            return self._memory.read_whole(value)
        special = [
            self._flow.maybe(NOTHING, partial(self.call_special, value, name, name, [value]))
            for name in CONVERSIONS
        ]
        return self._memory.read_whole(join([value, *special]))

    def call_operator(self, operator: ast.operator, left: Value, right: Value) -> Value:
        """Return the result of the user's own methods for it, if there are any."""
        word = OPERATORS[type(operator)]
        calls = (f"__{word}__", left, right), (f"__i{word}__", left, right), (f"__r{word}__", right, left)
        steps = (partial(self.call_special, owner, name, name, [other]) for name, owner, other in calls)
        return join(self._flow.maybe(NOTHING, step) for step in steps)
