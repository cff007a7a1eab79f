"""The process that holds a search on its keeper: `python -m zlb.sent.held.runner FOLDER [--with-parent]`.

Its main thread asks the trackers every second, and writes why the search waits into the folder's summary. It starts the
`Holder` once they have the search with this folder's kernel. If the search ends early, the folder rests until a retry.
It is deleted once no retry can need it. For anything else, such as a renewed grant, the runner just exits: the keeper's
peer starts another. With `--with-parent` it exits when its stdin closes.

`core/held_searches.py` has this module's name, by which a lower layer starts it.
"""

import os
import sys
import threading
import time
from contextlib import suppress
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from zlb.core import humanize
from zlb.core.errors import ZlbError
from zlb.core.job_phase import Running, Waiting
from zlb.core.limits import NO_PROGRESS_NS, SECOND
from zlb.core.timers import Backoff
from zlb.drivers.system.errors import NO_ROOM_ERRORS
from zlb.drivers.system.streams import take_stdin
from zlb.jobs.folder import JobFolder
from zlb.jobs.runner import CLAIM_S
from zlb.jobs.stored.map_files import read_plan
from zlb.jobs.stored.pinned_inputs import DamagedInput
from zlb.protocols.jobs.life import JobControl, apply_action, fail_job
from zlb.protocols.tracker.commands import OPEN, Status
from zlb.protocols.tracker.job_state import STARTING
from zlb.protocols.tracker.queries import JobView
from zlb.sent.held.holder import Holder
from zlb.sent.held.search_watch import SearchWatch

POLL_S_MIN, POLL_S_MAX = 0.05, 1.0
UNKNOWN_S = 60.0
"""How long the trackers may not know this kernel. Its submitter tells them after storing it, unless it is killed."""
UNASSIGNED_S = 60.0
"""How long the trackers may answer this thread without appointing the holder, which then has outdated endpoints."""


class HeldRunner:
    """The runner of one held search. Any thread may set `must_exit`."""

    def __init__(self, folder: JobFolder) -> None:
        record = folder.read_record()
        self.must_exit = threading.Event()
        self._folder = folder
        self._round = folder.read_control().retries
        self._summary = replace(record.first_summary, retries=self._round)
        rules = read_plan(folder.path, record.store_format).rules
        self._watch = SearchWatch(folder.state_dir, self._summary.progress.search, rules)
        self._holder: Holder | None = None
        self._may_reopen = False
        """Whether the search has ended early."""
        self._began_at = time.monotonic()
        self._advanced_at = self._began_at
        """When the search was last seen to advance, or to be paused."""
        self._assigned_at = self._began_at
        """When there was last no reason to doubt that the holder reaches the trackers."""

    def run(self) -> None:
        """Raise what has crashed the holder."""
        pauses = Backoff(POLL_S_MIN, POLL_S_MAX)
        is_over = False
        try:
            while self._is_wanted() and not (is_over := self._follow_search()):
                self.must_exit.wait(pauses.take())
        finally:
            if self._holder:
                self._holder.stop()
        failure = self._holder.failure if self._holder else None
        if self._may_reopen and self._folder.exists():
            self._folder.change_control(self._rest)
        elif is_over or not self._folder.exists():
            # On Windows, the folder's log is open. What is left has no record, and is pruned.
            with suppress(PermissionError):
                self._folder.remove()
        elif isinstance(failure, ZlbError | DamagedInput):
            self._folder.change_control(partial(fail_job, why=humanize.clip(str(failure))))
        elif failure is not None:
            raise failure

    def _rest(self, control: JobControl) -> JobControl:
        """Give up the grant, unless the search was retried since the trackers have said that it has ended."""
        return apply_action(control, "cancel", None) if control.retries == self._round else control

    def _is_wanted(self) -> bool:
        if self.must_exit.is_set() or not self._folder.exists():
            return False
        control = self._folder.read_control()
        return control.wanted == "running" and control.retries == self._round

    def _follow_search(self) -> bool:
        """Return whether it is over."""
        try:
            view = self._watch.read()
        except ZlbError as error:
            self._assigned_at = time.monotonic()
            remedy = "A tracker that others reach needs --listen 'tcp://*:7101'"
            self._write_summary(f"its keeper reaches no tracker: {error}. {remedy}")
            return False
        if view is None or view.line.folder != self._folder.job:
            return self._holder is not None or time.monotonic() - self._began_at > UNKNOWN_S
        if view.line.status not in OPEN:
            self._may_reopen = view.line.may_reopen
            return True
        self._follow_holder(view)
        return False

    def _follow_holder(self, view: JobView) -> None:
        trackers = self._watch.trackers
        assert trackers is not None
        if self._holder is None:
            self._holder = Holder(self._folder, trackers.endpoints, view, self.must_exit.set)
        node = self._holder.node
        line = view.line
        now = time.monotonic()
        if node is None or line.coordinator == node.me:
            self._assigned_at = now
        if now - self._assigned_at > UNASSIGNED_S:
            self.must_exit.set()
        progress = self._summary.progress
        if line.done != progress.done or line.status is not Status.RUNNING:
            self._advanced_at = now
        self._summary = replace(self._summary, progress=replace(progress, total=line.size, done=line.done))
        if node is not None and line.coordinator != node.me:
            self._write_summary(STARTING)
        elif node is None or now - self._advanced_at > NO_PROGRESS_NS / SECOND:
            self._write_summary(self._holder.explain_wait())
        else:
            self._write_summary("")

    def _write_summary(self, reason: str) -> None:
        phase = Waiting("machine", humanize.clip(reason)) if reason else Running()
        try:
            self._folder.write_summary(self._summary.in_phase(phase))
        except OSError as error:  # the search needs no room here, and a deleted folder ends this runner
            if error.errno not in NO_ROOM_ERRORS and self._folder.exists():
                raise


def _await_parent(pipe: int, must_exit: threading.Event) -> None:
    os.read(pipe, 1)
    must_exit.set()


def main() -> None:
    folder = JobFolder(Path(sys.argv[1]))
    claimed = folder.claim(CLAIM_S) if folder.exists() else None
    if claimed is None:
        return
    with claimed:
        runner = HeldRunner(folder)
        if "--with-parent" in sys.argv:
            threading.Thread(target=_await_parent, args=[take_stdin(), runner.must_exit], daemon=True).start()
        runner.run()
    os._exit(0)  # a holder that has not stopped in time must not keep it


if __name__ == "__main__":
    main()
