"""Small integers for open files, as the text has them: the table is the client's, and the server knows none of it."""

import errno
import os
from collections.abc import Iterator

import pytest

from zlb.files.posix import ProcessFiles

pytestmark = pytest.mark.slow


@pytest.fixture
def process(files_address: str) -> Iterator[ProcessFiles]:
    with ProcessFiles(files_address) as opened:
        yield opened


def test_reads_and_writes_go_on_where_the_last_one_ended(process: ProcessFiles) -> None:
    writer = process.open("text", os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
    assert [process.write(writer, part) for part in (b"one ", b"two ")] == [4, 4]
    process.close(writer)
    first, second = process.open("text"), process.open("text")
    assert (first, second) == (0, 1)
    assert process.read(first, 3) == b"one"
    assert process.read(first, 9) == b" two "
    assert process.read(second, 3) == b"one"
    process.close(first)
    process.lseek(second, -4, os.SEEK_END)
    assert process.read(second, 3) == b"two"
    assert process.open("text", os.O_RDWR) == 0  # the lowest that is free
    assert process.write(0, b"ONE") == 3
    assert process.read(0, 9) == b" two "


def test_33rd_open_fails_as_unix_does(process: ProcessFiles) -> None:
    process.open("f", os.O_WRONLY | os.O_CREAT)
    assert [process.open("f") for _ in range(31)] == list(range(1, 32))
    with pytest.raises(OSError) as caught:
        process.open("f")
    assert caught.value.errno == errno.EMFILE
    process.close(7)
    assert process.open("f") == 7


def test_errors_are_those_of_unix(process: ProcessFiles) -> None:
    handle = process.open("f", os.O_WRONLY | os.O_CREAT)
    for number, fails in (
        (errno.EBADF, lambda: process.read(handle, 1)),
        (errno.EBADF, lambda: process.read(5, 1)),
        (errno.EBADF, lambda: process.close(-1)),
        (errno.EBADF, lambda: process.write(process.open("f"), b"")),
        (errno.ENOENT, lambda: process.open("nowhere")),
        (errno.EEXIST, lambda: process.open("f", os.O_WRONLY | os.O_CREAT | os.O_EXCL)),
        (errno.EISDIR, lambda: process.open("/")),
    ):
        with pytest.raises(OSError) as caught:
            fails()
        assert caught.value.errno == number
