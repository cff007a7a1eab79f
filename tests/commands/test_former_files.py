"""A discarded attempt costs a peer neither its former files nor what somebody else has written meanwhile."""

import os
from contextlib import contextmanager, suppress

import pytest

from zlb.commands.path_evidence import list_entries
from zlb.commands.worker import former_files


@pytest.fixture
def file(tmp_path):
    (file := tmp_path / "alpha.txt").write_text("former")
    file.chmod(0o640)
    os.utime(file, (1, 1))
    return file


@contextmanager
def discarded(file, value="in/alpha.csv"):
    with suppress(KeyboardInterrupt), former_files.recover_on_error(list_entries(str(file)), [value]):
        yield
        raise KeyboardInterrupt


def read_kept(file):
    return [path.read_text() for path in file.parent.glob(".zlb-kept-*")]


@pytest.mark.parametrize("memory", [0, 100])
@pytest.mark.parametrize("new", [[], ["new"]])
def test_an_items_file_is_put_back_each_time(memory, new, file, monkeypatch):
    monkeypatch.setattr(former_files, "FORMER_FILES_BYTES_MAX", memory)
    for _ in range(2):
        with discarded(file), discarded(file.parent):
            file.unlink()
            for text in new:
                file.write_text(text)
    assert (file.read_text(), file.stat().st_mtime, file.stat().st_mode & 0o777) == ("former", 1, 0o640)
    assert read_kept(file) == new * 2


def test_a_file_that_all_items_name_may_have_been_edited_by_its_owner(file, capsys):
    with discarded(file, "beta"):
        file.write_text("new")
    assert (file.read_text(), read_kept(file)) == ("new", ["former"])
    assert str(file) in capsys.readouterr().err
    assert len(list_entries(str(file.parent))) == 3  # it is no equal replica any more


def test_a_file_is_not_taken_from_a_writer(file):
    with file.open("r+b", 0) as writer, discarded(file):
        writer.write(b"much newer")
    assert (file.read_text(), read_kept(file)) == ("much newer", ["former"])


def test_an_appended_line_stays(file):
    with discarded(file):
        file.write_text("former, and more")
    assert (file.read_text(), read_kept(file)) == ("former, and more", [])


def test_a_large_file_that_is_overwritten_in_place_is_named(file, monkeypatch, capsys):
    monkeypatch.setattr(former_files, "FORMER_FILES_BYTES_MAX", 0)
    with discarded(file):
        file.write_text("new")
    assert "too large to keep" in capsys.readouterr().err and not read_kept(file)


@pytest.mark.parametrize("value", ["alpha", "beta"])
def test_a_harmless_change_does_not_end_the_protection(value, file):
    for text in ("former, and more", "new"):
        with discarded(file, value):
            file.write_text(text)
    assert {file.read_text(), *read_kept(file)} == {"former, and more", "new"}


@pytest.mark.parametrize("value", ["alpha/a.csv", "test", "alp", ""])
def test_a_word_in_common_does_not_make_a_file_the_items_own(value, file):
    with discarded(file, value):
        file.write_text("new")
    assert file.read_text() == "new"


@pytest.mark.parametrize("limit", ["FORMER_FILES_BYTES_MAX", "COMPARED_ENTRIES_MAX"])
def test_only_a_small_and_complete_listing_can_be_recovered(limit, file, monkeypatch):
    entries = list_entries(str(file))
    assert former_files.can_recover(entries)
    monkeypatch.setattr(former_files, limit, 1)
    assert not former_files.can_recover(entries)


def test_a_file_that_all_items_overwrite_is_kept_once(file):
    for value in ("beta", "gamma"):
        with discarded(file, value):
            file.write_text(value)
    assert read_kept(file) == ["former"]
