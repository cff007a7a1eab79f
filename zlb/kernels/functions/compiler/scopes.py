"""Names: which call a variable belongs to, and the globals of the function that is being translated."""

import ast
import builtins
from collections.abc import Callable, Hashable, Iterator
from dataclasses import dataclass, field
from functools import partial
from types import FunctionType
from typing import NamedTuple

from zlb.kernels.functions.compiler.code import Cause, Place
from zlb.kernels.functions.compiler.constants import lift, lift_member
from zlb.kernels.functions.compiler.fields import require_lasting
from zlb.kernels.functions.compiler.flow import Flow, Label, Variable, locate_field
from zlb.kernels.functions.compiler.values import UNBOUND, Site, Value, list_options, require_data
from zlb.kernels.functions.references import name_package, read_closure
from zlb.kernels.functions.sources import Definition

LIBRARIES = {
    f"{__package__}.{name}" for name in ("library", "text.library", "text.coding_library", "twister")
}


class LoopLabels(NamedTuple):
    """Where `break` and `continue` jump to."""

    end: Label
    again: Label


@dataclass
class Scope:
    """One call of a function, or one comprehension."""

    flow: Flow
    frame: Site
    names: frozenset[str]
    """Its own variables."""
    function: FunctionType
    """The function object whose text contains it. That has the globals."""
    parent: Scope | None = None
    end: Label | None = None
    """Where `return` jumps to."""
    consume: Callable[[Value], None] | None = None
    """In a generator, translates what its consumer does with an item."""
    loops: list[LoopLabels] = field(default_factory=list)
    is_kept: bool = False
    """Whether it is that of a kept generator. Its variables are then fields, under names that no attribute has."""
    caller: Place | None = field(init=False, default=None)
    """In a function of an installed package, the user's line that has led to it."""

    def __post_init__(self) -> None:
        place = self.flow.place
        package = name_package(self.function.__code__.co_filename)
        if not self.is_library and package not in (None, name_package(self.flow.kernel_file)):
            self.caller = place._replace(callee=place.callee or f"`{self.function.__name__}` of {package}")

    @property
    def is_library(self) -> bool:
        return is_written_here(self.function)

    def enter(self, node: ast.expr | ast.stmt) -> None:
        """Attribute the next instructions to a node. Those of any library keep the line of the user's call."""
        self.flow.site = (*self.frame, id(node))
        self.flow.is_in_library = self.is_library
        if not self.flow.is_in_library:
            self.flow.place = self.caller or Place(self.function.__code__.co_filename, node.lineno)

    def load(self, name: str) -> Value:
        owner = self._find_owner(name)
        return self._load_global(name) if owner is None else owner.load_own(name)

    def store(self, name: str, value: Value) -> None:
        owner = self._find_owner(name)
        if owner is None:
            self.flow.give_up(f"a change of the global `{name}`")
        if not self.is_library:
            self.flow.assigned[self.flow.place, name] = value.type
        owner.store_own(name, value if owner is self else require_data(value))

    def load_own(self, name: Hashable) -> Value:
        value = self.flow.variables.get(self._locate(name), UNBOUND)
        if UNBOUND.type in list_options(value.type):
            return self.flow.dispatch(partial(self._require_bound, name), value)
        return value

    def store_own(self, name: Hashable, value: Value) -> None:
        self.flow.variables[self._locate(name)] = require_lasting(self.flow, value) if self.is_kept else value

    def _locate(self, name: Hashable) -> Variable:
        return locate_field(self.frame, (name,)) if self.is_kept else (self.frame, name)

    def _find_owner(self, name: str) -> Scope | None:
        if name in self.names:
            return self
        return None if self.parent is None else self.parent._find_owner(name)

    def _load_global(self, name: str) -> Value:
        function = self.function
        is_free = name in function.__code__.co_freevars
        variables = read_closure(function) if is_free else function.__globals__
        if name in variables:
            return lift(self.flow, variables[name])
        if not is_free and name in vars(builtins):
            return lift_member(self.flow, builtins, name)
        return self.flow.give_up(f"`{name}`, which is not defined", Cause.UNUSUAL)

    def _require_bound(self, name: Hashable, value: Value) -> Value:
        if value == UNBOUND:
            self.flow.give_up(f"`{name}` before it has a value", Cause.UNUSUAL)
        return value


def is_written_here(function: object) -> bool:
    """Return whether a function is one of the compiler's own that it translates like the user's."""
    return type(function) is FunctionType and function.__globals__.get("__name__") in LIBRARIES


def list_own_nodes(definition: Definition) -> Iterator[ast.AST]:
    """Return the nodes of a function's body, without the bodies of nested functions and comprehensions' variables."""
    waiting: list[ast.AST] = [*definition.body] if isinstance(definition.body, list) else [definition.body]
    while waiting:
        node = waiting.pop()
        yield node
        if isinstance(node, ast.comprehension):
            waiting += [node.iter, *node.ifs]
        elif not isinstance(node, Definition | ast.ClassDef | ast.AsyncFunctionDef):
            waiting += ast.iter_child_nodes(node)


def list_variables(definition: Definition) -> frozenset[str]:
    """Return the names that are local to a function."""
    own = {node.arg for node in ast.walk(definition.args) if isinstance(node, ast.arg)}
    outer: set[str] = set()
    for node in list_own_nodes(definition):
        match node:
            case ast.Name(name, ast.Store() | ast.Del()):
                own.add(name)
            case ast.alias(name, alias):
                own.add(alias or name.partition(".")[0])
            case ast.Global(names) | ast.Nonlocal(names):
                outer.update(names)
            case _ if isinstance(bound := getattr(node, "name", None) or getattr(node, "rest", None), str):
                own.add(bound)  # a function, a class, a caught exception or a part of a pattern
    return frozenset(own - outer)
