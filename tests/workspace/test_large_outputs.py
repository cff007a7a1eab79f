"""Large outputs are linked and renamed instead of copied."""

import io
import mmap
import os
import random
import sys
from pathlib import Path

import pytest

import zlb
from tests.support.deliveries import deliver_declared
from tests.support.waiting import wait_until
from zlb.drivers.system.moved_files import link_finished
from zlb.store.blobs import Blob, create_file_blob
from zlb.store.buffers import SEPARATE_BYTES, remove_container
from zlb.store.digests import BLAKE3, hash_bytes
from zlb.workspace.directory.call_files import OutputFile, write_container
from zlb.workspace.outputs.made_files import list_made_files
from zlb.workspace.outputs.split_container import split_stored, split_temporary

SIZES = 5, 0, SEPARATE_BYTES + 64, SEPARATE_BYTES + 1, SEPARATE_BYTES, 0
CONTENTS = {f"file{number}": random.Random(number).randbytes(size) for number, size in enumerate(SIZES)}
PIECE = 300_001
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="not applicable: other systems copy")


@pytest.fixture(autouse=True)
def outputs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for folder in ("home", "scratch"):
        os.mkdir(folder)
    for name, data in CONTENTS.items():
        Path(name).write_bytes(data)
    return [OutputFile(name, len(data), (name, 0o666, 10**9), True) for name, data in CONTENTS.items()]


@pytest.fixture
def stream(outputs):
    write_container(whole := io.BytesIO(), [b"result"], outputs)
    return whole.getvalue()


def store(outputs):
    with open("scratch/result", "wb") as file:
        size = write_container(file, [b"result"], outputs, is_split=True)
    blob = Blob.from_file(os.path.abspath(file.name), size)
    blob.is_streamed = True
    return split_stored(blob)


def check_delivery(container):
    deliver_declared(container, "home", ["*"])
    assert {path.name: path.read_bytes() for path in Path("home").iterdir()} == CONTENTS
    assert len({(path.stat().st_mode, path.stat().st_mtime) for path in Path("home").iterdir()}) == 1


def test_a_split_container_has_the_bytes_that_older_releases_expect(outputs, stream):
    container = store(outputs)
    assert b"".join(container.read(at, PIECE) for at in range(0, container.size, PIECE)) == stream
    del container
    assert os.listdir("scratch") == []


def test_a_peer_keeps_all_but_tiny_outputs_beyond_their_container(outputs):
    kept = {blob.to_bytes() for blob in list(list_made_files(store(outputs)))}
    assert kept == {CONTENTS[f"file{number}"] for number in (2, 3, 4)}


@pytest.mark.slow
def test_outputs_stay_in_the_store_of_their_peer(start_peer, tmp_path, monkeypatch):
    def write(size):
        Path(f"{size}.out").write_bytes(bytes(size))

    monkeypatch.setenv("ZLB_STORE_DIR", str(tmp_path / "store"))
    peer = start_peer("--slots", "1")
    monkeypatch.delenv("ZLB_STORE_DIR")
    with zlb.Grid(peer.endpoint) as grid:
        list(grid.options(outputs="*.out").map(write, sizes := {10_000, 200_000, 2_000_000}))
    digests = {hash_bytes(bytes(size), BLAKE3).hex() for size in sizes}
    (space,) = Path("store").glob("*/space-*")
    wait_until(lambda: digests.issubset(os.listdir(space)))


def test_a_dead_worker_leaves_no_part_of_its_container(outputs):
    container = store(outputs)
    remove_container(container.paths[0])
    assert os.listdir("scratch") == []


@on_linux
def test_a_large_output_is_the_very_file_that_the_call_wrote_unless_that_has_another_name(outputs):
    container = store(outputs)
    with open("file2", "rb") as written:
        os.unlink("file2")
        check_delivery(container)
        assert os.path.samestat(os.fstat(written.fileno()), os.stat("home/file2"))
    assert not os.path.samefile("file3", "home/file3")


def test_a_file_that_can_still_change_is_not_linked():
    with open("file0", "r+b") as file, mmap.mmap(file.fileno(), 0):
        file.close()
        assert not link_finished("file0", 5, "link")
    assert not link_finished("file0", 4, "link")
    os.link("file0", "other")
    assert not link_finished("file0", 5, "link")


def test_a_container_is_split_as_it_arrives(stream):
    container = split_temporary(create_file_blob(len(stream)), memoryview(stream[:PIECE]))
    for at in range(0, len(stream), PIECE):
        container.write(at, memoryview(stream[at : at + PIECE]))
    assert len(container.separate) == 2
    check_delivery(container)
