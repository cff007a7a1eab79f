"""`zlb files` with real processes: commands, and servers that are killed while they are used."""

import filecmp
import os
import signal
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

import pytest
from click.testing import CliRunner, Result

from tests.support.file_servers import FileServerProcess
from tests.support.processes import Process, free_endpoints
from zlb.cli.commands.files import files
from zlb.core.files import Listing, NamedFile
from zlb.core.limits import FILE_PIECE_BYTES
from zlb.files import FileClient
from zlb.files.stable_writer import SYNC_BYTES, StableWriter
from zlb.files.transfers import download, upload

pytestmark = pytest.mark.slow

MIB = 1 << 20


@pytest.fixture
def server(tmp_path: Path, spawn: Callable[..., Process]) -> FileServerProcess:
    (tmp_path / "shared").mkdir()
    started = FileServerProcess(tmp_path / "shared", free_endpoints(1)[0], spawn)
    started.start("--writable")
    return started


def run(*arguments: str) -> Result:
    return CliRunner().invoke(files, arguments, prog_name="zlb files")


def test_commands(server: FileServerProcess, tmp_path: Path) -> None:
    at = server.address
    (tmp_path / "in").write_bytes(b"some\0bytes")
    assert run("mkdir", f"{at}/d", f"{at}/d/e").exit_code == 0
    assert run("put", str(tmp_path / "in"), f"{at}/d/").exit_code == 0
    assert run("mv", f"{at}/d/in", f"{at}/d/e").exit_code == 0
    assert run("cat", f"{at}/d/e/in").stdout_bytes == b"some\0bytes"
    assert run("ls", f"{at}/d").stdout == "e/\n"
    assert run("tree", at).stdout == f"{at}\n└── d\n    └── e\n        └── in\n"
    assert run("get", f"{at}/d", str(tmp_path)).exit_code == 0
    assert (tmp_path / "d/e/in").read_bytes() == b"some\0bytes"
    assert run("rm", f"{at}/d").exit_code == 6
    assert run("rm", "-r", f"{at}/d/..").exit_code == 2  # all that is shared
    assert run("rm", "-r", f"{at}/d").exit_code == 0
    assert not any(server.directory.iterdir())
    lost = run("put", str(tmp_path / "in"), f"{at}/nowhere/f")
    assert (lost.exit_code, lost.stderr) == (
        6,
        f"zlb files put: {at}/nowhere/f: No such file or directory\n",
    )
    gone = run("cat", f"{at}/d")
    assert (gone.exit_code, gone.stderr) == (6, f"zlb files cat: {at}/d: No such file or directory\n")


def test_what_is_no_file_is_named_and_left_out(server: FileServerProcess, tmp_path: Path) -> None:
    at, source = server.address, tmp_path / "d"
    source.mkdir()
    (source / "f").write_text("text")
    (source / "link").symlink_to("f")
    (source / "up").symlink_to("..")
    os.mkfifo(source / "pipe")
    sent = run("put", str(source), at)
    assert (sent.exit_code, sent.stderr.count("left out")) == (6, 2)
    assert sorted(os.listdir(server.directory / "d")) == ["f", "link"]
    (server.directory / "d/up").symlink_to("..")
    got = run("get", f"{at}/d", str(tmp_path / "got"))
    assert (got.exit_code, got.stderr.count("left out")) == (6, 1)
    (server.directory / "d/out").symlink_to("../..")
    assert "a symbolic link" in run("cat", f"{at}/d/out").stderr
    assert "File name too long" in run("put", str(source / "f"), f"{at}/{'n/' * 3_000}n").stderr
    threading.Thread(target=(source / "pipe").write_text, args=["typed"]).start()
    assert run("put", str(source / "pipe"), f"{at}/typed").exit_code == 0
    assert (server.directory / "typed").read_text() == "typed"


def test_names_from_a_hostile_server_lead_nowhere(
    files_address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with FileClient(files_address) as client:
        found = client.stat("")
        for name in (b"../f", b"/etc/f", b"..", b""):
            listing = Listing((NamedFile(name, found),), False)
            monkeypatch.setattr(client.connection, "ask", lambda *_, listing=listing: listing)
            with pytest.raises(OSError, match="invalid file names"):
                list(client.list(""))


def test_killed_server_is_only_slow(server: FileServerProcess) -> None:
    data = os.urandom(3 * MIB)
    (server.directory / "f").write_bytes(data)
    with FileClient(server.address) as client, client.open("f", "rb") as file:
        begin = file.read(MIB)
        server.kill()
        server.start()
        assert begin + file.read() == data


def test_reading_on_asks_ahead_and_gets_what_is_there(files_address: str) -> None:
    data, random = os.urandom(6 * MIB + 12_345), Random(1)
    with FileClient(files_address) as client:
        with client.open("long", "wb") as file:
            file.write(data)
        requests = client.connection.requests
        with client.open_raw("long", os.O_RDWR) as file:
            assert b"".join(iter(lambda: file.read(random.randrange(1, MIB)), b"")) == data
            assert client.connection.requests - requests < 2 * len(data) / FILE_PIECE_BYTES + 20
            for _ in range(20):
                offset, count = random.randrange(len(data)), random.randrange(2 * MIB)
                file.seek(offset)
                assert file.read(count) == data[offset : offset + count]
            file.seek(0)
            file.read(MIB)  # what comes next is under way now
            with client.open("long", "r+b") as other:
                file.write(b"mine")
                other.seek(MIB + 4)
                other.write(b"others'")
            with ThreadPoolExecutor(1) as thread:  # it has links of its own
                assert thread.submit(file.read, MIB).result() == b"others'" + data[MIB + 11 : 2 * MIB + 4]
                thread.submit(client.close)
            assert file.read(8) == data[2 * MIB + 4 :][:8]


def test_servers_of_numbers_and_of_names_may_both_be_killed(
    tmp_path: Path, spawn: Callable[..., Process]
) -> None:
    numbers, names = free_endpoints(2)
    numbers_at, names_at = (endpoint.replace("tcp://", "zlb://") for endpoint in (numbers, names))

    def start() -> list[Process]:
        blocks = spawn(Process, "zlb.cli.main", "files", "serve-blocks", str(tmp_path), "--listen", numbers)
        directories = spawn(Process, "zlb.cli.main", "files", "serve-names", numbers_at, "--listen", names)
        for process in (blocks, directories):
            process.wait_for("zlb://")
        return [blocks, directories]

    servers = start()
    with FileClient(names_at) as client:
        client.make_directory("d")
        with client.open("d/f", "wb") as file:
            file.write(b"old" + bytes(MIB))
        with client.open("d/f", "r+b") as file:
            file.write(b"new")
            for server in servers:
                server.end(signal.SIGKILL)
            start()
            file.seek(1)
            assert file.read(3) == b"ew\0"
        client.rename("d/f", "g")
        assert [(entry.name, entry.attributes.size) for entry in client.list("")] == [
            (b"d", 1024),
            (b"g", MIB + 3),
        ]
        client.link("g", "second")
        assert client.stat("second").handle == client.stat("g").handle


def test_mistakes_are_answered_with_what_to_do(server: FileServerProcess, tmp_path: Path) -> None:
    (server.directory / "f").touch()
    assert run("ls", server.address.replace("zlb", "ZLB")).stdout == "f\n"
    assert "there is no directory" in run("get", f"{server.address}/f", str(tmp_path / "none/f")).stderr
    server.kill()
    server.start()
    assert "zlb files serve --writable" in run("rm", f"{server.address}/f").stderr


def test_a_peer_is_no_file_server(tmp_path: Path, spawn: Callable[..., Process]) -> None:
    (where,) = free_endpoints(1)
    peer = spawn(Process, "zlb.cli.main", "peer", "--listen", where, "--state-dir", str(tmp_path))
    peer.wait_for("listening on")
    asked = run("ls", where.replace("tcp", "zlb"))
    assert (asked.exit_code, asked.stderr) == (5, f"zlb files ls: {where} is not a file server\n")


def test_write_goes_on_after_a_restart(server: FileServerProcess) -> None:
    data = os.urandom(3 * MIB)
    with FileClient(server.address) as client:
        with client.open("f", "wb") as file:
            file.write(data[:MIB])
            server.kill()
            server.start("--writable")
            file.write(data[MIB:])
        assert (server.directory / "f").read_bytes() == data


def test_two_clients_append_at_once(server: FileServerProcess) -> None:
    def append(letter: str) -> None:
        with FileClient(server.address) as client:
            for number in range(20):
                with client.open("log", "a") as file:
                    file.write(f"{letter}{number}\n")

    threads = [threading.Thread(target=append, args=letter) for letter in "ab"]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    lines = (server.directory / "log").read_text().split()
    assert [line for line in lines if line[0] == "a"] == [f"a{number}" for number in range(20)]
    assert [line for line in lines if line[0] == "b"] == [f"b{number}" for number in range(20)]


class Broken(Exception):
    pass


def test_copies_go_on_where_they_broke_off(server: FileServerProcess, tmp_path: Path) -> None:
    source, target = tmp_path / "source", tmp_path / "target"
    source.write_bytes(os.urandom(5 * MIB) + bytes(30 * MIB) + os.urandom(11 * MIB))

    def copy(again: Callable[..., None], *arguments: object) -> list[int]:
        """Where the copy is at each step, if it breaks off after 44 MiB and is begun again."""
        steps: list[int] = []

        def break_off(done: int, _: int) -> None:
            if done > 44 * MIB:  # the writes of the last 8 MiB may still be in flight
                raise Broken

        with pytest.raises(Broken):
            again(*arguments, break_off)
        again(*arguments, lambda done, _: steps.append(done))
        return steps

    with FileClient(server.address) as client:
        assert copy(upload, client, source, b"copy")[0] > 32 * MIB
        assert copy(download, client, b"copy", target)[0] > 32 * MIB
    assert target.read_bytes() == source.read_bytes()
    assert [path.name for path in server.directory.iterdir()] == ["copy"]
    assert os.stat(server.directory / "copy").st_blocks * 512 < 18 * MIB  # holes stay holes


@pytest.mark.parametrize("kept", [SYNC_BYTES, SYNC_BYTES + MIB])
def test_a_resumed_upload_trusts_only_what_was_synced(server, tmp_path, monkeypatch, kept):
    """After a power cut a file may have its new size, but not the data that was written since the last sync."""
    source = tmp_path / "source"
    source.write_bytes(os.urandom(MIB) + bytes(SYNC_BYTES - 11 * MIB) + os.urandom(12 * MIB))
    durable = [b""]
    sync = StableWriter.sync

    def sync_and_remember(writer):
        sync(writer)
        durable[:] = [path.read_bytes() for path in server.directory.iterdir()]

    def break_off(done, _):
        if done >= kept:
            raise Broken

    monkeypatch.setattr(StableWriter, "sync", sync_and_remember)
    with FileClient(server.address) as client:
        with pytest.raises(Broken):
            upload(client, source, b"copy", break_off)
        (partial,) = server.directory.iterdir()
        partial.write_bytes(durable[0].ljust(kept, b"\0"))
        upload(client, source, b"copy", lambda *_: None)
    assert filecmp.cmp(server.directory / "copy", source, shallow=False)
