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

A library's code is not followed: `library_effects.py` and `library_objects.py` say what it may change. The state of its
own modules is not the kernel's. Nor is a `functools.cache`, unless the kernel changes an object that it returns.
"""

import ast
from collections.abc import Callable, Sequence

from zlb.kernels.copies.variable_digests import accept_any_module
from zlb.kernels.functions.user_function import UserFunction
from zlb.kernels.state.attributes import Attributes
from zlb.kernels.state.calls import Calls
from zlb.kernels.state.expressions import Expressions
from zlb.kernels.state.first_use import FirstUses
from zlb.kernels.state.flow import Flow
from zlb.kernels.state.items import Items
from zlb.kernels.state.library_calls import LibraryCalls
from zlb.kernels.state.statements import Statements
from zlb.kernels.state.values import COMPUTED, Call, Existing, Origin, Place, Value


def find_carried_state(kernel: object, is_own: Callable[[str], bool], ends_at_hit: bool = False) -> str:
    """Return a variable in which one integer leaves something that another's result depends on; empty if none.

    `is_own` tells the user's modules from libraries. If the search `ends_at_hit`, a hit may seal its block, as
    `functions/compiler/stores.py` describes. Raise `RecursionError` if its calls are nested too deeply.
    """
    if not isinstance(kernel, UserFunction):
        return ""
    places = _Analysis(accept_any_module(is_own), ends_at_hit).follow(kernel.function)
    return min((place.describe() for place in places), default="")


class _Analysis:
    """An abstract interpreter for one kernel. It joins the parts, and is their `Follower`."""

    def __init__(self, is_own: Callable[[str], bool], ends_at_hit: bool) -> None:
        flow = Flow(is_own, ends_at_hit)
        attributes = Attributes(flow, self)
        items = Items(flow, attributes, self)
        library = LibraryCalls(flow, attributes, items, self)
        calls = Calls(flow, attributes, items, library, self)
        expressions = Expressions(flow, attributes, items, calls)
        statements = Statements(flow, attributes, items, expressions, FirstUses(flow, self))
        self._flow = flow
        self._calls = calls
        self._expressions = expressions
        self._statements = statements

    def follow(self, function: object) -> frozenset[Place]:
        """Return the places whose earlier contents may decide a result or an exception."""
        memory = self._flow.memory
        kernel = Value.of(Existing.of(function, ""))
        while True:
            memory.has_grown = False
            memory.stored = frozenset()
            self._calls.begin_round()
            result = self._calls.call(kernel, None, [], {}, rest=COMPUTED)
            result = memory.read_whole(result).depending_on(self._flow.failures)
            if result.sources or not memory.has_grown:
                return result.sources

    def run(self, statements: Sequence[ast.stmt]) -> bool:
        return self._statements.run(statements)

    def evaluate(self, node: ast.expr | None) -> Value:
        return self._expressions.evaluate(node)

    def call(self, callee: Value, site: object, positional: list[Value], named: dict[str, Value]) -> Value:
        return self._calls.call(callee, site, positional, named)

    def call_one(self, callee: Origin, call: Call) -> Value:
        return self._calls.call_one(callee, call)
