"""A detached job's results in the simulator: a peer hands them to its keeper, and a submitter fetches them."""

import pytest

from tests.sim_harness.calls import SIGNER, Call, CallsScenario, Data
from tests.sim_harness.stores import FileData, StoresScenario
from zlb.core.limits import FILE_SEGMENT_BYTES, MS, SECOND
from zlb.protocols.calls.events import FetchFailed, SegmentFetched
from zlb.wire.call_batches import Finished

SIZE = 2 * FILE_SEGMENT_BYTES + 70_000


class Collector(StoresScenario):
    def __init__(self):
        self.received = {}
        self.failures = []
        super().__init__(peers=1)
        self.wait(3 * SECOND)

    @property
    def is_idle(self):
        return not (self.world.machines["s"].node.fetches.offsets or self.pools["p0"].node.data.files)

    def fetch(self, file, offset=0, is_stored=True):
        def start(node, now):
            node.fetches.start(file.id, file.cache_name, file.size, offset)
            return node.advance_fetches(now)

        if is_stored:
            self.entries["p0", file.cache_name][:] = file.to_bytes()
        self.world.call(self.world.now, "s", start)

    def _on_event(self, name, event):
        if isinstance(event, SegmentFetched):
            self.received.setdefault(event.segment.blob, bytearray()).extend(b"".join(event.segment.pieces))
        elif isinstance(event, FetchFailed):
            self.failures.append(event)
        else:
            super()._on_event(name, event)


@pytest.mark.parametrize("offset", [0, FILE_SEGMENT_BYTES])
def test_files_arrive_once_from_their_offsets_and_are_then_unpinned(offset):
    collector = Collector()
    large, small = FileData(7, SIZE), FileData(8, 70_000)
    collector.fetch(large, offset)
    collector.fetch(small)
    collector.wait(60 * SECOND)
    assert collector.received == {7: large.to_bytes()[offset:], 8: small.to_bytes()}
    assert collector.sent["p0"] == SIZE - offset + small.size
    assert collector.is_idle and not collector.failures


def test_a_missing_entry_fails_only_its_own_fetch():
    collector = Collector()
    collector.fetch(FileData(7, SIZE), is_stored=False)
    collector.fetch(FileData(8, 70_000))
    collector.wait(60 * SECOND)
    assert collector.failures == [FetchFailed(7, is_missing=True)]
    assert list(collector.received) == [8] and collector.is_idle


@pytest.mark.parametrize("delay_ns", [0, 120 * MS])
def test_a_lost_keeper_fails_a_fetch_and_those_that_begin_later(delay_ns):
    collector = Collector()
    collector.world.network.get_latency_ns = lambda *_: 50 * MS
    collector.fetch(FileData(7, SIZE))
    collector.wait(delay_ns)
    collector.isolate("p0")
    collector.wait(120 * SECOND)
    collector.fetch(FileData(8, SIZE))
    collector.wait(SECOND)
    assert collector.failures == [FetchFailed(7, is_missing=False), FetchFailed(8, is_missing=False)]


def test_a_fetch_fails_when_its_session_has_ended():
    collector = Collector()
    collector.world.network.get_latency_ns = lambda *_: 50 * MS
    collector.fetch(FileData(7, SIZE))
    collector.wait(10 * MS)
    fetches = collector.world.machines["s"].node.fetches
    fetches._sessions = {}
    fetches.advance(collector.world.now)
    assert not fetches.offsets


@pytest.mark.parametrize(("machine", "can_link"), [(b"shared", True), (b"shared", False), (b"other", True)])
def test_a_peer_hands_files_only_to_a_keeper_on_its_machine(monkeypatch, machine, can_link):
    monkeypatch.setattr(Data, "is_streamed", True)
    monkeypatch.setattr("tests.sim_harness.calls.SIGNER", SIGNER._replace(machine=machine))
    call = Call(SECOND, 0)
    call.result_bytes = 100_000
    scenario = CallsScenario(1, [], peers=1, siblings=1)
    scenario.world.run(0)
    host = scenario.pools["p0"].node.calls
    linked = []

    def link_results(node, results):
        linked.append(results)
        scenario._counts["received", results.blob] += call.result_bytes * can_link
        return can_link

    scenario.driver.link_results = link_results
    scenario.submit([call])
    scenario.world.run(30 * SECOND)
    scenario.world.run(60 * SECOND)  # the first run stops when the call has ended
    assert isinstance(call.outcome, Finished) and host.drained
    assert len(linked) == (machine == b"shared")
    assert scenario._counts["received", call.outcome.results] == call.result_bytes
