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


@pytest.mark.parametrize("watcher", ["without leases"], indirect=True)
def test_a_new_file_whose_writer_cannot_be_seen_has_to_rest_first(watcher: Watcher) -> None:
    watcher.path.rename(watcher.path.with_name("backup"))
    watcher.path.write_bytes(b"half")
    assert watcher.watch(0.3) == []
    assert watcher.watch(1) == [b"half"]


def test_the_writers_of_a_file_at_rest_are_not_disturbed(watcher: Watcher, monkeypatch) -> None:
    asked = []
    monkeypatch.setattr(watched_file, "is_open_for_writing", asked.append)
    assert watcher.watch(1) == [] and not asked


with_leases = pytest.mark.parametrize("watcher", ["this system"], indirect=True)


def rewrite(file, content: bytes) -> None:
    file.seek(0)
    file.truncate()
    file.write(content)


@pytest.mark.parametrize(("period_s", "wanted"), [(1, 19), (0.3, 10), (0.1, 100)])
def test_a_sensor_that_keeps_its_file_open_is_followed(
    watcher: Watcher, period_s: float, wanted: int
) -> None:
    written, found = [], []
    with watcher.path.open("r+b", buffering=0) as file:
        for number in range(round(21 / period_s)):
            written.append(b"%06d\n" % number)
            rewrite(file, written[-1])
            found += watcher.watch(period_s)
    assert found[-wanted:] == written[-wanted:]


@pytest.mark.parametrize("pause_s", [0.1, 0.7])
def test_a_sensor_that_writes_in_pieces_is_not_caught_halfway(watcher: Watcher, pause_s: float) -> None:
    found = []
    with watcher.path.open("r+b", buffering=0) as file:
        rewrite(file, b"00 whole")
        watcher.watch(1)
        rewrite(file, b"01 whole")
        watcher.watch(1)
        for number in range(2, 80):
            rewrite(file, b"%02d" % number)
            found += watcher.watch(0.1)
            file.write(b" whole")
            found += watcher.watch(pause_s)
    assert len(found) > 20 and all(value.endswith(b"whole") for value in found[1:])


def test_a_log_that_stays_open_is_followed(watcher: Watcher) -> None:
    found = []
    with watcher.path.open("ab", buffering=0) as file:
        for _ in range(20):
            file.write(b"line\n")
            found += watcher.watch(1)
    assert found[-9:] == [b"first" + b"line\n" * count for count in range(12, 21)]


@needs_leases
@with_leases
@pytest.mark.parametrize("reopens", [False, True])
def test_a_generator_is_waited_for_as_long_as_it_writes_also_after_a_sensor(
    watcher: Watcher, reopens: bool
) -> None:
    with watcher.path.open("r+b", buffering=0) as file:
        for value in (b"1", b"2", b"3"):
            rewrite(file, value)
            watcher.watch(1)
    watcher.watch(1)
    if reopens:
        watcher.path.write_bytes(b"x")
        assert watcher.watch(0.1) == []
    with watcher.path.open("ab" if reopens else "wb", buffering=0) as file:
        for _ in range(40 - reopens):
            file.write(b"x")
            assert watcher.watch(1) == []
        assert watcher.file.is_overdue(watcher.now)
    assert watcher.watch(1) == [b"x" * 40]


@needs_leases
@with_leases
@pytest.mark.parametrize("beginning", [b"%03d", b"same%.0a"])
def test_a_generator_in_a_loop_is_not_taken_for_a_sensor(watcher: Watcher, beginning: bytes) -> None:
    for number in range(20):
        with watcher.path.open("wb", buffering=0) as file:
            file.write(beginning % number)
            assert watcher.watch(1.5) == []
            file.write(b" whole")
    assert watcher.file.is_overdue(watcher.now)
    assert watcher.watch(1) == [beginning % 19 + b" whole"]


def test_a_change_that_keeps_size_and_time_is_read_with_a_newer_time(watcher: Watcher) -> None:
    modified_ns = watcher.path.stat().st_mtime_ns
    watcher.path.write_bytes(b"other")
    os.utime(watcher.path, ns=(modified_ns, modified_ns))
    assert watcher.file.look(SECOND, modified_ns + SECOND) is None
    assert watcher.file.look(2 * SECOND, modified_ns + 2 * SECOND) == (b"other", modified_ns + 2 * SECOND)


@pytest.mark.skipif(
    not os.path.exists("/proc/self/io"), reason="not applicable: the kernel does not count I/O"
)
def test_a_file_under_proc_is_read_at_each_change() -> None:
    file = WatchedFile(Path("/proc/self/io"))  # it counts the bytes that we have read
    found = [file.look(now, now) for now in range(3)]
    assert [time for _, time in found] == [0, 1, 2]
    assert len({content for content, _ in found}) == 3
