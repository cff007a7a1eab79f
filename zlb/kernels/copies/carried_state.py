"""Finds out whether a kernel's result depends on what an earlier integer has stored, without running the kernel.

    count += 1                   # carried: the result depends on `count` as the previous integer has left it
    return count == 30000

    block.nonce = n              # not carried: every integer stores it before reading it
    tries += 1                   # not carried: no result depends on it
    return is_sealed(block)

Looking only for stores would put both kernels into one thread. So the syntax tree is followed, through the user's
helpers and methods, with a `Value` in place of each object: what it may be, and on which earlier stores it depends.
Variables and places only ever gain possibilities, and the kernel is followed again until none does. That covers loops
and recursion. Only `KernelMemory.stored` depends on the order of statements.

A library is taken to read its arguments, and to change only what `MUTATORS` and their like name. The state of its own
modules is not the kernel's. Nor is a `functools.cache`, unless the kernel changes an object that it has got from one.
"""

import ast
import dis
import random
from collections.abc import Callable, Hashable, Iterable, Sequence
from functools import partial
from itertools import filterfalse
from types import BuiltinMethodType, FunctionType, MethodDescriptorType, MethodType, MethodWrapperType
from typing import Any, NamedTuple

from zlb.kernels.copies import change_watch
from zlb.kernels.copies.abstract_values import (
    ANY_KEY,
    COMPUTED,
    NOTHING,
    SCALARS,
    Closure,
    Existing,
    Made,
    Method,
    Origin,
    Place,
    Value,
    find_holder,
    find_memory,
    is_array,
    is_buffer,
    join,
    list_objects,
    read_cell,
    read_fields,
    read_own_attribute,
)
from zlb.kernels.copies.kernel_memory import KernelMemory
from zlb.kernels.copies.kernel_syntax import (
    CONVERSIONS,
    OPERATORS,
    is_generator,
    list_bound,
    list_own_names,
    may_leave,
    may_raise,
    may_suppress,
    name_callee,
    returns_hit,
)
from zlb.kernels.copies.library_effects import (
    CHANGE_FIRST,
    ENDS_PROGRAM,
    MUTATORS,
    PICKERS,
    RESETS,
    find_factory,
    has_steps,
    is_container,
    is_generated,
    is_users_object,
    may_change_in_place,
    may_hold_items,
    refers_to,
)
from zlb.kernels.copies.process_ties import read_names
from zlb.kernels.functions.references import list_code
from zlb.kernels.functions.sources import Definition, find_definition
from zlb.kernels.functions.user_function import UserFunction
from zlb.kernels.variable_digests import accept_any_module

DISPLAYS = ast.List, ast.Set, ast.Dict, ast.ListComp, ast.SetComp, ast.DictComp


class Frame:
    """The calls of one function from one place. `function` has the globals and cells, and `outer` other variables."""

    def __init__(self, function: FunctionType, outer: Frame | None, own_names: Iterable[str]) -> None:
        self.function = function
        self.outer = outer
        self.is_kernel = False
        """Whether its result is that of the integer."""
        self.own_names = set(own_names)
        self.variables: dict[str, Value] = {}
        self.notes: dict[str, Value] = {}
        """Its "result", the "conditions" under which its statements are reached, and those of its "callers"."""
        self.exits: list[frozenset[Place]] = []
        """What is stored at each `return` of the present call."""

    def find_owner(self, name: str) -> Frame | None:
        if name in self.own_names:
            return self
        return self.outer.find_owner(name) if self.outer else None


def find_carried_state(kernel: object, is_own: Callable[[str], bool], ends_at_hit: bool = False) -> str:
    """Return a variable in which one integer leaves something that another's result depends on; empty if none.

    `is_own` tells the user's modules from libraries. If the search `ends_at_hit`, a hit may seal its block, as
    `functions/compiler/stores.py` describes. Raise `RecursionError` if its calls are nested too deeply.
    """
    if not isinstance(kernel, UserFunction):
        return ""
    places = _Follower(accept_any_module(is_own), ends_at_hit).follow(kernel.function)
    return min((place.describe() for place in places), default="")


class _Follower:
    """An abstract interpreter for one kernel."""

    def __init__(self, is_own: Callable[[str], bool], ends_at_hit: bool) -> None:
        self._is_own = is_own
        self._ends_at_hit = ends_at_hit
        self._is_last = False
        """Whether the present statement is reached only by an integer with which the search ends."""
        self._memory = KernelMemory()
        self._frames: dict[Hashable, Frame] = {}
        self._definitions: dict[int, Definition | None] = {}
        """By the id of a function's code."""
        self._followed: dict[Hashable, frozenset[Place]] = {}
        """What is stored after each call of this round, by its frame and what was stored before."""
        self._outside = Frame(find_carried_state, None, ())  # type: ignore[arg-type]
        """Stands for the search, which calls the kernel."""
        self._frame: Any = self._outside
        self._condition = NOTHING
        """What decides whether the present statement is reached within its function."""
        self._callers_condition = NOTHING
        """What decides whether that function is called. It concerns only what the call leaves behind."""
        self._evaluated: set[Place] = set()
        """The sources of the expressions in the innermost `try` that may raise."""
        self._discarded: set[object] = set()
        """The expressions that are statements, so that they are there only for their effect."""
        self._without_source: set[int] = set()
        """The ids of such functions that were followed since the outermost of them was called."""
        self._failures = NOTHING
        """What decides whether an exception is raised."""

    def follow(self, function: object) -> frozenset[Place]:
        memory = self._memory
        while True:
            memory.has_grown = False
            memory.stored = frozenset()
            self._followed.clear()
            result = self._call(Value.of(Existing.of(function, "")), None, [], {}, rest=COMPUTED)
            result = memory.read_whole(result).depending_on(self._failures)
            if result.sources or not memory.has_grown:
                return result.sources

    # -- statements

    def _run(self, statements: Sequence[ast.stmt]) -> bool:
        """Return whether their end can be reached."""
        return all(map(self._run_statement, statements))

    def _run_statement(self, node: ast.stmt) -> bool:
        frame = self._frame
        match node:
            case ast.Assign(targets, value):
                assigned = self._evaluate(value)
                for target in targets:
                    self._assign(target, assigned)
            case ast.AnnAssign(target, value=value) if value is not None:
                self._assign(target, self._evaluate(value))
            case ast.AugAssign(target, operator, value):
                self._update(target, operator, self._evaluate(value))
            case ast.Delete(targets):
                for target in targets:
                    self._assign(target, COMPUTED)
            case ast.FunctionDef(name):
                self._assign(ast.Name(name), Value.of(Closure(node, frame)))
            case ast.Import(aliases) | ast.ImportFrom(names=aliases):
                for alias in aliases:
                    self._assign(ast.Name((alias.asname or alias.name).partition(".")[0]), COMPUTED)
            case ast.Return(value):
                self._note("result", self._evaluate(value))
                self._note("conditions", NOTHING)
                frame.exits.append(self._memory.stored)
                return False
            case ast.Break() | ast.Continue():
                self._note("conditions", NOTHING)
                return False
            case ast.Raise(exception):
                self._evaluate(exception)
                self._fail(NOTHING)
                return False
            case ast.Assert(test):
                self._fail(self._test(test))
            case ast.If(test, body, otherwise):
                return self._branch(self._test(test), [body, otherwise])
            case ast.While(test, body, otherwise):
                condition = self._test(test)
                self._branch(condition, [[*body, ast.Expr(test)], []])
                self._branch(condition, [otherwise, []])
            case ast.For(target, iterable, body, otherwise):
                item = self._iterate(self._evaluate(iterable), node)
                self._maybe(item, partial(self._assign, target, item))
                self._branch(item, [body, []])
                self._branch(item, [otherwise, []])
            case ast.Match(subject, cases):
                self._run_match(self._evaluate(subject), cases)
            case ast.Try() | ast.TryStar():
                return self._run_try(node)
            case ast.With(items, body):
                return self._run_with(items, body)
            case ast.Expr(value):
                self._discarded.add(value)
                self._evaluate(value)
        return True

    def _branch(self, condition: Value, branches: Sequence[Sequence[ast.stmt]]) -> bool:
        before, outer = self._memory.stored, self._condition
        self._condition = outer.depending_on(condition)
        ends = []
        was_last = self._is_last
        may_end = self._ends_at_hit and self._frame.is_kernel
        for branch in branches:
            self._memory.stored = before
            self._is_last = was_last or (may_end and returns_hit(branch))
            if self._run(branch):
                ends.append(self._memory.stored)
        self._is_last = was_last
        self._condition = outer
        self._memory.stored = frozenset.intersection(*ends) if ends else before
        return bool(ends)

    def _maybe[T](self, condition: Value, step: Callable[[], T]) -> T:
        """Follow a step that may be skipped."""
        before, outer = self._memory.stored, self._condition
        self._condition = outer.depending_on(condition)
        result = step()
        self._memory.stored, self._condition = before, outer
        return result

    def _run_match(self, subject: Value, cases: Sequence[ast.match_case]) -> None:
        condition = self._memory.read_whole(subject)
        captured = join([subject, self._list_items(subject), condition])
        for case in cases:
            for pattern in ast.walk(case.pattern):
                if name := getattr(pattern, "name", None) or getattr(pattern, "rest", None):
                    self._assign(ast.Name(name), captured)
                if isinstance(pattern, ast.MatchValue):
                    condition = condition.depending_on(self._test(pattern.value))
            condition = condition.depending_on(self._maybe(condition, partial(self._test, case.guard)))
            self._branch(condition, [case.body, []])

    def _run_with(self, items: list[ast.withitem], body: list[ast.stmt]) -> bool:
        for item in items:
            manager = self._evaluate(item.context_expr)
            entered = self._call_special(manager, "__enter__", item, [])
            self._maybe(NOTHING, partial(self._call_special, manager, "__exit__", item, []))
            if item.optional_vars is not None:
                self._assign(item.optional_vars, join([manager, entered]))
        handlers = [ast.ExceptHandler(body=[]) for item in items if may_suppress(item)]
        return self._run_try(ast.Try(body, handlers, [], []))

    def _run_try(self, node: ast.Try | ast.TryStar) -> bool:
        """Any expression of the body may raise, which decides what follows."""
        memory = self._memory
        before, outer = memory.stored, self._evaluated
        self._evaluated = set()
        ends = [memory.stored] if self._run([*node.body, *node.orelse]) else []
        raised = Value(sources=frozenset(self._evaluated))
        self._evaluated |= outer
        if node.handlers:
            self._note("conditions", raised, only_if=any(may_leave(one) for one in node.body))
        for handler in node.handlers:
            memory.stored = before
            if self._branch(raised, [handler.body]):
                ends.append(memory.stored)
        memory.stored = frozenset.intersection(*ends) if ends else before
        return self._run(node.finalbody) and bool(ends)

    def _find_conditions(self) -> Value:
        return self._condition.depending_on(self._frame.notes.get("conditions", NOTHING))

    def _note(self, name: str, value: Value, only_if: bool = True) -> None:
        if only_if:
            self._memory.grow(self._frame.notes, name, value.depending_on(self._find_conditions()))

    def _fail(self, condition: Value) -> None:
        self._failures = self._failures.depending_on(
            condition, self._find_conditions(), self._callers_condition
        )

    # -- stores

    def _assign(self, target: ast.expr, value: Value) -> None:
        value = value.depending_on(self._find_conditions())
        match target:
            case ast.Name(name) if frame := self._frame.find_owner(name):
                if frame is not self._frame:
                    value = value.depending_on(self._callers_condition)
                self._memory.grow(frame.variables, name, value)
            case ast.Name(name):
                self._memory.write(
                    self._locate(name), value.depending_on(self._callers_condition), is_sure=True
                )
            case ast.Tuple(targets) | ast.List(targets):
                item = self._iterate(value, target)
                for one in targets:
                    self._assign(one, item)
            case ast.Starred(one):
                self._assign(one, self._make(target, value))
            case ast.Attribute(owner, name):
                self._store_attribute(self._evaluate(owner), name, value, target)
            case ast.Subscript(owner, index):
                self._store_item(self._evaluate(owner), index, value)

    def _update(self, target: ast.expr, operator: ast.operator, operand: Value) -> None:
        """Follow `+=` and its like, which change a list, a set or an array in place."""
        former = self._evaluate(target)
        added = self._list_items(operand).depending_on(self._memory.read_whole(operand))
        for origin in list_objects(former):
            if may_change_in_place(origin, operand) and not self._may_be_cached_number(origin):
                self._write(origin, ANY_KEY, added.depending_on(former))
        own = self._call_operator(operator, former, operand)
        self._assign(target, join([former, own, self._memory.read_whole(former).depending_on(added)]))

    def _may_be_cached_number(self, origin: Existing | Made) -> bool:
        """Any result of a library counts as an object, but `+=` must not take a cached `sum(...)` for a list."""
        return (
            isinstance(origin, Made)
            and self._memory.is_kept(origin)
            and not isinstance(origin.site, DISPLAYS)
        )

    def _store_attribute(self, owner: Value, name: str, value: Value, site: object) -> None:
        for origin in list_objects(owner):
            members = self._find_class_members(origin, name)
            for setter in (one.fset for one in members if type(one) is property):
                self._call(Value.of(Method(origin, Existing.of(setter, ""))), site, [value], {})
            self._write(find_holder(origin), name, value.depending_on(owner), len(owner.origins) == 1)

    def _store_item(self, owner: Value, index: ast.expr, value: Value) -> None:
        position = self._evaluate(index)
        self._call_special(owner, "__setitem__", index, [position, value])
        value = value.depending_on(owner, self._memory.read_whole(position))
        for origin in list_objects(owner):
            key = self._find_key(origin, index, position)
            is_whole = isinstance(index, ast.Slice) and not (index.lower or index.upper or index.step)
            stored = join([value, self._list_items(value)]) if isinstance(index, ast.Slice) else value
            if isinstance(origin, Existing) and is_buffer(origin.value):
                stored = self._memory.read_whole(stored)
            self._write(origin, key, stored, len(owner.origins) == 1 and (is_whole or key != ANY_KEY))

    def _write(self, owner: Existing | Made, key: Hashable, value: Value, is_sure: bool = False) -> None:
        is_seal = (
            self._is_last and type(key) is str and any(one.owner == owner for one in self._memory.stored)
        )
        if is_seal or (isinstance(owner, Existing) and type(owner.value) in SCALARS):
            return
        if isinstance(owner, Existing) or owner.frame is not self._frame:
            value = value.depending_on(self._callers_condition)
        self._memory.write(Place(owner, key), value.depending_on(self._find_conditions()), is_sure)

    def _find_key(self, owner: Existing | Made, index: ast.expr, position: Value) -> Hashable:
        """A slice or a tuple of constants has a key of its own, and so has a position from the end."""
        if isinstance(index, ast.Slice | ast.Tuple):
            parts = [
                self._evaluate(part).key for part in ast.iter_child_nodes(index) if isinstance(part, ast.expr)
            ]
            return (ast.dump(index), *parts) if parts and ANY_KEY not in parts else ANY_KEY
        key = position.key
        is_mapping = isinstance(owner, Existing) and issubclass(type(owner.value), dict)
        return (key,) if type(key) is int and key < 0 and not is_mapping else key

    def _locate(self, name: str) -> Place:
        function = self._frame.function
        cells = dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))
        return Place(Existing.of(cells.get(name, function.__globals__), ""), name)

    # -- expressions

    def _test(self, node: ast.expr | None) -> Value:
        return self._convert(self._evaluate(node))

    def _convert(self, value: Value) -> Value:
        """Return a number or a text that Python computes from objects, perhaps with their special methods."""
        if not any(map(self._list_classes, list_objects(value))):
            return self._memory.read_whole(value)
        special = [
            self._maybe(NOTHING, partial(self._call_special, value, name, name, [value]))
            for name in CONVERSIONS
        ]
        return self._memory.read_whole(join([value, *special]))

    def _call_operator(self, operator: ast.operator, left: Value, right: Value) -> Value:
        """Return the result of the user's own methods for it, if there are any."""
        word = OPERATORS[type(operator)]
        calls = (f"__{word}__", left, right), (f"__i{word}__", left, right), (f"__r{word}__", right, left)
        steps = (partial(self._call_special, owner, name, name, [other]) for name, owner, other in calls)
        return join(self._maybe(NOTHING, step) for step in steps)

    def _evaluate(self, node: ast.expr | None) -> Value:
        value = COMPUTED if node is None else self._evaluate_node(node)
        if may_raise(node):
            self._evaluated |= value.sources
        return value

    def _evaluate_node(self, node: ast.expr) -> Value:
        match node:
            case ast.Constant(constant):
                return Value.of(Existing.of(constant, ""))
            case ast.UnaryOp(ast.USub(), ast.Constant(int(number))):
                return Value.of(Existing(-number, False, -number, ""))
            case ast.Name(name):
                return self._read_variable(name)
            case ast.Attribute(owner, name):
                return self._read_attribute(self._evaluate(owner), name, node)
            case ast.Subscript(owner, index):
                return self._read_item(self._evaluate(owner), index)
            case ast.Call(function, arguments, keywords):
                return self._evaluate_call(node, function, arguments, keywords)
            case ast.Lambda():
                return Value.of(Closure(node, self._frame))
            case ast.NamedExpr(target, value):
                assigned = self._evaluate(value)
                self._assign(target, assigned)
                return assigned
            case ast.IfExp(test, first, second):
                condition = self._test(test)
                options = [self._maybe(condition, partial(self._evaluate, one)) for one in (first, second)]
                return join(options).depending_on(condition)
            case ast.BoolOp(_, [first, *others]):
                result = self._evaluate(first)
                for other in others:
                    condition = self._memory.read_whole(result)
                    operand = self._maybe(condition, partial(self._evaluate, other))
                    result = join([result, operand]).depending_on(condition)
                return result
            case ast.ListComp() | ast.SetComp() | ast.DictComp() | ast.GeneratorExp():
                return self._maybe(NOTHING, partial(self._evaluate_comprehension, node))
            case ast.Starred(value):
                return self._iterate(self._evaluate(value), node)
            case ast.Yield(value) | ast.YieldFrom(value):
                yielded = self._evaluate(value)
                if isinstance(node, ast.YieldFrom):
                    yielded = self._iterate(yielded, node)
                self._note("result", self._make(node, yielded))
                return COMPUTED
        operands = [
            self._evaluate(child) for child in ast.iter_child_nodes(node) if isinstance(child, ast.expr)
        ]
        if isinstance(node, ast.List | ast.Tuple | ast.Set | ast.Dict):
            return self._make(node, join([*operands, *self._list_unpacked(node)]))
        if isinstance(node, ast.Compare) and any(isinstance(op, ast.In | ast.NotIn) for op in node.ops):
            operands.append(self._call_special(operands[-1], "__contains__", node, operands[:1]))
        if isinstance(node, ast.BinOp) and (result := self._call_operator(node.op, *operands)).origins:
            return join([result, self._memory.read_whole(join(operands))])
        computed = self._convert(join(operands))
        if isinstance(node, ast.BinOp) and list_objects(items := self._list_items(join(operands))):
            return self._make(node, items.depending_on(computed))  # as of two lists
        return computed

    def _list_unpacked(self, node: ast.expr) -> list[Value]:
        """Return the items that `**` puts into a dict."""
        pairs = zip(node.keys, node.values, strict=True) if isinstance(node, ast.Dict) else ()
        return [self._list_items(self._evaluate(value)) for key, value in pairs if key is None]

    def _evaluate_comprehension(
        self, node: ast.ListComp | ast.SetComp | ast.DictComp | ast.GeneratorExp
    ) -> Value:
        outer = self._frame
        names = (name for loop in node.generators for name in list_bound(loop.target))
        frame = self._frames.setdefault((node, outer), Frame(outer.function, outer, names))
        self._condition = self._find_conditions()
        for loop in node.generators:
            item = self._iterate(self._evaluate(loop.iter), loop)
            self._frame = frame
            self._assign(loop.target, item)
            self._condition = self._condition.depending_on(item, *map(self._test, loop.ifs))
        elements = [node.key, node.value] if isinstance(node, ast.DictComp) else [node.elt]
        made = self._make(node, join(map(self._evaluate, elements)))
        self._frame = outer
        return made

    def _make(self, site: object, contents: Value) -> Value:
        made = Made(site, self._frame)
        self._write(made, ANY_KEY, contents)
        return Value.of(made)

    def _read_variable(self, name: str) -> Value:
        if frame := self._frame.find_owner(name):
            return frame.variables.get(name, NOTHING)
        place = self._locate(name)
        assert isinstance(place.owner, Existing)
        holder = place.owner.value
        if type(holder) is dict:
            initial = [scope[name] for scope in (holder, self._frame.function.__builtins__) if name in scope][
                :1
            ]
        else:
            initial = read_cell(holder)
        return self._read_place(place, initial, name)

    def _read_place(self, place: Place, initial: Iterable[object], name: str) -> Value:
        if self._memory.is_stored(place):
            initial = ()
        return join([Value.of(*(Existing.of(one, name) for one in initial)), self._memory.read(place)])

    def _read_attribute(self, owner: Value, name: str, site: object) -> Value:
        found = [self._read_one_attribute(origin, name, site) for origin in list_objects(owner)]
        if not found or None in owner.origins:
            found.append(COMPUTED)
        return join(found).depending_on(owner)

    def _read_one_attribute(self, owner: Existing | Made, name: str, site: object) -> Value:
        holder = find_holder(owner)
        if name == "__dict__":
            return Value.of(holder)
        if name == "__class__" and (classes := self._find_types(Value.of(owner))).origins:
            return classes
        place = Place(holder, name)
        if isinstance(owner, Made):
            found = [self._memory.read(place) if owner.kind else self._read_library_attribute(owner, name)]
        elif owner.is_deep:
            found = [self._memory.read(place), Value.of(None, owner, Method(owner, name))]
        elif own := read_own_attribute(owner.value, name):
            if not (issubclass(type(owner.value), type) and self._list_classes(owner)):
                return self._read_place(place, own, f"{owner.name}.{name}")
            found = [self._memory.read(place)]
        else:
            found = [self._memory.read(place)] if holder != owner or self._list_classes(owner) else []
        for kind in self._list_classes(owner):
            members = self._read_place(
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
        if is_array(owner.value) and name in ("T", "flat"):
            return Value.of(Existing.of(owner.value, owner.name, is_deep=True))
        if issubclass(type(owner.value), tuple):
            return join([method, self._memory.reach.find_members(owner)])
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
            kind = owner if is_class else Existing.of(self._list_classes(owner)[0], "")
            return Value.of(Method(kind, Existing.of(value.__func__, "")))
        if type(value) is property and not is_class:
            return self._call(Value.of(Method(owner, Existing.of(value.fget, ""))), site, [], {})
        if type(value) is FunctionType and not is_class:
            return Value.of(Method(owner, member))
        return NOTHING if type(value).__name__ == "member_descriptor" else Value.of(member)

    def _list_classes(self, owner: Existing | Made) -> list[type]:
        """Return the user's classes in which an attribute is looked up."""
        kinds: Iterable[type]
        if isinstance(owner, Made):
            kinds = [owner.kind] if owner.kind else []
        elif owner.is_deep:
            kinds = self._memory.reach.list_kinds(owner)
        else:
            kinds = [owner.value if issubclass(type(owner.value), type) else type(owner.value)]
        return [base for kind in kinds for base in kind.__mro__ if self._is_own(base.__module__)]

    def _find_types(self, value: Value) -> Value:
        """Return the user's classes that `type(value)` may be."""
        kinds = [kind for owner in list_objects(value) for kind in self._list_classes(owner)]
        return Value.of(*(Existing.of(kind, kind.__name__) for kind in kinds)).depending_on(value)

    def _find_class_members(self, owner: Existing | Made, name: str) -> list[Any]:
        return [member for kind in self._list_classes(owner) for member in read_own_attribute(kind, name)]

    def _read_item(self, owner: Value, index: ast.expr) -> Value:
        position = self._evaluate(index)
        found = [self._call_special(owner, "__getitem__", index, [position])]
        found += (
            self._read_one_item(one, self._find_key(one, index, position)) for one in list_objects(owner)
        )
        found += (self._make_default(one, index) for one in list_objects(owner) if isinstance(one, Existing))
        items = join(found).depending_on(owner, self._memory.read_whole(position))
        if not isinstance(index, ast.Slice):
            return join([items, COMPUTED]) if None in owner.origins or not items.origins else items
        arrays = (one for one in list_objects(owner) if isinstance(one, Existing) and is_array(one.value))
        views = Value.of(*(Existing.of(one.value, one.name, is_deep=True) for one in arrays))
        return join([views, self._make(index, items)])

    def _make_default(self, owner: Existing, site: object) -> Value:
        """Return what a `defaultdict` stores for a missing key, if a function makes that."""
        factory = find_factory(owner.value)
        if factory is None:
            return NOTHING
        if refers_to(factory, owner.value):  # it sees the keys that earlier integers have asked for
            return Value(sources=frozenset([Place(owner, ANY_KEY)]))
        return self._maybe(
            NOTHING, partial(self._call, Value.of(Existing.of(factory, owner.name)), site, [], {})
        )

    def _read_one_item(self, owner: Existing | Made, key: Hashable) -> Value:
        if isinstance(owner, Made):
            return self._memory.read(Place(owner, key))
        if type(owner.value) in SCALARS:
            return COMPUTED
        whole: Any = owner.value if is_buffer(owner.value) else find_memory(owner.value)
        place = Place(Existing.of(whole, owner.name, owner.is_deep), key)
        if type(whole) is dict and type(key) is not tuple and not owner.is_deep and key in whole:
            return self._read_place(place, [whole[key]], owner.name)
        index = key[0] if type(key) is tuple and len(key) == 1 else key  # see `_find_key`
        is_sequence = type(whole) in (list, tuple) and not owner.is_deep
        if is_sequence and type(index) is int and -len(whole) <= index < len(whole):
            return self._read_place(place, [whole[index]], owner.name)
        return join([self._memory.reach.find_members(owner), self._memory.read(place)])

    def _list_items(self, value: Value) -> Value:
        containers = [one for one in list_objects(value) if isinstance(one, Made) or may_hold_items(one)]
        return join(self._read_one_item(one, ANY_KEY) for one in containers).depending_on(value)

    def _iterate(self, value: Value, site: object) -> Value:
        """Return its items. An iterator that exists before the search is used up."""
        iterators = join([value, self._call_special(value, "__iter__", site, [])])
        found = [COMPUTED, self._list_items(iterators), self._call_special(iterators, "__next__", site, [])]
        existing = (one for one in list_objects(iterators) if isinstance(one, Existing))
        found += (self._advance(one, NOTHING) for one in existing if hasattr(type(one.value), "__next__"))
        return join(found)

    def _advance(self, owner: Existing, arguments: Value) -> Value:
        """Follow a step of a library's iterator or generator of random numbers."""
        if self._list_classes(owner) and not issubclass(type(owner.value), random.Random):
            return NOTHING
        self._write(owner, ANY_KEY, COMPUTED.depending_on(arguments))
        return self._memory.read(Place(owner, ANY_KEY))

    # -- calls

    def _evaluate_call(
        self, node: ast.Call, function: ast.expr, arguments: list[ast.expr], keywords: list[ast.keyword]
    ) -> Value:
        match function:
            case ast.Attribute(ast.Call(ast.Name("super")), name):
                callee = self._find_inherited(name, node)
            case _:
                callee = self._evaluate(function)
        positional: list[Value] = []
        rest: list[Value] = []
        for argument in arguments:
            (rest if rest or isinstance(argument, ast.Starred) else positional).append(
                self._evaluate(argument)
            )
        named = {keyword.arg: self._evaluate(keyword.value) for keyword in keywords if keyword.arg}
        rest += [self._list_items(self._evaluate(keyword.value)) for keyword in keywords if not keyword.arg]
        if isinstance(function, ast.Name | ast.Attribute) and name_callee(function) in ENDS_PROGRAM:
            self._fail(NOTHING)
        return self._call(callee, node, positional, named, join(rest))

    def _find_inherited(self, name: str, site: object) -> Value:
        """Return the methods that `super().name` may be."""
        receiver = self._read_variable(self._frame.function.__code__.co_varnames[0])
        return join(
            self._bind(owner, Existing.of(member, ""), site)
            for owner in list_objects(receiver)
            for member in self._find_class_members(owner, name)
            if member is not self._frame.function
        )

    def _call_special(self, owner: Value, name: str, site: object, arguments: list[Value]) -> Value:
        """Call a method such as `__contains__`, if the user has defined it."""
        methods = [
            Method(origin, Existing.of(member, ""))
            for origin in list_objects(owner)
            for member in self._find_class_members(origin, name)
            if type(member) is FunctionType and not is_generated(member)
        ]
        if not methods:
            return NOTHING
        call = partial(self._call, Value.of(*methods), site, arguments, {})
        return call() if len(owner.origins) == 1 else self._maybe(NOTHING, call)

    def _call(
        self,
        callee: Value,
        site: object,
        positional: list[Value],
        named: dict[str, Value],
        rest: Value = NOTHING,
    ) -> Value:
        """`rest` is what `*` and `**` may pass for any parameter."""
        call = _Call(site, positional, named, rest)
        steps = [partial(self._call_one, origin, call) for origin in callee.origins or [None]]
        if len(steps) == 1:
            return steps[0]().depending_on(callee)
        return join(self._maybe(callee, step) for step in steps).depending_on(callee)

    def _call_one(self, callee: Origin, call: _Call) -> Value:
        match callee:
            case Closure(definition, frame):
                return self._enter(frame.function, definition, frame, call)
            case Method(owner, str(name)):
                return self._call_library_method(owner, name, call)
            case Method(owner, Existing() as function):
                return self._call_one(function, call.with_first(Value.of(owner)))
            case Made() if callee.kind:
                return self._call_special(Value.of(callee), "__call__", call.site, call.positional)
            case Made():  # such as a `partial`
                return self._call_library("", call.with_first(self._list_items(Value.of(callee))))
            case Existing(is_deep=True):
                functions = (Existing.of(one, "") for one in self._memory.reach.list_functions(callee))
                return self._call_library("", call.with_first(Value.of(*functions)))
            case Existing():
                return self._call_existing(callee, call)
        return self._call_library("", call)

    def _call_existing(self, callee: Existing, call: _Call) -> Value:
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
        if kind is MethodType and self._is_own(str(getattr(function.__func__, "__module__", ""))):
            owner = Value.of(Existing.of(function.__self__, callee.name))
            return self._call_existing(Existing.of(function.__func__, ""), call.with_first(owner))
        if kind in (MethodType, BuiltinMethodType, MethodWrapperType) and is_users_object(function.__self__):
            return self._call_library_method(
                Existing.of(function.__self__, callee.name), function.__name__, call
            )
        if kind is MethodDescriptorType and call.positional:  # such as `set.add`
            methods = Value.of(*(Method(one, function.__name__) for one in list_objects(call.positional[0])))
            result = self._call(methods, call.site, call.positional[1:], call.named, call.rest)
            return result.depending_on(call.positional[0])
        if kind is FunctionType and self._is_own(str(function.__globals__.get("__name__"))):
            if id(function.__code__) not in self._definitions:
                self._definitions[id(function.__code__)] = find_definition(function)
            definition = self._definitions[id(function.__code__)]
            if definition is None:
                return self._call_without_source(function, call)
            return self._enter(function, definition, None, call)
        if issubclass(kind, type) and self._is_own(function.__module__):
            return self._construct(function, call)
        if self._find_class_members(callee, "__call__"):
            return self._call_special(Value.of(callee), "__call__", call.site, call.positional)
        fields = read_fields(function) or {}
        if (wrapped := fields.get("__wrapped__")) is not None:
            if "cache_parameters" in fields:
                return self._call_cached(callee, wrapped, call)
            return self._maybe(NOTHING, partial(self._call_existing, Existing.of(wrapped, ""), call))
        is_named = kind in (FunctionType, MethodType, BuiltinMethodType, type)
        return self._call_library(function.__name__ if is_named else str(fields.get("__name__", "")), call)

    def _call_cached(self, cache: Existing, function: object, call: _Call) -> Value:
        """What the function does to fill the cache is not state, but a later change to what it has returned is."""
        memory = self._memory
        call = call._replace(site=cache)  # calls from all places get the same objects
        was_in_cache, memory.is_in_cache = memory.is_in_cache, True
        result = self._maybe(NOTHING, partial(self._call_existing, Existing.of(function, ""), call))
        memory.is_in_cache = was_in_cache
        memory.keep(result, Place(Existing.of(cache.value, f"{cache.name}()"), ANY_KEY))
        return result

    def _construct(self, kind: type, call: _Call) -> Value:
        made = Made(call.site, self._frame, kind)
        members = self._find_class_members(made, "__init__")
        if not members:  # such as a named tuple
            self._write(made, ANY_KEY, call.join())
        for method in (*members[:1], *self._find_class_members(made, "__post_init__")[:1]):
            self._call_one(Method(made, Existing.of(method, "")), call)
        return Value.of(made)

    def _enter(
        self, function: FunctionType, definition: Definition, outer: Frame | None, call: _Call
    ) -> Value:
        memory = self._memory
        key = definition, id(function), outer, call.site
        if key not in self._frames:
            self._frames[key] = Frame(function, outer, list_own_names(definition))
        frame = self._frames[key]
        frame.is_kernel = self._frame is self._outside
        callers = self._callers_condition
        memory.grow(frame.notes, "callers", callers.depending_on(self._find_conditions()))
        self._callers_condition = frame.notes["callers"]
        caller, condition, exits = self._frame, self._condition, frame.exits
        self._frame, self._condition, frame.exits = frame, NOTHING, []
        self._pass_arguments(definition, outer is None, call)
        visit = frame, memory.stored, self._is_last, memory.is_in_cache
        if visit not in self._followed:
            self._followed[visit] = memory.stored  # for recursion
            body = [ast.Return(definition.body)] if isinstance(definition, ast.Lambda) else definition.body
            self._run([*body, ast.Return(None)])
            if frame.exits and not is_generator(definition):
                self._followed[visit] = frozenset.intersection(*frame.exits)
        memory.stored = self._followed[visit]
        self._frame, self._condition, frame.exits = caller, condition, exits
        self._callers_condition = callers
        return frame.notes.get("result", NOTHING)

    def _pass_arguments(self, definition: Definition, is_existing: bool, call: _Call) -> None:
        parameters = definition.args
        names = [one.arg for one in (*parameters.posonlyargs, *parameters.args)]
        given = dict(zip(names, call.positional, strict=False)) | call.named
        defaults: dict[str, Value] = {}
        if is_existing:
            function = self._frame.function
            values = dict(zip(reversed(names), reversed(function.__defaults__ or ()), strict=False))
            values |= function.__kwdefaults__ or {}
            defaults = {name: Value.of(Existing.of(value, name)) for name, value in values.items()}
        else:
            nodes = dict(zip(reversed(names), reversed(parameters.defaults), strict=False))
            defaults = {name: self._evaluate_outside(node) for name, node in nodes.items()}
        for name in (*names, *(one.arg for one in parameters.kwonlyargs)):
            unnamed = join([defaults.get(name, NOTHING), call.rest])
            self._assign(ast.Name(name), given.get(name, unnamed))
        for collector in filter(None, (parameters.vararg, parameters.kwarg)):
            surplus = join([*call.positional[len(names) :], *call.named.values(), call.rest])
            self._assign(ast.Name(collector.arg), self._make(collector, surplus))

    def _evaluate_outside(self, default: ast.expr) -> Value:
        frame = self._frame
        self._frame = frame.outer
        value = self._evaluate(default)
        self._frame = frame
        return value

    def _call_without_source(self, function: FunctionType, call: _Call) -> Value:
        """Its bytecode names what it may read and change, in any order. Dataclasses have such methods."""
        if id(function) in self._without_source:
            return NOTHING
        is_outermost = not self._without_source
        self._without_source.add(id(function))
        caller = self._frame
        self._frame = self._frames.setdefault(id(function), Frame(function, None, ()))
        code = function.__code__
        self._note("conditions", caller.notes.get("conditions", NOTHING))
        variables = {
            name: self._read_variable(name) for name in (*read_names(code).variables, *code.co_freevars)
        }
        reached = join([*variables.values(), call.join()])
        result = self._call_library("", _Call(id(function), [reached], {}, NOTHING))
        for block in list_code(code):
            for name in variables.keys() & set(change_watch.list_mutated(block)):
                for origin in list_objects(variables[name]):
                    self._write(origin, ANY_KEY, result)
            for step in dis.get_instructions(block):
                if step.opname == "STORE_GLOBAL" or (
                    step.opname == "STORE_DEREF" and step.argval in code.co_freevars
                ):
                    self._memory.write(
                        self._locate(step.argval), result.depending_on(self._callers_condition)
                    )
                elif step.opname == "STORE_ATTR":
                    owners = call.positional[0] if function.__name__ == "__init__" else reached
                    for origin in list_objects(owners):
                        self._write(find_holder(origin), step.argval, call.join().depending_on(result))
        self._frame = caller
        if is_outermost:
            self._without_source.clear()
        return result

    def _call_library_method(self, owner: Existing | Made, name: str, call: _Call) -> Value:
        receiver = Value.of(owner)
        arguments = call.join()
        added = join(
            [arguments, self._list_items(arguments) if name.endswith(("update", "extend")) else NOTHING]
        )
        if name in RESETS:
            self._write(owner, ANY_KEY, self._memory.read_whole(arguments), is_sure=True)
            return COMPUTED
        if name == "__setitem__" and len(call.positional) == 2 and call.positional[0].key != ANY_KEY:
            self._write(owner, call.positional[0].key, call.positional[1], is_sure=True)
            return COMPUTED
        if name == "update" and call.named and not call.positional and call.rest == NOTHING:
            for key, value in call.named.items():
                self._write(owner, key, value, is_sure=True)
            return COMPUTED
        has_effect = is_container(owner) or call.site in self._discarded or name.startswith("pop")
        if name in MUTATORS and has_effect:  # the `add` of a point on a curve returns a new one
            self._write(owner, ANY_KEY, added)
        elif isinstance(owner, Existing) and has_steps(owner.value):
            self._advance(owner, arguments)
            return self._call_library(name, call).depending_on(self._memory.read_whole(receiver))
        if name == "get" and call.positional and call.positional[0].key != ANY_KEY:
            return join([self._read_one_item(owner, call.positional[0].key), *call.positional[1:], COMPUTED])
        return self._call_library(name, call.with_first(receiver))

    def _call_library(self, name: str, call: _Call) -> Value:
        """It reads all that it gets, may call any function among that, and returns something that holds the items."""
        arguments = call.join()
        first = call.positional[0] if call.positional else NOTHING
        if special := self._call_builtin(name, call):
            return special
        items = self._iterate(arguments, call.site)
        results = [items.depending_on(self._convert(arguments))]
        callbacks = frozenset(filter(self._is_users_callable, arguments.origins))
        passed = join([items, arguments])
        passed = passed._replace(origins=frozenset(filterfalse(self._is_users_callable, passed.origins)))
        for origin in callbacks:
            callback = partial(self._call_one, origin, _Call((call.site, "callback"), [], {}, passed))
            results.append(self._maybe(results[0], callback))
        result = join(results)
        changed = first if name in CHANGE_FIRST else call.named.get("out", NOTHING)
        for origin in list_objects(changed):
            self._write(origin, ANY_KEY, result)
        if name in PICKERS:
            return join([result, *call.positional[1:]])
        if name == "deepcopy":
            result = self._memory.read_whole(result)
        made = Made((call.site, name), self._frame)
        holds_others = name in ("enumerate", "zip", "items", "product", "partial")
        self._write(
            made,
            ANY_KEY,
            join([result, Value.of(made), arguments if name == "partial" else NOTHING])
            if holds_others
            else result,
        )
        return Value.of(made).depending_on(result)

    def _call_builtin(self, name: str, call: _Call) -> Value | None:
        """Return None unless it is one that reads or stores a single place."""
        match name, call.positional:
            case "vars", [owner]:
                return self._read_attribute(owner, "__dict__", call.site)
            case "type", [value] if (classes := self._find_types(value)).origins:
                return classes
            case "globals", []:
                return Value.of(Existing.of(self._frame.function.__globals__, ""))
            case "getattr", [owner, key, *default] if type(key.key) is str:
                return join([self._read_attribute(owner, key.key, call.site), *default])
            case "setattr", [owner, key, value]:
                for origin in list_objects(owner):
                    is_sure = len(owner.origins) == 1 and key.key != ANY_KEY
                    self._write(find_holder(origin), key.key, value.depending_on(key), is_sure)
                return COMPUTED
            case "pack_into", [layout, buffer, offset, *values]:
                where = layout.key, offset.key
                for origin in list_objects(buffer):
                    is_sure = len(buffer.origins) == 1 and ANY_KEY not in where
                    self._write(origin, where, self._memory.read_whole(join([offset, *values])), is_sure)
                return COMPUTED
        return None

    def _is_users_callable(self, origin: Origin) -> bool:
        if isinstance(origin, Existing):
            kind = type(origin.value)
            if kind is FunctionType:
                return self._is_own(str(origin.value.__globals__.get("__name__")))
            return kind in (MethodType, partial) or issubclass(kind, UserFunction)
        return isinstance(origin, Closure) or (
            isinstance(origin, Method) and type(origin.function) is not str
        )


class _Call(NamedTuple):
    """The arguments of a call, and where it stands."""

    site: Hashable
    positional: list[Value]
    named: dict[str, Value]
    rest: Value

    def with_first(self, value: Value) -> _Call:
        return self._replace(positional=[value, *self.positional])

    def join(self) -> Value:
        return join([*self.positional, *self.named.values(), self.rest])
