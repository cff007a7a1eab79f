"""Keeps calls with different settings apart in an engine's worker, whose threads share one process.

A module's variable, a library's precision and `sys.argv` have one value in a process. So batches with equal settings
run together, and one with others waits until they have ended. Batches are admitted in the order of their arrival, so
that none starves. When the last one leaves, the process gets its own values back, because it also runs other tasks.
"""

from __future__ import annotations

import sys
import threading
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager

from zlb.calls.program.common.module_variables import ModuleChanges
from zlb.calls.program.common.numeric_settings import apply_settings, select_process_wide
from zlb.calls.worker.module_changes import ModuleVariables
from zlb.workspace.notices import Notices


class SharedSettings:
    """The settings that the running batches of this process have in common."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        """Guards all that follows."""
        self._waiting: deque[object] = deque()
        self._running = 0
        self._current: object = None
        """The settings of the running batches, if there are any."""
        self._program: object = None
        self._notices = Notices()
        self._variables = ModuleVariables(self._notices)
        """Those of `_program`. They are switched off while no batch runs."""
        self._own_argv: list[str] | None = None
        """Set while a program's is in its place."""

    @contextmanager
    def use(
        self, program: object, numeric: bytes, changes: ModuleChanges, argv: tuple[str, ...] = ()
    ) -> Iterator[list[tuple[str, str]]]:
        """Wait until the settings can be applied, and yield the warnings of that.

        `program` differs for each submitter and each version of its modules. An empty `argv` leaves the worker's.
        """
        process_wide = select_process_wide(numeric)
        wanted = process_wide, argv, (program, changes) if changes[1] else None
        with self._changed:
            self._wait_for_turn(wanted)
            self._current = wanted
            self._running += 1
            try:
                if self._running == 1:
                    self._switch_on(program, changes, argv)
                apply_settings(numeric)
            except BaseException:
                self._leave(process_wide)
                raise
            warnings = self._notices.take()
        try:
            yield warnings
        finally:
            with self._changed:
                self._leave(process_wide)

    def _wait_for_turn(self, wanted: object) -> None:
        ticket = object()
        self._waiting.append(ticket)
        try:
            while self._waiting[0] is not ticket or (self._running and wanted != self._current):
                self._changed.wait()
        finally:
            self._waiting.remove(ticket)
            self._changed.notify_all()

    def _switch_on(self, program: object, changes: ModuleChanges, argv: tuple[str, ...]) -> None:
        if argv:
            self._own_argv = list(sys.argv)
            sys.argv[:] = argv
        if program != self._program:  # the modules may have been reloaded, so the former values are void
            self._program = program
            self._notices = Notices()
            self._variables = ModuleVariables(self._notices)
        self._variables.switch_on()
        self._variables.apply_at_once(*changes)

    def _leave(self, process_wide: bytes) -> None:
        self._running -= 1
        self._changed.notify_all()
        if not self._running:
            self._variables.switch_off()
            if self._own_argv is not None:
                sys.argv[:] = self._own_argv
                self._own_argv = None
        apply_settings(
            process_wide if self._running else b""
        )  # this thread's own settings are undone in any case
