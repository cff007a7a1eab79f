"""Warns about module variables that a worker may not share with the submitter, but only if calls can reach them.

What calls can reach is found by the walk that checkpoints use. It runs only while there is a doubt, which is rare.
"""

from __future__ import annotations

import sys
import threading
from collections import deque
from collections.abc import Callable, Collection, Iterable
from concurrent.futures import Future
from types import ModuleType
from typing import Any

from zlb.calls.input_files import File
from zlb.calls.packing.own_modules import find_words
from zlb.calls.packing.pickled_calls import warn_once
from zlb.calls.program.digests import ValueWalk, name_variable
from zlb.calls.shared import Shared
from zlb.calls.worker.module_digests import read_variables
from zlb.calls.worker.module_variables import Variable

PICKLES_MAX = 64


class _ReachWalk(ValueWalk):
    """Visits the same variables as a checkpoint does, without reading files or waiting for futures."""

    def _encode_object(self, value: Any) -> bytes:
        is_skipped = issubclass(type(value), File | Shared | Future | memoryview)
        return b"" if is_skipped else super()._encode_object(value)

    def _add_sources(self, name: str) -> None:
        pass


class Doubts:
    """Those of one grid. `list_modules` returns the watched ones. Several threads may use it."""

    def __init__(
        self, list_modules: Callable[[], Iterable[str]], on_warning: Callable[[str, Variable], None]
    ) -> None:
        self._list_modules, self._on_warning = list_modules, on_warning
        self._pickles: deque[bytes] = deque(maxlen=PICKLES_MAX)
        """The starts of the latest functions and arguments that the walk has not seen."""
        self._walk = _ReachWalk()
        self._texts: dict[Variable, tuple[str, str]] = {}
        """The topic and text of a warning for each variable that no call has reached yet."""
        self._lock = threading.RLock()

    def note_pickle(self, start: bytes) -> None:
        self._pickles.append(start)
        if self._texts:
            self._warn_about_reached()

    def add(self, variable: Variable, topic: str, text: str) -> None:
        with self._lock:
            self._texts.setdefault(variable, (topic, text))
            self._warn_about_reached(is_new=True)

    def select_reached(self, variables: Collection[Variable]) -> list[Variable]:
        with self._lock:
            return self._find_reached(variables, is_new=True)

    def _find_reached(self, variables: Collection[Variable], is_new: bool) -> list[Variable]:
        """Variables that are not new can have been reached only if the latest pickles name something new."""
        try:
            has_grown = self._walk_pickles()
            return list(filter(self._walk.has_met, variables)) if has_grown or is_new else []
        except Exception:  # noqa: BLE001 - a value cannot be read, so anything may be behind it
            return list(variables)

    def _warn_about_reached(self, is_new: bool = False) -> None:
        with self._lock:
            for variable in self._find_reached(self._texts, is_new):
                topic, text = self._texts.pop(variable)
                warn_once(topic, text)
                self._on_warning(topic, variable)

    def _walk_pickles(self) -> bool:
        """Start from the variables whose names occur in the pickles. Return whether any name is new."""
        words: set[str] = set()
        while self._pickles:
            words |= find_words(self._pickles.pop())
        script = getattr(sys.modules.get("__main__"), "__dict__", {})
        count = len(self._walk.parts)
        for module in list(self._list_modules()):
            variables = read_variables(module)
            is_whole = "vars" in words and module.rpartition(".")[2] in words
            for name in list(variables) if is_whole else words & variables.keys():
                value, part = variables[name], name_variable(module, name)
                is_copied = not (callable(value) or is_whole) and name in script and script[name] is value
                if not (
                    is_copied
                    or name.startswith("__")
                    or isinstance(value, ModuleType)
                    or part in self._walk.parts
                ):
                    self._walk.add(part, value)
        return len(self._walk.parts) > count
