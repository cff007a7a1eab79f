"""Results and shared objects cross the submitter's uplink at most once, and every failure falls back on its copy."""

from collections import Counter

import pytest
from msgspec.structs import replace

from tests.sim_harness.calls import SLOTS, Call, CallsScenario, Data
from tests.sim_harness.fault_mixes import draw_faults
from zlb.core import limits
from zlb.core.events import DataFetched
from zlb.core.limits import FILE_PIECE_BYTES, MS, SECOND
from zlb.nodes.call_submitter import CallSubmitter
from zlb.protocols.calls.result_part import ResultPart
from zlb.protocols.membership.permissions import GridRole
from zlb.protocols.transfer.source_patience import GRACE_NS
from zlb.wire.call_batches import Finished
from zlb.wire.call_messages import BlobInResult, BlobPiece, CallFrame, ReleaseResult, RunOpen
from zlb.wire.function_messages import DataHeld, DataPiece, Supplier

SIZE = 8 * FILE_PIECE_BYTES
MEMORY = 40 * SIZE


class Grid(CallsScenario):
    """Counts the bytes of large data by sender, and notes the kinds of items that peers get."""

    def __init__(self, peers=2, uplinks=(), seed=1, **options):
        super().__init__(seed, [], peers=peers, **options)
        self.memory = dict.fromkeys(self.peers, MEMORY)
        self.sent, self.items, self.rewrite = Counter(), set(), lambda message: message
        self.fetched = []
        for name, bytes_per_s in dict(uplinks).items():
            self.world.network.limit_uplink(name, bytes_per_s)
        send = self.world.network.send

        def count(src, to, message):
            if isinstance(message, BlobPiece | DataPiece):
                self.sent[src] += len(message.data if isinstance(message, BlobPiece) else message.content)
            elif isinstance(message, CallFrame):
                self.items.update(map(type, message.items))
            send(src, to, self.rewrite(message))

        self.world.network.send = count

    def _on_event(self, name, event):
        if isinstance(event, DataFetched):
            self.fetched.append(event)
        super()._on_event(name, event)

    def run_calls(self, calls):
        """Return how long they took."""
        self.world.run(max(self.world.now, 3 * SECOND))
        began = self.world.now
        self.submit(calls)
        self.world.run(began + 600 * SECOND)
        assert all(isinstance(call.outcome, Finished) for call in calls)
        return self.world.now - began

    def make_result(self, size=SIZE):
        """Return an argument that equals a result."""
        self.run_calls([call := Call(MS, 0, result_bytes=size)])
        self.sent.clear()
        return Data(1000 + call.outcome.results, size, ResultPart(call.where, call.outcome.results, 0))

    def use_everywhere(self, data, retries=0):
        return self.run_calls([Call(SECOND, retries, data) for _ in range(SLOTS * len(self.peers))])

    def find_results(self, data):
        return self.pools[data.origin.node].node.calls.results

    def release(self, data):
        self.world.machines["s"].node.calls.sessions[data.origin.node].blobs.release_result(
            data.origin.result
        )
        self.world.call(self.world.now, "s", CallSubmitter.dispatch)
        self.wait(100 * MS)

    def wait(self, duration_ns):
        self.world.run(self.world.now + duration_ns)


def test_a_call_goes_to_the_peer_that_has_its_argument():
    grid = Grid(peers=4)
    grid.run_calls([Call(MS, 0), Call(MS, 0), made := Call(MS, 0, result_bytes=SIZE)])
    assert made.where != grid.calls[0].where
    grid.sent.clear()
    grid.run_calls([used := Call(MS, 2, Data(99, SIZE, ResultPart(made.where, made.outcome.results, 0)))])
    assert (used.where, grid.sent.total()) == (made.where, 0)


@pytest.mark.slow
@pytest.mark.parametrize("size", [70_000, SIZE])
@pytest.mark.parametrize(("siblings", "copies"), [(0, 3), (4, 0)])
def test_other_peers_fetch_it_from_there_and_no_slot_waits(size, siblings, copies):
    grid = Grid(peers=4, siblings=siblings)
    assert grid.use_everywhere(grid.make_result(size)) < 1.5 * SECOND
    assert (grid.sent["s"], grid.sent.total()) == (0, copies * size)


@pytest.mark.slow
def test_peers_that_are_no_neighbours_dial_each_other_and_hang_up_afterwards(monkeypatch):
    monkeypatch.setattr("zlb.nodes.peer.PartialView.hear_of", lambda *_: None)
    grid = Grid(peers=3)
    data = grid.make_result()
    links = grid.pools["p1"].node.neighbours
    assert not links.is_linked("p2")
    grid.use_everywhere(data)
    assert links.is_linked("p2") and not grid.sent["s"]
    grid.wait(30 * SECOND)
    assert not links.is_linked("p2")


@pytest.mark.slow
@pytest.mark.parametrize("how", ["changed", "released", "expired", "reserved", "disk full", "crashed"])
def test_the_submitter_sends_it_at_once_if_the_result_is_of_no_use(how):
    grid = Grid()
    data = grid.make_result()
    assert grid.find_results(data).size == SIZE
    match how:
        case "changed":
            data.byte += 1
        case "released":
            grid.release(data)
        case "expired":
            grid.wait(limits.KEPT_RESULT_NS)
        case "reserved":
            grid.run_calls([Call(SECOND, 0, memory=MEMORY - SIZE) for _ in grid.peers])
        case "disk full":
            grid.pools[data.origin.node].driver.has_disk_room = bool
            grid.make_result()
        case "crashed":
            grid.world.crash(grid.world.machines[data.origin.node])
            grid.wait(60 * SECOND)
    assert how in ("changed", "crashed") or not grid.find_results(data).size
    assert grid.use_everywhere(data) < 2.5 * SECOND
    assert grid.sent["s"] >= SIZE


@pytest.mark.slow
def test_kept_results_are_bounded_and_end_with_the_run():
    grid = Grid(peers=1)
    first, second, *_ = [grid.make_result() for _ in range(10)]
    grid.run_calls([Call(MS, 0, first)])
    grid.make_result()
    assert grid.find_results(first).size == MEMORY // limits.KEPT_RESULTS_MEMORY_DIVISOR
    grid.run_calls([Call(MS, 0, Data(98, SIZE, first.origin))])
    assert not grid.sent["s"]
    grid.run_calls([Call(MS, 0, second)])  # it was used least recently
    assert grid.sent["s"] == SIZE
    grid.world.call(grid.world.now, "s", CallSubmitter.on_stop)
    grid.wait(SECOND)
    assert not grid.find_results(first).size


def test_a_run_cannot_take_the_result_of_another():
    grid = Grid(peers=1)
    data = grid.make_result()
    grid.add_program("other")
    grid.wait(3 * SECOND)
    grid.world.machines["s"].paused_until = grid.world.now + 2 * SECOND
    grid.run_calls([Call(MS, 0, data)])
    assert grid.sent["other"] == SIZE


@pytest.mark.slow
@pytest.mark.parametrize("pieces", [0, 3])
def test_a_fetch_survives_the_death_of_the_holder(pieces):
    grid = Grid()
    data = grid.make_result()
    grid.world.network.get_latency_ns = lambda *_: 20 * MS
    grid.submit([Call(SECOND, 1, data) for _ in range(2 * SLOTS)])
    while BlobInResult not in grid.items or grid.sent[data.origin.node] < pieces * FILE_PIECE_BYTES:
        grid.wait(MS)
    grid.isolate(data.origin.node)
    grid.wait(15 * SECOND)
    assert all(isinstance(call.outcome, Finished) for call in grid.calls)
    assert 0 < grid.sent["s"] <= SIZE


@pytest.mark.slow
def test_a_holder_that_is_out_of_reach_is_waited_for_only_once():
    grid = Grid()
    grid.world.network.is_cut = lambda *ends: "s" not in ends
    first, second = [grid.use_everywhere(grid.make_result()) for _ in range(2)]
    assert second < GRACE_NS < first < GRACE_NS + 2 * SECOND


@pytest.mark.parametrize(("submitter", "uploaded"), [(1e8, range(5, 9)), (1e5, range(2))])
@pytest.mark.slow
def test_a_slow_holder_is_used_only_if_the_submitter_is_slow_too(submitter, uploaded):
    grid = Grid(uplinks={"s": submitter, "p0": 1e8, "p1": 1e8})
    data = grid.make_result()
    grid.world.network.limit_uplink(data.origin.node, 1e5)
    grid.use_everywhere(data)
    [fetched] = grid.fetched
    assert (fetched.size - fetched.from_others) // FILE_PIECE_BYTES in uploaded


@pytest.mark.slow
@pytest.mark.parametrize("why", ["old", "volunteer", "sandbox"])
def test_such_peers_keep_nothing_and_get_no_new_items(why):
    grid = Grid()
    grid.config = replace(grid.config, uses_volunteers=why == "volunteer")
    if why == "old":
        grid.rewrite = lambda sent: replace(sent, keeps_results=False) if type(sent) is RunOpen else sent
    grid.wait(1)
    if why == "volunteer":
        node = grid.world.machines["s"].node
        node.neighbours.role_of = lambda _: GridRole.WORKER
    for pool in grid.pools.values():
        pool.driver.is_confined = lambda key: why == "sandbox"
    data = grid.make_result()
    grid.use_everywhere(data)
    assert not grid.find_results(data).size
    grid.release(data)
    assert grid.sent["s"] >= SIZE and not grid.items & {BlobInResult, ReleaseResult}


@pytest.mark.sampled(3)
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_calls_get_the_right_data_under_faults(seed):
    grid = Grid(peers=3, seed=seed, siblings=seed % 3)
    arguments = [grid.make_result(size) for size in (70_000, 1_200_000, 1_200_000)]
    grid.world.network.faults = draw_faults(seed)
    grid.submit([Call(2 * SECOND, 99, data) for data in arguments for _ in range(12)])
    grid.cause_chaos()
    grid.finish()
    assert all(isinstance(call.outcome, Finished) for call in grid.calls)


def make_shared(size):
    data = Data(2, size)
    data.is_lent = True
    return data


@pytest.mark.slow
@pytest.mark.parametrize("peers", [2, 9, 20])
def test_a_shared_object_is_uploaded_once(peers):
    grid = Grid(peers)
    grid.world.network.get_latency_ns = lambda *_: 30 * MS
    assert grid.use_everywhere(make_shared(SIZE)) < GRACE_NS
    assert grid.sent["s"] == SIZE


@pytest.mark.slow
def test_a_shared_object_crosses_a_slow_uplink_about_once():
    grid = Grid(peers=4, uplinks={"s": 1e6})
    assert grid.use_everywhere(make_shared(3 * SIZE)) < 1.3 * 3 * SIZE / 1e6 * SECOND


@pytest.mark.slow
@pytest.mark.parametrize("is_confined", [False, True])
def test_a_sandboxed_submitter_cannot_make_a_peer_dial_anybody(is_confined):
    grid, dialled = Grid(peers=4), []
    grid.world.run(SECOND)
    for pool in grid.pools.values():
        pool.driver.is_confined = lambda key: is_confined
        pool.node.data._dial = lambda now, endpoints: dialled.extend(endpoints) or []
    suppliers = (Supplier("elsewhere", ("tcp://127.0.0.1:9",)),)
    grid.rewrite = lambda sent: replace(sent, suppliers=suppliers) if isinstance(sent, DataHeld) else sent
    grid.use_everywhere(make_shared(SIZE))
    assert bool(dialled) != is_confined
