"""Finds out what a call reaches, and follows it into the user's functions."""

import ast
import dis
from collections.abc import Hashable
from functools import partial
from types import FunctionType, MethodDescriptorType, MethodType

from zlb.kernels.copies import change_watch
from zlb.kernels.copies.process_ties import read_names
from zlb.kernels.functions.references import list_code
from zlb.kernels.functions.sources import Definition, find_definition
from zlb.kernels.functions.user_function import UserFunction
from zlb.kernels.state.attributes import Attributes
from zlb.kernels.state.flow import Flow, Follower, Frame
from zlb.kernels.state.inspection import read_fields
from zlb.kernels.state.items import Items
from zlb.kernels.state.library_calls import LibraryCalls
from zlb.kernels.state.library_objects import find_receiver, name_shared_generator
from zlb.kernels.state.syntax import is_generator, list_own_names
from zlb.kernels.state.values import (
    ANY_KEY,
    NOTHING,
    Call,
    Closure,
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


class Calls:
    """Calls values."""

    def __init__(
        self, flow: Flow, attributes: Attributes, items: Items, library: LibraryCalls, follower: Follower
    ) -> None:
        self._flow = flow
        self._attributes = attributes
        self._items = items
        self._library = library
        self._follower = follower
        self._memory = flow.memory
        self._definitions: dict[int, Definition | None] = {}
        """By the id of a function's code."""
        self._followed: dict[Hashable, frozenset[Place]] = {}
        """What is stored after each call of this round, by its frame and what was stored before."""
        self._without_source: set[int] = set()
        """The ids of such functions that were followed since the outermost of them was called."""

    def begin_round(self) -> None:
        self._followed.clear()

    def call(
        self,
        callee: Value,
        site: object,
        positional: list[Value],
        named: dict[str, Value],
        rest: Value = NOTHING,
    ) -> Value:
        """`rest` is what `*` and `**` may pass for any parameter."""
        call = Call(site, positional, named, rest)
        steps = [partial(self.call_one, origin, call) for origin in callee.origins or [None]]
        if len(steps) == 1:
            return steps[0]().depending_on(callee)
        return join(self._flow.maybe(callee, step) for step in steps).depending_on(callee)

    def call_one(self, callee: Origin, call: Call) -> Value:
        match callee:
            case Closure(definition, frame):
                return self._enter(frame.function, definition, frame, call)
            case Method(owner, str(name)):
                return self._library.call_method(owner, name, call)
            case Method(owner, Existing() as function):
                return self.call_one(function, call.with_first(Value.of(owner)))
            case Made() if callee.kind:
                return self._attributes.call_special(Value.of(callee), "__call__", call.site, call.positional)
            case Made():  # such as a `partial`
                return self._library.call_unknown(call.with_first(self._items.list_items(Value.of(callee))))
            case Existing(is_deep=True):
                functions = (Existing.of(one, "") for one in self._memory.reach.list_functions(callee))
                return self._library.call_unknown(call.with_first(Value.of(*functions)))
            case Existing():
                return self._call_existing(callee, call)
        return self._library.call_unknown(call)

    def _call_existing(self, callee: Existing, call: Call) -> Value:
        function = callee.value
        kind = type(function)
        if issubclass(kind, UserFunction):
            return self._call_existing(Existing.of(function.function, ""), call)
        if kind is partial:
            for argument in reversed(function.args):
                call = call.with_first(Value.of(Existing.of(argument, callee.name)))
            named = {name: Value.of(Existing.of(one, callee.name)) for name, one in function.keywords.items()}
            return self._call_existing(
                Existing.of(function.func, callee.name), call._replace(named=named | call.named)
            )
        if kind is MethodType and self._flow.is_own(str(getattr(function.__func__, "__module__", ""))):
            owner = Value.of(Existing.of(function.__self__, callee.name))
            return self._call_existing(Existing.of(function.__func__, ""), call.with_first(owner))
        if (receiver := find_receiver(function)) is not None:
            name = name_shared_generator(receiver) or callee.name
            return self._library.call_method(Existing.of(receiver, name), function.__name__, call)
        if kind is MethodDescriptorType and call.positional:  # such as `set.add`
            methods = Value.of(*(Method(one, function.__name__) for one in list_objects(call.positional[0])))
            result = self.call(methods, call.site, call.positional[1:], call.named, call.rest)
            return result.depending_on(call.positional[0])
        if kind is FunctionType and self._flow.is_own(str(function.__globals__.get("__name__"))):
            if id(function.__code__) not in self._definitions:
                self._definitions[id(function.__code__)] = find_definition(function)
            definition = self._definitions[id(function.__code__)]
            if definition is None:
                return self._call_without_source(function, call)
            return self._enter(function, definition, None, call)
        if issubclass(kind, type) and self._flow.is_own(function.__module__):
            return self._construct(function, call)
        if self._attributes.find_class_members(callee, "__call__"):
            return self._attributes.call_special(Value.of(callee), "__call__", call.site, call.positional)
        fields = read_fields(function) or {}
        if (wrapped := fields.get("__wrapped__")) is not None:
            if "cache_parameters" in fields:
                return self._call_cached(callee, wrapped, call)
            return self._flow.maybe(NOTHING, partial(self._call_existing, Existing.of(wrapped, ""), call))
        return self._library.call_function(callee, call)

    def _call_cached(self, cache: Existing, function: object, call: Call) -> Value:
        """What the function does to fill the cache is not state, but a later change to what it has returned is."""
        memory = self._memory
        call = call._replace(site=cache)  # calls from all places get the same objects
        was_in_cache, memory.is_in_cache = memory.is_in_cache, True
        result = self._flow.maybe(NOTHING, partial(self._call_existing, Existing.of(function, ""), call))
        memory.is_in_cache = was_in_cache
        memory.keep(result, Place(Existing.of(cache.value, f"{cache.name}()"), ANY_KEY))
        return result

    def _construct(self, kind: type, call: Call) -> Value:
        made = Made(call.site, self._flow.frame, kind)
        members = self._attributes.find_class_members(made, "__init__")
        if not members:  # such as a named tuple
            self._flow.write(made, ANY_KEY, call.join())
        for method in (*members[:1], *self._attributes.find_class_members(made, "__post_init__")[:1]):
            self.call_one(Method(made, Existing.of(method, "")), call)
        return Value.of(made)

    def _enter(
        self, function: FunctionType, definition: Definition, outer: Frame | None, call: Call
    ) -> Value:
        memory = self._memory
        key = definition, id(function), outer, call.site
        if key not in self._flow.frames:
            self._flow.frames[key] = Frame(function, outer, list_own_names(definition))
        frame = self._flow.frames[key]
        frame.definition = definition
        frame.is_kernel = self._flow.frame is self._flow.outside
        callers = self._flow.callers_condition
        memory.grow(frame.notes, "callers", callers.depending_on(self._flow.find_conditions()))
        self._flow.callers_condition = frame.notes["callers"]
        caller, condition, exits = self._flow.frame, self._flow.condition, frame.exits
        self._flow.frame, self._flow.condition, frame.exits = frame, NOTHING, []
        self._pass_arguments(definition, outer is None, call)
        visit = frame, memory.stored, self._flow.is_last, memory.is_in_cache, memory.setup
        if visit not in self._followed:
            self._followed[visit] = memory.stored  # for recursion
            body = [ast.Return(definition.body)] if isinstance(definition, ast.Lambda) else definition.body
            self._follower.run([*body, ast.Return(None)])
            if frame.exits and not is_generator(definition):
                self._followed[visit] = frozenset.intersection(*frame.exits)
        memory.stored = self._followed[visit]
        self._flow.frame, self._flow.condition, frame.exits = caller, condition, exits
        self._flow.callers_condition = callers
        return frame.notes.get("result", NOTHING)

    def _pass_arguments(self, definition: Definition, is_existing: bool, call: Call) -> None:
        parameters = definition.args
        names = [one.arg for one in (*parameters.posonlyargs, *parameters.args)]
        given = dict(zip(names, call.positional, strict=False)) | call.named
        defaults: dict[str, Value] = {}
        if is_existing:
            function = self._flow.frame.function
            values = dict(zip(reversed(names), reversed(function.__defaults__ or ()), strict=False))
            values |= function.__kwdefaults__ or {}
            defaults = {name: Value.of(Existing.of(value, name)) for name, value in values.items()}
        else:
            nodes = dict(zip(reversed(names), reversed(parameters.defaults), strict=False))
            defaults = {name: self._evaluate_outside(node) for name, node in nodes.items()}
        for name in (*names, *(one.arg for one in parameters.kwonlyargs)):
            unnamed = join([defaults.get(name, NOTHING), call.rest])
            self._flow.store_variable(name, given.get(name, unnamed))
        for collector in filter(None, (parameters.vararg, parameters.kwarg)):
            surplus = join([*call.positional[len(names) :], *call.named.values(), call.rest])
            self._flow.store_variable(collector.arg, self._flow.make(collector, surplus))

    def _evaluate_outside(self, default: ast.expr) -> Value:
        frame = self._flow.frame
        assert frame.outer is not None
        self._flow.frame = frame.outer
        value = self._follower.evaluate(default)
        self._flow.frame = frame
        return value

    def _call_without_source(self, function: FunctionType, call: Call) -> Value:
        """Its bytecode names what it may read and change, in any order. Dataclasses have such methods."""
        if id(function) in self._without_source:
            return NOTHING
        is_outermost = not self._without_source
        self._without_source.add(id(function))
        caller = self._flow.frame
        self._flow.frame = self._flow.frames.setdefault(id(function), Frame(function, None, ()))
        code = function.__code__
        self._flow.note("conditions", caller.notes.get("conditions", NOTHING))
        variables = {
            name: self._flow.read_variable(name) for name in (*read_names(code).variables, *code.co_freevars)
        }
        reached = join([*variables.values(), call.join()])
        result = self._library.call_unknown(Call(id(function), [reached], {}, NOTHING))
        for block in list_code(code):
            for name in variables.keys() & set(change_watch.list_mutated(block)):
                for origin in list_objects(variables[name]):
                    self._flow.write(origin, ANY_KEY, result)
            for step in dis.get_instructions(block):
                if step.opname == "STORE_GLOBAL" or (
                    step.opname == "STORE_DEREF" and step.argval in code.co_freevars
                ):
                    self._memory.write(
                        self._flow.locate(step.argval), result.depending_on(self._flow.callers_condition)
                    )
                elif step.opname == "STORE_ATTR":
                    owners = call.positional[0] if function.__name__ == "__init__" else reached
                    for origin in list_objects(owners):
                        self._flow.write(find_holder(origin), step.argval, call.join().depending_on(result))
        self._flow.frame = caller
        if is_outermost:
            self._without_source.clear()
        return result
