"""A shared directory: nothing outside of it is reachable, and a handle means one file for ever."""

import errno
import os
import stat
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

from zlb.core import files
from zlb.core.files import Attributes, Content, FileKind, Listing
from zlb.core.limits import FILE_PIECE_BYTES
from zlb.files.file_contents import OpenFiles
from zlb.files.shared_directory import SharedDirectory


@pytest.fixture
def outside(tmp_path: Path) -> Path:
    (tmp_path / "secret").write_text("secret")
    (tmp_path / "shared").mkdir()
    return tmp_path


@pytest.fixture
def shared(outside: Path) -> Iterator[SharedDirectory]:
    directory = SharedDirectory(outside / "shared", writable=True)
    yield directory
    directory.close()


def look_up(shared: SharedDirectory, path: bytes) -> Attributes:
    found = shared.perform(files.Lookup(path))
    assert isinstance(found, Attributes)
    return found


def read(shared: SharedDirectory, handle: files.Handle, offset: int = 0, count: int = 100) -> bytes:
    content = shared.perform(files.ReadFile(handle, offset, count))
    assert isinstance(content, Content)
    return bytes(content.data)


def fails(shared: SharedDirectory, operation: files.FileOperation) -> str:
    with pytest.raises(OSError) as caught:
        shared.perform(operation)
    return errno.errorcode[caught.value.errno or 0]


@pytest.mark.parametrize(
    "path", [b"../secret", b"/../secret", b"d/../../secret", b"..//..//secret", b"a/../../secret"]
)
def test_dots_do_not_lead_out(shared: SharedDirectory, path: bytes) -> None:
    assert fails(shared, files.Lookup(path)) == "ENOENT"
    assert fails(shared, files.RemoveName(path, False)) == "ENOENT"


def test_absolute_names_begin_at_the_shared_directory(shared: SharedDirectory, outside: Path) -> None:
    assert fails(shared, files.Lookup(os.fsencode(outside / "secret"))) == "ENOENT"


@pytest.mark.parametrize("target", ["..", "../secret", "/etc"])
def test_links_are_shown_and_not_followed(shared: SharedDirectory, outside: Path, target: str) -> None:
    (outside / "shared/link").symlink_to(target)
    found = look_up(shared, b"link")
    assert found.kind is FileKind.SYMLINK
    assert fails(shared, files.ReadFile(found.handle, 0, 10)) == "ELOOP"
    assert fails(shared, files.Lookup(b"link/secret")) == "ENOTDIR"
    assert fails(shared, files.ListDirectory(b"link", b"", 10)) == "ENOTDIR"
    assert fails(shared, files.CreateFile(b"link/new", True)) == "ENOTDIR"


def test_directory_swapped_for_a_link_at_any_moment_does_not_lead_out(
    shared: SharedDirectory, outside: Path
) -> None:
    inside, link, away = (outside / "shared" / name for name in ("d", "link", "away"))
    inside.mkdir()
    (inside / "secret").write_text("public")
    link.symlink_to(outside)

    def read_while_swapped(moment: int) -> bytes:
        """Read the file by its name. Before the call of that number, of all that this takes, the link comes."""
        calls = count()

        def on_call(_frame: object, event: str, _function: object) -> None:
            if event in ("call", "c_call") and next(calls) == moment:
                inside.rename(away)
                link.rename(inside)

        sys.setprofile(on_call)
        try:
            return read(shared, look_up(shared, b"d/secret").handle)
        except OSError as error:
            return errno.errorcode[error.errno or 0].encode()
        finally:
            sys.setprofile(None)
            shared.rest()  # the next read opens the file again

    seen = []
    while away.exists() or not seen:  # until it ends before the link would come
        if seen:
            inside.rename(link)
            away.rename(inside)
        seen.append(read_while_swapped(len(seen)))
    assert len(seen) > 20 and set(seen) == {b"ENOTDIR", b"ESTALE", b"public"}


def test_reused_number_is_a_stale_handle(shared: SharedDirectory, outside: Path) -> None:
    path = outside / "shared/f"
    path.write_text("old")
    old = look_up(shared, b"f").handle
    path.unlink()
    path.write_text("new")
    assert fails(shared, files.ReadFile(old, 0, 10)) == "ESTALE"
    assert fails(shared, files.WriteFile(old, 0, b"x")) == "ESTALE"
    assert fails(shared, files.RemoveName(b"f", False, old)) == "ESTALE"
    assert fails(shared, files.GetAttributes(old)) == "ESTALE"


def test_handle_outlives_the_server_and_not_a_change_of_directory(
    shared: SharedDirectory, outside: Path
) -> None:
    (outside / "shared/f").write_text("old")
    handle = look_up(shared, b"f").handle
    again = SharedDirectory(outside / "shared", writable=False)
    other = SharedDirectory(outside, writable=False)
    assert read(again, handle) == b"old"
    assert fails(other, files.ReadFile(handle, 0, 10)) == "ESTALE"
    again.close()
    other.close()


def test_open_file_is_found_after_it_was_renamed(shared: SharedDirectory, outside: Path) -> None:
    (outside / "shared/f").write_text("old")
    handle = look_up(shared, b"f").handle
    shared.perform(files.RenameFile(b"f", b"g", handle))
    shared.rest()
    assert read(shared, handle) == b"old"
    shared.perform(files.RenameFile(b"f", b"g", handle))  # repeated after a restart: it is done already


def test_read_only_unless_writable(outside: Path) -> None:
    directory = SharedDirectory(outside / "shared", writable=False)
    (outside / "shared/f").write_text("old")
    handle = look_up(directory, b"f").handle
    for operation in (
        files.MakeDirectory(b"d"),
        files.WriteFile(handle, 0, b"x"),
        files.ResizeFile(handle, 0),
    ):
        assert fails(directory, operation) == "EROFS"
    directory.close()


@pytest.mark.parametrize(
    ("operation", "error"),
    [
        (files.Lookup(b"x" * 256), "ENAMETOOLONG"),
        (files.Lookup(b"a\0b"), "EINVAL"),
        (files.MakeDirectory(b""), "EBUSY"),
        (files.MakeDirectory(b"d"), "EEXIST"),
        (files.CreateFile(b"f", True), "EEXIST"),
        (files.RemoveName(b"d", True), "ENOTEMPTY"),
        (files.RemoveName(b"f", True), "ENOTDIR"),
        (files.Lookup(b"f/g"), "ENOTDIR"),
        (files.CreateNumber(), "ENOTSUP"),
    ],
)
def test_errors_are_those_of_unix(
    shared: SharedDirectory, outside: Path, operation: files.FileOperation, error: str
) -> None:
    (outside / "shared/d/e").mkdir(parents=True)
    (outside / "shared/f").touch()
    assert fails(shared, operation) == error


def test_pipe_does_not_block(shared: SharedDirectory, outside: Path) -> None:
    os.mkfifo(outside / "shared/pipe")
    found = look_up(shared, b"pipe")
    assert found.kind is FileKind.OTHER
    assert fails(shared, files.ReadFile(found.handle, 0, 10)) == "ENOTSUP"


def test_listing_comes_in_pages_sorted_by_name(shared: SharedDirectory, outside: Path) -> None:
    names = sorted([b"a%04d" % n for n in range(50)] + ["ä".encode(), b"\xff\xfe"])
    for name in names:
        (outside / "shared" / os.fsdecode(name)).touch()
    found, after, more = [], b"", True
    while more:
        page = shared.perform(files.ListDirectory(b"", after, 7))
        assert isinstance(page, Listing) and len(page.entries) <= 7
        found += [entry.name for entry in page.entries]
        after, more = found[-1], page.more
    assert found == names


def test_write_at_the_end_only_if_that_is_the_end(shared: SharedDirectory) -> None:
    handle = shared.perform(files.CreateFile(b"log", True)).handle  # type: ignore[union-attr]
    shared.perform(files.WriteFile(handle, 0, b"one", at_end=True))
    assert fails(shared, files.WriteFile(handle, 0, b"two", at_end=True)) == "EAGAIN"
    assert read(shared, handle) == b"one"


@pytest.mark.slow
def test_several_threads_append_and_nothing_is_lost(shared: SharedDirectory) -> None:
    handle = shared.perform(files.CreateFile(b"log", True)).handle  # type: ignore[union-attr]

    def append(name: bytes) -> None:
        while written[name] < 500:
            size = shared.perform(files.GetAttributes(handle)).size  # type: ignore[union-attr]
            with suppress(BlockingIOError):  # another was faster
                shared.perform(files.WriteFile(handle, size, name, at_end=True))
                written[name] += 1

    written: Counter[bytes] = Counter()
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(append, (b"a", b"b", b"c", b"d")))
    assert Counter(read(shared, handle, 0, FILE_PIECE_BYTES)) == dict.fromkeys(b"abcd", 500)


def test_sparse_file_of_ten_gigabytes(shared: SharedDirectory, outside: Path) -> None:
    handle = shared.perform(files.CreateFile(b"big", True)).handle  # type: ignore[union-attr]
    shared.perform(files.WriteFile(handle, 10 << 30, b"end"))
    assert read(shared, handle, (10 << 30) - 1) == b"\0end"
    assert stat.S_ISREG(os.stat(outside / "shared/big").st_mode)
    assert os.stat(outside / "shared/big").st_blocks < 100


def test_removed_file_does_not_keep_its_space(shared: SharedDirectory, outside: Path) -> None:
    (outside / "shared/f").write_text("old")
    handle = look_up(shared, b"f").handle
    read(shared, handle)
    shared.perform(files.RemoveName(b"f", False, handle))
    assert fails(shared, files.ReadFile(handle, 0, 10)) == "ESTALE"


def test_replaced_file_does_not_keep_its_space(shared: SharedDirectory, outside: Path) -> None:
    for name in "new", "old":
        (outside / "shared" / name).write_text(name)
    new, old = (look_up(shared, name).handle for name in (b"new", b"old"))
    assert read(shared, old) == b"old"
    shared.perform(files.RenameFile(b"new", b"old", new))
    assert fails(shared, files.ReadFile(old, 0, 10)) == "ESTALE"


def test_file_that_is_removed_while_it_is_read_does_not_keep_its_space(outside: Path) -> None:
    opened, key = OpenFiles(4), (1, 1, False)
    fd = os.open(outside / "secret", os.O_RDONLY)
    (outside / "secret").unlink()
    opened.put_back(key, fd)
    assert opened.take(key) is None
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(fd)


def test_reused_number_does_not_inherit_the_name_of_a_renamed_file(shared: SharedDirectory) -> None:
    for _ in range(3):
        handle = shared.perform(files.CreateFile(b"new", True)).handle  # type: ignore[union-attr]
        shared.perform(files.WriteFile(handle, 0, b"data"))
        shared.perform(files.RenameFile(b"new", b"f", handle))
        shared.perform(files.RemoveName(b"f", False, handle))
