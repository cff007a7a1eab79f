"""A collector's contact with its job's keeper: the link, the position in the keeper's pages, and the job's runner."""

import logging
import os
import time
from contextlib import closing
from typing import TYPE_CHECKING

from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.grid_errors import Unreachable
from zlb.core.ids import Endpoint
from zlb.core.job_phase import Waiting
from zlb.core.job_summary import JobSummary
from zlb.core.limits import RUNNER_CRASHES_MAX
from zlb.jobs.control import describe_lost_keeper, start_runner
from zlb.jobs.folder import JobFolder, Partner
from zlb.jobs.older.format_1_link import Format1Link
from zlb.jobs.submitter.keeper_link import KeeperDiskError, KeeperLink, LocalCalls, PageReply, open_calls
from zlb.membership.grid_target import find_grid_peers

if TYPE_CHECKING:
    from zlb.jobs.submitter.pair_source import PairSource

POLL_S_MAX = 1.0
"""The longest pause between two requests for pages."""
PAGE_S_MIN = 15.0
"""How long a keeper has for a page even if a deadline is nearer."""
SILENCE_S = 30.0
"""How long a page may take before the user is told how to leave the keeper."""
RUNNER_START_S = 10.0

log = logging.getLogger("zlb")


class KeeperContact:
    """The way to whichever machine speaks for a job. Only the thread of its `Collection` changes it.

    A position counts on one machine only. So it is forgotten whenever the next link may lead to another one.
    """

    def __init__(self, folder: JobFolder) -> None:
        self._folder = folder
        self.record = folder.read_record()
        """As of the latest `refresh`. It names the keeper."""
        self._link: KeeperLink | None = None
        """Opened on demand, and closed when the keeper is unreachable or has changed."""
        self.pair: PairSource | None = None
        """Set with the link, if the job has a standby."""
        self._damaged: set[Partner] = set()
        """The machines of the pair whose disks have failed. It outlasts each `pair`."""
        self._position: int | None = None
        """Where the keeper's next page begins. None before the first."""
        self.has_read_from_start = False
        """Whether this process has gone back to the first page since the job has ended."""
        self._asked_at: float | None = None
        """Set while a page is awaited."""
        self._has_said_unreachable = False
        """Whether the user has been told so since the keeper's last answer."""
        self._has_room = True
        """False from the warning that the keeper is full until that has changed."""

    def list_endpoints(self) -> list[Endpoint]:
        named = self.record.known_endpoints
        return list(dict.fromkeys([*named, *find_grid_peers(self._folder.state_dir)]))

    def refresh(self) -> None:
        """Read the record again, and let go of a keeper from which the job has moved."""
        earlier = self.record
        self.record = self._folder.read_record()
        if self.record.first_summary.retries != earlier.first_summary.retries:  # each move begins a round
            self.disconnect()
            self._forget_position()

    # -- the link

    def connect(self, keeper_state_dir: str) -> KeeperLink:
        if self._link is None:
            self._link = self._open_link(keeper_state_dir)
        return self._link

    def _open_link(self, keeper_state_dir: str) -> KeeperLink:
        record = self.record
        job = self._folder.job
        state_dir = self._folder.state_dir
        if record.holders:
            from zlb.jobs.submitter.pair_source import PairSource

            pair = PairSource(self._folder, self.list_endpoints, self._damaged)
            link = pair.connect(self._on_delay)
            self.pair = pair
            return link
        kind = Format1Link if record.store_format == 1 else KeeperLink
        if record.keeper:
            calls = open_calls(record.keeper, self.list_endpoints(), state_dir)
            return kind(calls, keeper_state_dir, job, self._on_delay)
        return kind(LocalCalls(), os.fspath(state_dir), job, self._on_delay)

    def disconnect(self) -> None:
        if self._link:
            self._link.close()
        self._link = None
        if self.pair:
            self.pair = None
            self._forget_position()

    def leave_if_outdated(self) -> None:
        """Disconnect if the other machine of the pair now speaks for the job."""
        if self.pair and self.pair.is_outdated():
            self.disconnect()

    def may_try_other(self, error: OSError | ZlbError) -> bool:
        """Note a failure, and return whether the other machine of the pair now speaks for the job."""
        if self.pair is None:
            return False
        if isinstance(error, KeeperDiskError):
            self.pair.note_damage(error)
        return self.pair.has_changed()

    def on_unreachable(self, error: ZlbError, gives_up: bool) -> None:
        self.disconnect()
        if gives_up:
            raise Unreachable(describe_lost_keeper(self._folder)) from None
        self._say_unreachable(str(error))

    def _on_delay(self) -> None:
        if self._folder.is_collecting_suspended():
            raise Unreachable("another command is taking the job from it")
        if self.pair and self.pair.is_outdated():
            raise Unreachable("its standby has taken over")
        if self._asked_at is not None and time.monotonic() - self._asked_at > SILENCE_S:
            self._say_unreachable("it has fallen silent")

    def _say_unreachable(self, why: str) -> None:
        if self._has_said_unreachable:
            return
        self._has_said_unreachable = True
        if self.record.holders:
            log.warning("%s. Waiting for them", describe_lost_keeper(self._folder))
        else:
            log.warning("%s. Waiting for it (%s)", describe_lost_keeper(self._folder), why)

    # -- pages

    def read_pages(self, link: KeeperLink, stored_position: int, deadline: float | None) -> PageReply | None:
        """Return the next pages, or None if the keeper lacks the job. The same ones come again until `advance`.

        With a keeper that does not delete what was collected, reading begins at `stored_position`.
        """
        if self._position is None:
            self._position = 0 if link.deletes_collected else stored_position
        # A keeper that pauses takes the request only afterwards.
        timeout_s = None if deadline is None else max(deadline - time.monotonic(), PAGE_S_MIN)
        self._asked_at = time.monotonic()
        try:
            reply = link.read_pages(self._position, timeout_s)
        finally:
            self._asked_at = None
        if reply is not None:
            self._has_said_unreachable = False
            self._warn_if_full(reply)
        return reply

    def _warn_if_full(self, reply: PageReply) -> None:
        """Collecting a page frees room, so only a keeper without any needs the user."""
        has_room = reply.summary.phase != Waiting("room") or bool(reply.pages)
        if self._has_room and not has_room:
            log.warning("%s waits, because %s", self._folder.job, reply.summary.detail)
        self._has_room = has_room

    def advance(self, position: int) -> None:
        self._position = position

    def rewind(self) -> None:
        self._position = 0
        self.has_read_from_start = True

    def _forget_position(self) -> None:
        self._position = None
        self.has_read_from_start = False


class RunnerReviver:
    """Starts the runner of a job that has none.

    That happens after a reboot without a peer, or if the submitter died before it could start the runner.
    """

    def __init__(self, folder: JobFolder) -> None:
        self._folder = folder
        self._starts = 0
        """Of a runner on this machine."""
        self._next_start_at = time.monotonic() + POLL_S_MAX
        """Until then, a runner may still be starting."""

    def revive_if_abandoned(self, summary: JobSummary, keeper: KeeperContact) -> None:
        """Raise `ZlbError` if the runner keeps crashing."""
        is_abandoned = summary.phase == Waiting("runner")
        if not is_abandoned or time.monotonic() < self._next_start_at:
            return
        self._next_start_at = time.monotonic() + RUNNER_START_S
        if keeper.record.keeper:
            from zlb.jobs.views.lookup import JobFinder

            with closing(JobFinder(self._folder.state_dir, keeper.list_endpoints())) as finder:
                finder.open_kept(self._folder).wake()
            return
        if self._starts >= RUNNER_CRASHES_MAX:
            text = f"the runner of {self._folder.job} keeps crashing: see {self._folder.path}/log"
            raise ZlbError(humanize.text(self._folder.add_last_output(text)), ExitCode.FAILED)
        self._starts += 1
        start_runner(self._folder)
