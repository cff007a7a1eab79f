"""`zlb://` for other tools: fsspec's own tests, and pandas while the server is killed."""

import io
import os
import posixpath
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

import fsspec
import pandas as pd
import pytest
from fsspec.tests import abstract

from tests.support.file_servers import FileServerProcess
from tests.support.processes import Process, free_endpoints
from zlb import ZlbError
from zlb.files import FileClient
from zlb.files.filesystem import ZlbFileSystem

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def filesystem(files_address: str) -> Iterator[ZlbFileSystem]:
    found = fsspec.url_to_fs(files_address, auto_mkdir=True)[0]
    yield found
    found.client.close()


class ZlbFixtures(abstract.AbstractFixtures):  # type: ignore[misc]
    @pytest.fixture
    def fs(self, filesystem: ZlbFileSystem) -> ZlbFileSystem:
        return filesystem

    @pytest.fixture
    def fs_path(self, fs: ZlbFileSystem, request: pytest.FixtureRequest) -> str:
        path = f"/{abs(hash(request.node.nodeid))}"
        fs.mkdir(path)
        return path

    @pytest.fixture
    def fs_join(self) -> Callable[..., str]:
        return posixpath.join


@pytest.mark.nightly
class TestCopy(abstract.AbstractCopyTests, ZlbFixtures):  # type: ignore[misc]
    pass


@pytest.mark.nightly
class TestGet(abstract.AbstractGetTests, ZlbFixtures):  # type: ignore[misc]
    pass


@pytest.mark.nightly
class TestPut(abstract.AbstractPutTests, ZlbFixtures):  # type: ignore[misc]
    pass


class TestOpen(abstract.AbstractOpenTests, ZlbFixtures):  # type: ignore[misc]
    pass


class TestPipe(abstract.AbstractPipeTests, ZlbFixtures):  # type: ignore[misc]
    pass


class TestFileSystem(ZlbFixtures):
    def test_new_content_appears_when_the_file_is_closed(self, fs: ZlbFileSystem, fs_path: str) -> None:
        fs.pipe_file(f"{fs_path}/f", b"old")
        with fs.open(f"{fs_path}/f", "wb") as file:
            file.write(b"new" * 5_000_000)
            assert fs.cat_file(f"{fs_path}/f") == b"old"
        assert fs.cat_file(f"{fs_path}/f", start=-3) == b"new"
        assert fs.ls(fs_path, detail=False) == [f"{fs_path}/f"]

    @pytest.mark.skipif(os.name == "nt", reason="Windows has no permission bits")
    def test_every_copy_keeps_permissions(self, fs: ZlbFileSystem, fs_path: str, tmp_path: Path) -> None:
        modes = {"tree": 0o700, "tree/key": 0o600, "tree/tool": 0o500, "tree/inner": 0o700}
        (tmp_path / "tree/inner").mkdir(parents=True)
        content = os.urandom(3 << 20)
        (tmp_path / "tree/key").write_bytes(content)
        (tmp_path / "tree/tool").touch()
        for name, mode in modes.items():
            (tmp_path / name).chmod(mode)
        fs.put(str(tmp_path / "tree"), f"{fs_path}/put/tree", recursive=True)
        fs.cp(f"{fs_path}/put/tree", f"{fs_path}/cp/tree", recursive=True)
        fs.get(f"{fs_path}/cp/tree", str(tmp_path / "get/tree"), recursive=True)
        for copy in ("put", "cp"):
            assert {name: fs.info(f"{fs_path}/{copy}/{name}")["mode"] & 0o777 for name in modes} == modes
        assert {name: (tmp_path / "get" / name).stat().st_mode & 0o777 for name in modes} == modes
        assert (tmp_path / "get/tree/key").read_bytes() == content

    def test_copies_take_part_in_transactions(self, fs: ZlbFileSystem, fs_path: str) -> None:
        with suppress(KeyError), fs.transaction:
            fs.put_file(__file__, f"{fs_path}/discarded")
            raise KeyError
        with fs.transaction:
            fs.put_file(__file__, f"{fs_path}/kept")
            fs.put_file(__file__, f"{fs_path}/kept")
            assert not fs.ls(fs_path)
        assert fs.ls(fs_path, detail=False) == [f"{fs_path}/kept"]
        with pytest.raises(FileExistsError):
            fs.put_file(__file__, f"{fs_path}/kept", mode="create")

    def test_downloads_report_progress_and_fill_streams_and_devices(
        self, fs: ZlbFileSystem, fs_path: str, tmp_path: Path
    ) -> None:
        fs.pipe_file(f"{fs_path}/f", b"content")
        callback, stream = fsspec.Callback(), io.BytesIO()
        fs.get_file(f"{fs_path}/f", tmp_path / "f", callback=callback)
        fs.get_file(f"{fs_path}/f", stream)
        assert (callback.size, callback.value, stream.getvalue()) == (7, 7, b"content")
        if hasattr(os, "mkfifo"):
            os.mkfifo(tmp_path / "pipe")
            with open(os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK), "rb") as pipe:
                fs.get_file(f"{fs_path}/f", tmp_path / "pipe")
                assert pipe.read() == b"content"

    def test_appends(self, fs: ZlbFileSystem, fs_path: str) -> None:
        for text in ("one\n", "two\n"):
            with fs.open(f"{fs_path}/f", "a") as file:
                file.write(text)
        with fs.open(f"{fs_path}/f", "r") as file:
            assert file.readlines() == ["one\n", "two\n"]

    def test_moves_without_copying(self, fs: ZlbFileSystem, fs_path: str) -> None:
        fs.pipe_file(f"{fs_path}/d/f", b"data")
        number = fs.info(f"{fs_path}/d/f")["ino"]
        fs.mv(f"{fs_path}/d", f"{fs_path}/e", recursive=True)
        assert fs.info(f"{fs_path}/e/f")["ino"] == number
        assert abs(fs.modified(f"{fs_path}/e/f") - datetime.now(UTC)).total_seconds() < 60

    def test_a_writer_can_seek(self, fs: ZlbFileSystem, fs_path: str) -> None:
        with fs.open(f"{fs_path}/written", "wb") as file:
            for offset, letter in enumerate((b"a", b"b")):
                assert file.seek(offset) == offset  # so does fsspec's FUSE mount
                file.write(letter)
            file.seek(0)
            file.write(b"A")
            assert file.seek(0, os.SEEK_END) == 2
            file.write(b"c")
        assert fs.cat_file(f"{fs_path}/written") == b"Abc"

    def test_addresses(self, fs: ZlbFileSystem, files_address: str) -> None:
        assert (
            fs.unstrip_protocol("/a/b") == f"{files_address}a/b"
            if files_address.endswith("/")
            else f"{files_address}/a/b"
        )
        assert fsspec.url_to_fs(f"{files_address}/a/b/", auto_mkdir=True) == (fs, "/a/b")


def test_pandas_reads_on_after_the_server_was_killed(tmp_path: Path, spawn: Callable[..., Process]) -> None:
    server = FileServerProcess(tmp_path, free_endpoints(1)[0], spawn)
    server.start()
    (tmp_path / "n.csv").write_text("n,text\n" + "".join(f"{n},{'x' * 100}\n" for n in range(10**5)))
    assert os.path.getsize(tmp_path / "n.csv") > 2 * 4 * 2**20  # more than is read ahead
    total = 0
    with pd.read_csv(f"{server.address}/n.csv", chunksize=10**4) as chunks:
        for number, chunk in enumerate(chunks):
            total += chunk["n"].sum()
            if number == 1:
                server.kill()
                server.start()
    assert total == 10**5 * (10**5 - 1) // 2


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize("modes", ["wa", "aa"])
def test_a_text_has_one_byte_order_mark(remote, exported, encoding, modes):
    for mode in modes:
        pd.Series([1]).to_csv(remote.unstrip_protocol("f"), mode=mode, header=False, encoding=encoding)
        with remote.client.open("g", mode, encoding=encoding) as file:
            file.write("0,1\n")
    expected = f"0,1{os.linesep}" * 2
    assert (exported / "f").read_bytes() == (exported / "g").read_bytes() == expected.encode(encoding)


@pytest.mark.parametrize("source", [".", "", "file:a"])
def test_relative_local_paths_are_read_as_in_fsspec(remote, tmp_path_factory, monkeypatch, source):
    monkeypatch.chdir(tmp_path_factory.mktemp("here"))
    remote.pipe("a", b"a")
    remote.get("a", "file:a")
    remote.put(source, "copy/", recursive=True)
    assert remote.find("copy") == ["/copy/file:a"]


@pytest.mark.parametrize("operation", ["put", "get", "cp"])
@pytest.mark.parametrize(
    ("source", "copies"),
    [("d/*/", ["s/t/b"]), ("d/s/*/", ["b"]), ("d/s/..", ["a", "s/t/b"]), (Path("d"), ["d/a", "d/s/t/b"])],
)
def test_layout_of_a_copied_tree(remote, exported, monkeypatch, operation, source, copies):
    monkeypatch.chdir(exported)
    remote.pipe({"d/a": b"a", "d/s/t/b": b"b"})
    getattr(remote, operation)(source, "copy/", recursive=True)
    assert remote.find("copy") == [f"/copy/{name}" for name in copies]


@pytest.mark.parametrize("operation", ["put", "get", "cp"])
def test_a_path_object_is_copied_like_its_text(remote, exported, monkeypatch, operation):
    monkeypatch.chdir(exported)
    remote.pipe({"d/a": b"a", "d/s/b": b"b"})
    getattr(remote, operation)(Path("d/a"), Path("single"))
    getattr(remote, operation)(Path("d"), Path("tree"), recursive=True)
    assert remote.cat("single") == b"a"
    assert remote.find("tree") == ["/tree/a", "/tree/s/b"]


def test_touch_without_truncating_updates_the_time(remote, exported):
    remote.pipe("heartbeat", b"alive")
    os.utime(exported / "heartbeat", (0, 0))
    remote.touch("heartbeat", truncate=False)
    assert remote.cat("heartbeat") == b"alive" and remote.modified("heartbeat").year > 2000


def test_the_only_file_below_dots_keeps_its_name(remote):
    remote.pipe({"d/a": b"a", "d/s/b": b"b"})
    remote.cp("d/s/..", "copy/", recursive=True, maxdepth=1)
    assert remote.find("copy") == ["/copy/a"]


@pytest.mark.parametrize("mode", ["r+b", "w+b", "a+b", "rb+"])
def test_an_update_mode_names_the_client_that_has_it(filesystem: ZlbFileSystem, mode: str) -> None:
    filesystem.pipe_file("/updated", b"abc")
    with pytest.raises(NotImplementedError, match=r"File mode not supported.*FileClient\.open"):
        filesystem.open("/updated", mode)
    assert filesystem.cat_file("/updated") == b"abc"
    with filesystem.client.open("/updated", mode) as file:
        assert file.readable() and file.writable()


@pytest.mark.parametrize("url", ["zlb:///a.csv", "zlb://", "zlb://:7201/a.csv"])
def test_a_url_without_a_host_is_refused_with_its_cause(url):
    with pytest.raises(ZlbError, match="has no host") as refusal:
        fsspec.open(url)
    assert ":7201" in url or "unstrip_protocol" in str(refusal.value)
    with pytest.raises(ZlbError, match="has no host: write zlb://HOST/path"):
        FileClient(url)


@pytest.mark.parametrize("content", [b"", b"\n", b"a", b"a\n\nb", b"a\r\nb\n"])
def test_all_binary_lines_are_those_of_a_local_file(filesystem: ZlbFileSystem, content: bytes) -> None:
    filesystem.pipe_file("/lines", content)
    for hint in (-1, None, 0, 1, 100):
        with filesystem.open("/lines", "rb") as ours:
            assert ours.readlines(hint) == io.BufferedReader(io.BytesIO(content)).readlines(hint)


def test_binary_lines_are_those_of_a_local_file_among_other_reads(filesystem: ZlbFileSystem) -> None:
    content = b"".join(b"x" * size + b"\n" for size in [0, 5, 40_000, 3, *range(300), 20_000]) + b"end"
    filesystem.pipe_file("/lines", content)
    steps = [
        lambda file: file.readline(),
        lambda file: file.readline(),
        lambda file: (file.read(7), file.tell()),
        lambda file: next(file, None),
        lambda file: [file.readline(size) for size in (0, 2, -1, None, 30_000)],
        lambda file: file.seek(-2, os.SEEK_CUR),
    ]
    with filesystem.open("/lines", "rb") as ours, io.BytesIO(content) as theirs:
        assert list(ours) == list(theirs)
        assert ours.seek(0) == theirs.seek(0)
        assert [step(ours) for step in steps * 120] == [step(theirs) for step in steps * 120]
        ours.seek(0)
        ours.readline()
    with pytest.raises(ValueError, match="closed"):
        ours.readline()
