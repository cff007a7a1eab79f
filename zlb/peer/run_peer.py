"""Runs a peer: it lends threads of this machine to jobs of others."""

import os
import random
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import zmq

from zlb.core import endpoints
from zlb.core.config import DeviceConfig, NeighboursConfig, PeerConfig, WorkerConfig
from zlb.core.effects import Effect, Emit
from zlb.core.errors import ErrorCode, ExitCode, ZlbError
from zlb.core.events import Event, NameTaken, Notice, RosterKnown
from zlb.core.ids import Endpoint, NodeId
from zlb.core.labels import list_name_labels, read_labels
from zlb.core.limits import DEVICES_MAX, REQUEST_STOP_NS, SHUTDOWN_NS_MAX
from zlb.core.work import TASK_FAMILY
from zlb.drivers.bus.bus import Bus
from zlb.drivers.devices.rate_notes import read_notes
from zlb.drivers.fault_injection import VARIABLE as CHEAT_VARIABLE
from zlb.drivers.lending import DEFAULT_LENDING, LendingPolicy
from zlb.drivers.reactor import Reactor
from zlb.drivers.runtime import count_cores, run_reactor
from zlb.drivers.state_dir import Identity, State, new_identity
from zlb.drivers.stop_token import StopToken
from zlb.drivers.system.activity import watch_activity
from zlb.drivers.system.directories import default_state_dir
from zlb.drivers.system.gpus import NO_GPUS, Gpus, find_gpus
from zlb.drivers.system.host_name import read_host_name
from zlb.drivers.system.memory import memory_here
from zlb.kernels import explain_other_version, find_version, has_kernel
from zlb.log_once import log_once
from zlb.membership.connections import expand_trackers, open_bus
from zlb.membership.peer_settings import describe_functions
from zlb.membership.signing_key import own_key
from zlb.nodes.peer import REQUESTS_ONLY, Peer
from zlb.nodes.peer_parts.setup import PLAIN_SETUP, PeerSetup
from zlb.peer.idle_policy import IdleDetector, IdleMonitor, describe_idle_detection
from zlb.peer.local_nodes import NodeWatch
from zlb.peer.member_peer import apply_settings, mention_known_peers
from zlb.peer.peer_options import PeerOptions as PeerOptions
from zlb.protocols.calls.host.driver import HostEvent
from zlb.protocols.membership.permissions import Operation, permits
from zlb.protocols.mining.volunteer import Payee, PayoutAuditor
from zlb.protocols.search.verification.trust import read_standing
from zlb.search.local_worker import make_device_probes
from zlb.search.result_checker import checker
from zlb.tracker.known_clusters import ClusterRecorder

if TYPE_CHECKING:
    from zlb.calls.host.function_owners import FunctionOwners
    from zlb.drivers.system.sandbox.bubblewrap import Sandbox
    from zlb.kernels.devices.description import DeviceInfo


class PeerStarted(NamedTuple):
    """The peer listens: the first event of `run_peer`. `publish` is empty if it publishes over its links only."""

    node: NodeId
    endpoint: Endpoint
    publish: Endpoint
    slots: int


class WorkDone(NamedTuple):
    """What the peer has done since it was started: integers searched, for that many jobs."""

    integers: int
    jobs: int


PeerEvent = Event | PeerStarted | WorkDone
VOLUNTEER_SERVES_NOTHING = (
    "--tasks has no effect, because volunteers never see requests: "
    "ask the grid's owner for an invitation as submitter"
)
GUEST_NEEDS_PORT = (
    "a guest gets no relay: behind NAT or a firewall, this peer works only on searches. "
    "For commands and functions, open its port, or ask the grid's owner for a new invitation"
)


def run_peer(
    options: PeerOptions,
    state: State,
    on_event: Callable[[PeerEvent], None],
    stop: StopToken | None = None,
    drain: StopToken | None = None,
) -> None:
    """Be a peer until `stop` is requested, or until its running calls have ended after `drain` was. Blocks.

    If another running node has the same name, go on under a new one. Raise `ZlbError`: BIND when an endpoint is taken,
    USAGE when it may not be bound.
    """
    stop = stop or StopToken()
    options = apply_settings(options)
    if options.tasks and options.grid and not permits(options.grid.role, Operation.SUBMIT_TASKS):
        if options.requests_only:
            raise ZlbError(VOLUNTEER_SERVES_NOTHING, ExitCode.USAGE)
        log_once(VOLUNTEER_SERVES_NOTHING)
        options = replace(options, tasks=())
    state.share = options.lending.share
    # A peer that cheats for a demonstration gets a throwaway name: this machine's own name is to stay trusted.
    me = new_identity() if os.environ.get(CHEAT_VARIABLE) else state.claim_identity()
    listened = _run_as(me, options, state, on_event, stop, drain, gives_way=True)
    if listened is not None:
        new = state.replace_identity()
        on_event(Notice(f"another running peer is also called {me.node}: this one is now {new.node}"))
        _run_as(new, replace(options, listen=listened), state, on_event, stop, drain, gives_way=False)


def make_peer_reactor(
    incarnation: int,
    bus: Bus,
    config: PeerConfig,
    state: State,
    on_event: Callable[[Event], None],
    endpoints: tuple[Endpoint, ...] = (),
    lending: LendingPolicy = DEFAULT_LENDING,
    hints: tuple[Endpoint, ...] = (),
    advertise: Endpoint | None = None,
    owners: FunctionOwners | None = None,
    gpus: Gpus = NO_GPUS,
    devices: Sequence[DeviceInfo] = (),
    setup: PeerSetup = PLAIN_SETUP,
    task_modules: tuple[str, ...] = (),
) -> Reactor:
    """Return a reactor that drives a peer with kernel threads. Its bus listens.

    The peer is called `bus.me`. It dials `endpoints`, and `hints` if no tracker answers. It runs Python functions of
    `owners`, and serves the tasks of `task_modules`.
    Raise `ZlbError` (USAGE) if the environment asks for a kernel variant that this CPU lacks.
    """
    from zlb.calls.host.function_owners import FunctionOwners
    from zlb.calls.host.function_runs import FunctionRuns
    from zlb.calls.host.hosted_sessions import HostedSessions, HostResources
    from zlb.drivers.kernel_threads import Workers
    from zlb.peer.usage_meter import UsageMeter
    from zlb.store.used_spaces import note_space

    assert bus.listen is not None
    owners = owners or FunctionOwners(refusal="it runs no functions of others")
    resources = HostResources(owners)
    node = Peer(
        bus.me,
        incarnation,
        bus.listen if advertise is None else advertise,
        bus.publish_endpoint or "",
        endpoints,
        config,
        random.SystemRandom(),
        state.rates(),
        checker,
        {standing.node: read_standing(standing) for standing in state.standings()},
        hints,
        resources,
        setup._replace(
            has_kernel=has_kernel,
            knows_kernel=_knows_kernel,
            find_version=find_version,
            compare_versions=explain_other_version,
            read_usage=UsageMeter().read,
            read_gpu_searches=partial(read_notes, gpus.names),
            device_probes=make_device_probes(devices),
            has_tasks=bool(task_modules),
        ),
    )
    slots = config.worker.slots
    workers = FunctionRuns(
        Workers(slots, lending, uses_numba=True, devices=devices),
        slots,
        owners.confinement,
        lending,
        node.capacity,
    )
    shutdown_ns = SHUTDOWN_NS_MAX + (REQUEST_STOP_NS if task_modules else 0)
    reactor = Reactor(node, bus, on_event, workers, state.save, shutdown_ns)
    on_space = cache(partial(note_space, state.path))
    calls = HostedSessions(node, workers.get_pool, reactor, resources, on_space, gpus)
    reactor.divert(HostEvent, calls.handle)
    if task_modules:
        from zlb.tasks.requests.workers import RequestWorkers

        pool = workers.get_pool()
        calls.watch_pool(pool)
        request_workers = RequestWorkers(task_modules, node, pool, reactor, owners.confinement, gpus)
        workers.serve = request_workers.run
    return reactor


def _knows_kernel(kernel: str) -> bool:
    """Return whether this machine takes jobs of that kernel. A kernel that is missing fails; a named task waits."""
    from zlb.calls.named_tasks import is_installed

    family, _, task = kernel.partition(":")
    return family != TASK_FAMILY or is_installed(task)


def publish_beside(listen: Endpoint) -> Endpoint | None:
    """Return where a peer that listens there publishes; None for one that other machines reach: over its links.

    Raise `ZlbError` (USAGE) if `listen` is no endpoint.
    """
    try:
        return None if endpoints.needs_key(listen) else endpoints.publish_beside(listen)
    except ValueError as error:
        raise ZlbError(str(error), ExitCode.USAGE) from None


def _list_dialled(options: PeerOptions, trackers: tuple[Endpoint, ...]) -> tuple[Endpoint, ...]:
    remembered = options.grid.record.peers if options.grid else ()
    return *options.peers, *trackers, *map(Endpoint, remembered)


def _list_hints(options: PeerOptions, state: State) -> tuple[Endpoint, ...]:
    """Return endpoints that have worked before. This machine's latest peer may still run."""
    known = state.contacts()
    hints = known.trackers + known.coordinators if options.trackers else ()
    if options.grid and options.grid.record.local:
        hints += (Endpoint(options.grid.record.local),)
    return hints


def _run_as(
    me: Identity,
    options: PeerOptions,
    state: State,
    on_event: Callable[[PeerEvent], None],
    stop: StopToken,
    drain: StopToken | None,
    gives_way: bool,
) -> Endpoint | None:
    """Be the peer `me` until `stop` is requested; or, if it `gives_way`, until another node turns out to have its name.

    Only then return the endpoint that it listened on: others still look for a peer there.
    """
    sandbox = open_sandbox(options, state.path)
    gpus = _choose_gpus(options, on_event)
    context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
    named = _list_dialled(options, options.trackers)
    publish = options.publish or publish_beside(options.listen)
    bus = open_bus(
        me.node,
        state.path,
        named,
        options.listen,
        publish,
        context=context,
        dials_peers=True,
        admits_accounts=options.sandbox or bool(options.functions_from),
    )
    assert bus.listen is not None
    dialled = _list_dialled(options, expand_trackers(bus, options.trackers))
    slots = options.slots or count_cores()
    hints = _list_hints(options, state)  # before this peer becomes the latest one
    own = _note_peer(options, bus.listen)
    taken = False

    def watch(event: Event) -> None:
        nonlocal taken
        if isinstance(event, NameTaken) and gives_way and not taken:
            taken = True
            reactor.stop()
        on_event(event)

    owners = _name_owners(options, state, sandbox, bus)
    config = _configure(options, slots, gpus)
    setup = _make_setup(options, state, bus.me)
    reactor = make_peer_reactor(
        me.incarnation,
        bus,
        config,
        state,
        watch,
        endpoints=tuple(dict.fromkeys(one for one in dialled if one not in (bus.listen, own))),
        lending=options.lending,
        hints=tuple(hint for hint in hints if hint != own),
        advertise=_advertise_in(options, bus.listen),
        owners=owners,
        gpus=gpus,
        devices=options.hash_on.devices if options.hash_on else (),
        setup=setup,
        task_modules=options.tasks,
    )
    _record_trackers(reactor, options)
    on_event(PeerStarted(bus.me, bus.listen, bus.publish_endpoint or Endpoint(""), slots))
    _announce_functions(config, setup, options, sandbox, on_event)
    with _keep_jobs(reactor, options, state, owners), _link_local_nodes(reactor, options, state):
        _serve(reactor, bus, options, on_event, stop, drain)
    context.term()  # its ports are free then
    return bus.listen if taken and not stop.requested else None


def _record_trackers(reactor: Reactor, options: PeerOptions) -> None:
    """From now on, a member remembers the trackers that its rosters list."""
    if options.grid is None:
        return
    assert isinstance(reactor.node, Peer)
    registration = reactor.node.registration
    clusters = ClusterRecorder(options.grid.state_dir, options.grid.id)

    def on_event(event: Event) -> None:
        if isinstance(event, RosterKnown) and registration.roster is not None:
            clusters.record(registration.roster.history, registration.roster.trackers)

    reactor.observe(on_event)


def _note_peer(options: PeerOptions, listen: Endpoint) -> Endpoint:
    """Return how the commands of this machine dial a peer that listens there."""
    return options.grid.note_peer(listen) if options.grid else listen


def _link_local_nodes(reactor: Reactor, options: PeerOptions, state: State) -> AbstractContextManager[None]:
    """Meanwhile the peer dials the trackers that it finds, and the other peers of its state directory."""
    if options.trackers or not (options.finds_local_nodes or options.grid):
        return nullcontext()
    peer = reactor.node
    assert isinstance(peer, Peer)

    def on_peer(endpoint: Endpoint) -> None:
        if options.finds_local_nodes:
            found = Emit(Notice(f"found a peer on this machine at {endpoint}"))
            reactor.call(lambda now: [found, *peer.on_mentioned(now, endpoint)])

    def on_trackers(trackers: tuple[Endpoint, ...]) -> None:
        reactor.call(lambda now: peer.on_trackers_found(now, trackers))

    return NodeWatch(state.path, options.grid_id, on_peer, on_trackers).run()


def _keep_jobs(
    reactor: Reactor, options: PeerOptions, state: State, owners: FunctionOwners
) -> AbstractContextManager[None]:
    """Meanwhile the peer runs the detached jobs in its state directory, and answers for all jobs there."""
    from zlb.jobs.keeper.service import KeeperService

    assert isinstance(reactor.node, Peer)
    stays_on = not (options.lending.idle_only or options.lending.quiet)
    exits_when_idle = options.idle_ns_max is not None
    return KeeperService(reactor.node, reactor, state.path, owners, stays_on, exits_when_idle)


def _announce_functions(
    config: PeerConfig,
    setup: PeerSetup,
    options: PeerOptions,
    sandbox: Sandbox | None,
    on_event: Callable[[PeerEvent], None],
) -> None:
    """Tell the user what this peer lends, and whose code runs here."""
    if limits := options.spell_saved_limits():
        remedy = "to end them, start it with --remember and any trust options that it should keep, such as --sandbox"
        on_event(Notice(f"this peer obeys the saved limits {limits}; {remedy}"))
    if options.hash_on:
        on_event(Notice(f"this peer hashes on {options.hash_on.describe()}"))
    if config.gpus:
        on_event(Notice(f"this peer lends the GPUs {', '.join(config.gpus)}"))
    if sandbox is not None:
        on_event(Notice(f"the sandbox is on: {sandbox.describe()}"))
        if options.grid is not None and not permits(options.grid.role, Operation.RELAY):
            on_event(Notice(GUEST_NEEDS_PORT))
    if setup.functions:
        on_event(Notice(f"this peer runs {setup.functions}"))


def _serve(
    reactor: Reactor,
    bus: Bus,
    options: PeerOptions,
    on_event: Callable[[PeerEvent], None],
    stop: StopToken,
    drain: StopToken | None,
) -> None:
    """Run a peer's reactor with its helper threads until it stops."""
    assert isinstance(reactor.node, Peer) and bus.listen is not None
    if drain is not None:
        drain.on_request(partial(reactor.call, reactor.node.on_drain))
    worker = reactor.node.worker
    with (
        _rest_when_due(reactor, options.lending, on_event),
        _discover_peers(reactor, options, bus.listen),
    ):
        run_reactor(reactor, stop)
    if worker.tested:
        on_event(WorkDone(worker.tested, worker.jobs_begun))
    refused = {code.name: bus.counts[code.name] for code in ErrorCode if bus.counts[code.name]}
    if refused:
        on_event(Notice(f"rejected incoming messages: {refused}"))


def _choose_gpus(options: PeerOptions, on_event: Callable[[PeerEvent], None]) -> Gpus:
    """A sandbox has no access to devices."""
    if not options.sandbox:
        return find_gpus() if options.gpus is None else options.gpus
    if options.gpus and options.gpus.names:
        on_event(Notice("--gpus has no effect with --sandbox"))
    return NO_GPUS


def _configure(options: PeerOptions, slots: int, gpus: Gpus) -> PeerConfig:
    """Choose what the peer's node has to know of its options."""
    names = list_name_labels(read_host_name(), options.grid.record.name if options.grid else "")
    devices = options.hash_on.config if options.hash_on else DeviceConfig()
    return PeerConfig(
        neighbours=NeighboursConfig(rtt_ns_max=options.rtt_ns_max),
        worker=WorkerConfig(slots=slots, rtt_ns_max=options.rtt_ns_max, devices=devices),
        trackers=len(options.trackers),
        idle_ns_max=options.idle_ns_max,
        requests_only=options.requests_only,
        memory=memory_here(),
        gpus=gpus.names[:DEVICES_MAX],
        labels=read_labels(options.labels),
        spelled_labels=options.labels,
        names=names,
    )


def _make_setup(options: PeerOptions, state: State, me: NodeId) -> PeerSetup:
    auditor = PayoutAuditor(me, _make_payee(options, state))
    setup = PeerSetup(keeps_jobs=True, policy=options.policy, review_mining=auditor.review)
    if options.grid or options.functions_from or options.sandbox:  # else only our own account can use it
        functions = "only requests" if options.requests_only else describe_functions(options.settings)
        return setup._replace(host=read_host_name(), functions=functions)
    return setup


def _make_payee(options: PeerOptions, state: State) -> Payee | None:
    if options.pay_to is None:
        return None
    key = own_key(state.path)
    return Payee(options.pay_to, key.public, key.sign)


def open_sandbox(options: PeerOptions, state_dir: Path) -> Sandbox | None:
    """Return a tested sandbox if the options ask for one. Raise `ZlbError` (USAGE) if it does not work."""
    if not options.sandbox:
        return None
    from zlb.drivers.system.sandbox import SandboxUnavailable
    from zlb.drivers.system.sandbox.bubblewrap import Sandbox
    from zlb.store.place import list_former_stores, open_store

    try:
        store = Path(open_store())  # only what exists can be hidden
    except OSError as error:
        raise ZlbError(f"--sandbox is unavailable: {error.strerror or error}", ExitCode.USAGE) from None
    secrets = state_dir, default_state_dir(), store, *map(Path, list_former_stores())
    try:
        return Sandbox(secrets, options.allow_read, options.allow_network)
    except SandboxUnavailable as error:
        is_saved = options.grid is not None and options.grid.record.sandbox
        hint = " (it is a saved setting, which zlb peer --remember removes)" * is_saved
        raise ZlbError(f"--sandbox is unavailable: {error}{hint}", ExitCode.USAGE) from None


def _name_owners(options: PeerOptions, state: State, sandbox: Sandbox | None, bus: Bus) -> FunctionOwners:
    """Say whose Python functions run here."""
    from zlb.calls.host.function_owners import FunctionOwners
    from zlb.calls.pool.confinement import Confinement

    confinement = None if sandbox is None else Confinement(sandbox)
    if options.requests_only:
        return FunctionOwners(refusal=f"{REQUESTS_ONLY} (--requests-only)", confinement=confinement)
    member = None if options.grid is None else options.grid.read_membership()
    return FunctionOwners(
        (state.path, default_state_dir()),
        options.functions_from,
        confinement=confinement,
        rules=bus.keys.rules if bus.keys else None,
        trusts_owner=options.trust_owner,
        is_owners_machine=member is not None and member.is_own,
    )


def _advertise_in(options: PeerOptions, listen: Endpoint) -> Endpoint:
    """Return where others are told to dial a peer that listens there; empty if only this machine reaches it."""
    if options.grid is None:
        return options.advertise or listen
    if not endpoints.needs_key(listen):
        return Endpoint("")
    return endpoints.with_key(options.advertise, options.grid.curve.public) if options.advertise else listen


def _discover_peers(
    reactor: Reactor, options: PeerOptions, listen: Endpoint
) -> AbstractContextManager[object]:
    """Tell the peer of that reactor of others, from the grid file and from beacons, until the result is exited."""
    from zlb.membership.beacon import Beacon

    peer = reactor.node
    grid = options.grid
    sources = ExitStack()
    assert isinstance(peer, Peer)

    def mention(endpoint: Endpoint) -> None:
        reactor.call(lambda now: peer.on_mentioned(now, endpoint))

    def is_alone() -> bool:
        """Ask in another thread than the reactor's. `linked` is a copy, and a stale answer does no harm."""
        return not any(map(peer.gossip.is_working, peer.neighbours.linked))

    if grid is not None:
        sources.enter_context(mention_known_peers(grid, mention, is_alone, reactor.stop))
    if options.beacon:
        announced = _advertise_in(options, listen) or listen
        sources.enter_context(Beacon(announced, grid.record.grid if grid else b"", mention))
    return sources


def _rest_when_due(
    reactor: Reactor, lending: LendingPolicy, on_event: Callable[[Event], None]
) -> AbstractContextManager[object]:
    """Meanwhile the peer of that reactor rests in quiet hours, and while its owner uses the machine."""
    if not (lending.idle_only or lending.quiet):
        return nullcontext()
    from zlb.calls.host.function_runs import FunctionRuns

    peer = reactor.node
    workers = reactor.workers
    assert isinstance(peer, Peer) and isinstance(workers, FunctionRuns)

    def rest(why: str) -> None:
        def step(now: int) -> list[Effect]:
            if peer.life.rest_reason:  # then the node has nothing to say, but the reason is another one
                peer.life.rest_reason = why
                return [Emit(Notice(f"still resting: {why}"))]
            return peer.on_rest(now, why)

        workers.pause(True)
        reactor.call(step)

    def resume() -> None:
        def step(now: int) -> list[Effect]:
            workers.pause(False)
            return peer.on_resume(now)

        reactor.call(step)

    machine = None
    if lending.idle_only:
        machine = watch_activity(workers.children)
        on_event(Notice(describe_idle_detection(machine)))
    return IdleMonitor(IdleDetector(lending, random.Random()), machine, rest, resume)
