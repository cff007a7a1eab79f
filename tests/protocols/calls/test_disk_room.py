"""Calls with files on simulated peers whose disks are small."""

from collections import Counter

import pytest
from msgspec.structs import replace

from tests.sim_harness.calls import Call, CallsScenario, Data
from zlb.core.disk_room import LEAVING_NS, ROOM_TAKEN, DiskAccount, DiskNeed, NeedEstimator, NeverFits
from zlb.core.limits import SECOND
from zlb.protocols.calls.host.driver import UpdateBlobs
from zlb.wire.call_batches import Finished
from zlb.wire.call_messages import BlobCached, BlobStored, ReleaseBlobs

GB = 10**9


class SmallDisk:
    def __init__(self, size):
        self.size = size
        self.files = {}

    def measure_free(self):
        return self.size - sum(self.files.values())

    def make_room(self, wanted, least):
        return sum(self.files.values())

    def explain_full(self):
        return "free some space in /disk"


def make_calls(*sizes, seconds=6):
    calls = [Call(seconds * SECOND, 0) for _ in sizes]
    for number, (call, size) in enumerate(zip(calls, sizes, strict=True), 10):
        call.file = Data(number, size * GB)
        call.file.cache_name = bytes([number]) * 32
    return calls


class DiskScenario(CallsScenario):
    """A file arrives as soon as it is looked up. The programs never release one."""

    def __init__(self, calls, *sizes):
        super().__init__(1, calls, peers=len(sizes), slots=8)
        self.disks = {name: SmallDisk(size * GB) for name, size in zip(self.peers, sizes, strict=True)}
        self.arrivals = Counter()

    def _boot(self, name, *arguments):
        node = super()._boot(name, *arguments)
        node.capacity.disk = DiskAccount(self.disks[name])
        return node

    def _feed(self, setup, ahead_ns):
        if attempt := super()._feed(setup, ahead_ns):
            file = self._attempts[attempt.batch.number].file
            attempt.batch = replace(attempt.batch, files=(file.id,))
            attempt.blobs += (file,)
        return attempt

    def _on_event(self, name, event):
        match event:
            case UpdateBlobs(run, BlobCached(blob, _, size)):
                self.disks[name].files[run, blob] = size
                assert self.disks[name].measure_free() >= 0
                self.arrivals[blob] += 1
                reports = [(run, BlobStored(blob, "stored"), None)]
                self.world.call(self.world.now, name, lambda node, now: node.on_call_reports(now, reports))
            case UpdateBlobs(run, ReleaseBlobs(blobs)):
                assert not {call.file.id for call in self.list_running(name)} & set(blobs)
                for blob in blobs:
                    del self.disks[name].files[run, blob]
            case _:
                super()._on_event(name, event)

    def succeed(self):
        self.finish()
        assert {type(call.outcome) for call in self.calls} == {Finished}


@pytest.mark.parametrize(("size", "at_once"), [(100, 8), (7, 3), (1, 1)])
def test_calls_wait_for_room_for_their_inputs_and_outputs(size, at_once):
    scenario = DiskScenario(make_calls(*[1] * 8), size)
    scenario.world.run(6 * SECOND)
    assert len(scenario.list_running("p0")) == len(scenario.arrivals) == at_once
    assert scenario.reasons == [f"p0: {ROOM_TAKEN}"] * (at_once < 8)
    scenario.succeed()


def test_two_programs_share_a_disk():
    scenario = DiskScenario(make_calls(*[1, 3] * 6, seconds=1), 4)
    scenario.add_program("t")
    scenario.succeed()


def test_a_file_that_had_to_make_room_comes_back_when_it_is_needed():
    first, second, third = make_calls(3, 3, 3)
    third.file = first.file
    scenario = DiskScenario([first, second, third], 4)
    scenario.succeed()
    assert scenario.arrivals[first.file.id] == 2


def test_a_call_that_can_never_fit_fails_while_others_are_running():
    before, large, after = calls = make_calls(1, 20, 1)
    scenario = DiskScenario(calls, 10)
    scenario.world.run(5 * SECOND)
    assert "20,000,000,000 bytes" in large.outcome.why and large.outcome.why.endswith("in /disk")
    assert scenario.list_running("p0") == [before, after]


def test_a_peer_that_is_too_small_for_some_calls_still_gets_the_others():
    scenario = DiskScenario(make_calls(*[20] * 16, *[1] * 32, seconds=1), 10, 1000)
    scenario.succeed()
    assert {call.file.size for call in scenario.calls if call.where == "p0"} == {GB}


def test_the_room_of_a_program_that_exits_is_free_again():
    scenario = DiskScenario(make_calls(1, 1, 1), 4)
    scenario.world.run(3 * SECOND)
    peer = scenario.pools["p0"].node
    peer.calls.on_gone(scenario.world.now, "s")
    assert peer.capacity.disk.reserve(60 * SECOND, "other", 0, DiskNeed(written=9 * GB))


def test_a_large_item_is_not_overtaken_and_a_nested_one_does_not_wait_for_its_caller():
    account = DiskAccount(SmallDisk(10 * GB))
    assert account.reserve(0, "outer", 0, DiskNeed(written=6 * GB))
    assert account.reserve(0, "large", 0, DiskNeed(6 * GB)) is None
    assert account.reserve(0, "small", 0, DiskNeed(GB)) is None
    assert account.reserve(0, "tiny", 0, DiskNeed(1000))
    assert account.reserve(0, "inner", 1, DiskNeed(6 * GB))


def test_a_lone_item_waits_a_while_for_the_outputs_of_the_last_one_to_leave():
    account = DiskAccount(SmallDisk(GB))
    account.expect_freed(0, 2 * GB)
    account.expect_freed(SECOND, 1000)
    assert account.reserve(SECOND, "next", 0, DiskNeed(written=2 * GB)) is None
    assert account.reserve(LEAVING_NS, "next", 0, DiskNeed(written=2 * GB))


def test_outputs_are_estimated_from_earlier_items():
    estimator = NeedEstimator()
    assert estimator.estimate([1000], [GB], 500) == DiskNeed(GB + 1000, 1500, 1000)
    estimator.learn(GB, 3 * GB)
    assert estimator.estimate([], [], 0).total == 3 * GB
    assert estimator.estimate([2 * GB], [], 0).total == pytest.approx(8 * GB)


def test_refusal_names_no_more_room_than_the_disk_has():
    disk = SmallDisk(3 * GB)
    account = DiskAccount(disk)
    account.reserve(0, "first", 0, DiskNeed(GB))
    disk.files["first"] = GB
    with pytest.raises(NeverFits, match="room for about 3,000,000,000"):
        account.reserve(0, "second", 0, DiskNeed(9 * GB))
