"""A program's connection to a real peer: what it logs, and what happens when its thread ends."""

import threading
import time

import pytest

import zlb
from tests.support.waiting import wait_until
from zlb.calls.runners import peer_connection
from zlb.calls.runners.peer_answers import PeerAnswers
from zlb.core.effects import Emit
from zlb.core.events import Notice
from zlb.core.grid_errors import JobFailed
from zlb.nodes.call_submitter import IDLE_VOLUNTEER

DEADLINE_S = 60


@pytest.fixture
def connections(monkeypatch):
    """The connections that the test's grids have opened."""
    opened = []
    open_connection = peer_connection.PeerConnection.open

    def note(connection, work):
        opened.append(connection)
        open_connection(connection, work)

    monkeypatch.setattr(peer_connection.PeerConnection, "open", note)
    return opened


@pytest.mark.slow
def test_a_crash_of_the_thread_ends_sent_and_waiting_calls(start_peer, connections, monkeypatch):
    def crash(now):
        raise MemoryError

    crashes = []
    monkeypatch.setattr(threading, "excepthook", lambda raised: crashes.append(raised.exc_type))
    why = r"the connection to the grid has failed: MemoryError\(\)"
    with zlb.Grid(start_peer("--slots", "1").endpoint) as grid:
        sent, waiting = (grid.options(retries=0).submit(time.sleep, DEADLINE_S) for _ in range(2))
        wait_until(sent.running)
        connections[0].call(crash)
        with pytest.raises(zlb.WorkerLost, match=why):
            sent.result(DEADLINE_S)
        with pytest.raises(JobFailed, match=f"was not run: {why}"):
            waiting.result(DEADLINE_S)
    wait_until(lambda: crashes == [MemoryError])


@pytest.mark.slow
def test_a_notice_of_the_node_reaches_the_programs_log(start_peer, connections, caplog):
    with zlb.Grid(start_peer().endpoint) as grid:
        grid.submit(int).result(DEADLINE_S)
        connections[0].call(lambda now: [Emit(Notice("100% of the links are down"))])
        wait_until(lambda: "100% of the links are down" in caplog.messages)


@pytest.mark.slow
def test_no_answer_is_expected_once_the_only_peer_has_accepted(start_peer, connections):
    with zlb.Grid(start_peer("--slots", "1").endpoint) as grid:
        assert grid.count_slots() == 1
        wait_until(lambda: not connections[0]._expects_answers())


@pytest.mark.slow
def test_the_watchdog_stays_only_for_a_peer_that_has_missed_the_goodbye(start_peer, connections, monkeypatch):
    stays = []
    monkeypatch.setattr(peer_connection, "start_watchdog", lambda *_: stays.append)
    peer = start_peer()
    with zlb.Grid(peer.endpoint) as grid:
        grid.submit(int).result(DEADLINE_S)
    with zlb.Grid(peer.endpoint) as grid:
        grid.submit(int).result(DEADLINE_S)
        scheduler = connections[1].node.calls
        connections[1].call(lambda now: scheduler.on_silent(now, peer.node) or [])
        wait_until(scheduler.peers.list_silent)
    wait_until(lambda: len(stays) == 2)
    assert stays == [False, True]


@pytest.mark.parametrize("is_quiet", [False, True])
def test_one_refusal_of_each_kind_is_shown_once_a_peer_has_accepted(caplog, is_quiet):
    answers = PeerAnswers(lambda: False, is_quiet)
    answers.on_refused("a", "it is full")
    answers.on_refused("b", IDLE_VOLUNTEER)
    assert not caplog.messages
    answers.on_accepted("a", "tcp://a:1")
    answers.on_refused("c", "it is too old")
    answers.on_refused("d", "it is too old")
    shown = [f"no functions run on b: {IDLE_VOLUNTEER}", "no functions run on c: it is too old"]
    assert caplog.messages == ([] if is_quiet else shown)
