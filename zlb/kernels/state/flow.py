"""Where the analysis is in a kernel, what decides that it gets there, and the variables that it sees."""

import ast
from collections.abc import Callable, Hashable, Iterable, Sequence
from types import FunctionType
from typing import Any, Protocol, cast

from zlb.kernels.copies.bulk_selection import SCALARS
from zlb.kernels.functions.sources import Definition
from zlb.kernels.state.inspection import read_cell
from zlb.kernels.state.library_objects import LibraryObjects
from zlb.kernels.state.memory import KernelMemory
from zlb.kernels.state.values import (
    ANY_KEY,
    NOTHING,
    Call,
    Existing,
    Made,
    Origin,
    Place,
    Value,
    find_holder,
    join,
)


class Frame:
    """The calls of one function from one place. `function` has the globals and cells, and `outer` other variables."""

    def __init__(self, function: FunctionType, outer: Frame | None, own_names: Iterable[str]) -> None:
        self.function = function
        self.outer = outer
        self.definition: Definition | None = None
        """None for a comprehension, and for a function without source."""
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


class Follower(Protocol):
    """The ways back up: a property calls a function, which runs statements, which evaluate expressions."""

    def run(self, statements: Sequence[ast.stmt]) -> bool: ...

    def evaluate(self, node: ast.expr | None) -> Value: ...

    def call(
        self, callee: Value, site: object, positional: list[Value], named: dict[str, Value]
    ) -> Value: ...

    def call_one(self, callee: Origin, call: Call) -> Value: ...


class Flow:
    """The state that all parts of the analysis share."""

    def __init__(self, is_own: Callable[[str], bool], ends_at_hit: bool) -> None:
        self.is_own = is_own
        self.ends_at_hit = ends_at_hit
        self.is_last = False
        """Whether the present statement is reached only by an integer with which the search ends."""
        self.memory = KernelMemory()
        self.library_objects = LibraryObjects(self.memory.reach, is_own)
        self.frames: dict[Hashable, Frame] = {}
        self.outside = Frame(cast("FunctionType", lambda: None), None, ())
        """Stands for the search, which calls the kernel."""
        self.frame = self.outside
        self.condition = NOTHING
        """What decides whether the present statement is reached within its function."""
        self.callers_condition = NOTHING
        """What decides whether that function is called. It concerns only what the call leaves behind."""
        self.evaluated: set[Place] = set()
        """The sources of the expressions in the innermost `try` that may raise."""
        self.discarded: set[object] = set()
        """The expressions that are statements, so that they are there only for their effect."""
        self.failures = NOTHING
        """What decides whether an exception is raised."""

    def maybe[T](self, condition: Value, step: Callable[[], T]) -> T:
        """Follow a step that may be skipped."""
        before, outer = self.memory.stored, self.condition
        self.condition = outer.depending_on(condition)
        result = step()
        self.memory.stored, self.condition = before, outer
        return result

    def find_conditions(self) -> Value:
        return self.condition.depending_on(self.frame.notes.get("conditions", NOTHING))

    def note(self, name: str, value: Value, only_if: bool = True) -> None:
        if only_if:
            self.memory.grow(self.frame.notes, name, value.depending_on(self.find_conditions()))

    def fail(self, condition: Value) -> None:
        self.failures = self.failures.depending_on(condition, self.find_conditions(), self.callers_condition)

    def write(self, owner: Existing | Made, key: Hashable, value: Value, is_sure: bool = False) -> None:
        is_seal = self.is_last and type(key) is str and any(one.owner == owner for one in self.memory.stored)
        if is_seal or (isinstance(owner, Existing) and type(owner.value) in SCALARS):
            return
        if isinstance(owner, Existing) or owner.frame is not self.frame:
            value = value.depending_on(self.callers_condition)
        self.memory.write(Place(owner, key), value.depending_on(self.find_conditions()), is_sure)

    def change(self, owner: Existing | Made, value: Value) -> None:
        """Store something in any item or attribute of an object."""
        self.write(owner, ANY_KEY, value)
        self.write(find_holder(owner), ANY_KEY, value)

    def add_key(self, owner: Existing | Made, key: Value) -> None:
        self.memory.add_key(owner, key.depending_on(self.find_conditions(), self.callers_condition))

    def make(self, site: object, contents: Value) -> Value:
        made = Made(site, self.frame)
        self.write(made, ANY_KEY, contents)
        return Value.of(made)

    def locate(self, name: str) -> Place:
        function = self.frame.function
        cells = dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))
        return Place(Existing.of(cells.get(name, function.__globals__), ""), name)

    def read_variable(self, name: str) -> Value:
        if frame := self.frame.find_owner(name):
            return frame.variables.get(name, NOTHING)
        place = self.locate(name)
        assert isinstance(place.owner, Existing)
        holder = place.owner.value
        if type(holder) is dict:
            scope = holder if name in holder else cast("Any", self.frame.function).__builtins__
            initial = [scope[name]] if name in scope else []
        else:
            initial = read_cell(holder)
        return self.read_place(place, initial, name)

    def read_place(self, place: Place, initial: Iterable[object], name: str) -> Value:
        if self.memory.is_stored(place):
            initial = ()
        return join([Value.of(*(Existing.of(one, name) for one in initial)), self.memory.read(place)])

    def store_variable(self, name: str, value: Value) -> None:
        value = value.depending_on(self.find_conditions())
        frame = self.frame.find_owner(name)
        if frame is not self.frame:
            value = value.depending_on(self.callers_condition)
        if frame is None:
            self.memory.write(self.locate(name), value, is_sure=True)
        else:
            self.memory.grow(frame.variables, name, value)
