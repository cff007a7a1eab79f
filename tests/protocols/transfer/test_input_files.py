"""An input file leaves its submitter once, whatever its size, and only if no peer of the run has it."""

import pytest
from msgspec.structs import replace

from tests.sim_harness.calls import Call
from tests.sim_harness.fault_mixes import draw_faults
from tests.sim_harness.stores import FileData, StoresScenario
from zlb.core import limits
from zlb.core.limits import MS, SECOND
from zlb.nodes.call_submitter import CallSubmitter
from zlb.protocols.calls.session_blobs import name_holder
from zlb.wire.call_messages import RunOpened
from zlb.wire.codec import decode, encode
from zlb.wire.function_messages import DataAsk, DataPiece, DataRequest

SCALE = 32
"""Sizes and speeds are this much smaller than in life."""
SEGMENT = limits.FILE_SEGMENT_BYTES // SCALE
SIZE = 12 * SEGMENT + 1000
MBIT = 125_000 // SCALE


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch):
    decode(encode(DataPiece(bytes(32), 0, b"")))  # its decoder reads the limit once, and is kept
    for name in "FILE_PIECE_BYTES", "FILE_SEGMENT_BYTES", "FILE_WINDOW_BYTES_MAX", "FILE_WINDOWS_BYTES_MAX":
        monkeypatch.setattr(limits, name, getattr(limits, name) // SCALE)


def make_grid(peers, mbits=100, **options):
    grid = StoresScenario(peers, **options)
    grid.world.network.limit_uplink("s", mbits * MBIT)
    return grid


def find_submitter(grid):
    return grid.world.machines["s"].node


@pytest.mark.slow
@pytest.mark.parametrize("mbits", [20, 10_000])
def test_a_common_file_leaves_the_submitter_about_once(mbits):
    grid = make_grid(6, mbits)
    grid.start(FileData(5, SIZE))
    grid.complete()
    assert len(grid.entries) == 6
    assert grid.sent["s"] <= 1.3 * SIZE


def test_a_file_is_sent_again_only_if_it_has_changed():
    grid = make_grid(1)
    for number, (version, copies) in enumerate([(0, 1), (0, 1), (1, 2)]):
        grid.start(FileData(5 + number, SIZE, version))
        grid.complete()
        assert grid.sent["s"] == copies * SIZE


def test_a_peer_gets_a_file_from_the_store_of_another():
    grid, file = make_grid(2), FileData(5, SIZE)
    grid.entries["p0", file.cache_name] += file.to_bytes()
    grid.start(file)
    grid.complete()
    assert grid.sent["p0"] >= SIZE - 4 * SEGMENT and grid.sent.total() == SIZE


@pytest.mark.slow
@pytest.mark.parametrize("holder", ["has it", "has evicted it", "is silent", "is unknown"])
def test_the_file_of_one_item_comes_from_the_peer_that_had_it_earlier(holder):
    grid, file = make_grid(2), FileData(5, SIZE)
    file.holder = name_holder("other" if holder == "is unknown" else "p0")
    if holder != "has evicted it":
        grid.entries["p0", file.cache_name] += file.to_bytes()
    grid.wait(3 * SECOND)
    if holder == "is silent":
        grid.isolate("p0")
    grid.submit([Call(MS, 0, file, labels=("p1",))])
    grid.complete()
    assert +grid.sent == {"p0" if holder == "has it" else "s": SIZE}
    assert grid.world.now < 30 * SECOND


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["crash", "outage"])
def test_an_interrupted_transfer_resumes(fault):
    grid = make_grid(1)
    grid.start(FileData(5, 4 * SIZE))
    while grid.sent["s"] < 3 * SIZE:
        grid.wait(100 * MS)
    if fault == "crash":
        grid.world.crash(grid.world.machines["p0"])
    else:
        grid.isolate("s")
        grid.wait(30 * SECOND)
    grid.finish()
    assert not grid.sent_directly
    assert 4 * SIZE <= grid.sent["s"] <= 4 * SIZE + limits.FILE_WINDOW_BYTES_MAX


def test_peers_that_cannot_reach_each_other_turn_to_the_submitter_soon():
    grid = make_grid(3, 10_000)
    grid.world.network.is_cut = lambda *ends: "s" not in ends
    grid.start(FileData(5, SIZE))
    grid.complete()
    assert grid.sent["s"] == 3 * SIZE and grid.world.now < 10 * SECOND


def test_a_file_that_cannot_be_fetched_is_sent():
    grid = make_grid(1, 10_000)
    grid.rewrite = lambda _, sent: replace(sent, content=b"short") if type(sent) is DataPiece else sent
    grid.start(FileData(5, SIZE))
    grid.complete()
    assert grid.sent_directly == SIZE


def test_the_file_of_a_withdrawn_call_waits_until_another_needs_it():
    grid, file = make_grid(1), FileData(5, 2 * SIZE)
    grid.start(file, calls=1)
    grid.wait(200 * MS)
    grid._on_ended = lambda *_: None
    find_submitter(grid).calls.withdraw(1, running=False)
    grid.wait(15 * SECOND)
    assert grid.sent["s"] < SIZE
    grid.start(file, calls=1)
    grid.wait(15 * SECOND)
    assert grid.sent["s"] == 2 * SIZE and grid.calls[1].starts == 1


def test_a_file_that_an_item_has_used_up_is_fetched_again():
    grid, file = make_grid(1), FileData(5, SIZE)
    grid.start(file)
    grid.complete()
    grid.entries["p0", file.cache_name].clear()
    grid.tell("p0", 1, grid.questions["p0", 1, file.id])
    grid.start(file)
    grid.complete()
    assert grid.sent["s"] == 2 * SIZE


def test_a_call_waits_for_the_digest_of_its_file():
    grid, file = make_grid(1), FileData(5, SIZE)
    digest, file.cache_name, file.is_being_named = file.cache_name, b"", True
    grid.entries["p0", digest] += file.to_bytes()
    grid.start(file)
    grid.wait(SECOND)
    file.cache_name, file.is_being_named = digest, False
    grid.complete()
    assert not grid.sent.total()


@pytest.mark.parametrize("end", [CallSubmitter.dispatch, CallSubmitter.on_stop])
def test_a_file_is_served_only_under_the_secret_of_a_live_run(end):
    def is_served(name):
        data = grid.pools["p0"].node.data
        [held] = data.on_message(grid.world.now, "other", DataAsk(name))
        [piece] = data.on_message(grid.world.now, "other", DataRequest(name, 0))
        return bool(held.message.pieces or piece.message.content)

    grid, file = make_grid(1), FileData(5, SIZE)
    grid.start(file)
    grid.complete()
    [question] = grid.questions.values()
    assert is_served(question.secret + bytes(16))
    assert not is_served(file.cache_name) and not is_served(file.cache_name[:16] + bytes(16))
    if end is CallSubmitter.dispatch:
        find_submitter(grid).release([file.id])
    grid.world.call(grid.world.now, "s", end)
    grid.wait(SECOND)
    assert not is_served(question.secret + bytes(16))


@pytest.mark.parametrize("kind", ["volunteer", "older"])
@pytest.mark.parametrize("is_large", [False, True])
def test_other_peers_get_no_secret_and_keep_only_large_files(kind, is_large, monkeypatch):
    monkeypatch.setattr(limits, "CACHED_FILE_BYTES_MIN", SIZE if is_large else SIZE + 1)
    grid = make_grid(1, 10_000)
    if kind == "older":
        grid.rewrite = lambda _, sent: replace(sent, has_store=False) if type(sent) is RunOpened else sent
    grid.wait(SECOND)
    if kind == "volunteer":
        find_submitter(grid).calls.sessions["p0"].distrust()
    grid.start(FileData(5, SIZE))
    grid.complete()
    assert [question.secret for question in grid.questions.values()] == [b""] * is_large
    assert grid.sent_directly == SIZE


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_every_call_gets_its_file_under_faults(seed):
    grid = make_grid(3, seed=seed, faults=draw_faults(seed), siblings=seed % 3)
    for number, size in enumerate([SIZE, 5000, 100_000, 3 * SEGMENT]):
        file = FileData(5 + number, size)
        file.holder = name_holder(f"p{(seed + number) % 5}")
        grid.start(file)
    grid.cause_chaos()
    grid.finish()
    assert all(call.starts for call in grid.calls)
