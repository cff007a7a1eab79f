"""`zlb tracker status`, `add`, `remove`, `transfer`, `snapshot`: what people do with a running cluster of trackers."""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from zlb.cli.commands.tracker_connection import open_trackers
from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.options.command import option
from zlb.cli.options.completion import MemberType
from zlb.core import humanize
from zlb.core.ids import NodeId

if TYPE_CHECKING:
    from zlb.protocols.tracker.admin import TrackerMember, TrackerState
    from zlb.tracker.member_changes import MemberChange

AT = "Trackers"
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
    from zlb.tracker.member_changes import require_leader

    with open_trackers() as trackers:
        state = trackers.state()
    for line in [_as_json(state)] if given["json"] else _describe_state(state):
        click.echo(line)
    require_leader(state)


@shared.command("add")
@click.argument("member", type=types.MembersType(), metavar="ID=ENDPOINT")
@_timeout_option()
@shared.tracker_question_options(AT, "One JSON object per step.")
def add(**given: Any) -> None:
    """Add a tracker. Start it first, with --id ID, its --listen, and the others in --cluster.

    It becomes a voter once it has caught up with the log.
    """
    from zlb.tracker.member_changes import add_member

    if len(given["member"]) > 1:
        raise click.UsageError(f"add members one at a time, not {' and '.join(given['member'])} together")
    ((node, endpoint),) = given["member"].items()
    with open_trackers() as trackers:
        add_member(trackers, _plan_change(node, given), endpoint)


@shared.command("remove")
@_member_argument()
@_timeout_option()
@shared.tracker_question_options(AT, "One JSON object per step.")
def remove(**given: Any) -> None:
    """Remove a tracker from the cluster; its process exits. It is refused if most of the others are down."""
    from zlb.tracker.member_changes import remove_member

    with open_trackers() as trackers:
        remove_member(trackers, _plan_change(given["node"], given))


@shared.command("transfer")
@_member_argument()
@_timeout_option("10s")
@shared.tracker_question_options(AT, "One JSON object per step.")
def transfer(**given: Any) -> None:
    """Make another tracker the leader."""
    from zlb.tracker.member_changes import transfer_leadership

    with open_trackers() as trackers:
        transfer_leadership(trackers, _plan_change(given["node"], given))


@shared.command("snapshot")
@shared.tracker_question_options(AT, "One JSON object.")
def snapshot(**given: Any) -> None:
    """Take a snapshot and compact the leader's log."""
    from zlb.protocols.tracker import admin
    from zlb.tracker.member_changes import require_leader

    with open_trackers() as trackers:
        require_leader(trackers.state())
        trackers.steer(admin.Cut())
        state = trackers.state()
    words = f"{state.node} has a snapshot up to entry {state.snapshot}"
    _print_step(state.node, given["json"], "snapshot", words, entry=str(state.snapshot))


ALL = (status, add, remove, transfer, snapshot)


def _plan_change(node: NodeId, given: dict[str, Any]) -> MemberChange:
    from zlb.tracker.member_changes import MemberChange

    return MemberChange(node, given["timeout"], partial(_print_step, node, given["json"]))


def _print_step(node: str, as_json: bool, step: str, words: str, **fields: str) -> None:
    click.echo(shared.as_json({"event": step, "node": node, **fields}) if as_json else words)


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
        fields["why"] = humanize.text(state.why_no_leader)
    return shared.as_json(fields)
