"""When a changed file counts as complete. The clock is simulated; the files are real."""

import os
import sys
from pathlib import Path

import pytest

from zlb.core.limits import MS, SECOND
from zlb.feeds import watched_file
from zlb.feeds.watched_file import WatchedFile

needs_leases = pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells of writers")


class Watcher:
    def __init__(self, path: Path) -> None:
        self.path, self.file, self.now = path, WatchedFile(path), 0

    def watch(self, seconds: float) -> list[bytes]:
        found = []
        for _ in range(round(seconds * 10)):
            self.now += 100 * MS
            found.append(self.file.look(self.now, self.path.stat().st_mtime_ns + SECOND))
        return [content for content, _ in filter(None, found)]


@pytest.fixture(params=["this system", "without leases"])
def watcher(request, tmp_path: Path, monkeypatch) -> Watcher:
    if request.param == "without leases":
        monkeypatch.setattr(watched_file, "is_open_for_writing", lambda _: None)
    (tmp_path / "conf").write_bytes(b"first")
    made = Watcher(tmp_path / "conf")
    assert made.watch(0.1) == [b"first"]
    return made


def test_only_the_end_of_several_writes_is_read(watcher: Watcher) -> None:
    watcher.path.write_bytes(b"")
    assert watcher.watch(2) == []
    for content in (b"a", b"ab", b"abc"):
        watcher.path.write_bytes(content)
        assert watcher.watch(0.3) == []
    assert watcher.watch(20) == [b"abc"]


def test_a_file_that_stays_empty_is_read(watcher: Watcher) -> None:
    watcher.path.write_bytes(b"")
    assert watcher.watch(11) == [b""]


def test_a_file_that_never_rests_is_read(watcher: Watcher) -> None:
    found = []
    for size in range(1, 120):
        watcher.path.write_bytes(b"x" * size)
        found += watcher.watch(0.1)
    assert found


@needs_leases
@pytest.mark.parametrize("watcher", ["this system"], indirect=True)
def test_a_slow_writer_is_waited_for(watcher: Watcher) -> None:
    with watcher.path.open("wb", buffering=0) as file:
        assert watcher.watch(30) == [] and watcher.file.is_overdue(watcher.now)
        file.write(b"half")
        assert watcher.watch(9) == []
        file.write(b" and half")
    assert watcher.watch(1) == [b"half and half"] and not watcher.file.is_overdue(watcher.now)


@needs_leases
@pytest.mark.parametrize("watcher", ["this system"], indirect=True)
def test_a_file_that_is_renamed_into_place_is_read_at_once(watcher: Watcher) -> None:
    backup = watcher.path.with_name("backup")
    backup.write_bytes(b"older")
    os.utime(backup, (1, 1))
    backup.replace(watcher.path)
    assert watcher.watch(0.1) == [b"older"]
