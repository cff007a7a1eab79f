"""Knows which module variables calls can reach, and warns about those that a worker may not share with the submitter.

What calls can reach is found by the walk that checkpoints use. It runs only once there is a doubt or a change.
"""

import re
import sys
import threading
from collections import deque
from collections.abc import Callable, Collection, Iterable
from concurrent.futures import Future
from functools import partial
from itertools import chain
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple

from zlb.calls.packing.bytecode import list_blocks, list_names
from zlb.calls.packing.own_modules import find_words
from zlb.calls.program.common.context_values import is_context, read_context
from zlb.calls.program.common.module_digests import read_variables
from zlb.calls.program.common.module_variables import Keys, Variable
from zlb.calls.program.submitter.digests import ValueWalk, name_variable
from zlb.calls.program.submitter.own_code import list_texts
from zlb.calls.program.submitter.variable_changes import format_variable
from zlb.calls.program.submitter.worker_reports import WorkerReports
from zlb.calls.shared import Shared
from zlb.private_interfaces import FUNCTION_MARK
from zlb.workspace.inputs.input_files import File
from zlb.workspace.warned import warn_once

PICKLES_MAX = 64
_ENCLOSING = re.compile(rb"[\w.<>]{1,255}\.<locals>")


class Doubt(NamedTuple):
    """A warning about a variable, to be shown once calls can reach it."""

    topic: str
    text: str
    may_differ: bool = True
    """Whether calls may see another value than the program has, which a checkpoint must remember."""
    is_fatal: bool = False
    """Whether calls fail with `text` instead."""


class _ReachWalk(ValueWalk):
    """A walk over the variables that a checkpoint visits, without reading files or waiting for futures."""

    def __init__(self) -> None:
        super().__init__()
        self.names: set[str] = set()
        """Those in the code that it has met."""
        self.assigned: set[str] = set()
        """Those of the variables and attributes that this code assigns."""
        self.filled: set[str] = set()
        """Those in code that adds an entry to anything."""

    def walk_again(self, part: str, value: object) -> None:
        """Follow a variable that has changed, perhaps in place."""
        earlier = self._done
        self._done = {}
        try:
            self.add(part, value)
        finally:
            earlier.update(self._done)
            self._done = earlier

    def note_code(self, code: CodeType) -> None:
        self.names.update(list_names(code), list_texts(code))
        for step in chain.from_iterable(list_blocks(code)):
            if step.opname in ("STORE_GLOBAL", "STORE_ATTR"):
                self.assigned.add(step.argval)
            elif step.opname == "STORE_SUBSCR" or step.argval in ("setdefault", "setattr", "set"):
                self.filled.update(list_names(code))

    def _digest_code(self, code: CodeType) -> bytes:
        self.note_code(code)
        return b""

    def _take_apart(self, value: Any) -> Iterable[object]:
        return [read_context(value)] if is_context(value) else super()._take_apart(value)

    def _encode_object(self, value: Any) -> bytes:
        is_skipped = issubclass(type(value), File | Shared | Future | memoryview)
        return b"" if is_skipped else super()._encode_object(value)

    def _add_sources(self, name: str) -> None:
        pass


def _hide_enclosing(pickled: bytes) -> bytes:
    """Blank `main` in `main.<locals>.work`: calls cannot reach all that the function around theirs does."""
    if b"<locals>" not in pickled:
        return pickled
    return _ENCLOSING.sub(lambda found: b" " * len(found[0]), pickled)


class Doubts:
    """The doubts of one grid. `list_modules` returns the watched modules. Several threads may use it."""

    def __init__(self, list_modules: Callable[[], Iterable[str]], reports: WorkerReports) -> None:
        self._list_modules = list_modules
        self._reports = reports
        self._pickles: deque[bytes] = deque()
        """The starts of the latest functions and arguments that the walk has not seen."""
        self._walk = _ReachWalk()
        self._texts: dict[Variable, Doubt] = {}
        """For each variable that no call has reached yet."""
        self._checked_at = 0
        """`count_reached` when they were last looked at."""
        self._is_unreadable = False
        """Whether the walk has met a value that it cannot read, so that anything may be behind it."""
        self._lock = threading.RLock()

    def note_pickle(self, start: bytes) -> None:
        self._pickles.append(start)
        if len(self._pickles) > PICKLES_MAX:
            self.count_reached()
        if self._texts and self.count_reached() > self._checked_at:
            self._warn_about_reached()

    def add(self, variable: Variable, doubt: Doubt) -> None:
        with self._lock:
            if doubt.is_fatal or variable not in self._texts:
                self._texts[variable] = doubt
            self._warn_about_reached()

    def add_difference(self, variable: Variable, how: str) -> None:
        """Add the doubt that calls see a variable differently. `how` ends that sentence, and gives the remedy."""
        name = format_variable(variable)
        self.add(variable, Doubt(name, f"calls see {name} {how}"))

    def count_reached(self) -> int:
        """Return a number that grows whenever calls can reach more."""
        with self._lock:
            self._try_walk(self._walk_pickles)
            return len(self._walk.parts) + len(self._walk.names)

    def select_reached(self, variables: Collection[Variable]) -> list[Variable]:
        with self._lock:
            if variables:
                self.count_reached()
            return [variable for variable in variables if self._is_unreadable or self._walk.has_met(variable)]

    def follow_changes(self, variables: Collection[Variable], added: Iterable[Variable]) -> list[Variable]:
        """Return those of some changed variables that calls can reach. Their new values may lead to further ones."""
        with self._lock:
            reached = self.select_reached(variables)
            reached += (variable for variable in added if variable[2] in self._walk.names)
            for module, owner, name in reached:
                name = owner.partition(".")[0] or name
                value = read_variables(module).get(name)
                self._try_walk(partial(self._walk.walk_again, name_variable(module, name), value))
            return self.select_reached(variables)

    def has_met_word(self, word: str) -> bool:
        """Return whether the code that calls can reach has this name or string, as of the latest `count_reached`."""
        return word in self._walk.names

    def may_assign(self, variable: Variable, keys: Keys) -> bool:
        """Return whether calls or the initializer have code that may set a variable or its field, as on first use."""
        _, owner, name = variable
        with self._lock:
            self.count_reached()
            holder = name if keys else owner.rpartition(".")[2]
            return holder in self._walk.filled or (name, *keys)[-1] in self._walk.assigned

    def _try_walk(self, step: Callable[[], None]) -> None:
        try:
            step()
        except Exception:  # noqa: BLE001 - the user's objects may raise anything
            self._is_unreadable = True

    def _warn_about_reached(self) -> None:
        with self._lock:
            self._checked_at = self.count_reached()
            for variable in self.select_reached(self._texts):
                doubt = self._texts.pop(variable)
                if doubt.is_fatal:
                    self._reports.refusal = doubt.text
                else:
                    warn_once(doubt.topic, doubt.text)
                if doubt.may_differ:
                    self._reports.differing[doubt.topic] = variable

    def _walk_pickles(self) -> None:
        """Start from the variables whose names occur in the pickles."""
        words: set[str] = set()
        while self._pickles:
            pickled = self._pickles.pop()
            found = find_words(_hide_enclosing(pickled))
            if FUNCTION_MARK in pickled:
                self._walk.names |= found
            words |= found
        script = getattr(sys.modules.get("__main__"), "__dict__", {})
        pending = list(words & script.keys())
        # The walk does not see the script's code, and the start of a pickle may lack some.
        for name in pending:
            if type(script[name]) is FunctionType:
                self._walk.note_code(code := script[name].__code__)
                pending += (script.keys() & list_names(code)) - words
                words.update(list_names(code))
        for module in list(self._list_modules()):
            variables = read_variables(module)
            is_whole = "vars" in words and module.rpartition(".")[2] in words
            names = list(variables) if is_whole else words & variables.keys()
            for name in names:
                value = variables[name]
                part = name_variable(module, name)
                is_in_script = name in script and script[name] is value
                is_copied = is_in_script and not callable(value) and not is_whole
                is_special = name.startswith("__") or isinstance(value, ModuleType)
                if not (is_copied or is_special or part in self._walk.parts):
                    self._walk.add(part, value)
