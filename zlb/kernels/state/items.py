"""Follows subscripts and iteration."""

import ast
from collections import defaultdict
from collections.abc import Hashable
from functools import partial
from typing import Any

from zlb.kernels.copies.bulk_selection import SCALARS
from zlb.kernels.state.attributes import Attributes
from zlb.kernels.state.flow import Flow, Follower
from zlb.kernels.state.inspection import find_memory, is_array, is_buffer
from zlb.kernels.state.library_effects import find_factory, may_hold_items, refers_to
from zlb.kernels.state.values import (
    ANY_KEY,
    COMPUTED,
    NOTHING,
    POSITION,
    Existing,
    Made,
    Place,
    Value,
    join,
    list_objects,
)


class Items:
    """Reads and stores the items of values."""

    def __init__(self, flow: Flow, attributes: Attributes, follower: Follower) -> None:
        self._flow = flow
        self._attributes = attributes
        self._follower = follower
        self._memory = flow.memory

    def read_item(self, owner: Value, index: ast.expr) -> Value:
        position = self._follower.evaluate(index)
        found = [self._attributes.call_special(owner, "__getitem__", index, [position])]
        missing = partial(self._attributes.call_special, owner, "__missing__", index, [position])
        found.append(self._flow.maybe(NOTHING, missing))
        self.ask_for_key(owner, position)
        found += (
            self.read_one_item(one, self._find_key(one, index, position)) for one in list_objects(owner)
        )
        found += (self._make_default(one, index) for one in list_objects(owner) if isinstance(one, Existing))
        items = join(found).depending_on(owner, self._memory.read_whole(position))
        if not isinstance(index, ast.Slice):
            return join([items, COMPUTED]) if None in owner.origins or not items.origins else items
        arrays = (one for one in list_objects(owner) if isinstance(one, Existing) and is_array(one.value))
        views = Value.of(*(Existing.of(one.value, one.name, is_deep=True) for one in arrays))
        return join([views, self._flow.make(index, items)])

    def ask_for_key(self, owner: Value, key: Value) -> None:
        """Follow that a `defaultdict` adds the key that it is asked for."""
        objects = list_objects(owner)
        is_made_by_factory = any(isinstance(one, Made) and one.maker is defaultdict for one in objects)
        for one in objects:
            if isinstance(one, Made):
                grows = one.maker is defaultdict
            elif one.is_deep:
                kinds = self._memory.reach.list_kinds(one)
                grows = is_made_by_factory or any(issubclass(kind, defaultdict) for kind in kinds)
            else:
                grows = issubclass(type(one.value), defaultdict)
            if grows:
                self._flow.add_key(one, self._memory.read_whole(key).depending_on(owner))

    def _make_default(self, owner: Existing, site: object) -> Value:
        """Return what a `defaultdict` stores for a missing key, if a function makes that."""
        factory = find_factory(owner.value)
        if factory is None:
            return NOTHING
        if refers_to(factory, owner.value):  # it sees the keys that earlier integers have asked for
            return Value.left_in(Place(owner, ANY_KEY))
        return self._flow.maybe(
            NOTHING, partial(self._follower.call, Value.of(Existing.of(factory, owner.name)), site, [], {})
        )

    def read_one_item(self, owner: Existing | Made, key: Hashable) -> Value:
        if isinstance(owner, Made):
            return self._memory.read(Place(owner, key))
        if type(owner.value) in SCALARS:
            return COMPUTED
        whole: Any = owner.value if is_buffer(owner.value) else find_memory(owner.value)
        place = Place(Existing.of(whole, owner.name, owner.is_deep), key)
        if type(whole) is dict and type(key) is not tuple and not owner.is_deep and key in whole:
            return self._flow.read_place(place, [whole[key]], owner.name)
        index = key[0] if type(key) is tuple and len(key) == 1 else key  # see `_find_key`
        is_sequence = type(whole) in (list, tuple) and not owner.is_deep
        if is_sequence and type(index) is int and -len(whole) <= index < len(whole):
            return self._flow.read_place(place, [whole[index]], owner.name)
        return join([self._memory.reach.find_members(owner), self._memory.read(place)])

    def store_item(self, owner: Value, index: ast.expr, value: Value) -> None:
        position = self._follower.evaluate(index)
        self._attributes.call_special(owner, "__setitem__", index, [position, value])
        value = value.depending_on(owner, self._memory.read_whole(position))
        for origin in list_objects(owner):
            key = self._find_key(origin, index, position)
            is_whole = isinstance(index, ast.Slice) and not (index.lower or index.upper or index.step)
            stored = join([value, self.list_items(value)]) if isinstance(index, ast.Slice) else value
            if isinstance(origin, Existing) and is_buffer(origin.value):
                stored = self._memory.read_whole(stored)
            self._flow.write(origin, key, stored, len(owner.origins) == 1 and (is_whole or key != ANY_KEY))

    def _find_key(self, owner: Existing | Made, index: ast.expr, position: Value) -> Hashable:
        """A slice or a tuple of constants has a key of its own, and so has a position from the end."""
        if isinstance(index, ast.Slice | ast.Tuple):
            parts = [
                self._follower.evaluate(part).key
                for part in ast.iter_child_nodes(index)
                if isinstance(part, ast.expr)
            ]
            return (ast.dump(index), *parts) if parts and ANY_KEY not in parts else ANY_KEY
        key = position.key
        is_mapping = isinstance(owner, Existing) and issubclass(type(owner.value), dict)
        return (key,) if type(key) is int and key < 0 and not is_mapping else key

    def list_items(self, value: Value) -> Value:
        containers = [one for one in list_objects(value) if isinstance(one, Made) or may_hold_items(one)]
        items = join(self.read_one_item(one, ANY_KEY) for one in containers)
        return items.depending_on(value, *map(self._memory.read_keys, containers))

    def iterate(self, value: Value, site: object) -> Value:
        """Return its items. An iterator that outlasts the integer is used up."""
        iterators = join([value, self._attributes.call_special(value, "__iter__", site, [])])
        found = [
            COMPUTED,
            self.list_items(iterators),
            self._attributes.call_special(iterators, "__next__", site, []),
        ]
        found += (self.advance(one, NOTHING) for one in list_objects(iterators) if self._is_iterator(one))
        return join(found)

    def _is_iterator(self, origin: Existing | Made) -> bool:
        """Only those of libraries count, and of the kernel's own only those that a cache holds."""
        if isinstance(origin, Existing):
            return self._flow.library_objects.is_iterator(origin)
        is_generator = isinstance(origin.site, ast.GeneratorExp | ast.Yield | ast.YieldFrom)
        return self._memory.is_kept(origin) and (is_generator or hasattr(origin.maker, "__next__"))

    def advance(self, owner: Existing | Made, arguments: Value) -> Value:
        """Follow a step of a library's iterator or generator of random numbers."""
        self._flow.write(owner, POSITION, COMPUTED.depending_on(arguments))
        return self._memory.read(Place(owner, ANY_KEY))
