"""Directory copies in both directions."""

import os
import stat
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.file_servers import contents, interrupt
from tests.support.processes import Process
from zlb.core.errors import ZlbError
from zlb.core.files import SmallFile
from zlb.drivers.file_names import check_name
from zlb.files import FileClient, copying, fetch
from zlb.files.file_batches import write_partial
from zlb.files.transfers import download
from zlb.files.trees import LocalTree, RemoteTree

pytestmark = pytest.mark.slow


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    (tmp_path / "root/data/sub/empty").mkdir(parents=True)
    return tmp_path / "root"


@pytest.fixture
def address(root: Path, spawn: Callable[..., Process]) -> str:
    options = "--writable", "--quota", "20Mi", "--listen", "tcp://127.0.0.1:*"
    return spawn(Process, "zlb.cli.main", "files", "serve", str(root), *options).wait_for("zlb://[^/]+")[0]


@pytest.fixture(params=["get", "put"])
def copy(request: pytest.FixtureRequest, root: Path, address: str) -> Callable[..., list[str]]:
    """Copy `data` to a target in the same share, and return the skipped names."""

    def run(target: str, on_progress: Callable[[int, int], None] = lambda *_: None) -> list[str]:
        skipped: list[str] = []
        callbacks = on_progress, lambda path, _: skipped.append(path.name)
        with FileClient(address) as client:
            if request.param == "get":
                copying.get(client, b"data", root / target, *callbacks)
            else:
                copying.put(client, root / "data", target.encode(), *callbacks)
            assert client.connection.requests < 100
        return skipped

    return run


@pytest.mark.parametrize("has_batches", [True, False])
def test_copy_resumes_and_skips_finished_files(
    copy: Callable[..., list[str]], root: Path, has_batches: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not has_batches:
        monkeypatch.setattr(RemoteTree, "has_batches", property(lambda _: False, lambda *_: None), False)
    for number in range(200 if has_batches else 3):
        (root / f"data/sub/{number}").write_text("x" * number)
    (root / "data/large").write_bytes(b"x" * 600_000)
    with pytest.raises(KeyboardInterrupt):
        copy("copy", interrupt)
    assert copy("copy") == []
    inodes = {path: path.stat().st_ino for path in (root / "copy").rglob("*")}
    (root / "data/sub/1").write_text("y")
    os.utime(root / "data/sub/1", (1, 1))
    assert copy("copy") == []
    assert contents(root / "copy") == contents(root / "data")
    assert [path.name for path, inode in inodes.items() if path.stat().st_ino != inode] == ["1"]


def test_copy_into_itself_is_refused(copy: Callable[..., list[str]], root: Path) -> None:
    before = contents(root)
    for target in ("", "data", "data/new", "data/sub/empty", "data/sub/.."):
        with pytest.raises(ZlbError, match="into itself"):
            copy(target)
    assert contents(root) == before


def test_links_and_case_collisions_in_the_target(
    copy: Callable[..., list[str]], root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for tree in (LocalTree, RemoteTree):
        monkeypatch.setattr(tree, "exists", lambda *_: True)  # finds the probe in upper case
    for name in "Aa":
        (root / "data" / name).write_text(name)
    (root / "outside").mkdir()
    (root / "copy/data").mkdir(parents=True)
    (root / "copy/data/sub").symlink_to(root / "outside")
    assert copy("copy") == ["a", "sub"]
    assert (root / "copy/data/A").read_text() == "A"
    assert contents(root / "outside") == {}


def test_names_that_are_unsafe_on_windows() -> None:
    for name in (b"..\\a", b"C:a", b"a:b", b"nul", b"COM1.txt", b"con .a", b"a.", b".. ", b"\xff"):
        check_name(name, windows=False)
        with pytest.raises(OSError, match="Windows"):
            check_name(name, windows=True)
    for name in (b"console", b".git", b"com10", "é".encode()):
        check_name(name, windows=True)


def test_download_starts_over_if_the_file_is_replaced(root: Path, address: str) -> None:
    (root / "file").write_bytes(bytes(16 << 20))
    (root / "new").write_text("new")
    with FileClient(address) as client:

        def replace(*_: int) -> None:
            if (root / "new").exists():
                client.rename("new", "file")

        download(client, b"file", root / "copy", replace)
    assert (root / "copy").read_text() == "new"


def modes(top: Path) -> dict[str, str]:
    return {str(path.relative_to(top)): stat.filemode(path.stat().st_mode) for path in (top, *top.rglob("*"))}


def test_new_files_get_the_modes_that_cp_gives_and_existing_ones_keep_theirs(
    copy: Callable[..., list[str]], root: Path
) -> None:
    sizes = {"small": 1, "large": 600_000}
    files = {
        f"{mode:o}-{name}": (mode, size)
        for mode in (0o600, 0o400, 0o777, 0o6755)
        for name, size in sizes.items()
    }
    for name, (mode, size) in files.items():
        (root / "data" / name).write_bytes(b"x" * size)
        (root / "data" / name).chmod(mode)
    (root / "data").chmod(0o750)
    (root / "data/sub").chmod(0o700)
    subprocess.run(["cp", "-r", root / "data", root / "oracle"], check=True)
    assert copy("copy") == []
    assert modes(root / "copy") == modes(root / "oracle")

    for name, size in sizes.items():
        (root / f"copy/777-{name}").chmod(0o640)
        (root / f"data/777-{name}").write_bytes(b"y" * (size + 1))
    before = modes(root / "copy")
    assert copy("copy") == []
    assert modes(root / "copy") == before and contents(root / "copy") == contents(root / "data")


def test_a_private_file_is_private_while_it_is_copied(copy: Callable[..., list[str]], root: Path) -> None:
    (root / "data/key").write_bytes(b"x" * 600_000)
    (root / "data/key").chmod(0o600)
    seen = set()
    copy("copy", lambda *_: seen.update(path.stat().st_mode & 0o777 for path in root.glob("copy/.zlb-*")))
    assert seen == {0o600}


def test_a_fetched_private_file_stays_private(root: Path, address: str) -> None:
    (root / "key").touch(0o600)
    assert fetch(f"{address}/key").stat().st_mode & 0o777 == 0o400


@pytest.mark.parametrize("source", ["data", "data/key"])
def test_a_server_that_ignores_modes_is_reported(root, address, monkeypatch, caplog, source: str) -> None:
    (root / "data/key").touch(0o600)
    create = FileClient.create
    with FileClient(address) as client:
        copying.put(client, root / source, b"first", lambda *_: None, print)
        assert not caplog.messages
        monkeypatch.setattr(FileClient, "create", lambda self, path, shown, mode: create(self, path))
        copying.put(client, root / source, b"second", lambda *_: None, print)
    assert caplog.messages == [copying.MODES_LOST]


def test_a_pipe_in_the_target_is_not_replaced(copy: Callable[..., list[str]], root: Path) -> None:
    (root / "data/pipe").write_text("new")
    (root / "copy/data").mkdir(parents=True)
    os.mkfifo(root / "copy/data/pipe")
    assert copy("copy") == ["pipe"]
    assert (root / "copy/data/pipe").is_fifo()


def test_get_keeps_the_link_or_pipe_that_is_its_target(root: Path, address: str, zlb) -> None:
    (root / "new").write_text("new")
    (root / "old").write_text("old")
    (root / "link").symlink_to("old")
    os.mkfifo(root / "pipe")
    assert zlb("files", "get", f"{address}/new", str(root / "link")).code == 0
    assert (root / "link").is_symlink() and (root / "old").read_text() == "new"
    refused = zlb("files", "get", f"{address}/new", str(root / "pipe"))
    assert refused.code == 2 and "use zlb files cat" in refused.err
    assert (root / "pipe").is_fifo()


def test_a_target_with_a_trailing_slash_does_not_become_a_file(root: Path, address: str, zlb) -> None:
    (root / "file").touch()
    refused = zlb("files", "get", f"{address}/file", f"{root}/missing/")
    assert refused.code == 2 and "there is no directory" in refused.err
    assert not (root / "missing").exists()
    assert zlb("files", "get", f"{address}/data", f"{root}/missing/").code == 0
    assert (root / "missing/sub").is_dir()


def test_put_stores_a_link_under_its_own_name(root: Path, address: str, zlb) -> None:
    (root / "monday").write_text("new")
    (root / "latest").symlink_to("monday")
    assert zlb("files", "put", str(root / "latest"), f"{address}/data/sub/empty").code == 0
    assert {path.name: path.read_text() for path in (root / "data/sub/empty").iterdir()} == {"latest": "new"}


@pytest.mark.parametrize("verb", ["get", "put"])
def test_sources_of_one_name_do_not_replace_each_other(root: Path, address: str, zlb, verb: str) -> None:
    (root / "data/result").write_text("first")
    (root / "data/sub/result").write_text("second")
    source, target = (address, root) if verb == "get" else (root, address)
    sources = (f"{source}/{path}" for path in ("data/result", "data/result", "data/sub/result"))
    copied = zlb("files", verb, *sources, f"{target}/")
    assert (copied.code, (root / "result").read_text()) == (6, "first")
    assert f"left out {source}/data/sub/result: it would replace" in copied.err
    assert "1 file could not be copied" in copied.err


def test_a_large_copy_is_staged_as_privately_as_the_file_it_replaces(copy, root: Path) -> None:
    (root / "data/large").write_bytes((3 << 20) * b"n")
    (root / "data/large").chmod(0o644)
    (root / "copy/data").mkdir(parents=True)
    (root / "copy/data/large").touch(0o600)
    modes: set[int] = set()
    copy("copy", lambda *_: modes.update(path.stat().st_mode & 0o777 for path in root.rglob(".zlb-*")))
    assert modes == {0o600}


def test_a_small_copy_is_staged_as_privately_as_the_file_it_replaces(tmp_path: Path) -> None:
    partial, target = tmp_path / "partial", tmp_path / "target"
    target.touch(0o600)
    write_partial(bytes(partial), bytes(target), SmallFile(b"target", b"new", 0, 0o644))
    assert partial.stat().st_mode & 0o777 == 0o600
