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
from collections.abc import Callable, Container, Iterator
from concurrent.futures import CancelledError
from contextlib import ExitStack, contextmanager, suppress
from importlib import import_module
from typing import NamedTuple

from zlb.calls.engines.engine_worker import is_task_abandoned, lend_thread
from zlb.calls.engines.hidden_changes import HiddenChanges, Outlines, Warnings, outline_all
from zlb.calls.engines.wait_notices import announce_wait
from zlb.calls.program.common.module_variables import ModuleChanges, Variable, name_variables
from zlb.calls.program.common.numeric_settings import apply_settings, select_process_wide
from zlb.calls.program.common.offers import select_needed
from zlb.calls.worker.module_changes import ModuleVariables
from zlb.workspace.notices import Notices

SHORT_WAIT_S = 1.0
"""A batch that waits longer frees its thread for other tasks, and the user is told."""
CANCEL_CHECK_S = 0.1
MUST_WAIT = (
    "calls wait in an engine's worker for others that differ in {}, because they share its process. Calls that also "
    "wait for each other never end. To run them together, keep that equal and pass arguments instead, or pass "
    "project=True to Grid"
)
OTHER_ARGV = (
    "calls have shared an engine's worker with those of another command line, so your modules may have found that one "
    "in sys.argv. If calls read it, pass project=True to Grid"
)


class BatchSettings(NamedTuple):
    """What a batch needs of the process."""

    run: str
    """Differs for each grid."""
    numeric: bytes
    changes: ModuleChanges
    argv: tuple[str, ...] = ()
    """Empty if the batch does not read it."""
    may_reach: Callable[[str], bool] = lambda _: True
    """Whether its calls may use the module of that name."""
    waits_for_argv: bool = True
    """False if only a module mentions it. That is usually a `main` which no call runs, so a warning is enough."""
    digests: tuple[tuple[str, str], ...] = ()
    process: object = None
    """See `Submitter` for these two."""


class _Variables:
    """One run's changes to module variables, with what its calls have made of them. They are on while in use."""

    def __init__(self, run: str | None, hidden: HiddenChanges) -> None:
        self._run = run
        self._hidden = hidden
        self._notices = Notices()
        self._values = ModuleVariables(self._notices)
        self.users = 0
        self._digests: tuple[tuple[str, str], ...] = ()
        """Of the modules that its batches reach; empty before the first batch."""
        self._used_modules: set[str] = set()
        """The modules that the run has reached so far, also before a reset."""
        self._given: Outlines = {}
        """The variables when they were last switched on."""

    def can_serve(self, settings: BatchSettings) -> bool:
        """When a run reaches a further module, it gets the program's values afresh.

        A program that has emptied a cache relies on that, whereas a table that calls load only once loses its entries.
        The two look the same from here, so `HiddenChanges` names the variable.
        """
        return not self.users and (settings.run, settings.digests) == (self._run, self._digests)

    def make_successor(self, run: str) -> _Variables:
        successor = _Variables(run, self._hidden)
        if run == self._run:
            successor._used_modules.update(self._used_modules)
        return successor

    def switch_on(self, settings: BatchSettings) -> Warnings:
        fresh_modules = {} if self._digests else dict(settings.digests)
        self._digests = settings.digests
        own = self._hidden.outline_own(settings.changes)
        self._given = {}
        self._values.switch_on()
        self._values.apply(settings.changes[1], self._used_modules)
        self._used_modules.update(fresh_modules)
        self._given = outline_all(self._values.list_values())
        missed = self._hidden.explain_missed(own, self._given)
        reset = self._hidden.explain_reset(fresh_modules)
        return [*self._notices.take(), *missed, *reset]

    def switch_off(self) -> Warnings:
        left = outline_all(self._given)
        self._values.switch_off()
        return self._hidden.note_switched_off(self._given, left)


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
        if (self.settings.run, self.settings.digests) == (other.settings.run, other.settings.digests):
            return True
        return self._sees_changes_of(other) or other._sees_changes_of(self)

    def name_conflict(self, other: _Turn) -> str:
        """Return what makes it wait for the other."""
        if self.process_wide != other.process_wide:
            return "the numeric settings of Python or a library"
        if self.settings.waits_for_argv and self._has_other_argv(other):
            return "sys.argv"
        differing = select_needed(self.settings.changes[1]) ^ select_needed(other.settings.changes[1])
        return name_variables({variables[0] for variables, _ in differing})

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
        self._hidden = HiddenChanges()
        self._latest = _Variables(None, self._hidden)
        """Kept for its run's next batch. After another run, modules may have been reloaded."""
        self._own_argv: list[str] | None = None
        """Set while a program's is in its place, which is `_argv`."""
        self._argv: tuple[str, ...] = ()

    @contextmanager
    def use(self, settings: BatchSettings) -> Iterator[Warnings]:
        """Wait until the settings can be applied, and yield the warnings of that. Leaving adds to that list.

        Raise `CancelledError` if the engine gives up the task meanwhile.
        """
        turn = _Turn(settings)
        with self._changed:
            self._turns.append(turn)
        warnings: Warnings = []
        try:
            warnings += self._await(turn)
            with self._changed:
                warnings += self._switch_on(turn)
            yield warnings
        finally:
            with self._changed:
                warnings += self._leave(turn)

    def list_reset(self, modules: Container[str]) -> list[Variable]:
        """See `HiddenChanges`."""
        with self._changed:
            return self._hidden.list_reset(modules)

    def _await(self, turn: _Turn) -> Warnings:
        """Return the reasons of a long wait. Later arrivals that conflict wait for this turn, so none overtakes."""
        long_at = time.monotonic() + SHORT_WAIT_S
        reasons: dict[_Turn, str] = {}
        with ExitStack() as lent:  # left without the lock, because the threads that have it may need that
            while blocker := self._find_blocker(turn):
                if is_task_abandoned():
                    raise CancelledError
                if blocker in reasons or time.monotonic() < long_at:
                    continue
                if not reasons:
                    lent.enter_context(lend_thread())
                reasons[blocker] = self._announce(turn, blocker)
        return [(text, text) for text in dict.fromkeys(reasons.values())]

    def _announce(self, turn: _Turn, blocker: _Turn) -> str:
        """The blocker's program is told too: with nested grids, the waiting one is itself a call, which nobody sees."""
        with self._changed:
            text = MUST_WAIT.format(turn.name_conflict(blocker))
        announce_wait(text, [turn.settings.process, blocker.settings.process])
        return text

    def _find_blocker(self, turn: _Turn) -> _Turn | None:
        """Wait for a moment if there is one."""
        with self._changed:
            earlier = self._turns[: self._turns.index(turn)]
            running = [other for other in self._list_running() if other not in earlier]
            blocker = next(filter(turn.must_wait_for, [*earlier, *running]), None)
            if blocker:
                self._changed.wait(CANCEL_CHECK_S)
            return blocker

    def _list_running(self) -> list[_Turn]:
        return [turn for turn in self._turns if turn.variables]

    def _switch_on(self, turn: _Turn) -> Warnings:
        settings = turn.settings
        equal = (other.variables for other in self._list_running() if turn.has_values_of(other))
        turn.variables = next(equal, None) or self._open_variables(settings)
        turn.variables.users += 1
        if settings.argv and self._own_argv is None:
            self._own_argv = list(sys.argv)
            self._argv = settings.argv
            sys.argv[:] = settings.argv
        if settings.argv:
            turn.argv_in_place = self._argv
        warnings = []
        if turn.variables.users == 1:
            warnings = turn.variables.switch_on(settings)
        apply_settings(settings.numeric)
        if turn.argv_in_place != settings.argv:
            warnings.append(("engine argv", OTHER_ARGV))
        return warnings

    def _open_variables(self, settings: BatchSettings) -> _Variables:
        _import_affected(settings.changes)  # first, because an import may assign variables
        if not self._latest.can_serve(settings):
            self._latest = self._latest.make_successor(settings.run)
        return self._latest

    def _leave(self, turn: _Turn) -> Warnings:
        self._turns.remove(turn)
        self._changed.notify_all()
        if turn.variables is None:
            return []
        turn.variables.users -= 1
        warnings = []
        if not turn.variables.users:
            warnings = turn.variables.switch_off()
        running = self._list_running()
        if self._own_argv is not None and not any(other.settings.argv for other in running):
            sys.argv[:] = self._own_argv
            self._own_argv = None
        # This thread's own settings are undone in any case.
        apply_settings(turn.process_wide if running else b"")
        return warnings


def _import_affected(changes: ModuleChanges) -> None:
    """A module that copies a variable must be imported before that changes, as it was in the program."""
    for name, is_affected in changes[0].items():
        if is_affected and name not in sys.modules:
            with suppress(Exception):  # a call that needs the module will raise the same
                import_module(name)
