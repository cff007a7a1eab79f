"""Creates the first state of a cluster: an empty registry, or what one tracker of an earlier cluster has saved.

When most logs are lost, the survivor does not take over by itself. It may lack accepted jobs, and only a restore gives
the cluster the new id by which peers and clients notice.

Recovery creates a new cluster, because the old majority may merely be partitioned. It advances epochs and roster
versions by 10^9 to pass any lost entries.
"""

import random
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import NamedTuple

import msgspec

from zlb.core.ids import Endpoint, NodeId
from zlb.core.replica import Configuration, Entry, EntryKind, ReplicaRecord, Saved, Snapshot, Vote
from zlb.protocols.membership.cluster_identity import draw_history
from zlb.protocols.raft.sessions import Sessions, payload_of
from zlb.protocols.tracker.commands import Commands, Listen
from zlb.protocols.tracker.registry import Registry


def make_first_snapshot(founders: Configuration, history: str = "") -> Snapshot:
    """Return what each founder of a cluster saves first: the members, and an empty registry.

    A founder alone draws the cluster's `history` beforehand, as if it came from the first entry, so that a node
    that joins gets the snapshot. Of several, the first leader draws it, through the log.
    """
    registry = Registry(history)
    last = 1 if history else 0
    return Snapshot(last, 0, 0, founders, Sessions(registry).snapshot(), last, bool(history))


def correct_founders(saved: Saved, founders: Configuration) -> Snapshot | None:
    """Return the record that replaces a founder's saved list; None if it is unchanged or the cluster has formed.

    The term and vote are kept. Entries of an unfinished founding are dropped, as they belong to another majority.
    """
    snapshot = saved.snapshot
    if snapshot is None or snapshot.last_index or snapshot.configuration == founders:
        return None
    # Jobs and membership changes prove that the cluster formed, even if we crashed before saving its id.
    registry = Registry()
    sessions = Sessions(registry)
    for entry in saved.entries:
        if entry.kind is EntryKind.COMMAND:
            sessions.apply(entry.time_ns, entry.data)
        if entry.kind is EntryKind.CONFIGURATION or registry.jobs:
            return None
    return make_first_snapshot(founders)._replace(replaces_log=True)


def list_founders(saved: Saved, me: NodeId, listed: Mapping[NodeId, Endpoint]) -> dict[NodeId, str]:
    """Return the list that `me` compares with other founders' lists; empty if it joins. `listed` is `--cluster`."""
    if saved.snapshot is not None and not saved.snapshot.last_index:
        return {node: listed.get(node, "") for node in saved.snapshot.configuration.voters}
    return dict(listed) if me in listed else {}


def read_endpoints(entries: Iterable[Entry]) -> dict[NodeId, Endpoint]:
    """Return where trackers listen, by entries that may not be committed yet.

    After a restart nothing is committed until somebody leads, and for that trackers have to find each other. Malformed
    commands are skipped, as the registry does.
    """
    found: dict[NodeId, Endpoint] = {}
    for entry in entries:
        if entry.kind is EntryKind.COMMAND and Listen.__name__.encode() in entry.data:
            with suppress(msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
                command = msgspec.msgpack.decode(payload_of(entry.data), type=Commands)
                if isinstance(command, Listen):
                    found[NodeId(command.node)] = Endpoint(command.endpoint)
    return {node: endpoint for node, endpoint in found.items() if endpoint}


class Continuation(NamedTuple):
    """A cluster that continues from what is left of another one."""

    records: list[ReplicaRecord]
    """The first records of its only member."""
    jobs: int
    former: tuple[Endpoint, ...]
    """Where the trackers of the former cluster listened."""


def continue_alone(saved: Saved, me: NodeId, rng: random.Random) -> Continuation:
    """Let `me` continue alone, as a new cluster, from all that a tracker of another one has saved.

    Every entry counts as committed, for nobody is left who could tell.
    """
    registry = Registry()
    sessions = Sessions(registry)
    last, term, time_ns = 1, 0, 0  # at least: a node that joins has to get the snapshot
    if saved.snapshot is not None:
        last, term, time_ns = saved.snapshot[:3]
        sessions.restore(saved.snapshot.data)
    for index, entry in enumerate(saved.entries, saved.first):
        if index > last:
            last, term, time_ns = index, entry.term, entry.time_ns
            if entry.kind is EntryKind.COMMAND:
                sessions.apply(time_ns, entry.data)
    former = tuple(registry.trackers.values())
    registry.begin_anew(draw_history(rng, before=registry.history))
    alone = Snapshot(last, term, time_ns, Configuration((me,)), sessions.snapshot(), last, True)
    return Continuation([Vote(max(saved.vote.term, term), None), alone], len(registry.jobs), former)
