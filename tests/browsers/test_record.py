"""What a lending server keeps across restarts."""

import asyncio
import json
import stat
import sys
import time

import pytest

from zlb.browsers.credit import SILENT_JOBS_MAX, CreditBook
from zlb.browsers.record import LendingRecord
from zlb.browsers.site import WebOptions
from zlb.core.errors import ZlbError
from zlb.core.formats import NewerFormat

OPTIONS = WebOptions(("::", 8700), lend_s=100)
ANN = "browser-aaaaaa.111"


@pytest.fixture
def restart(tmp_path):
    return lambda subject="grid", **changes: LendingRecord(OPTIONS._replace(**changes), tmp_path, subject)


def test_a_link_is_kept_for_its_address_and_subject(restart):
    link = restart().link
    others = restart("other"), restart(listen=("::", 8701)), restart(listen=("::1", 8700))
    assert restart(lend_s=5).link == link and link.token not in [other.link.token for other in others]


def test_a_random_port_stores_nothing(restart, tmp_path):
    asyncio.run(restart(listen=("::", 0)).renew())
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("end", [LendingRecord.revoke, LendingRecord.renew])
def test_a_link_that_was_ended_stays_so(restart, end):
    record = restart()
    token = record.link.token
    asyncio.run(end(record))
    after = restart(is_lifetime_chosen=True).link
    assert after.is_valid and after.token != token and (after == record.link) == (end is LendingRecord.renew)


def test_a_chosen_lifetime_counts_from_the_making_of_the_link(restart, monkeypatch):
    link = restart().link
    monkeypatch.setattr(time, "time", lambda: link.made_at + 50)
    longer = restart(lend_s=1000, is_lifetime_chosen=True).link
    assert (longer.token, longer.expires_at) == (link.token, link.made_at + 1000)
    assert restart(lend_s=10, is_lifetime_chosen=True).link.token != link.token


def test_choices_and_credit_are_stored_in_a_private_file(restart, tmp_path):
    record = restart()
    record.credit.record_jobs({"j": {ANN: 5}})
    asyncio.run(record.choose("j", False))
    assert (restart().choices, restart().credit.count(ANN)) == ({"j": False}, 5)
    (path,) = tmp_path.glob("lending/*")
    assert sys.platform == "win32" or stat.S_IMODE(path.stat().st_mode) == 0o600


def test_credit_is_saved_regularly(restart, monkeypatch):
    monkeypatch.setattr("zlb.browsers.record.SAVE_S", 0)
    record = restart()
    record.credit.record_jobs({"j": {ANN: 5}})
    asyncio.run(record.save_if_due())
    assert restart().credit.count(ANN) == 5


def test_a_newer_file_is_refused_and_a_damaged_one_replaced(restart, tmp_path, caplog):
    restart()
    (path,) = tmp_path.glob("lending/*")
    path.write_text(newer := json.dumps({"format": 2}))
    with pytest.raises(NewerFormat):
        restart()
    assert path.read_text() == newer
    path.write_text("{")
    assert restart().link == restart().link and "the lending link is a new one" in caplog.text


def test_a_revocation_that_cannot_be_stored_takes_effect_and_says_so(restart, tmp_path, caplog):
    (tmp_path / "lending").touch()
    record = restart()
    assert record.link.is_valid and "last only until this server stops" in caplog.text
    with pytest.raises(ZlbError, match="cannot write"):
        asyncio.run(record.revoke())
    assert not record.link.is_valid


def test_a_total_counts_each_figure_once_under_either_name():
    book = CreditBook()
    for _ in range(2):
        book.record_cluster("c", {ANN: 1, "browser-aaaaaa.fingerprint.111": 10, "p-1": 5})
        book.record_jobs({"j": {ANN: 100}})
    assert (book.count(ANN), book.count("p-1")) == (111, 0)
    book.record_jobs({"j": {ANN: 0}})
    assert book.count(ANN) == 11, "a cheat loses its credit"


def test_a_cluster_that_continues_another_does_not_double_its_credit():
    book = CreditBook()
    book.record_cluster("other", {ANN: 100})
    book.record_cluster("first", {ANN: 10})
    book.record_cluster("first.second.third", {ANN: 11})
    book.record_cluster("first.second.third", {ANN: 12})
    assert book.count(ANN) == 112


def test_old_searches_are_added_up_but_reported_ones_are_not():
    book, count = CreditBook(), 3 * SILENT_JOBS_MAX
    lasting = {f"long {n}": {ANN: 1000} for n in range(count)}
    for n in range(count):
        book.record_jobs(lasting | {f"short {n}": {ANN: 1}})
    book.record_jobs(lasting | {f"short {count - 2}": {ANN: 1}})
    assert book.count(ANN) == 1001 * count and len(book.jobs) == count + SILENT_JOBS_MAX + 1
