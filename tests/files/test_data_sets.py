"""Partitioned Parquet and zarr, with concurrent writers and a server that is killed meanwhile."""

import threading
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pandas as pd
import pytest

import zlb
from tests.support.file_servers import FileServerProcess
from tests.support.processes import free_endpoints
from tests.support.separate_peers import start_separate_peers
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def readers():
    """Functions that return the sorted column `n` of a table."""
    parquet = pytest.importorskip("pyarrow.parquet")
    dask_frames = pytest.importorskip("dask.dataframe")
    return [
        lambda url: sorted(pd.read_parquet(url)["n"]),
        lambda url: sorted(parquet.read_table(f"fsspec+{url}")["n"].to_pylist()),
        lambda url: sorted(dask_frames.read_parquet(url)["n"].compute()),
    ]


@pytest.mark.nightly
def test_calls_on_two_peers_write_while_the_server_is_killed(tmp_path, spawn, monkeypatch, readers):
    zarr = pytest.importorskip("zarr")

    def write_parts(url, first):
        array = zarr.open_array(f"{url}/array")
        array[first] = np.arange(first * 8, first * 8 + 8)
        while not array[1 - first].any():  # until both peers are at work
            pass
        for row in range(first, 24, 2):
            numbers = np.arange(row * 8, row * 8 + 8)
            pd.DataFrame({"n": numbers, "k": numbers % 3}).to_parquet(f"{url}/table", partition_cols=["k"])
            array[row] = numbers

    with start_separate_peers(tmp_path, 2) as peers:
        monkeypatch.setenv("ZLB_STATE_DIR", str(peers.state_dir))
        server = FileServerProcess(peers.home, free_endpoints(1)[0], spawn)
        server.start("--writable")
        array = zarr.create_array(f"{server.address}/array", shape=(24, 8), chunks=(1, 2), dtype="i8")
        with zlb.Grid(peers.endpoints[0]) as one, zlb.Grid(peers.endpoints[1]) as other:
            calls = [one.submit(write_parts, server.address, 0), other.submit(write_parts, server.address, 1)]
            for row in (2, 11):
                wait_until((peers.home / f"array/c/{row}").exists)
                server.kill()
                server.start("--writable")
            for call in calls:
                call.result()
    assert array[:].ravel().tolist() == list(range(192))
    for read in readers:
        assert read(f"{server.address}/table") == list(range(192))


def test_linked_partitions_are_read_or_refused(exported, url, readers, tmp_path):
    dask_frames = pytest.importorskip("dask.dataframe")
    table = dask_frames.from_pandas(pd.DataFrame({"n": range(8), "k": [0, 1] * 4}), npartitions=4)
    table.to_parquet(f"{url}/table", partition_on=["k"])
    (exported / "table/k=1").rename(exported / "old")
    (exported / "table/k=1").symlink_to("../old")
    for read in readers:
        assert read(f"{url}/table") == list(range(8))
    (exported / "table/k=2").symlink_to(tmp_path)
    for read in readers:
        with pytest.raises(OSError, match="symbolic link"):
            read(f"{url}/table")
        with pytest.raises(OSError, match="symbolic link"):
            read(f"{url}/table/k=2")


def test_each_partition_is_read_once_or_refused(exported, url, readers, forbid, caplog):
    table = exported / "table"
    pd.DataFrame({"n": [0, 1], "k": [0, 1]}).to_parquet(table, partition_cols=["k"])
    (table / "latest").symlink_to("k=0")
    (table / "k=2").symlink_to("k=1")
    (table / ".trash").mkdir()
    forbid("/table/.trash")
    for read in readers:
        caplog.clear()
        assert read(f"{url}/table") == [0, 1, 1]
        assert "counts twice" in caplog.text
    forbid("/table/k=0")
    for read in readers:
        with pytest.raises(PermissionError):
            read(f"{url}/table")


def test_a_link_brings_a_hidden_directory_into_a_table(exported, url):
    (exported / "table/_staged").mkdir(parents=True)
    pd.DataFrame({"n": [7]}).to_parquet(exported / "table/_staged/0.parquet")
    (exported / "table/current").symlink_to("_staged")
    assert list(pd.read_parquet(f"{url}/table").n) == [7]


def test_linked_chunks_are_read_or_refused(exported, url):
    zarr = pytest.importorskip("zarr")
    array = zarr.create_array(f"{url}/array", data=np.ones(4), chunks=(2,))
    (exported / "array/c").rename(exported / "old")
    (exported / "array/c").symlink_to("../old")
    with pytest.raises(OSError, match="symbolic link"):
        array[:] = 0  # zarr deletes such chunks
    assert array[:].sum() == 4
    (exported / "old").rename(exported / "lost")
    with pytest.raises(OSError, match="symbolic link"):
        array[:]


def test_writers_share_new_directories(remote):
    together = threading.Barrier(4, timeout=60)

    def write(number):
        for table in range(10):
            together.wait()
            remote.makedirs(f"{table}/a/b", exist_ok=True)
            remote.pipe(f"{table}/c/d/{number}", b"rows")

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(write, range(4)))
    assert len(remote.find("/")) == 40
    with pytest.raises(FileExistsError):
        remote.makedirs("0/a")
    with pytest.raises(FileExistsError):
        remote.makedirs("0/c/d/0", exist_ok=True)


def test_other_threads_continue_open_files(remote):
    block = bytes(range(256)) * 1024
    files = [remote.open(str(number), "wb", block_size=len(block)) for number in range(4)]
    for file in files:
        file.write(block)

    def finish(file):
        with file:
            for _ in range(19):
                file.write(block)

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(finish, files))
    assert list(remote.cat("*").values()) == [block * 20] * 4


def test_a_new_thread_reuses_the_connection_of_an_ended_one(remote):
    used = set()
    for _ in range(3):
        with ThreadPoolExecutor(1) as thread:
            used.add(thread.submit(lambda: remote.client.connection).result())
    assert len(used) == 1


def test_a_new_thread_waits_for_a_known_server(remote, monkeypatch):
    assert remote.exists("/")
    monkeypatch.setattr("zlb.files.connection.CONNECT_NS", 0)
    with ThreadPoolExecutor(1) as thread:
        assert thread.submit(remote.exists, "/").result()
