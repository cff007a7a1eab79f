"""`zlb files` where something is in the way: a full disk, rights, odd names, others at work, servers that die."""

import errno
import multiprocessing
import os
import signal
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.processes import Answer, Process, free_endpoints
from tests.support.skips import require_command
from zlb.files import FileClient

pytestmark = pytest.mark.slow

MIB = 1 << 20
SMALL_DISK = 'mount -t tmpfs -o size=4m none "$0" && exec "$@"'
NO_PRIVILEGE = "setpriv", "--bounding-set=-dac_override,-dac_read_search"
"""Rights count for root, too, then."""


@pytest.fixture
def serve(tmp_path: Path, spawn: Callable[..., Process]) -> Callable[..., str]:
    """Share a directory from a process that starts with `prefix`; return its address."""
    (tmp_path / "shared").mkdir()

    def start(*prefix: str, options: tuple[str, ...] = ()) -> str:
        where = "files", "serve", str(tmp_path / "shared"), "--writable", "--listen", "tcp://127.0.0.1:*"
        server = spawn(Process, "zlb.cli.main", *where, *options, prefix=prefix)
        return server.wait_for(r"zlb://[^/]+")[0]

    return start


def test_an_upload_to_a_full_disk_fails_clearly_and_frees_its_space(
    serve: Callable[..., str], tmp_path: Path, zlb: Callable[..., Answer]
) -> None:
    disk = "unshare", "--map-root-user", "--mount", "sh", "-c", SMALL_DISK, str(tmp_path / "shared")
    require_command(*disk, "true")
    at = serve(*disk)
    (tmp_path / "large").write_bytes(os.urandom(6 * MIB))
    (tmp_path / "small").write_bytes(os.urandom(3 * MIB))
    full = zlb("files", "put", str(tmp_path / "large"), f"{at}/large")
    assert (full.code, full.err) == (6, f"zlb files put: {at}/large: No space left on device\n")
    assert zlb("files", "put", str(tmp_path / "small"), f"{at}/small").code == 0
    with FileClient(at) as client:
        assert [entry.name for entry in client.list("")] == [b"small"]
        with pytest.raises(OSError) as caught, client.open("log", "ab") as log:
            log.write(bytes(2 * MIB))
        assert caught.value.errno == errno.ENOSPC


def test_a_quota_is_one_clear_line_and_room_again(
    serve: Callable[..., str], tmp_path: Path, zlb: Callable[..., Answer]
) -> None:
    (tmp_path / "shared/old").write_bytes(bytes(MIB))
    at = serve(options=("--quota", "4Mi"))
    (tmp_path / "large").write_bytes(os.urandom(3 * MIB))
    assert zlb("files", "put", str(tmp_path / "large"), f"{at}/large").code == 0
    full = zlb("files", "put", str(tmp_path / "large"), f"{at}/more")
    assert (full.code, full.err) == (6, f"zlb files put: {at}/more: Disk quota exceeded\n")
    with FileClient(at) as client:
        assert [entry.name for entry in client.list("")] == [b"large", b"old"]
        with client.open("old", "r+b") as old:  # what does not grow is no matter
            old.write(b"new")
        client.remove("large")
        with client.open("log", "wb") as log:
            log.write(bytes(3 * MIB))
        with pytest.raises(OSError) as caught, client.open("log", "ab") as log:
            log.write(b"x")
        assert caught.value.errno == errno.EDQUOT


def test_permission_errors_are_reported_and_other_files_are_still_copied(
    serve: Callable[..., str], tmp_path: Path, zlb: Callable[..., Answer]
) -> None:
    prefix = NO_PRIVILEGE if os.geteuid() == 0 else ()
    require_command(*prefix, "true")
    at = serve(*prefix)
    for name, mode in (("secret", 0o000), ("readable", 0o444)):
        (tmp_path / "shared" / name).write_text(name)
        (tmp_path / "shared" / name).chmod(mode)
    (tmp_path / "shared/closed").mkdir(0o000)
    for command, name in ((("cat",), "secret"), (("ls",), "closed"), (("mkdir",), "closed/below")):
        answer = zlb("files", *command, f"{at}/{name}")
        assert (answer.code, answer.err) == (6, f"zlb files {command[0]}: {at}/{name}: Permission denied\n")
    copied = zlb("files", "get", at, str(tmp_path / "copy"))
    assert (copied.code, copied.err.count("Permission denied")) == (6, 2)
    assert sorted(os.listdir(tmp_path / "copy")) == ["closed", "readable"]
    with FileClient(at) as client, client.open("readable") as file:
        assert file.read() == "readable"
        with pytest.raises(PermissionError), client.open("readable", "r+b") as file:
            file.write(b"x")


def test_names_need_not_be_utf_8(
    serve: Callable[..., str], tmp_path: Path, zlb: Callable[..., Answer]
) -> None:
    at, latin, odd = serve(), os.fsdecode(b"caf\xe9"), os.fsdecode(b"\xff\xfe\n")
    (tmp_path / latin).write_text("au lait")
    assert zlb("files", "put", str(tmp_path / latin), f"{at}/").code == 0
    assert zlb("files", "mv", f"{at}/{latin}", f"{at}/{odd}").code == 0
    assert os.listdir(os.fsencode(tmp_path / "shared")) == [b"\xff\xfe\n"]
    assert zlb("files", "get", f"{at}/{odd}", str(tmp_path)).code == 0
    assert (tmp_path / odd).read_text() == "au lait"
    gone = zlb("files", "rm", f"{at}/{latin}")
    assert (gone.code, gone.err.count("\n")) == (6, 1)
    assert "No such file or directory" in gone.err
    assert zlb("files", "rm", f"{at}/{odd}").code == 0


def test_two_clients_append_to_a_file_that_both_rename(serve: Callable[..., str], tmp_path: Path) -> None:
    at = serve()
    (tmp_path / "shared/log").touch()
    renamed = []

    def work(letter: str) -> None:
        with FileClient(at) as client, client.open_raw("log", os.O_WRONLY | os.O_APPEND) as log:
            both_open.wait(60)
            for number in range(30):
                log.write(f"{letter}{number}\n".encode())
                for entry in client.list(""):  # perhaps none: the other one renames it just now
                    with suppress(FileNotFoundError):
                        client.rename(entry.name, f"log-{letter}{number}")
                        renamed.append(letter)

    both_open = threading.Barrier(2)
    threads = [threading.Thread(target=work, args=letter) for letter in "ab"]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    (left,) = (tmp_path / "shared").iterdir()
    lines = left.read_text().split()
    for letter in "ab":
        assert [line for line in lines if line[0] == letter] == [f"{letter}{n}" for n in range(30)]
    assert set(renamed) == {"a", "b"}


def test_reads_go_on_while_the_server_of_names_is_dead(tmp_path: Path, spawn: Callable[..., Process]) -> None:
    numbers, names = free_endpoints(2)
    blocks = spawn(Process, "zlb.cli.main", "files", "serve-blocks", str(tmp_path), "--listen", numbers)
    blocks.wait_for("zlb://")

    def start_names() -> Process:
        where = numbers.replace("tcp", "zlb"), "--listen", names
        server = spawn(Process, "zlb.cli.main", "files", "serve-names", *where)
        server.wait_for("zlb://")
        return server

    server, data = start_names(), os.urandom(5 * MIB)
    with FileClient(names.replace("tcp", "zlb")) as client:
        with client.open("f", "wb") as file:
            file.write(data)
        with client.open("f", "rb") as file:
            begin = file.read(MIB)
            server.end(signal.SIGKILL)
            assert begin + file.read() == data
        start_names()
        with client.open("f", "rb") as file:
            assert file.read() == data


@pytest.mark.filterwarnings("ignore:.*fork")
@pytest.mark.parametrize("start", [threading.Thread, multiprocessing.get_context("fork").Process])
def test_a_file_on_separate_servers_is_read_by_another_thread_or_a_fork(start, tmp_path, spawn):
    """pyarrow opens a Parquet file in one thread, and reads it in others."""
    numbers, names = free_endpoints(2)
    (tmp_path / "blocks").mkdir()
    for command in (
        ("serve-blocks", str(tmp_path / "blocks"), "--listen", numbers),
        ("serve-names", numbers.replace("tcp", "zlb"), "--listen", names),
    ):
        spawn(Process, "zlb.cli.main", "files", *command).wait_for("zlb://")
    with FileClient(names.replace("tcp", "zlb")) as client:
        with client.open("f", "wb") as file:
            file.write(b"data")
        with client.open("f", "rb") as file:
            reader = start(target=lambda: (tmp_path / "copy").write_bytes(file.read()))
            reader.start()
            reader.join()
    assert (tmp_path / "copy").read_bytes() == b"data"
