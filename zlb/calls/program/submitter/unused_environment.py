"""Finds the environment variables that the program's modules read at import, but that no call depends on.

A `config.py` with `API_KEY = os.getenv("API_KEY")` reads the key in every worker that imports it. A peer's lack of the
key fails the calls only if they can reach `API_KEY`, or something that the module makes from it.
"""

import os
from collections.abc import Mapping

from zlb.calls.program.common.module_digests import list_variables
from zlb.calls.program.submitter.doubts import Doubts
from zlb.calls.program.submitter.import_statements import find_derived
from zlb.calls.program.submitter.watched_modules import WatchedModule


class UnusedEnvironment:
    """Those of one grid. `modules` is the watcher's own dictionary, which grows."""

    def __init__(self, modules: Mapping[str, WatchedModule], doubts: Doubts) -> None:
        self._modules = modules
        self._doubts = doubts
        self._derived: dict[str, set[str]] = {}
        """For each variable that a module mentions and that is unused so far: the names that are made from it."""
        self._module_count = 0
        self._reached = -1
        """`Doubts.count_reached` at the latest look."""
        self.names: frozenset[str] = frozenset()
        self.changes = 0
        """How often `names` has changed."""

    def update(self) -> None:
        """This runs for each call, and is quick unless there is something new."""
        if len(self._modules) != self._module_count:
            self._read_modules()
        if not self._derived or self._doubts.count_reached() == self._reached:
            return
        self._reached = self._doubts.count_reached()
        variables = [variable for module in self._modules for variable, _ in list_variables(module)]
        reached = {name for _, _, name in self._doubts.select_reached(variables)}
        for name, made in list(self._derived.items()):
            if reached & made or self._doubts.has_met_word(name):
                del self._derived[name]
        if self.names != self._derived.keys():
            self.names = frozenset(self._derived)
            self.changes += 1

    def _read_modules(self) -> None:
        """A statement that binds nothing, such as a call, may do anything with what it reads."""
        self._module_count = len(self._modules)
        self._reached = -1
        statements = [statement for module in self._modules.values() for statement in module.statements]
        words = set().union(*(statement.words for statement in statements))
        actions = (statement.words for statement in statements if not statement.bound)
        acting = set().union(*(action for action in actions if "__main__" not in action))
        self._derived = {}
        for name in words.intersection(os.environ):
            made = find_derived(statements, [name])
            if acting.isdisjoint({name, *made}):
                self._derived[name] = made
        self.names &= frozenset(self._derived)
        self.changes += 1
