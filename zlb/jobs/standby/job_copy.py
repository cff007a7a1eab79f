"""One job with a standby, as its peer drives it: applies the rules of `protocols/jobs/standby.py` to its folder."""

import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from msgspec.structs import replace

from zlb.core.humanize import clip
from zlb.core.timers import Backoff
from zlb.drivers.system.errors import NO_ROOM_ERRORS
from zlb.drivers.system.process_trees import start_detached
from zlb.jobs.folder import LOG, JobFolder, Partner
from zlb.jobs.keeper_room import measure_room
from zlb.jobs.stored.commit_log import read_commit_log
from zlb.protocols.jobs.life import JobControl
from zlb.protocols.jobs.standby import (
    PartnerNote,
    PartnerSilence,
    adopt_summary,
    describe_copy,
    expects_results,
    merge_control,
    require_pair,
    step_down,
)
from zlb.wire.job_grant import JobGrant
from zlb.wire.job_pair import CopyState

RESTART_S_MIN = 2.0
RESTART_S_MAX = 30.0


class CopyReleased(FileNotFoundError):
    """The job was collected, so nothing is left to mirror."""


class MirrorProcess:
    """A job's `mirror.py`. `explain_obstacle` says why this peer may not act under a grant."""

    def __init__(self, folder: JobFolder, explain_obstacle: Callable[[JobGrant], str]) -> None:
        self.problem = ""
        """Why the last one has failed, while results are waiting."""
        self._folder = folder
        self._explain_obstacle = explain_obstacle
        self._child: subprocess.Popen[bytes] | None = None
        self._pauses = Backoff(RESTART_S_MIN, RESTART_S_MAX)
        self._start_at = 0.0

    def note_progress(self) -> None:
        self.problem = ""
        self._pauses.reset()

    def reap(self) -> None:
        child = self._child
        if child is None or child.poll() is None:
            return
        said = child.communicate()[0].decode(errors="replace")
        self._child = None
        if child.returncode:
            self.problem = clip(said or f"its mirror has crashed: see {self._folder.path / 'log'}")

    def keep_running(self, permit: JobGrant) -> None:
        if self._child or time.monotonic() < self._start_at:
            return
        self._start_at = time.monotonic() + self._pauses.take()
        if obstacle := self._explain_obstacle(permit):  # the mirror loads pickles, as a runner does
            self.problem = clip(obstacle)
            return
        folder = self._folder
        command = [sys.executable, "-P", "-m", "zlb.jobs.standby.mirror", os.fspath(folder.path)]
        with (folder.path / LOG).open("ab") as log:
            self._child = start_detached(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, cwd=folder.state_dir
            )

    def end(self) -> None:
        if self._child:
            self._child.communicate()  # which closes its stdin
        self._child = None


class JobCopy:
    """This machine's copy of a job. Methods raise `OSError` or `ZlbError`.

    Two threads use it: one sends heartbeats, and the keeper's answers those of the partner. `on_changed` tells the
    `Keeper` to look at the folder.
    """

    def __init__(
        self, folder: JobFolder, partner: Partner, mirror: MirrorProcess, on_changed: Callable[[], None]
    ) -> None:
        self.folder = folder
        self.partner = partner
        self.has_asked = False
        """No runner starts before the first heartbeat. The job may have been cancelled while this machine was off."""
        self._mirror = mirror
        self._on_changed = on_changed
        self._silence = PartnerSilence(time.monotonic_ns())
        self._last_copied = ""
        self._is_forgotten = False
        self._lock = threading.Lock()

    def close(self) -> None:
        with self._lock:
            self._mirror.end()

    def describe(self) -> CopyState:
        state = describe_copy(self.folder.read_summary(), self._read_control())
        if not os.access(
            self.folder.path, os.W_OK
        ):  # it cannot even record a failure, so it has to fall silent
            raise OSError(f"{self.folder.path} is read-only")
        with read_commit_log(self.folder.path) as commits:
            return replace(
                state,
                last_commit=commits.find_last(is_own=True),
                last_copied=commits.find_last(is_own=False),
                lag=commits.count_own_items(self.folder.read_partner_note().last_copied),
                problem=self._mirror.problem,
            )

    def on_heard(self, theirs: CopyState) -> None:
        folder = self.folder
        with self._lock:
            if self._is_forgotten:
                return
            self._silence.on_heard(time.monotonic_ns())
            control = self._change_control(partial(self._merge, theirs))
            with read_commit_log(folder.path) as commits:
                has_all = not theirs.last_commit or commits.has(theirs.last_commit)
                last_copied = commits.find_last(is_own=False)
                their_lag = commits.count_own_items(theirs.last_copied)

            self._mirror.reap()
            if last_copied != self._last_copied:
                self._mirror.note_progress()
            elif has_all:
                self._mirror.problem = ""
            self._last_copied = last_copied

            note = PartnerNote(True, theirs.summary.is_open, theirs.last_copied, their_lag, theirs.problem)
            if not control.leads:
                note = replace(note, lag=0 if has_all else theirs.lag, problem=self._mirror.problem)
            with _despite_full_disk():
                folder.write_partner_note(note)
                self._adopt_summary(control, theirs, has_all)
                if not has_all or expects_results(control, theirs.summary):
                    self._mirror.keep_running(require_pair(control).permit)
            self._note_asked()

    def on_missed(self) -> None:
        folder = self.folder
        with self._lock:
            now = time.monotonic_ns()
            control = self._change_control(
                lambda old: self._silence.on_missed(now, old, folder.read_summary())
            )
            self._mirror.reap()
            note = replace(folder.read_partner_note(), is_linked=False, problem="")
            if control.leads:
                note = replace(note, lag=self.describe().lag)
            with _despite_full_disk():
                folder.write_partner_note(note)
            self._note_asked()

    def on_forgotten(self) -> None:
        """The partner's copy was collected or forgotten. Delete this one once its started attempts have ended."""
        with self._lock:
            self._is_forgotten = True
            self._mirror.end()
            self._change_control(step_down)
            if not self.folder.has_runner():
                self.folder.remove()
                self._on_changed()

    def _merge(self, theirs: CopyState, control: JobControl) -> JobControl:
        folder = self.folder
        return merge_control(
            control, folder.read_summary(), theirs, lambda: measure_room(folder.state_dir) > 0
        )

    def _adopt_summary(self, control: JobControl, theirs: CopyState, has_all: bool) -> None:
        if (
            self.folder.has_runner()
        ):  # it writes the summary until it has noticed that this copy no longer leads
            return
        if summary := adopt_summary(control, self.folder.read_summary(), theirs, has_all):
            self.folder.write_summary(summary)

    def _read_control(self) -> JobControl:
        return _check_unreleased(self.folder.read_control())

    def _change_control(self, change: Callable[[JobControl], JobControl]) -> JobControl:
        """Most heartbeats change nothing, and must not cost a flush."""
        control = self._read_control()
        if change(control) == control:
            return control
        self.folder.change_control(lambda latest: change(_check_unreleased(latest)))
        self._on_changed()
        return self._read_control()

    def _note_asked(self) -> None:
        if not self.has_asked:
            self.has_asked = True
            self._on_changed()


def _check_unreleased(control: JobControl) -> JobControl:
    if control.pair is None:
        raise CopyReleased
    return control


@contextmanager
def _despite_full_disk() -> Iterator[None]:
    """A full machine must still answer heartbeats, or its partner would take it for dead."""
    try:
        yield
    except OSError as error:
        if error.errno not in NO_ROOM_ERRORS:
            raise
