"""Keeps calls with different settings apart in an engine's worker, whose threads share one process.

A module's variable, a library's precision and `sys.argv` have one value in a process. So a batch waits while another
runs that would see its settings, or whose settings it would see. Batches that conflict are admitted in the order of
their arrival, so that none starves. When the last user of a setting leaves, the process gets its own value back.

Waiting is the last resort, because the running batch may depend on the waiting one, as with nested grids. Settings are
therefore compared by their values, whichever program has sent them.
"""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import CancelledError
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

from zlb.calls.engines.engine_worker import is_task_abandoned, lend_thread
from zlb.calls.program.common.module_variables import ModuleChanges
from zlb.calls.program.common.numeric_settings import apply_settings, select_process_wide
from zlb.calls.program.common.offers import select_needed
from zlb.calls.worker.module_changes import ModuleVariables
from zlb.workspace.notices import Notices

SHORT_WAIT_S = 1.0
"""A batch that waits longer frees its thread for other tasks, and the user is told."""
CANCEL_CHECK_S = 0.1
HAS_WAITED = (
    "calls have waited in an engine's worker for others with different variables, settings or sys.argv, because they "
    "share its process. To give each call its own, pass project=True to Grid"
)
OTHER_ARGV = (
    "calls have shared an engine's worker with those of another command line, so your modules may have found that one "
    "in sys.argv. If calls read it, pass project=True to Grid"
)


class BatchSettings(NamedTuple):
    """What a batch needs of the process."""

    program: object
    """Differs for each submitter and each version of its modules."""
    numeric: bytes
    changes: ModuleChanges
    argv: tuple[str, ...] = ()
    """Empty if the batch does not read it."""
    may_reach: Callable[[str], bool] = lambda _: True
    """Whether its calls may use the module of that name."""
    waits_for_argv: bool = True
    """False if only a module mentions it. That is usually a `main` which no call runs, so a warning is enough."""


class _Variables:
    """One program's changes to module variables. They are switched on while they have `users`."""

    def __init__(self, program: object) -> None:
        self.program = program
        self.notices = Notices()
        self.values = ModuleVariables(self.notices)
        self.users = 0


class _Turn:
    """A batch that waits or runs."""

    def __init__(self, settings: BatchSettings) -> None:
        self.settings = settings
        self.process_wide = select_process_wide(settings.numeric)
        self.variables: _Variables | None = None
        """Set once it runs. Batches with the same values share one."""
        self.argv_in_place: tuple[str, ...] = ()
        """Set once it runs, if it has an `argv`. That of an earlier batch stays until both have ended."""

    def has_values_of(self, other: _Turn) -> bool:
        mine = self.settings.changes[1]
        theirs = other.settings.changes[1]
        return mine == theirs or select_needed(mine) == select_needed(theirs)

    def must_wait_for(self, other: _Turn) -> bool:
        if self.process_wide != other.process_wide:
            return True
        if self.settings.waits_for_argv and self._has_other_argv(other):
            return True
        if self.has_values_of(other):
            return False
        if self.settings.program == other.settings.program:
            return True
        return self._sees_changes_of(other) or other._sees_changes_of(self)

    def _has_other_argv(self, other: _Turn) -> bool:
        theirs = other.argv_in_place or other.settings.argv
        return bool(self.settings.argv and theirs) and self.settings.argv != theirs

    def _sees_changes_of(self, other: _Turn) -> bool:
        changed = other._list_changed_modules()
        return bool(changed & self._list_changed_modules()) or any(map(self.settings.may_reach, changed))

    def _list_changed_modules(self) -> set[str]:
        needed = select_needed(self.settings.changes[1])
        return {variable[0] for variables, _ in needed for variable in variables}


class SharedSettings:
    """The settings of the batches that run in this process."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        """Guards all that follows."""
        self._turns: list[_Turn] = []
        """Waiting and running, in the order of their arrival."""
        self._latest = _Variables(None)
        """Kept for its program's next batch. After another program, modules may have been reloaded."""
        self._own_argv: list[str] | None = None
        """Set while a program's is in its place, which is `_argv`."""
        self._argv: tuple[str, ...] = ()

    @contextmanager
    def use(self, settings: BatchSettings) -> Iterator[list[tuple[str, str]]]:
        """Wait until the settings can be applied, and yield the warnings of that.

        Raise `CancelledError` if the engine gives up the task meanwhile.
        """
        turn = _Turn(settings)
        with self._changed:
            self._turns.append(turn)
        try:
            warnings = [("engine turns", HAS_WAITED)] if self._await(turn) else []
            with self._changed:
                warnings += self._switch_on(turn)
            yield warnings
        finally:
            with self._changed:
                self._leave(turn)

    def _await(self, turn: _Turn) -> bool:
        """Return whether it took long. Later arrivals that conflict with a turn wait for it, so none can overtake."""
        long_at = time.monotonic() + SHORT_WAIT_S
        is_long = False
        with ExitStack() as lent:  # left without the lock, because the threads that have it may need that
            while not self._is_due(turn):
                if is_task_abandoned():
                    raise CancelledError
                if not is_long and time.monotonic() >= long_at:
                    is_long = True
                    lent.enter_context(lend_thread())
        return is_long

    def _is_due(self, turn: _Turn) -> bool:
        """Wait for a moment if it is not."""
        with self._changed:
            earlier = self._turns[: self._turns.index(turn)]
            running = [other for other in self._list_running() if other not in earlier]
            if not any(map(turn.must_wait_for, [*earlier, *running])):
                return True
            self._changed.wait(CANCEL_CHECK_S)
            return False

    def _list_running(self) -> list[_Turn]:
        return [turn for turn in self._turns if turn.variables]

    def _switch_on(self, turn: _Turn) -> list[tuple[str, str]]:
        settings = turn.settings
        equal = (other.variables for other in self._list_running() if turn.has_values_of(other))
        turn.variables = next(equal, None) or self._open_variables(settings.program)
        turn.variables.users += 1
        if settings.argv and self._own_argv is None:
            self._own_argv = list(sys.argv)
            self._argv = settings.argv
            sys.argv[:] = settings.argv
        if settings.argv:
            turn.argv_in_place = self._argv
        if turn.variables.users == 1:
            turn.variables.values.switch_on()
            turn.variables.values.apply_at_once(*settings.changes)
        apply_settings(settings.numeric)
        warnings = turn.variables.notices.take()
        if turn.argv_in_place != settings.argv:
            warnings.append(("engine argv", OTHER_ARGV))
        return warnings

    def _open_variables(self, program: object) -> _Variables:
        if self._latest.program != program or self._latest.users:
            self._latest = _Variables(program)
        return self._latest

    def _leave(self, turn: _Turn) -> None:
        self._turns.remove(turn)
        self._changed.notify_all()
        if turn.variables is None:
            return
        turn.variables.users -= 1
        if not turn.variables.users:
            turn.variables.values.switch_off()
        running = self._list_running()
        if self._own_argv is not None and not any(other.settings.argv for other in running):
            sys.argv[:] = self._own_argv
            self._own_argv = None
        # This thread's own settings are undone in any case.
        apply_settings(turn.process_wide if running else b"")
