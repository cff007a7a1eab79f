"""Adds and removes members of a running cluster, and moves its leadership.

Each change polls the leader and repeats its request until the cluster shows the result, because the leader may change
in between. All functions raise `ZlbError`.
"""

import time
from collections.abc import Callable, Iterator

from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import MS, SECOND
from zlb.protocols.raft.state_machine import Refusal
from zlb.protocols.tracker import admin
from zlb.protocols.tracker.admin import NOT_REACHED, AdminRequest, TrackerMember, TrackerState
from zlb.tracker.lookup import resolve_addresses
from zlb.tracker.tracker_client import Trackers

LOOK_NS = 100 * MS
"""Between two looks at a cluster that is changing."""
REPEAT_NS = 2 * SECOND
"""Before the same is asked for again: a leader that hands over takes no commands for an election timeout."""


class MemberChange:
    """The progress of a change that concerns `node`. `on_step` gets the name and a description of each step, once."""

    def __init__(
        self, node: NodeId, timeout_ns: int, on_step: Callable[[str, str], None] = lambda step, words: None
    ) -> None:
        self.node = node
        self.timeout_ns = timeout_ns
        self.last = ""
        self.refusal = ""
        """Why the last request has had no effect yet."""
        self._again_at = 0
        self._on_step = on_step

    def say(self, step: str, words: str) -> None:
        if step != self.last:
            self.last = step
            self._on_step(step, words)

    def steer(self, trackers: Trackers, asked: AdminRequest, step: str, words: str) -> None:
        """Request a step unless it is under way, and announce it unless the request is refused for good."""
        if step == self.last and time.monotonic_ns() < self._again_at:
            return
        try:
            trackers.steer(asked)
        except ZlbError as error:
            self.refusal = str(error)
            passing = Refusal.CHANGE_PENDING, Refusal.NO_CHANGE, Refusal.NOT_CAUGHT_UP, NOT_REACHED
            if self.refusal not in passing:
                raise
            self._again_at = 0
        else:
            self._again_at = time.monotonic_ns() + REPEAT_NS
        self.say(step, words)


def add_member(trackers: Trackers, change: MemberChange, endpoint: Endpoint) -> None:
    """Return once the tracker at `endpoint` votes."""
    node = change.node
    for state in _watch_cluster(trackers, change.timeout_ns, lambda: _explain_delay(change, endpoint)):
        member = _find_member(state, node)
        if member is None:
            change.steer(trackers, admin.Add(node, endpoint), "added", f"{node} is being added")
        elif not change.last and _is_elsewhere(member, endpoint):
            raise ZlbError(f"{node} is a member already, at {member.endpoint}", ExitCode.FAILED)
        elif not member.votes:
            change.say("learner", f"{node} is a member and is receiving the log")
        else:
            change.say("voter", f"{node} votes: {_list_voters(state)}")
            return


def remove_member(trackers: Trackers, change: MemberChange) -> TrackerState:
    """Return the cluster's state once the member has gone."""
    node = change.node
    delay = f"{node} is still a member: is the cluster busy with another change"
    for state in _watch_cluster(trackers, change.timeout_ns, lambda: delay):
        heirs = [other for other in state.members if other.votes and other.linked and other.node != node]
        # After a handover, a client that knows only this tracker learns where the next leader is.
        if state.leader == node and heirs:
            heir = max(heirs, key=lambda other: other.match).node
            words = f"{node} is transferring leadership to {heir}"
            change.steer(trackers, admin.Transfer(heir), "transferring", words)
        elif _find_member(state, node) is not None:
            change.steer(trackers, admin.Remove(node), "removing", f"{node} is being removed")
        elif not change.last:
            raise _make_unknown_error(node, state)
        else:
            break
    change.say("removed", f"{node} was removed: {_list_voters(state)}")
    return state


def transfer_leadership(trackers: Trackers, change: MemberChange) -> None:
    node = change.node
    delay = f"{node} has not become the leader: is it running"
    for state in _watch_cluster(trackers, change.timeout_ns, lambda: delay):
        member = _find_member(state, node)
        if member is None:
            raise _make_unknown_error(node, state)
        if not member.votes:
            raise ZlbError(f"{node} does not vote yet, so it cannot lead", ExitCode.FAILED)
        if state.leader == node:
            change.say("leads", f"{node} leads, term {state.term}")
            return
        words = f"{state.leader} is transferring leadership to {node}"
        change.steer(trackers, admin.Transfer(node), "transferring", words)


def _watch_cluster(trackers: Trackers, timeout_ns: int, why: Callable[[], str]) -> Iterator[TrackerState]:
    """How the leader is, again and again; in the end `ZlbError` (TIMEOUT) with `why`."""
    by = time.monotonic_ns() + timeout_ns
    state = require_leader(trackers.state())
    while True:
        yield state
        if time.monotonic_ns() >= by:
            raise ZlbError(
                f"{why()}? Gave up after {humanize.seconds(timeout_ns / SECOND)}", ExitCode.TIMEOUT
            )
        _pause()
        state = trackers.state()
        while not state.leader and time.monotonic_ns() < by:  # an election: who led may just have left
            _pause()
            state = trackers.state()
        require_leader(state)


def _pause() -> None:
    """Between two looks; a signal ends it."""
    time.sleep(LOOK_NS / SECOND)


def require_leader(state: TrackerState) -> TrackerState:
    if not state.leader:
        raise ZlbError(humanize.text(state.why_no_leader), ExitCode.UNREACHABLE)
    return state


def _explain_delay(change: MemberChange, endpoint: Endpoint) -> str:
    node = change.node
    if change.last == "learner":
        return f"{node} is a member, but has not received the log: is it running and listening on {endpoint}"
    if change.refusal == NOT_REACHED:
        return f"no tracker {node} answers at {endpoint}: is it running with --id {node}"
    return f"{node} is not a member yet: is the cluster busy with another change"


def _make_unknown_error(node: NodeId, state: TrackerState) -> ZlbError:
    there = ", ".join(member.node for member in state.members)
    return ZlbError(f"there is no tracker {node}: the members are {there}", ExitCode.FAILED)


def _is_elsewhere(member: TrackerMember, endpoint: Endpoint) -> bool:
    return bool(member.endpoint) and len(resolve_addresses((Endpoint(member.endpoint), endpoint))) > 1


def _find_member(state: TrackerState, node: NodeId) -> TrackerMember | None:
    return next((member for member in state.members if member.node == node), None)


def _list_voters(state: TrackerState) -> str:
    voters = [member.node for member in state.members if member.votes]
    return f"{humanize.count(len(voters), 'voter')}, {', '.join(voters)}"
