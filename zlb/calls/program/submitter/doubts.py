"""Warns about module variables that a worker may not share with the submitter, but only if calls can reach them.

What calls can reach is found by the walk that checkpoints use. It runs only while there is a doubt, which is rare.
"""

from __future__ import annotations

import sys
import threading
from collections import deque
from collections.abc import Callable, Collection, Iterable
from concurrent.futures import Future
from types import CodeType, ModuleType
from typing import Any, NamedTuple

from zlb.calls.packing.own_modules import find_words
from zlb.calls.program.common.module_digests import read_variables
from zlb.calls.program.common.module_variables import Variable
from zlb.calls.program.common.snapshots import GLOBAL_GENERATOR, list_reseeded
from zlb.calls.program.submitter.digests import ValueWalk, name_variable
from zlb.calls.program.submitter.variable_changes import format_variable
from zlb.calls.program.submitter.worker_reports import WorkerReports
from zlb.calls.shared import Shared
from zlb.private_interfaces import FUNCTION_MARK
from zlb.workspace.inputs.input_files import File
from zlb.workspace.warned import warn_once

PICKLES_MAX = 64
LIBRARY_GENERATOR = "random", "", GLOBAL_GENERATOR
"""Stands for the global generators of `random` and NumPy, which any code with the name `random` can reach."""


class Doubt(NamedTuple):
    """A warning about a variable, to be shown once calls can reach it."""

    topic: str
    text: str
    may_differ: bool = True
    """Whether calls may see another value than the program has, which a checkpoint must remember."""
    generator: str = ""
    """The name of a random generator. There is no doubt about one that calls seed."""
    is_fatal: bool = False
    """Whether calls fail with `text` instead."""


class _ReachWalk(ValueWalk):
    """A walk over the variables that a checkpoint visits, without reading files or waiting for futures."""

    def __init__(self) -> None:
        super().__init__()
        self.names: set[str] = set()
        """Those in the code that it has met."""
        self.reseeded: set[str] = set()

    def has_met(self, variable: Variable) -> bool:
        return "random" in self.names if variable == LIBRARY_GENERATOR else super().has_met(variable)

    def _digest_code(self, code: CodeType) -> bytes:
        self.names.update(code.co_names)
        self.reseeded |= list_reseeded(code)
        return b""

    def _encode_object(self, value: Any) -> bytes:
        is_skipped = issubclass(type(value), File | Shared | Future | memoryview)
        return b"" if is_skipped else super()._encode_object(value)

    def _add_sources(self, name: str) -> None:
        pass


class Doubts:
    """The doubts of one grid. `list_modules` returns the watched modules. Several threads may use it."""

    def __init__(self, list_modules: Callable[[], Iterable[str]], reports: WorkerReports) -> None:
        self._list_modules = list_modules
        self._reports = reports
        self._pickles: deque[bytes] = deque(maxlen=PICKLES_MAX)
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
            try:
                self._walk_pickles()
            except Exception:  # noqa: BLE001 - the user's objects may raise anything
                self._is_unreadable = True
            return len(self._walk.parts) + len(self._walk.names)

    def select_reached(self, variables: Collection[Variable]) -> list[Variable]:
        with self._lock:
            if variables:
                self.count_reached()
            return [variable for variable in variables if self._is_unreadable or self._walk.has_met(variable)]

    def _warn_about_reached(self) -> None:
        with self._lock:
            self._checked_at = self.count_reached()
            for variable in self.select_reached(self._texts):
                doubt = self._texts.pop(variable)
                if doubt.is_fatal:
                    self._reports.refusal = doubt.text
                elif doubt.generator not in self._walk.reseeded:
                    warn_once(doubt.topic, doubt.text)
                if doubt.may_differ:
                    self._reports.differing[doubt.topic] = variable

    def _walk_pickles(self) -> None:
        """Start from the variables whose names occur in the pickles."""
        words: set[str] = set()
        while self._pickles:
            pickled = self._pickles.pop()
            found = find_words(pickled)
            if FUNCTION_MARK in pickled and "seed" in found:  # the walk does not see the script's code
                self._walk.reseeded |= found | ({GLOBAL_GENERATOR} if "random" in found else set())
            words |= found
        script = getattr(sys.modules.get("__main__"), "__dict__", {})
        self._walk.names |= words & {"random"}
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
