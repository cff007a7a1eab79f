"""Lets peers prepare a run's software without giving them calls, to learn what they need from the submitter.

A peer cannot tell that in advance, because it has to compare the files that its index offers. The work is not wasted:
the run that follows finds the environment in each peer's cache.
"""

import time
from functools import partial
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from zlb.calls.runners.peer_connection import ConnectionWork, PeerConnection
from zlb.calls.runners.peer_options import PeerRunOptions
from zlb.calls.runners.upload_progress import UploadProgress
from zlb.core.capacity import Needs
from zlb.core.effects import Effect
from zlb.core.grid_errors import Unreachable
from zlb.core.ids import Endpoint, NodeId, find_machine
from zlb.core.limits import SOFTWARE_SURVEY_SECONDS_MAX
from zlb.core.software import Platform
from zlb.green_threads import sleep
from zlb.protocols.calls.session import PeerSession
from zlb.wire.call_batches import RunSetup
from zlb.wire.capabilities import CURRENT

POLL_S = 0.02


class SurveyOutcome(NamedTuple):
    """The platforms of the peers on other machines."""

    has_peers: bool = False
    """Whether any peer suits the run, even this machine's own."""
    prepared: frozenset[Platform] = frozenset()
    unprepared: frozenset[Platform] = frozenset()
    """Of those that are resting, have left, have failed, or are too slow."""


class SoftwareSurvey:
    """A connection without batches. Raise `Unreachable` or `Refused` if no peer accepts it."""

    def __init__(self, endpoints: tuple[Endpoint, ...], state_dir: Path, options: PeerRunOptions) -> None:
        self._connection = PeerConnection(endpoints, state_dir, replace(options, is_quiet=True))
        self._peers = self._connection.node.calls.peers
        self._connection.open(ConnectionWork())

    def close(self) -> None:
        self._connection.close()

    def prepare(self, setup: RunSetup, needs: Needs) -> SurveyOutcome:
        """Wait for the peers that suit `needs`. Raise `Unreachable`."""
        self._connection.discover()
        only_software = RunSetup(requirements=setup.requirements, package_origin=setup.package_origin)
        progress = UploadProgress("your software", self._connection.count_uploaded)
        met: dict[NodeId, PeerSession] = {}
        supplied_at = time.monotonic()
        while time.monotonic() - supplied_at < SOFTWARE_SURVEY_SECONDS_MAX:
            if self._connection.failure:
                raise Unreachable(self._connection.failure)
            sessions = [one for one in list(self._peers.sessions.values()) if self._matters(one, needs)]
            if not only_software.has_software:  # a peer with nothing to prepare reports nothing
                sessions = list(filter(self._has_other_python, sessions))
            for session in sessions:
                if met.get(session.node) is not session:
                    self._connection.call(partial(self._send_setup, session, only_software))
                met[session.node] = session
            busy = [one for one in sessions if one.slots and one.preparation == "pending"]
            if not busy:
                break
            if any(one.software.unanswered or one.blobs.is_incomplete for one in busy):
                supplied_at = time.monotonic()
            progress.show()
            sleep(POLL_S)
        return _summarize(bool(self._peers.list_fitting(needs)), list(met.values()))

    def _matters(self, session: PeerSession, needs: Needs) -> bool:
        """This machine's own peer uses the installation itself, and volunteers install by name."""
        if session.is_volunteer:
            return False
        is_here = find_machine(session.node) == find_machine(self._connection.me)
        return not is_here and not session.explain_misfit(needs)

    def _has_other_python(self, session: PeerSession) -> bool:
        return self._connection.node.neighbours.software_of(session.node).python != CURRENT.python

    def _send_setup(self, session: PeerSession, setup: RunSetup, now: int) -> list[Effect]:
        self._connection.node.calls.software_notices.origin = setup.package_origin
        session.channel.put(setup, len(repr(setup)))
        return self._connection.node.dispatch(now)


def _summarize(has_peers: bool, sessions: list[PeerSession]) -> SurveyOutcome:
    prepared = [session for session in sessions if session.preparation == "ready"]
    unprepared = [session for session in sessions if session.preparation != "ready"]
    return SurveyOutcome(has_peers, _list_platforms(prepared), _list_platforms(unprepared))


def _list_platforms(sessions: list[PeerSession]) -> frozenset[Platform]:
    return frozenset(session.platform for session in sessions if session.platform)
