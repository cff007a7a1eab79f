"""Requests of several clients on peers with different tasks, labels and policies.

Each seed plays a grid under faults, and a calm grid whose peers are restarted one by one. The checks count what the
modelled workers run:

* A request starts at most `retries + 1` times, and once if nothing fails. One that is refused has never started.
* It runs only on a peer that has its task loaded and its labels. No message about requests reaches a volunteer.
* No request starts after its queue timeout, unless its worker has died. The clients' clocks differ from the peers'.
* A batch has no more requests than its task allows, all with one timeout and the same keywords.
* Each request ends exactly once, with its own result. When the faults end, new requests succeed, and no queue is left.
* A restart fails no request.
"""

import random
from collections import Counter
from dataclasses import dataclass, field, replace
from functools import partial

import msgspec

from tests.sim_harness.fault_mixes import draw_faults
from tests.sim_harness.scenario import ScenarioOutcome, report_failure
from zlb.core.config import BALANCING_POLICY, PeerConfig, WorkerConfig
from zlb.core.events import Notice, Stopped
from zlb.core.limits import MS, SECOND
from zlb.core.work import Ending, Served
from zlb.nodes.peer import Peer
from zlb.nodes.peer_parts.setup import PeerSetup
from zlb.nodes.request_submitter import RequestSubmitter
from zlb.protocols.balancing.policy_names import POLICIES, find_policy
from zlb.protocols.balancing.requests.client import ASK_FIRST_BYTES, Request, RequestEnded, Unserved
from zlb.protocols.balancing.requests.replicas import Wanted
from zlb.protocols.balancing.requests.worker_roster import (
    CloseWorker,
    Exited,
    Imported,
    StartWorker,
)
from zlb.protocols.membership.permissions import GridRole
from zlb.sim.engine.faults import stream
from zlb.sim.engine.world import World, WorldObserver
from zlb.wire import request_messages

VOLUNTEER = "volunteer"
REFUSALS = Unserved.NO_REPLICA, Unserved.TOO_LATE, Ending.OVERLOADED


@dataclass
class Call:
    """A request, what its function does, and what has become of it."""

    duration_ns: int = MS
    task: str = "predict"
    label: str = ""
    retries: int = 0
    fate: Ending = Ending.RETURNED
    size: int = 0
    client: str = "c0"
    cancel_after_ns: int | None = None
    timeout_ns: int = 0
    queue_timeout_ns: int = 0
    keywords: tuple[str, ...] = ()
    starts: list[str] = field(default_factory=list)
    started_at: int = 0
    has_lost_worker: bool = False
    submitted_at: int = 0
    ended_at: int = 0
    ended: RequestEnded | None = None


@dataclass
class Site:
    """How a peer is started."""

    slots: int = 1
    tasks: tuple[str, ...] = ("predict",)
    labels: tuple[str, ...] = ()
    policy: str = BALANCING_POLICY
    import_ns: int = 100 * MS
    is_broken: bool = False
    batch: int = 1
    failing_imports: int = 0
    """How many of the next imports fail."""


class Roles:
    def role_of(self, node):
        return GridRole.WORKER if node == VOLUNTEER else GridRole.SUBMITTER

    def find_own_role(self):
        return GridRole.SUBMITTER


def pack_arguments(number: int, call: Call) -> bytes:
    """They have exactly `call.size` bytes, if that is large."""
    keywords = dict.fromkeys(call.keywords)
    packed = msgspec.msgpack.encode([[number, bytes(call.size)], keywords])
    return msgspec.msgpack.encode([[number, bytes(max(0, 2 * call.size - len(packed)))], keywords])


class ShiftedClock:
    """Gives a client's core a clock that is `lead_ns` ahead of the world's."""

    def __init__(self, core, lead_ns: int) -> None:
        vars(self).update(_core=core, lead_ns=lead_ns, on_peer=core.on_peer)

    def __setattr__(self, name, value) -> None:
        setattr(self._core, name, value)

    def deadline(self) -> int:
        return self._core.deadline() - self.lead_ns

    def __getattr__(self, name):
        return lambda now, *arguments: getattr(self._core, name)(now + self.lead_ns, *arguments)


class Workers:
    """Stands for `RequestWorkers` and its processes."""

    def __init__(self, grid: RequestGrid, name: str) -> None:
        self.grid, self.name, self.site = grid, name, grid.sites[name]
        self.states: dict[int, str] = {}

    def next_at(self) -> None:
        """Runs end through `World.call`, like imports."""

    def stop(self, now, run_id) -> None:
        raise AssertionError(f"{self.name} has stopped a request")

    def start(self, worker: int) -> None:
        self.states[worker] = "importing"
        assert len(self.states) <= self.site.slots, f"{self.name} has too many workers"
        self.grid.imports.append(self.grid.world.now)
        self._later(self.site.import_ns, partial(self._end_import, worker))

    def close(self, worker: int) -> None:
        assert self.states.pop(worker) == "dead", f"{self.name} has closed a healthy worker"

    def kill_idle(self, peer, now):
        for worker, state in self.states.items():
            if state == "idle":
                self.states[worker] = "dead"
                return peer.on_request_worker(now, Exited(worker))
        return []

    def _end_import(self, worker, peer, now):
        if self.site.failing_imports:
            self.site.failing_imports -= 1
            self.states[worker] = "dead"
            return peer.on_request_worker(now, Imported(worker, {}, "no weights"))
        self.states[worker] = "idle"
        return peer.on_request_worker(now, Imported(worker, dict.fromkeys(self.site.tasks, self.site.batch)))

    def run(self, now, run_id, work) -> None:
        assert self.states[work.worker] == "idle", f"{self.name} has no free worker"
        self.states[work.worker] = "serving"
        numbers = [msgspec.msgpack.decode(params)[0][0] for params in work.requests]
        calls = [self.grid.calls[number] for number in numbers]
        self.grid.batches.append(calls)
        assert len(calls) <= self.site.batch, f"too large a batch: {calls}"
        assert len({frozenset(call.keywords) for call in calls}) == 1, f"different keywords: {calls}"
        for call in calls:
            self._check_start(now, call, work)
        endings = [call.fate for call in calls]
        busy_ns = max(call.duration_ns for call in calls)
        if self.site.is_broken:
            endings, busy_ns = [Ending.RAISED] * len(calls), MS // 10
        for fate in Ending.TIMED_OUT, Ending.LOST:
            if fate in endings:
                endings = [fate] * len(calls)
        answers = []
        for number, call, ending in zip(numbers, calls, endings, strict=True):
            call.has_lost_worker |= ending is Ending.LOST
            answers.append((ending, str(number).encode().ljust(call.size)))
        self._later(busy_ns, partial(self._end, run_id, work.worker, Served(tuple(answers), busy_ns)))

    def _check_start(self, now, call, work) -> None:
        call.starts.append(self.name)
        call.started_at = now
        assert len(call.starts) <= call.retries + 1, f"too many starts: {call}"
        if call.ended is not None:
            was_doubtful = call.ended.ending is Ending.LOST
            assert was_doubtful or (call.retries and call.ended.ending not in REFUSALS), (
                f"a late start: {call}"
            )
        if call.queue_timeout_ns and not call.has_lost_worker:
            assert now <= call.submitted_at + call.queue_timeout_ns, (
                f"a start after the queue timeout: {call}"
            )
        assert (work.task, work.timeout_ns) == (call.task, call.timeout_ns), f"a wrong run for {call}"
        assert call.task in self.site.tasks, f"{self.name} lacks the task of {call}"
        assert not call.label or set(call.label.split("|")) & set(self.site.labels), f"wrong labels: {call}"

    def _end(self, run_id, worker, served, peer, now):
        has_died = served.answers[0][0] in (Ending.LOST, Ending.TIMED_OUT)
        self.states[worker] = "dead" if has_died else "idle"
        return peer.on_done(now, run_id, served)

    def _later(self, delay_ns, step) -> None:
        world = self.grid.world

        def step_if_alive(peer, now):
            return step(peer, now) if world.machines[self.name].cpu is self else []

        world.call(world.now + delay_ns, self.name, step_if_alive)


class NoWorkers:
    def next_at(self) -> None:
        """A client runs nothing."""


class RequestGrid(WorldObserver):
    """Peers `p0`, `p1`, ... and clients `c0`, `c1`, ... A peer that has stopped starts again after `restart_ns`."""

    def __init__(self, seed, sites, clients=1, faults=None, wait_ns=None) -> None:
        self.world = World(seed, faults, self._on_event)
        self.world.observer = self
        self.sites: dict[str, Site] = {}
        self.calls: list[Call] = []
        self.notices: list[str] = []
        self.peer_notices: list[str] = []
        self.batches: list[list[Call]] = []
        self.imports: list[int] = []
        """When each has begun."""
        self.restart_ns = 300 * MS
        self.argument_bytes = 0
        self.endpoints = [f"tcp://p{number}:1" for number in range(len(sites))]
        for number, site in enumerate(sites):
            self.add_peer(f"p{number}", site)
        for number in range(clients):
            boot = partial(self._boot_client, f"c{number}", wait_ns)
            self.world.add(f"c{number}", boot, NoWorkers, crashes=False, returns=False)

    def add_peer(self, name: str, site: Site) -> None:
        self.sites[name] = site
        self.world.add(name, partial(self._boot_peer, name), partial(Workers, self, name), f"tcp://{name}:1")

    def submit(self, call: Call, delay_ns: int = 0) -> Call:
        number = len(self.calls)
        self.calls.append(call)
        at = call.submitted_at = self.world.now + delay_ns
        params = pack_arguments(number, call)
        wanted = Wanted(call.task, (call.label,) if call.label else ())
        request = Request(number, wanted, params, call.timeout_ns, call.retries, call.queue_timeout_ns)

        def submit(node, now):
            if call.cancel_after_ns is not None:
                self.world.call(now + call.cancel_after_ns, call.client, cancel)
            return node.requests.submit(now, [request._replace(submitted_at=at + node.requests.lead_ns)])

        def cancel(node, now):
            return node.requests.cancel(now, number)

        self.world.call(at, call.client, submit)
        return call

    def pass_time(self, duration_ns: int) -> None:
        self.world.run(self.world.now + duration_ns)

    def finish(self, patience_ns: int = 300 * SECOND) -> None:
        until = self.world.now + patience_ns
        while left := [c for c in self.calls if c.ended is None and self.world.machines[c.client].node]:
            assert self.world.now < until, f"{len(left)} requests have not ended, such as {left[0]}"
            self.pass_time(SECOND // 2)

    def await_empty_peers(self) -> None:
        until = self.world.now + 300 * SECOND
        for name in self.sites:
            machine = self.world.machines[name]
            while not (machine.node and machine.node.tasks.is_empty and machine.node.tasks.drained):
                assert self.world.now < until, f"{name} keeps requests"
                self.pass_time(SECOND // 2)

    def on_message(self, machine, src, message) -> None:
        if machine.name == VOLUNTEER:
            assert type(message).__module__ != request_messages.__name__, f"a volunteer got {message}"
        if isinstance(message, request_messages.RequestsSent):
            self.argument_bytes += sum(len(sent.params) for sent in message.requests)

    def _boot_peer(self, name, incarnation, _records, rng) -> Peer:
        site = self.sites[name]
        config = PeerConfig(worker=WorkerConfig(slots=site.slots), measure_kernel="", labels=site.labels)
        setup = PeerSetup(policy=find_policy(site.policy), has_tasks=True)
        listen = f"tcp://{name}:1"
        others = [endpoint for endpoint in self.endpoints if endpoint != listen]
        peer = Peer(name, incarnation, listen, "", others, config, rng, {}, setup=setup)
        peer.attach(Roles())
        return peer

    def _boot_client(self, name, wait_ns, incarnation, _records, rng) -> RequestSubmitter:
        node = RequestSubmitter(name, incarnation, self.endpoints[:1], rng, wait_ns)
        node.requests = ShiftedClock(node.requests, rng.randrange(3600 * SECOND))
        node.parts = (node.requests,)
        node.attach(Roles())
        return node

    def _on_event(self, name, event) -> None:
        if isinstance(event, RequestEnded):
            self._on_ended(self.calls[event.request], event)
        elif isinstance(event, Notice):
            (self.peer_notices if name in self.sites else self.notices).append(event.text)
        elif isinstance(event, StartWorker):
            self.world.machines[name].cpu.start(event.worker)
        elif isinstance(event, CloseWorker):
            self.world.machines[name].cpu.close(event.worker)
        elif isinstance(event, Stopped) and name in self.sites:
            self.world.call(self.world.now + self.restart_ns, "c0", partial(self._restart, name))

    def _restart(self, name, _client, now):
        self.world.machines[name].stopped = False
        self.world.start(now, name)
        return []

    def _on_ended(self, call: Call, ended: RequestEnded) -> None:
        assert call.ended is None, f"a second end of {call}"
        call.ended, call.ended_at = ended, self.world.now
        assert ended.ending is not Ending.HANDED_BACK
        if ended.ending is Unserved.TOO_LATE:
            assert call.ended_at >= call.submitted_at + call.queue_timeout_ns, f"refused early: {call}"
        if ended.ending in (Ending.RETURNED, Ending.RAISED, Ending.TIMED_OUT):
            assert int(ended.value) == ended.request and ended.node in call.starts, f"a wrong result: {call}"
        elif ended.ending is Unserved.CANCELLED:
            assert call.cancel_after_ns is not None
        elif ended.ending is not Ending.LOST:
            assert not call.starts, f"refused after its start: {call}"


def start_grid(*sites, **options):
    grid = RequestGrid(1, sites, **options)
    grid.pass_time(3 * SECOND)
    return grid


def count_starts(calls):
    return Counter(node for call in calls for node in call.starts)


def count_endings(calls):
    return Counter(call.ended.ending for call in calls)


def send_steadily(grid, count, gap_ns=10 * MS, **fields):
    calls = [grid.submit(Call(**fields), number * gap_ns) for number in range(count)]
    grid.finish()
    return calls


def draw_sites(rng: random.Random) -> list[Site]:
    """The first peer can serve every request."""
    policy = rng.choice([BALANCING_POLICY, rng.choice(list(POLICIES))])
    sites = [Site(rng.choice([1, 2]), ("predict", "embed"), ("a", "b"), policy)]
    for _ in range(rng.choice([0, 1, 1, 2, 3])):
        tasks = rng.choice([("predict",), ("predict", "embed")])
        labels = rng.choice([(), ("a",), ("b",)])
        sites.append(Site(rng.choice([1, 2]), tasks, labels, policy, rng.choice([10, 100, 2000]) * MS))
    for site in sites:
        site.batch = rng.choice([1, 1, 3, 32])
        site.failing_imports = rng.choice([0, 0, 0, 1])
    return sites


def draw_call(rng: random.Random, clients: int) -> Call:
    return Call(
        duration_ns=rng.choice([1, 1, 1, 20, 20, 200, 200, 2500]) * MS,
        task=rng.choice(["predict", "predict", "embed"]),
        label=rng.choice(["", "", "a", "a|b"]),
        retries=rng.choice([0, 0, 0, 2]),
        fate=rng.choice([Ending.RETURNED] * 8 + [Ending.RAISED]),
        size=rng.choice([0] * 30 + [ASK_FIRST_BYTES + 1]),
        client=f"c{rng.randrange(clients)}",
        timeout_ns=rng.choice([0, 0, 0, 9 * SECOND]),
        keywords=rng.choice([(), (), ("a", "b"), ("b", "a"), ("a",)]),
    )


def run(seed: int) -> ScenarioOutcome:
    """Raises `ScenarioFailure` if a check fails."""
    run_with_restarts(seed)
    return run_under_faults(seed)


def run_with_restarts(seed: int) -> None:
    rng = stream(seed, "restarts")
    sites = [replace(site, failing_imports=0) for site in draw_sites(rng)]
    grid = RequestGrid(seed, sites, clients=2)
    latency_ns = rng.choice([MS // 10, 50 * MS])
    grid.world.network.get_latency_ns = lambda _src, _to: latency_ns
    with report_failure(grid.world, grid.sites):
        grid.pass_time(SECOND)
        for name in grid.sites:
            for _ in range(8):
                grid.submit(draw_call(rng, 2), rng.randrange(4 * latency_ns))
            grid.world.call(grid.world.now + 2 * latency_ns, name, rng.choice([Peer.on_stop, Peer.on_drain]))
            while grid.world.machines[name].boots < 2:
                assert grid.world.now < 100 * SECOND, f"{name} does not stop"
                grid.pass_time(SECOND // 2)
        grid.finish()
        for call in grid.calls:
            assert call.ended.ending is call.fate and len(call.starts) == 1, f"a restart has failed {call}"


def _kill_idle_worker(grid: RequestGrid, name: str, peer: Peer, now: int):
    return grid.world.machines[name].cpu.kill_idle(peer, now)


def run_under_faults(seed: int) -> ScenarioOutcome:
    rng = stream(seed, "requests")
    late = rng.choice([0, 0.05])
    faults = replace(draw_faults(seed), end_ns=10 * SECOND, late=late, late_ns_max=6 * SECOND)
    clients = rng.choice([1, 2])
    grid = RequestGrid(seed, draw_sites(rng), clients, faults)
    world = grid.world
    if rng.random() < 0.2:
        grid.add_peer(VOLUNTEER, Site())
    bursts = [rng.randrange(faults.end_ns) for _ in range(5)]
    for _ in range(40):
        call = draw_call(rng, clients)
        call.fate = rng.choice([call.fate] * 15 + [Ending.LOST, Ending.TIMED_OUT])
        call.cancel_after_ns = rng.choice([None] * 10 + [0, 100 * MS])
        call.queue_timeout_ns = rng.choice([0, 0, 0, 5, 100, 3000]) * MS
        grid.submit(call, rng.choice(bursts) + rng.randrange(10 * MS))
    for name in grid.sites:
        at = rng.randrange(faults.end_ns // 2)
        if rng.random() < faults.leaves:
            world.call(at, name, rng.choice([Peer.on_stop, Peer.on_drain]))
        elif rng.random() < 0.2:
            world.call(at, name, lambda peer, now: peer.on_rest(now, "its owner is back"))
        if rng.random() < 0.3:
            world.call(rng.randrange(faults.end_ns), name, partial(_kill_idle_worker, grid, name))
    one_way = rng.sample(list(world.machines), 2)
    cut_at = rng.choice([faults.end_ns, rng.randrange(faults.end_ns // 2)])
    world.network.is_cut = lambda src, to: [src, to] == one_way and cut_at < world.now < faults.end_ns
    with report_failure(world, grid.sites):
        world.run(faults.end_ns)
        if clients > 1 and rng.random() < faults.submitter_dies:
            world.crash(world.machines["c1"])
        world.end_faults()
        grid.pass_time(8 * SECOND + faults.pause_ns_max * bool(faults.pause))
        for name in grid.sites:
            world.call(world.now, name, Peer.on_resume)
        grid.finish()
        grid.await_empty_peers()
        fresh = [grid.submit(Call(retries=1)) for _ in range(4)]
        grid.finish()
        assert all(call.ended.ending is Ending.RETURNED for call in fresh), f"no recovery: {fresh}"
    return ScenarioOutcome.from_world(world)
