"""How often a slow or stuck call of a named task starts, in the simulator."""

from functools import partial

import pytest

from zlb.core.config import CoordinatorConfig, Method, PeerConfig, SubmitterConfig
from zlb.core.events import HitFound, HitsFound, JobEnded, JobWaits, JobWarning
from zlb.core.limits import SECOND
from zlb.core.work import NO_SECOND_COPY, Hit, Oracle, Searched, SearchJob, StopRule
from zlb.nodes.peer import Peer
from zlb.nodes.submitter import Submitter
from zlb.protocols.membership.permissions import GridRole
from zlb.sim.engine.world import World
from zlb.wire import values

pytestmark = pytest.mark.slow
ORACLE = Oracle(lambda n: None, by_vote=True)
STUCK = 10**6


class Slot:
    """Runs the calls of one run after those of another."""

    def __init__(self, grid, name):
        self.grid, self.name = grid, name
        grid.slots[name] = self
        self.runs, self.stopped = {}, []
        self.began_at = self.ends_at = None

    def run(self, now, run_id, work):
        self.runs[run_id] = work.start
        self._begin(now)

    def _begin(self, now):
        if self.runs and self.ends_at is None:
            call = next(iter(self.runs.values()))
            self.grid.starts.append((call, self.name, now // SECOND))
            self.began_at = now
            self.ends_at = now + int(self.grid.take_seconds(self.name) * SECOND)

    def stop(self, now, run_id):
        if run_id == next(iter(self.runs), None):
            self.grid.killed.append(self.name)
            self.ends_at = None
        if run_id in self.runs:
            self.stopped.append((run_id, Searched(self.runs.pop(run_id), (), 0)))
        self._begin(now)

    def next_at(self):
        return 0 if self.stopped else self.ends_at

    def finish(self, now):
        if self.stopped:
            return self.stopped.pop()
        run_id = next(iter(self.runs))
        call, busy_ns, self.ends_at = self.runs.pop(run_id), now - self.began_at, None
        self._begin(now)
        return run_id, Searched(call + 1, (Hit(call, b"result"),), busy_ns)


class Grid:
    """A job on one-slot peers. Those whose names begin with v are volunteers; `hidden` ones only dial the first.

    `pause` is a function that names a peer to pause after 5 s, and for how many seconds.
    """

    def __init__(self, names, take_seconds, calls=1, copies=1, params=(), hidden=(), pause=None, **options):
        self.take_seconds = take_seconds
        self.starts, self.killed, self.events = [], [], []
        self.slots, self.results = {}, {}
        self.world = World(1, None, self._on_event)
        self.endpoints = [f"tcp://{name}:1" for name in names]
        for name in (*names, *hidden):
            listen = f"tcp://{name}:1" if name in names else ""
            self.world.add(
                name, partial(self._boot_peer, name, listen), partial(Slot, self, name), listen or None
            )
        self.world.run(SECOND)
        job = SearchJob("j", "task:work", values.pack(dict.fromkeys(params)), ((0, calls),), StopRule.ALL, 0)
        options.setdefault("admits_volunteers", True)
        method = Method.QUORUM if copies > 1 else Method.NONE
        config = SubmitterConfig(
            coordinator=CoordinatorConfig(method, copies, split_ns=SECOND // 5, **options)
        )

        def boot(incarnation, _records, rng):
            node = Submitter("s", incarnation, "", self.endpoints, job, ORACLE, config, rng)
            node.attach(self)
            return node

        self.world.add("s", boot, partial(Slot, self, "s"))
        while not self.find(JobEnded) and self.world.now < 220 * SECOND:
            self.world.run(self.world.now + SECOND)
            if pause and self.world.now == 5 * SECOND:
                name, seconds = pause(self)
                self.world.machines[name].paused_until = (5 + seconds) * SECOND

    def _on_event(self, _name, event):
        self.events.append(event)
        for call, _ in event.hits if isinstance(event, HitFound | HitsFound) else ():
            self.results[call] = self.world.now // SECOND
            for name, slot in self.slots.items():
                is_paused = self.world.machines[name].paused_until > self.world.now
                assert is_paused or call not in slot.runs.values(), f"{name} still runs call {call}"

    def _boot_peer(self, name, listen, incarnation, _records, rng):
        config = PeerConfig(measure_kernel="")
        peer = Peer(name, incarnation, listen, "", self.endpoints[:1], config, rng, {}, lambda *_: ORACLE)
        peer.attach(self)
        return peer

    def role_of(self, node):
        return GridRole.WORKER if node.startswith("v") else GridRole.SUBMITTER

    def find_own_role(self):
        return GridRole.SUBMITTER

    def find(self, kind):
        return [event for event in self.events if isinstance(event, kind)]


def in_turn(*seconds):
    """The durations of successive starts. The last one holds for all further starts."""
    left = list(seconds)
    return lambda _name: left.pop(0) if len(left) > 1 else left[0]


@pytest.mark.parametrize("copies", [1, 2])
def test_a_slow_call_on_healthy_peers_gets_no_second_copy(copies):
    grid = Grid("abc", in_turn(25), copies=copies)
    assert len(grid.starts) == copies
    assert [(ended.status, ended.detail) for ended in grid.find(JobEnded)] == [("complete", "")]
    assert not grid.find(JobWaits)


@pytest.mark.parametrize("copies", [1, 2])
def test_a_call_on_a_trusted_peer_is_never_started_twice_and_its_wait_is_announced(copies):
    grid = Grid("abc", in_turn(100), copies=copies)
    assert len(grid.starts) == copies and grid.results == {0: 1 + 100 * copies}
    assert "after 30 s. No other peer runs it meanwhile" in grid.find(JobWaits)[0].why


def test_the_patience_grows_with_the_longest_finished_call():
    grid = Grid("ab", in_turn(10, 38), calls=2)
    assert len(grid.starts) == 2 and grid.find(JobEnded) and not grid.find(JobWaits)


def test_a_long_lease_that_keeps_reporting_results_is_not_stuck():
    grid = Grid("ab", in_turn(0.5), calls=150, chunk_count=150)
    assert len(grid.starts) == 150 and not grid.find(JobWaits)


def pause_first(seconds):
    return lambda grid: (grid.starts[0][1], seconds)


@pytest.mark.parametrize("params", [(), [NO_SECOND_COPY]])
@pytest.mark.parametrize("durations", [(20, 20), (40, 20)])
def test_both_copies_finish_if_a_lost_peer_comes_back(durations, params):
    grid = Grid("ab", in_turn(*durations), pause=pause_first(8), params=params)
    ends = [at + seconds for (_, _, at), seconds in zip(grid.starts, durations, strict=True)]
    assert grid.results == {0: max(ends)} and not grid.killed
    assert any("waits for another copy" in wait.why for wait in grid.find(JobWaits))


def test_no_result_waits_for_a_peer_that_stays_lost():
    grid = Grid("ab", in_turn(20), pause=pause_first(STUCK))
    assert grid.results == {0: grid.starts[1][2] + 20}


def test_a_lost_peer_that_comes_back_stuck_is_stopped():
    grid = Grid("ab", in_turn(STUCK, 6), pause=pause_first(8))
    assert grid.results == {0: 61} and grid.killed == [grid.starts[0][1]]


@pytest.mark.parametrize("hubs_s", [1.4, 5], ids=["kept", "given back"])
def test_a_hub_awaits_a_call_whose_peer_comes_back(hubs_s):
    seconds = {"a": in_turn(*[0.05] * 80, hubs_s), "b": in_turn(30, 0.05)}
    grid = Grid("a", lambda name: seconds[name](name), calls=86, hidden="b", pause=lambda grid: ("b", 4))
    call, _, at = next(start for start in grid.starts if start[1] == "b")
    assert len(grid.results) == 86
    assert [start[0] for start in grid.starts].count(call) == 2
    assert not grid.killed and grid.results[call] >= at + 30


class SlowBelowHub(Grid):
    """The first call that the hub `a` passes on to `b` takes `seconds` in turn. All other calls are short."""

    def __init__(self, *seconds, calls, pause=None):
        self.slow_call = None
        self._take_slow_seconds = in_turn(*seconds)
        super().__init__("a", self._take_seconds, calls, hidden="b", pause=pause)

    def _take_seconds(self, name):
        call = self.starts[-1][0]
        if self.slow_call is None and name == "b":
            self.slow_call = call
        return self._take_slow_seconds(name) if call == self.slow_call else 0.5

    def list_slow_starts(self):
        return [at for call, _, at in self.starts if call == self.slow_call]


@pytest.mark.parametrize("calls", [8, 12, 40])
def test_a_hub_starts_no_second_copy_of_a_trusted_peers_call(calls):
    grid = SlowBelowHub(130, calls=calls)
    assert not grid.killed and len(grid.starts) == len(grid.results) == calls


@pytest.mark.parametrize("calls", [8, 12, 40])
def test_a_hub_halts_a_stuck_call_of_a_peer_that_came_back_only_when_its_second_copy_has_returned(calls):
    grid = SlowBelowHub(STUCK, 30, calls=calls, pause=lambda grid: ("b", 8))
    _, second_at = grid.list_slow_starts()
    assert grid.killed[0] == "b" and len(grid.results) == calls
    assert second_at + 30 <= grid.results[grid.slow_call] <= 70


@pytest.mark.parametrize("names", ["ab", ("v1", "v2")])
def test_retries_0_forbids_the_rescue(names):
    grid = Grid(names, in_turn(80, 1), params=[NO_SECOND_COPY])
    assert len(grid.starts) == 1
    assert "No other peer runs it" in grid.find(JobWaits)[0].why


def test_a_volunteer_cannot_hold_a_call():
    (ended,) = Grid(["v1", "v2"], in_turn(STUCK, 1)).find(JobEnded)
    assert ended.elapsed_ns < 6 * SECOND and ended.status == "complete"


def test_a_quorum_of_volunteers_finishes_a_long_call():
    (ended,) = Grid(["v1", "v2", "v3"], in_turn(25), copies=2).find(JobEnded)
    assert ended.status == "complete"


@pytest.mark.parametrize(
    ("below", "params", "is_repeated"), [("b", (), False), ("v", (), True), ("v", [NO_SECOND_COPY], False)]
)
def test_a_hub_is_as_patient_as_a_coordinator(below, params, is_repeated):
    grid = Grid("a", lambda name: 0.05 if name == "a" else 25, calls=120, hidden=[below], params=params)
    assert below in {name for _, name, _ in grid.starts}
    assert (len(grid.starts) > 120) is is_repeated


@pytest.mark.parametrize("admits_volunteers", [False, True])
@pytest.mark.parametrize(("names", "hidden"), [("av", ""), ("a", "v")])
def test_volunteers_get_calls_only_if_the_job_admits_them(names, hidden, admits_volunteers):
    grid = Grid(names, in_turn(0.05), calls=120, hidden=hidden, admits_volunteers=admits_volunteers)
    assert len(grid.results) == 120
    assert ("v" in {name for _, name, _ in grid.starts}) is admits_volunteers
    assert not grid.find(JobWarning)


def test_a_job_with_only_volunteers_waits_and_names_the_option():
    grid = Grid(["v"], in_turn(1), admits_volunteers=False)
    assert not grid.starts and not grid.find(JobEnded)
    assert "only volunteers are connected" in grid.find(JobWaits)[-1].why
    assert "Grid(volunteers=True)" in grid.find(JobWaits)[-1].why
