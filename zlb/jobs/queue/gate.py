"""A runner's wait for its job's turn."""

import subprocess
import time
from contextlib import suppress

from zlb.core.errors import ZlbError
from zlb.jobs.folder import JobFolder, is_starter_alive
from zlb.jobs.queue.scanner import PEER_STARTER, FolderScanner, ScannedJob, list_places
from zlb.jobs.queue.starter import launch_starter
from zlb.protocols.jobs.queue import Place, Ticket, Turn, find_turns

POLL_S = 0.05
POLLS_PER_SCAN = 40
"""Between two scans of all folders, a runner watches only its own and those of its rivals in the front."""


class Gate:
    """The gate of a job that this process has claimed. `starter` names who gets the job if it is far back."""

    def __init__(self, folder: JobFolder, ticket: Ticket, starter: str) -> None:
        self._folder = folder
        self._place = Place(folder.job, ticket, "queued")
        self._starter = starter
        self._scanner = FolderScanner(folder.state_dir)
        self._launched: subprocess.Popen[bytes] | None = None

    def wait(self) -> bool:
        """Return True when the job may start, or False when it needs no runner for now."""
        folder = self._folder
        is_queued = False
        while folder.exists() and folder.read_control().wanted == "running":
            others = [one for one in self._scanner.scan_queue(self._starter) if one.job.job != folder.job]
            turns = find_turns([*list_places(others), self._place])
            turn = turns[folder.job]
            if turn is Turn.LATER or any(map(self._needs_starter, others)):
                self._launch_starter()
            if turn is Turn.GO:
                folder.write_standing("unstarted")
                return True
            is_queued = is_queued or folder.write_standing("queued", self._starter)
            if turn is Turn.LATER and is_queued and is_starter_alive(folder.state_dir, self._starter):
                return False
            self._await_change([place for place in list_places(others) if turns[place.job] is not Turn.LATER])
        return False

    def _needs_starter(self, other: ScannedJob) -> bool:
        return other.starter == self._starter and not other.job.has_runner

    def _launch_starter(self) -> None:
        """This also continues a queue whose starter has died, as after a reboot."""
        is_starting = self._launched is not None and self._launched.poll() is None
        if self._starter == PEER_STARTER or is_starting:
            return
        if not is_starter_alive(self._folder.state_dir, self._starter):
            self._launched = launch_starter(self._folder.state_dir, self._starter)

    def _await_change(self, front: list[Place]) -> None:
        rivals = [
            (JobFolder.locate(self._folder.state_dir, place.job), place.standing)
            for place in front
            if place.standing != "served" and place.ticket.fits_wherever(self._place.ticket)
        ]
        with suppress(OSError, ZlbError):  # the scan decides what that means
            had_starter = is_starter_alive(self._folder.state_dir, self._starter)
            for _ in range(POLLS_PER_SCAN):
                time.sleep(POLL_S)
                if any(rival.read_standing().standing != standing for rival, standing in rivals):
                    return
                if self._folder.read_control().wanted != "running":
                    return
                if not had_starter and is_starter_alive(self._folder.state_dir, self._starter):
                    return
