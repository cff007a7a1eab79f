"""Recognises a table that is built on first use, which is the same whichever integer comes first.

    if TABLE is None:            # or `if not TABLE:`
        TABLE = build()

What such a block stores counts as stored by every integer that passes it, provided that

* it uses no local variable that differs between integers, leaves none behind, and is left only at its end,
* it reads nothing that the kernel stores elsewhere, and
* nothing else stores to its places, or to what its test reads.

A later round of the analysis may disprove that. The block is an ordinary branch from then on.
"""

import ast
from collections.abc import Hashable

from zlb.kernels.copies.bulk_selection import SCALARS
from zlb.kernels.state.flow import Flow, Follower
from zlb.kernels.state.memory import Setup
from zlb.kernels.state.syntax import find_guarded, has_jump, list_variables
from zlb.kernels.state.values import ANY_KEY, Existing, Place, Value

FILLED_IN_PLACE = list, dict, set


class FirstUses:
    """Runs the blocks that build such tables."""

    def __init__(self, flow: Flow, follower: Follower) -> None:
        self._flow = flow
        self._follower = follower
        self._memory = flow.memory
        self._setups: dict[Hashable, tuple[Setup, Existing | None]] = {}
        """Each with what its test finds when the search begins, if that is known."""

    def run(self, node: ast.If) -> bool:
        """Return False if the statement is an ordinary branch, and must still be followed as one."""
        guarded = find_guarded(node)
        if guarded is None or has_jump(node) or self._memory.is_in_cache:
            return False
        constants = self._list_constants(node)
        if constants is None:
            return False
        before = self._memory.stored
        self._memory.stored = frozenset()  # the block must not rely on what its own integer has stored
        is_setup = self._run_setup(node, guarded, constants)
        if is_setup:
            before |= self._memory.stored
        self._memory.stored = before
        return is_setup

    def _run_setup(self, node: ast.If, guarded: ast.expr, constants: Hashable) -> bool:
        memory = self._memory
        tested = self._follower.evaluate(guarded)
        key = node, id(self._flow.frame.function), constants
        setup, initial = self._setups.setdefault(key, (Setup(), _find_constant(tested)))
        is_unset = None if initial is None else _is_unset(node.test, initial.value)
        if isinstance(node.test, ast.UnaryOp):
            tested = memory.read_whole(tested)
        if initial is None or is_unset is None or setup.is_disproved:
            return False
        if is_unset:
            self._run_body(node, setup, initial)
        if not tested.sources <= setup.places or not memory.is_only_writer(setup):
            setup.is_disproved = True
        return not setup.is_disproved

    def _run_body(self, node: ast.If, setup: Setup, initial: Existing) -> None:
        memory = self._memory
        outer, memory.setup = memory.setup, setup
        if type(initial.value) in FILLED_IN_PLACE:
            memory.write(Place(initial, ANY_KEY), Value(), is_sure=True)  # it is empty
        self._follower.run(node.body)
        memory.setup = outer
        memory.keep_written(setup)

    def _list_constants(self, node: ast.If) -> frozenset[tuple[str, Existing]] | None:
        """Return the local variables that it shares with its function; None unless each is a constant."""
        frame = self._flow.frame
        assert frame.definition is not None
        outside = set(list_variables(frame.definition, without=node))
        constants = set()
        for name in list_variables(node):
            owner = frame.find_owner(name)
            is_private = owner is frame and name not in outside
            if owner is None or is_private:
                continue
            constant = _find_constant(self._flow.read_variable(name))
            if constant is None:
                return None
            constants.add((name, constant))
        return frozenset(constants)


def _find_constant(value: Value) -> Existing | None:
    match list(value.origins):
        case [Existing(is_deep=False) as origin] if not value.sources:
            return origin
    return None


def _is_unset(test: ast.expr, value: object) -> bool | None:
    """Return the result of the test; None if only the user's code could tell."""
    if isinstance(test, ast.Compare):
        return value is None
    return not value if type(value) in (*SCALARS, *FILLED_IN_PLACE, tuple) else None
