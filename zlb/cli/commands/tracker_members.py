"""`zlb tracker status`, `add`, `remove`, `transfer`, `snapshot`: what people do with a running cluster of trackers."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

import click

from zlb.cli.commands.tracker_connection import open_trackers
from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.options.command import option
from zlb.cli.options.completion import MemberType
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import MS, SECOND

if TYPE_CHECKING:
    from zlb.protocols.tracker.admin import AdminRequest, TrackerMember, TrackerState
    from zlb.tracker.tracker_client import Trackers

AT = "Trackers"
LOOK_NS = 100 * MS
"""Between two looks at a cluster that is changing."""
REPEAT_NS = 2 * SECOND
"""Before the same is asked for again: a leader that hands over takes no commands for an election timeout."""
HEAD = ("TRACKER", "ROLE", "LINK", "BEHIND", "ENDPOINT")


def _member_argument() -> Callable[[shared.Function], shared.Function]:
    return click.argument("node", type=MemberType(), metavar="ID")


def _timeout_option(default: str = "60s") -> Callable[[shared.Function], shared.Function]:
    return option(
        "--timeout",
        heading=AT,
        type=types.DurationType(),
        default=default,
        help="Give up after this time, with exit code 4.",
    )


@shared.command("status")
@shared.tracker_question_options(AT, "One JSON object.")
def status(**given: Any) -> None:
    """Show the members, the leader and the log position. Exit code 5 without a majority."""
    with open_trackers() as trackers:
        state = trackers.state()
    for line in [_as_json(state)] if given["json"] else _describe_state(state):
        click.echo(line)
    if not state.leader:
        raise ZlbError(_explain_missing_leader(state), ExitCode.UNREACHABLE)


@shared.command("add")
@click.argument("member", type=types.MembersType(), metavar="ID=ENDPOINT")
@_timeout_option()
@shared.tracker_question_options(AT, "One JSON object per step.")
def add(**given: Any) -> None:
    """Add a tracker. Start it first, with --id ID, its --listen, and the others in --cluster.

    It becomes a voter once it has caught up with the log.
    """
    from zlb.protocols.tracker import admin

    if len(given["member"]) > 1:
        raise click.UsageError(f"add members one at a time, not {' and '.join(given['member'])} together")
    ((node, endpoint),) = given["member"].items()
    with open_trackers() as trackers:
        say = _Steps(node, given["json"])
        for state in _watch_cluster(trackers, given["timeout"], lambda: _explain_delay(node, endpoint, say)):
            member = _find_member(state, node)
            if member is None:
                say.steer(trackers, admin.Add(node, endpoint), "added", f"{node} is being added")
            elif member.endpoint not in ("", endpoint):
                raise ZlbError(f"{node} is a member already, at {member.endpoint}", ExitCode.FAILED)
            elif not member.votes:
                say("learner", f"{node} is a member and is receiving the log")
            else:
                say("voter", f"{node} votes: {_list_voters(state)}")
                return


@shared.command("remove")
@_member_argument()
@_timeout_option()
@shared.tracker_question_options(AT, "One JSON object per step.")
def remove(**given: Any) -> None:
    """Remove a tracker from the cluster; its process exits."""
    from zlb.protocols.tracker import admin

    node: NodeId = given["node"]
    with open_trackers() as trackers:
        say = _Steps(node, given["json"])
        for state in _watch_cluster(
            trackers,
            given["timeout"],
            lambda: f"{node} is still a member: is the cluster busy with another change",
        ):
            heirs = [other for other in state.members if other.votes and other.linked and other.node != node]
            # After a handover, a client that knows only this tracker learns where the next leader is.
            if state.leader == node and heirs:
                heir = max(heirs, key=lambda other: other.match).node
                say.steer(
                    trackers,
                    admin.Transfer(heir),
                    "transferring",
                    f"{node} is transferring leadership to {heir}",
                )
            elif _find_member(state, node) is not None:
                say.steer(trackers, admin.Remove(node), "removing", f"{node} is being removed")
            elif not say.last:
                raise _make_unknown_error(node, state)
            else:
                say("removed", f"{node} was removed: {_list_voters(state)}")
                return


@shared.command("transfer")
@_member_argument()
@_timeout_option("10s")
@shared.tracker_question_options(AT, "One JSON object per step.")
def transfer(**given: Any) -> None:
    """Make another tracker the leader."""
    from zlb.protocols.tracker import admin

    node: NodeId = given["node"]
    with open_trackers() as trackers:
        say = _Steps(node, given["json"])
        for state in _watch_cluster(
            trackers, given["timeout"], lambda: f"{node} has not become the leader: is it running"
        ):
            member = _find_member(state, node)
            if member is None:
                raise _make_unknown_error(node, state)
            if not member.votes:
                raise ZlbError(f"{node} does not vote yet, so it cannot lead", ExitCode.FAILED)
            if state.leader == node:
                say("leads", f"{node} leads, term {state.term}")
                return
            say.steer(
                trackers,
                admin.Transfer(node),
                "transferring",
                f"{state.leader} is transferring leadership to {node}",
            )


@shared.command("snapshot")
@shared.tracker_question_options(AT, "One JSON object.")
def snapshot(**given: Any) -> None:
    """Take a snapshot and compact the leader's log."""
    from zlb.protocols.tracker import admin

    with open_trackers() as trackers:
        _require_leader(trackers.state())
        trackers.steer(admin.Cut())
        state = trackers.state()
    say = _Steps(NodeId(state.node), given["json"])
    say("snapshot", f"{state.node} has a snapshot up to entry {state.snapshot}", entry=str(state.snapshot))


ALL = (status, add, remove, transfer, snapshot)


class _Steps:
    """Says each step once, and asks for it again only after a while."""

    def __init__(self, node: NodeId, as_json: bool) -> None:
        self.last = ""
        self.refusal = ""
        """Why the last thing asked for had no effect yet."""
        self._again_at = 0
        self._node, self._json = node, as_json

    def __call__(self, step: str, words: str, **fields: str) -> None:
        if step == self.last:
            return
        self.last = step
        line = {"event": step, "node": self._node, **fields}
        click.echo(shared.as_json(line) if self._json else words)

    def steer(self, trackers: Trackers, asked: AdminRequest, step: str, words: str) -> None:
        """Request a step unless it is under way, and announce it unless the request is refused for good."""
        from zlb.protocols.raft.state_machine import Refusal
        from zlb.protocols.tracker.admin import NOT_REACHED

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
        self(step, words)


def _watch_cluster(trackers: Trackers, timeout_ns: int, why: Callable[[], str]) -> Iterator[TrackerState]:
    """How the leader is, again and again; in the end `ZlbError` (TIMEOUT) with `why`."""
    by = time.monotonic_ns() + timeout_ns
    state = _require_leader(trackers.state())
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
        _require_leader(state)


def _pause() -> None:
    """Between two looks; a signal ends it."""
    time.sleep(LOOK_NS / SECOND)


def _require_leader(state: TrackerState) -> TrackerState:
    if not state.leader:
        raise ZlbError(_explain_missing_leader(state), ExitCode.UNREACHABLE)
    return state


def _explain_delay(node: NodeId, endpoint: Endpoint, steps: _Steps) -> str:
    from zlb.protocols.tracker.admin import NOT_REACHED

    if steps.last == "learner":
        return f"{node} is a member, but has not received the log: is it running and listening on {endpoint}"
    if steps.refusal == NOT_REACHED:
        return f"no tracker {node} answers at {endpoint}: is it running with --id {node}"
    return f"{node} is not a member yet: is the cluster busy with another change"


def _make_unknown_error(node: NodeId, state: TrackerState) -> ZlbError:
    there = ", ".join(member.node for member in state.members)
    return ZlbError(f"there is no tracker {node}: the members are {there}", ExitCode.FAILED)


def _find_member(state: TrackerState, node: NodeId) -> TrackerMember | None:
    return next((member for member in state.members if member.node == node), None)


def _list_voters(state: TrackerState) -> str:
    voters = [member.node for member in state.members if member.votes]
    return f"{humanize.count(len(voters), 'voter')}, {', '.join(voters)}"


def _explain_missing_leader(state: TrackerState) -> str:
    """Return the tracker's own explanation, or for an older tracker what its links show."""
    if state.why_no_leader:
        return humanize.text(state.why_no_leader)
    voters = [member for member in state.members if member.votes]
    if not voters:
        return f"{state.node} is not a member of the cluster yet"
    missing = [member.node for member in voters if not member.linked]
    reached = f"{state.node} reaches {len(voters) - len(missing)} of {len(voters)} trackers"
    if 2 * len(missing) < len(voters):
        return f"no leader yet: {reached}"
    return f"no majority: {reached}, {', '.join(missing)} missing"


def _describe_state(state: TrackerState) -> list[str]:
    log = f"entries {state.first} to {state.last}, {state.committed} committed, "
    log += f"snapshot up to {state.snapshot}" if state.snapshot else "no snapshot"
    rows = [
        ("cluster", f"{state.cluster} ({state.cluster_id or 'no id yet'}), as {state.node} sees it"),
        ("leader", f"{state.leader or 'nobody'}, term {state.term}"),
        ("log", log),
        ("peers", humanize.number(state.peers)),
        ("jobs", f"{state.jobs}, {state.open_jobs} open"),
        ("asks", f"{state.waiting} waiting"),
    ]
    return [f"{label:8} {text}" for label, text in rows] + humanize.table(
        HEAD, [_describe_member(state, member) for member in state.members]
    )


def _describe_member(state: TrackerState, member: TrackerMember) -> tuple[str, ...]:
    role = "leader" if member.node == state.leader else "voter" if member.votes else "learner"
    behind = _count_behind(state, member)
    return (
        member.node,
        role,
        "up" if member.linked else "down",
        "-" if behind is None else str(behind),
        humanize.shorten(humanize.text(member.endpoint)) or "-",
    )


def _count_behind(state: TrackerState, member: TrackerMember) -> int | None:
    """Entries it lacks, which only the leader knows."""
    return max(state.last - member.match, 0) if state.leader == state.node else None


def _as_json(state: TrackerState) -> str:
    fields: dict[str, object] = {
        "event": "tracker",
        "node": state.node,
        "cluster": state.cluster,
        "cluster_id": state.cluster_id or None,
        "role": state.role,
        "leader": state.leader or None,
        "term": state.term,
        "first": str(state.first),
        "last": str(state.last),
        "committed": str(state.committed),
        "snapshot": str(state.snapshot) if state.snapshot else None,
        "peers": state.peers,
        "jobs": state.jobs,
        "open_jobs": state.open_jobs,
        "waiting": state.waiting,
    }
    fields["members"] = [
        {
            "node": member.node,
            "endpoint": member.endpoint or None,
            "votes": member.votes,
            "linked": member.linked,
            "behind": None if (behind := _count_behind(state, member)) is None else str(behind),
        }
        for member in state.members
    ]
    if not state.leader:
        fields["why"] = _explain_missing_leader(state)
    return shared.as_json(fields)
