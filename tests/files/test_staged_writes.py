"""Writes keep the old content if they fail, and otherwise behave like those of the built-in `open`."""

import gzip
import io
import os
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import fsspec
import pandas as pd
import pytest

from tests.support.file_servers import contents, interrupt, write_files
from tests.support.processes import ENOUGH_S, Process
from zlb.files import FileClient, shared_directory
from zlb.files.replacement import Replacement
from zlb.files.stable_writer import StableWriter

pytestmark = pytest.mark.slow


@pytest.fixture
def root(tmp_path: Path) -> Path:
    (tmp_path / "root/data").mkdir(parents=True)
    (tmp_path / "root/old").write_text("old")
    return tmp_path / "root"


@pytest.fixture
def address(root: Path, spawn: Callable[..., Process]) -> str:
    """A server that is subject to file permissions, even as root."""
    prefix = () if os.geteuid() else ("setpriv", "--bounding-set=-dac_override")
    options = str(root), "--writable", "--quota", "20Mi", "--listen", "tcp://127.0.0.1:*"
    return spawn(Process, "zlb.cli.main", "files", "serve", *options, prefix=prefix).wait_for("zlb://[^/]+")[
        0
    ]


WRITERS: dict[str, Callable[[Any, str], Any]] = {
    "binary": lambda fs, name: fs.open(name, "wb"),
    "text": lambda fs, name: fs.open(name, "w"),
    "open file": lambda fs, name: fsspec.core.OpenFile(fs, name, "wt", compression="gzip"),
    "compressed": lambda fs, name: fs.open(name, "wb", compression="gzip"),
    "client": lambda fs, name: fs.client.open(name, "w+"),
    "client, binary": lambda fs, name: fs.client.open(name, "wb"),
}


def write_until_interrupted(opened: Any, text: str) -> None:
    with opened as file:
        interrupt(file.write(text if isinstance(file, io.TextIOBase) else text.encode()))


def read_text(path: Path) -> str:
    data = path.read_bytes()
    return (gzip.decompress(data) if data.startswith(b"\x1f") else data).decode()


@pytest.mark.parametrize("text", ["rows", "r" * (5 << 20)], ids=len)
def test_an_interrupted_writer_loses_neither_version(root: Path, address: str, text: str) -> None:
    fs, _ = fsspec.url_to_fs(address, skip_instance_cache=True)
    with fs.client:
        for kind, open_file in WRITERS.items():
            (root / "empty").write_text("")
            for name in ("new", "empty"):
                with pytest.raises(KeyboardInterrupt):
                    write_until_interrupted(open_file(fs, name), text)
                assert read_text(root / name) == text, kind
                (root / name).unlink()
            with pytest.raises(OSError, match="keeps its old content") as caught:
                write_until_interrupted(open_file(fs, "old"), text)
            (kept,) = root.glob(".*")
            assert kept.name in str(caught.value) and isinstance(caught.value.__cause__, KeyboardInterrupt)
            assert (read_text(root / "old"), read_text(kept)) == ("old", text), kind
            kept.unlink()
        for opener in (fs, fs.client):
            with pytest.raises(KeyboardInterrupt):
                write_until_interrupted(opener.open("only", "xb"), text)
            assert read_text(root / "only") == text
            (root / "only").unlink()


@pytest.mark.parametrize(("owner", "method"), [(StableWriter, "write"), (Replacement, "begin")])
def test_ctrl_c_during_a_write_loses_no_rows(root: Path, address: str, owner: type, method: str) -> None:
    fs, _ = fsspec.url_to_fs(address, skip_instance_cache=True)
    rows = b"r" * (1 << 10)
    with fs.client:
        for opener in (fs, fs.client) if method == "write" else (fs,):
            count = 0
            with (
                suppress(KeyboardInterrupt),
                opener.open("new", "wb") as file,
                pytest.MonkeyPatch.context() as patch,
            ):
                patch.setattr(owner, method, interrupt)
                while True:
                    count += file.write(rows)
            assert (root / "new").read_bytes() in (b"r" * count, b"r" * count + rows)
            (root / "new").unlink()


def test_a_transaction_decides_about_an_interrupted_writer(root: Path, address: str) -> None:
    fs, _ = fsspec.url_to_fs(address, skip_instance_cache=True)
    with fs.client:
        with pytest.raises(KeyboardInterrupt), fs.transaction:
            write_until_interrupted(fs.open("old", "wb"), "half")
        assert contents(root) == {"data": None, "old": b"old"}
        with fs.transaction, pytest.raises(KeyboardInterrupt):
            write_until_interrupted(fs.open("old", "wb"), "new")
        assert contents(root) == {"data": None, "old": b"new"}


def test_no_upload_replaces_a_write_protected_file(
    root: Path, address: str, tmp_path: Path, zlb: Any
) -> None:
    write_files(tmp_path / "tree", "old", "other")
    (tmp_path / "tree/old").write_text("derived")
    (root / "old").chmod(0o444)
    fs, _ = fsspec.url_to_fs(address, skip_instance_cache=True)
    with fs.client:
        for write in (
            lambda: fs.open("old", "w"),
            lambda: fs.client.open("old", "w"),
            lambda: fs.put(tmp_path / "tree/old", "old"),
        ):
            with pytest.raises(PermissionError):
                write()
        (root / "data/old").hardlink_to(root / "old")
        assert zlb("files", "put", str(tmp_path / "tree/old"), f"{address}/old").code == 6
        (root / "data").rename(root / "tree")
        assert zlb("files", "put", str(tmp_path / "tree"), f"{address}/").code == 6
        (root / "old").chmod(0o644)
        file = fs.open("old", "wb")
        (root / "old").chmod(0o444)
        with pytest.raises(PermissionError):
            file.close()
    assert contents(root) == {"old": b"old", "tree": None, "tree/old": b"old", "tree/other": b"other"}


def test_no_download_replaces_a_write_protected_file(root: Path, address: str, tmp_path: Path) -> None:
    write_files(root, "data/a", "data/b")
    write_files(tmp_path / "copy/data", "a")
    (tmp_path / "copy/data/a").chmod(0o444)
    prefix = () if os.geteuid() else ("setpriv", "--bounding-set=-dac_override")
    for source, target in (("data/a", "copy/data/a"), ("data", "copy")):
        words = (
            *prefix,
            sys.executable,
            "-m",
            "zlb",
            "files",
            "get",
            f"{address}/{source}",
            str(tmp_path / target),
        )
        done = subprocess.run(words, capture_output=True, text=True, check=False, timeout=ENOUGH_S)
        assert done.returncode == 6 and "write-protected" in done.stderr
    assert contents(tmp_path / "copy/data") == {"a": b"a", "b": b"data/b"}


def test_failed_writes_change_nothing(root: Path, address: str) -> None:
    before = contents(root)
    fs, _ = fsspec.url_to_fs(address, skip_instance_cache=True)
    with fs.client:
        for opener in (fs, fs.client):
            with opener.open("old", "wb") as file, pytest.raises(OSError, match="quota"):
                file.write(bytes(22 << 20))
            with pytest.raises(IsADirectoryError), opener.open("data", "wb") as file:
                file.write(b"x")
            with pytest.raises(LookupError):
                opener.open("old", "w", encoding="unknown")
            assert contents(root) == before
        with fs.open("new", "wb", compression="gzip") as file:
            file.write(b"whole")
        assert gzip.decompress((root / "new").read_bytes()) == b"whole"


def test_error_handlers_can_save_files(root: Path, address: str) -> None:
    (root / "private").touch(0o600)
    with FileClient(address) as client:
        file = client.open("private", "w")
        try:
            interrupt(file.write("kept"))
        except KeyboardInterrupt:
            file.close()
        with suppress(KeyboardInterrupt):
            try:
                interrupt()
            finally:
                with client.open("report", "w") as file:
                    file.write("kept")
    assert (root / "private").read_text() == (root / "report").read_text() == "kept"
    assert (root / "private").stat().st_mode & 0o777 == 0o600


def test_a_flushed_log_is_visible_and_survives_its_writer(root: Path, address: str) -> None:
    def write_log(mode: str, before: str) -> None:
        with FileClient(address) as client, client.open("old", mode) as log:
            print("one", file=log, flush=True)
            assert (root / "old").read_text() == before + "one\n"
            interrupt(log.write("two\n"))

    for mode, before in (("w", ""), ("w+", ""), ("a", "one\ntwo\n")):
        with pytest.raises(KeyboardInterrupt):
            write_log(mode, before)
        assert contents(root) == {"data": None, "old": f"{before}one\ntwo\n".encode()}


def test_hard_links_and_read_only_directories(
    root: Path, address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(root.parent))
    (root / "link").hardlink_to(root / "old")
    (root / "data/file").write_text("old")
    (root / "data").chmod(0o555)
    with FileClient(address) as client:
        with pytest.raises(PermissionError):
            client.open("data/new", "w")
        for name, seen in (("link", root / "old"), ("data/file", root / "data/file")):
            with pytest.raises(OSError, match="keeps its old content"), client.open(name, "wb") as file:
                interrupt(file.write(bytes(1 << 20)))
            (kept,) = root.parent.glob("zlb-unsaved-*")
            assert kept.read_bytes() == bytes(1 << 20)
            kept.unlink()
            with pytest.raises(OSError, match="quota"), client.open(name, "wb") as file:
                file.write(bytes(22 << 20))
            assert seen.read_text() == "old"
            with client.open(name, "w+") as file:
                file.write("n")
                file.seek(0)
                assert file.read() == "n"
            assert seen.read_text() == "n"


def test_pandas_fails_half_way(root: Path, address: str) -> None:
    class Unprintable:
        __str__ = interrupt

    table = pd.DataFrame({"x": [1, 2, Unprintable()]})
    for compression in (None, "gzip", "zip"):
        options = {"compression": compression, "chunksize": 1, "index": False}
        table[:2].to_csv(f"{address}/old", **options)
        before = contents(root)
        with pytest.raises(OSError, match="keeps its old content"):
            table[1:].to_csv(f"{address}/old", **options)
        with (
            pytest.raises(OSError, match="keeps its old content"),
            FileClient(address) as client,
            client.open("old", "wb") as file,
        ):
            table[1:].to_csv(file, **options)
        for kept in root.glob(".old.unsaved-*"):
            kept.unlink()
        assert contents(root) == before
        assert list(pd.read_csv(root / "old", compression=compression)["x"]) == [1, 2]


@pytest.mark.parametrize("mode", ["w", "wb"])
def test_a_programs_own_close_in_a_handler_saves_an_fsspec_file(root: Path, address: str, mode: str) -> None:
    files, _ = fsspec.url_to_fs(address)
    handled, finished, entered = (files.open(name, mode) for name in ("old", "finished", "entered"))
    for file in handled, finished, entered:
        file.write("new" if mode == "w" else b"new")
    try:
        try:
            interrupt()
        finally:
            finished.close()
    except KeyboardInterrupt:
        handled.close()
        with entered:
            pass
    assert contents(root) == {"data": None, "old": b"new", "finished": b"new", "entered": b"new"}


def test_a_workbook_that_pandas_closes_after_a_failure_keeps_its_old_content(
    root: Path, address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    class FailingEngine(pd.ExcelWriter):
        _supported_extensions = (".xlsx",)
        _write_cells = staticmethod(lambda *_, **__: interrupt())

        def _save(self) -> None:
            self._handles.handle.write(b"half")

    monkeypatch.setitem(pd.io.excel._util._writers, "failing", FailingEngine)
    (root / "old.xlsx").write_text("old")
    with pytest.raises(OSError, match="keeps its old content"):
        pd.DataFrame({"x": [1]}).to_excel(f"{address}/old.xlsx", engine="failing")
    assert (root / "old.xlsx").read_text() == "old"


def test_a_killed_writer_leaves_a_hidden_file_that_expires(
    root: Path, address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    opened = f"[FileClient({address!r}).open(name, 'w') for name in ('old', 'data/new')]"
    program = f"import os; from zlb.files import FileClient; files = {opened}; os._exit(0)"
    subprocess.run([sys.executable, "-c", program], check=True, timeout=ENOUGH_S)
    assert len(list(root.rglob("*.part"))) == 2
    with FileClient(address) as client:
        client.remove_directory("data")
        assert [entry.name for entry in client.list("")] == [b"old"]
    monkeypatch.setattr(shared_directory, "FIRST_SWEEP_S", 0)
    monkeypatch.setattr(shared_directory, "PARTIAL_FILE_KEPT_NS", 0)
    with closing(shared_directory.SharedDirectory(root, writable=True)):
        deadline = time.monotonic() + ENOUGH_S
        while any(root.glob("*.part")) and time.monotonic() < deadline:
            time.sleep(0.01)
    assert contents(root) == {"old": b"old"}


def test_new_content_of_a_private_file_is_private_while_it_is_staged(root: Path, address: str) -> None:
    (root / "old").chmod(0o600)
    fs, _ = fsspec.url_to_fs(address, skip_instance_cache=True)
    with fs.client:
        for open_file in (fs.client.open, fs.open):
            with open_file("old", "wb") as file:
                file.write(bytes(9 << 20))
                assert [path.stat().st_mode & 0o777 for path in root.glob(".zlb-*")] == [0o600]
