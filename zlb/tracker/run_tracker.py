"""Runs a tracker: a member of the replicated registry of peers and jobs."""

import random
import time
from collections.abc import Callable
from contextlib import closing, nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from zlb.core import endpoints, ids
from zlb.core.config import RaftConfig
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.events import Event, Notice
from zlb.core.ids import LONE_TRACKER, Endpoint, NodeId
from zlb.core.limits import REPLICAS_MAX
from zlb.core.replica import Configuration, ReplicaRecord, Saved
from zlb.drivers.bus.bus import Bus
from zlb.drivers.dns import resolve_now, with_own_address
from zlb.drivers.reactor import Reactor
from zlb.drivers.runtime import run_reactor
from zlb.drivers.stop_token import StopToken
from zlb.drivers.system.durable_files import replace_file
from zlb.membership.addresses import list_remote_endpoints
from zlb.membership.connections import open_bus
from zlb.membership.grid_membership import find_grid
from zlb.protocols.membership.permissions import Operation, permits
from zlb.tracker.own_address import follow_address

if TYPE_CHECKING:
    from zlb.tracker.raft_store import RaftStorage


@dataclass(frozen=True, slots=True)
class TrackerOptions:
    """A tracker's name, its cluster, and the directory of its log.

    `founders` is empty for a tracker that joins a cluster. `survivor` is the directory of a tracker whose cluster is
    lost: a new cluster continues from it.
    """

    me: NodeId
    cluster: str
    founders: Configuration
    endpoints: dict[NodeId, Endpoint]
    data: Path
    adopt: bool
    listen: Endpoint
    advertise: Endpoint | None
    election_ns: int
    state_dir: Path
    survivor: Path | None = None
    is_named: bool = False
    """Whether `endpoints` come from machines' names alone: see `named_cluster`."""


class TrackerStarted(NamedTuple):
    """The tracker listens: the first event of `run_tracker`. `founders`: trackers of a cluster that is new, else 0."""

    node: NodeId
    endpoint: Endpoint
    cluster: str
    founders: int


def run_tracker(
    options: TrackerOptions, on_event: Callable[[Event | TrackerStarted], None], stop: StopToken | None = None
) -> None:
    """Be a tracker until `stop` is requested, or until it is removed from the cluster. Blocks.

    Raise `ZlbError`: BIND when an endpoint is taken, USAGE when it may not be bound or the directory is another
    tracker's, FAILED when the directory is damaged or a save fails.
    """
    from zlb.nodes.tracker import Tracker
    from zlb.protocols.tracker.cluster_start import list_founders
    from zlb.tracker.raft_store import RaftStorage

    if not options.founders.voters and not options.endpoints and not RaftStorage.is_at(options.data):
        why = "a new tracker needs --cluster, or --bootstrap to start a cluster of its own"
        raise ZlbError(why, ExitCode.USAGE)
    if len(options.founders.voters) > REPLICAS_MAX:
        raise ZlbError(f"--cluster may list at most {REPLICAS_MAX} trackers", ExitCode.USAGE)
    # Before the directory is made: a refusal leaves none behind.
    first = None if RaftStorage.is_at(options.data) else _first_records(options)
    if endpoints.needs_key(options.listen):
        _require_role(options.me, options.state_dir, has_log=first is None)
    bus = open_bus(
        options.me,
        options.state_dir,
        (),
        options.listen,
        is_tracker=True,
        on_problem=lambda why: on_event(Notice(why)),
    )
    assert bus.listen is not None
    store = RaftStorage(
        options.data,
        options.cluster,
        options.me,
        adopt=options.adopt,
        on_adopt=partial(_begin_epoch, options.me),
    )
    try:
        saved, is_new, line = _load_state(store, options, first)
    except ZlbError:
        store.close()
        bus.close()
        raise
    raft = RaftConfig(
        election_ns_min=options.election_ns,
        heartbeat_ns=min(RaftConfig().heartbeat_ns, options.election_ns // 5),
    )
    grid_peers: tuple[Endpoint, ...] = ()
    grid = find_grid(options.state_dir)
    if grid is not None and endpoints.needs_key(options.listen):
        grid_peers = tuple(list_remote_endpoints(grid.record))
    node = Tracker(
        options.me,
        next_incarnation(options.data),
        _choose_advertised(options, bus),
        options.cluster,
        options.endpoints,
        saved,
        raft,
        random.Random(),
        list_founders(saved, options.me, options.endpoints),
        grid_peers,
    )
    on_event(TrackerStarted(options.me, bus.listen, options.cluster, len(options.founders.voters) * is_new))
    if line:
        on_event(Notice(line))
    try:
        _look_up_members(options, bus)
        reactor = Reactor(node, bus, on_event, save=store.save)  # type: ignore[arg-type]

        def on_moved(listen: str) -> None:
            reactor.call(partial(node.on_moved, listen=listen))

        may_move = endpoints.is_wildcard(bus.listen) and not options.advertise
        with follow_address(node.listen, on_moved) if may_move else nullcontext():
            run_reactor(reactor, stop)
    finally:
        store.close()


def _begin_epoch(me: NodeId, saved: Saved) -> list[ReplicaRecord]:
    """A lone tracker may be adopting an old backup. Peers that saw a later state must take it for a new cluster."""
    from zlb.protocols.raft.log import Log
    from zlb.protocols.tracker.cluster_start import continue_alone

    if Log(saved, Configuration(())).configuration[1].voters != (me,):
        return []
    return continue_alone(saved, me, random.SystemRandom()).records


def _load_state(
    store: RaftStorage, options: TrackerOptions, first: tuple[list[ReplicaRecord], str] | None
) -> tuple[Saved, bool, str]:
    """Apply the options to the store. Return its state, whether it was empty, and a notice for the user, if any."""
    from zlb.protocols.raft.log import Log
    from zlb.protocols.raft.majority import members
    from zlb.protocols.tracker.cluster_start import correct_founders
    from zlb.tracker.named_cluster import claim_log

    saved = store.load()
    if options.is_named:
        claim_log(options.data, saved, options.endpoints)
    is_new, line = saved == Saved(), ""
    if is_new and options.founders.voters:
        records, line = first or _first_records(options)
        store.save(records)
        saved = store.load()
    elif options.endpoints and (corrected := correct_founders(saved, options.founders)):
        store.save([corrected])
        saved = store.load()
        line = f"{options.data} is not part of a cluster yet: using the new --cluster list"
    elif options.founders.voters == (options.me,):
        line = f"{options.data} already has a log: continuing with it, no new cluster is started"
    elif missing := set(options.founders.voters) - set(
        members(Log(saved, Configuration(())).configuration[1])
    ):
        line = (
            f"--cluster differs from the members saved in {options.data}, which remain in effect: "
            f"use 'zlb tracker add' to add {', '.join(sorted(missing))}"
        )
    return saved, is_new, line


def _choose_advertised(options: TrackerOptions, bus: Bus) -> Endpoint:
    """Return where peers and clients are told to dial us. In a grid they ignore an endpoint without our key."""
    assert bus.listen is not None
    listed = options.endpoints.get(options.me)
    if listed is not None and options.is_named:
        listed = resolve_now(listed)  # perhaps only the trackers have these names in /etc/hosts
        if listed is not None and endpoints.is_local(listed):  # as a machine's own name is on Debian
            listed = None
    chosen = options.advertise or listed or with_own_address(bus.listen)
    return chosen if endpoints.is_local(chosen) else bus.add_key(chosen)


def _look_up_members(options: TrackerOptions, bus: Bus) -> None:
    """A tracker's id is its machine's name. A failure is no error: that machine may join later, or dial this one."""
    if bus.keys is None or bus.keys.names is None:
        return
    for node, endpoint in options.endpoints.items():
        if node != options.me:
            bus.keys.names.add(endpoint, node, Operation.REPLICATE)


def _require_role(me: NodeId, state_dir: Path, has_log: bool) -> None:
    """Raise `ZlbError` (USAGE) if this machine is in a grid in which it may not run a tracker of that name."""
    grid = find_grid(state_dir)
    if grid is None:
        return
    member = grid.read_membership()
    if member is None or not permits(member.role, Operation.REPLICATE):
        invite = "zlb grid invite --own --role tracker"
        why = f"this machine may not run a tracker: ask the owner for {invite}, and join again"
        if member is None or not member.is_own:
            why += ". Leave out --own unless this machine is the owner's"
        raise ZlbError(why, ExitCode.USAGE)
    if me not in (member.name, LONE_TRACKER):
        why = f"in a grid, a tracker's id must be its machine's name: {member.name}, not {me}"
        if has_log:
            why += ". To keep the jobs of this log, give it to --new-cluster-from, with a new --data"
        raise ZlbError(why, ExitCode.USAGE)


def _first_records(options: TrackerOptions) -> tuple[list[ReplicaRecord], str]:
    """Return what a founder saves first, and a line for people if there is something to say about it."""
    if options.survivor is not None:
        from zlb.tracker.cluster_recovery import first_records

        return first_records(options.survivor, options.cluster, options.me, options.listen, options.state_dir)
    return _make_first_log(options.founders, options.me), ""


def found_cluster(data: Path, cluster: str, me: NodeId) -> None:
    """Write the log of a new cluster of one to an empty directory, as --bootstrap does before it starts."""
    from zlb.tracker.raft_store import RaftStorage

    if RaftStorage.is_at(data):
        raise ZlbError(f"{data} has the log of a tracker already", ExitCode.FAILED)
    with closing(RaftStorage(data, cluster, me)) as store:
        store.save(_make_first_log(Configuration((me,)), me))


def _make_first_log(founders: Configuration, me: NodeId) -> list[ReplicaRecord]:
    from zlb.protocols.membership.cluster_identity import draw_history
    from zlb.protocols.tracker.cluster_start import make_first_snapshot

    alone = founders.voters == (me,)
    return [make_first_snapshot(founders, draw_history(random.SystemRandom()) if alone else "")]


def next_incarnation(directory: Path) -> int:
    """Return the incarnation of a new process, and save it. It is the time in ns, and more than the last one.

    A clock may be behind after a start: a Raspberry Pi has none that runs on. `directory` is the node's own, and only
    one process may use it. Raises `ZlbError` (FAILED) if it cannot be written.
    """
    file = directory / "incarnation"
    try:
        last = int(file.read_text()) if file.exists() else 0
    except ValueError:  # damaged: then the clock has to do
        last = 0
    incarnation = ids.next_incarnation(time.time_ns(), last)
    try:
        replace_file(file, f"{incarnation}\n".encode())
    except OSError as error:
        raise ZlbError(f"cannot save to {file}: {error.strerror}", ExitCode.FAILED) from None
    return incarnation
