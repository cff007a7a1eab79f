"""A watch of directories may report a change too many, but never misses one."""

from pathlib import Path

from zlb.drivers.system.inotify import DirectoryWatch


def test_a_new_file_is_a_change_until_the_watch_is_restarted(tmp_path: Path) -> None:
    watch = DirectoryWatch()
    watch.restart([str(tmp_path)])
    (tmp_path / "first").touch()
    assert watch.has_changed()
    (tmp_path / "second").touch()
    watch.restart([str(tmp_path)])
    assert not watch.has_changed()


def test_a_directory_that_cannot_be_watched_always_counts_as_changed(tmp_path: Path) -> None:
    watch = DirectoryWatch()
    watch.restart([str(tmp_path / "missing")])
    assert watch.has_changed()
