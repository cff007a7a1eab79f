"""A grid of real tracker and peer processes."""

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.support.processes import ENOUGH_S, Peer, Process, free_endpoints, pause
from zlb.core.ids import Endpoint
from zlb.protocols.tracker.queries import JobLine, ListJobs
from zlb.tracker.tracker_client import Trackers


class Grid:
    """Three trackers, and peers that are told of all of them."""

    def __init__(self, spawn: Callable[..., Any], data: Path) -> None:
        self._spawn, self._data = spawn, data
        self.endpoints = free_endpoints(3)
        self.cluster = ",".join(f"t{number}={where}" for number, where in enumerate(self.endpoints))
        self.trackers = {f"t{number}": self.start(number) for number in range(3)}
        self.peers: dict[str, Peer] = {}

    @property
    def options(self) -> list[str]:
        """`--tracker` for each of them."""
        return [word for endpoint in self.endpoints for word in ("--tracker", endpoint)]

    def start(self, number: int) -> Process:
        """Start a tracker, or start it again from its disk; it listens on return: clients wait 3 s for the first."""
        where = "--data", str(self._data / f"t{number}"), "--listen", self.endpoints[number]
        options = "--cluster", self.cluster, "--election-timeout", "300ms"
        tracker: Process = self._spawn(Process, "zlb.cli.commands.tracker", *where, *options)
        tracker.wait_for(" listening on ")
        return tracker

    def volunteer(self) -> None:
        """Start a peer of one slot."""
        options = "--listen", "tcp://127.0.0.1:*", "--slots", "1"
        peer = self._spawn(Peer, "zlb.cli.commands.peer", *options, *self.options)
        peer.node = peer.wait_for(r"^(\S+) listening on (\S+), ")[1]
        peer.wait_for("enrolled")
        self.peers[peer.node] = peer

    def ask(self, query: Any) -> Any:
        """What the trackers say."""
        with Trackers(tuple(map(Endpoint, self.endpoints))) as trackers:
            return trackers.ask(query)

    def leader(self) -> str:
        """Who leads, as soon as somebody does."""
        by = time.monotonic() + ENOUGH_S
        with Trackers(tuple(map(Endpoint, self.endpoints))) as trackers:
            while time.monotonic() < by:
                if leader := trackers.state().leader:
                    return leader
                pause()
        pytest.fail(f"nobody leads after {ENOUGH_S} s")

    def line(self, job: str) -> JobLine:
        """A job in short."""
        return next(line for line in self.ask(ListJobs()) if line.job == job)

    def until(self, job: str, reached: Callable[[JobLine], bool]) -> JobLine:
        """Look at a job until that is so."""
        by = time.monotonic() + ENOUGH_S
        while time.monotonic() < by:
            if reached(line := self.line(job)):
                return line
            pause()
        pytest.fail(f"{line} after {ENOUGH_S} s")
