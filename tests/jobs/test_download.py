"""A keeper pins large results without copying them, and each route brings the same files to the submitter."""

import errno
import os
import random
import shutil
from concurrent.futures import Future
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.support.deliveries import deliver_declared
from zlb.calls.runners.fetched_files import FetchedFiles, NotInStore
from zlb.core import limits
from zlb.core.grid_errors import Unreachable
from zlb.jobs.folder import JobFolder
from zlb.jobs.stored.formats import KeptResults
from zlb.jobs.stored.pinned_results import ResultFiles
from zlb.jobs.submitter.download import Download
from zlb.jobs.submitter.keeper_link import KeeperLink, LocalCalls
from zlb.protocols.calls.events import SegmentFetched
from zlb.protocols.transfer.file_fetches import FileSegment
from zlb.store.blobs import Blob
from zlb.store.buffers import SEPARATE_BYTES
from zlb.store.digests import BLAKE3, hash_bytes
from zlb.store.incoming import IncomingFile
from zlb.store.scratch import scratch_directory
from zlb.store.space import Space
from zlb.workspace.directory.call_files import OutputFile, write_container
from zlb.workspace.outputs.split_container import link_container, split_stored

JOB = "r-AAAAAA"
KEY = b"submitter"
SEGMENT = 300_000
LARGE = {"large": SEPARATE_BYTES + 1, "tiny": 5, "larger": SEPARATE_BYTES + 64}
MEDIUM = {"medium": 100_000}


def draw(name, size):
    return random.Random(name).randbytes(size)


class RemoteCalls:
    """Stands for another machine. It serves its store, and breaks off once after `segments_left`."""

    def __init__(self):
        self.offsets = []
        self.segments_left = 1000
        self.calls = 0

    def submit(self, function, *arguments):
        self.calls += 1
        return LocalCalls().submit(function, *arguments)

    def fetch(self, file):
        future = Future()
        self.offsets.append(file.received)
        data = Space(KEY).read(file.digest, file.size)
        while data and file.received < file.size and self.segments_left:
            self.segments_left -= 1
            file.append([data[file.received : file.received + SEGMENT]])
        if file.received == file.size:
            future.set_result(None)
        else:
            future.set_exception(Unreachable("cut") if data else NotInStore())
        return future


@pytest.fixture(autouse=True)
def keeper(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("ZLB_STORE_DIR", str(tmp_path / "store"))
    monkeypatch.setattr(limits, "FILE_SEGMENT_BYTES", SEGMENT)
    monkeypatch.setattr("zlb.workspace.warned._warned", set())
    for name in ("home", "own", "work"):
        os.mkdir(name)
    folder = JobFolder.locate(tmp_path / "keeper", JOB)
    folder.make()
    return folder


def keep(keeper, sizes, key=KEY, is_new_format=True):
    """Return the delivery of a worker's container, which a peer of the keeper's machine has handed over."""
    outputs = []
    for name, size in sizes.items():
        Path("work", name).write_bytes(draw(name, size))
        outputs.append(OutputFile(f"work/{name}", size, (name, 0o644, 10**9), is_disposable=True))
    with open(os.path.join(scratch_directory(), "run-1-result-1"), "wb") as file:
        blob = Blob.from_file(file.name, write_container(file, [b"result"], outputs, is_split=True))
    blob.is_streamed = True
    made = split_stored(blob)
    held = ResultFiles(keeper.path, key).add_container(
        "result-1", link_container(made.location), True, is_new_format
    )
    return KeptResults([0], files="result-1", embedded=held.embedded, pins=held.pins if is_new_format else [])


def collect(keeper, calls, kept):
    link = KeeperLink(calls, str(keeper.state_dir), JOB)
    with closing(Download(link, Path("own"), [kept])) as download:
        download.take(kept)
        digests = download.list_digests(kept)
        with download.open_container(kept) as container:
            deliver_declared(container, "home", ["*"])
    assert os.listdir("own") == []
    return digests


def check_delivered(sizes):
    found = {path.name: path.read_bytes() for path in Path("home").iterdir()}
    assert found == {name: draw(name, size) for name, size in sizes.items()}


def test_the_pin_and_the_entry_are_the_very_file_that_the_item_wrote(keeper):
    pin = keep(keeper, LARGE).pins[0]
    assert pin.digest == hash_bytes(draw("large", LARGE["large"]), BLAKE3)
    assert os.path.samefile(keeper.path / pin.name, "work/large")
    assert os.path.samefile(Space(KEY).locate(pin.digest), "work/large")


@pytest.mark.parametrize("sizes", [LARGE, MEDIUM, LARGE | MEDIUM, {"tiny": 1}])
def test_results_are_fetched_without_a_call(keeper, sizes):
    calls = RemoteCalls()
    digests = collect(keeper, calls, keep(keeper, sizes))
    check_delivered(sizes)
    assert calls.calls == 0
    if "large" in sizes:
        status = os.stat("home/large")
        assert digests[status.st_dev, status.st_ino] == hash_bytes(draw("large", LARGE["large"]), BLAKE3)


@pytest.mark.parametrize("sizes", [LARGE, MEDIUM])
@pytest.mark.parametrize("calls", [RemoteCalls, LocalCalls])
def test_a_job_of_an_earlier_format_has_one_file_for_each_container(keeper, sizes, calls):
    kept = keep(keeper, sizes, key=b"", is_new_format=False)
    assert os.listdir(keeper.path) == ["result-1"]
    collect(keeper, calls(), kept)
    check_delivered(sizes)


def test_a_keeper_on_this_machine_keeps_its_own_copy_and_fills_no_cache(keeper):
    kept = keep(keeper, LARGE, key=b"")
    collect(keeper, LocalCalls(), kept)
    check_delivered(LARGE)
    assert not os.path.samefile("home/large", keeper.path / kept.pins[0].name)
    assert not list(Path("store").glob("*/space-*/*"))


@pytest.mark.parametrize("is_damaged", [False, True])
def test_an_interrupted_collection_fetches_only_the_rest(keeper, is_damaged):
    sizes = {"large": LARGE["large"]}
    kept = keep(keeper, sizes)
    calls = RemoteCalls()
    calls.segments_left = 2
    with pytest.raises(Unreachable):
        collect(keeper, calls, kept)
    if is_damaged:
        with open("own/collected-result-1.0", "r+b") as file:
            file.write(bytes(9))
    calls.segments_left = 1000
    collect(keeper, calls, kept)
    check_delivered(sizes)
    assert calls.offsets == [0, 2 * SEGMENT] + [0] * is_damaged


def test_results_outlive_the_keepers_store(keeper, caplog):
    kept = keep(keeper, LARGE)
    shutil.rmtree(Space(KEY).directory)
    collect(keeper, RemoteCalls(), kept)
    check_delivered(LARGE)
    assert "cannot resume" in caplog.text


def test_a_damaged_result_is_never_delivered(keeper):
    kept = keep(keeper, LARGE)
    with open(keeper.path / kept.pins[0].name, "r+b") as file:
        file.write(bytes(9))
    with pytest.raises(OSError, match="is damaged"):
        collect(keeper, RemoteCalls(), kept)
    assert os.listdir("home") == []


@pytest.mark.parametrize("is_on_another_disk", [False, True])
def test_a_kept_result_is_private(keeper, monkeypatch, is_on_another_disk):
    Path("made").write_bytes(b"result")
    os.chmod("made", 0o644)
    blob = Blob.from_file("made", 6)
    blob.is_streamed = True
    if is_on_another_disk:
        monkeypatch.setattr(os, "link", Mock(side_effect=OSError(errno.EXDEV, "Invalid cross-device link")))
    ResultFiles(keeper.path, b"").add_blob("result-1", blob)
    assert (keeper.path / "result-1").read_bytes() == b"result"
    assert (keeper.path / "result-1").stat().st_mode & 0o777 == 0o600


def test_only_a_window_of_later_files_travels_ahead(keeper, monkeypatch):
    monkeypatch.setattr("zlb.jobs.submitter.download.FILE_WINDOW_BYTES_MAX", SEPARATE_BYTES)
    kept = keep(keeper, LARGE | {"third": SEPARATE_BYTES + 2})
    calls = RemoteCalls()
    calls.segments_left = 0
    with pytest.raises(Unreachable):
        collect(keeper, calls, kept)
    assert len(calls.offsets) == 2 < len(kept.pins)


def test_a_file_that_cannot_be_written_fails_its_fetch():
    node = Mock()
    fetched = FetchedFiles(node, lambda step: step(0))
    future = fetched.fetch(IncomingFile(hash_bytes(b"data", BLAKE3), 4, "own/file", "own/file.part"))
    blob = node.fetches.start.call_args.args[0]
    os.unlink("own/file")
    fetched.on_event(SegmentFetched(FileSegment(blob, [b"data"])))
    assert isinstance(future.exception(timeout=0), FileNotFoundError)
    node.fetches.end.assert_called_once_with(0, blob)
