"""Which lender a tab works for. The lenders and the WebSockets are fakes, so each step is complete when it returns."""

import asyncio
import json
from types import SimpleNamespace

import pytest
from aiohttp import WSMessage, WSMsgType

from zlb.browsers import dispatcher
from zlb.browsers.credit import CreditBook
from zlb.browsers.dispatcher import COPIED, LINK_ENDED, Dispatcher
from zlb.browsers.offer import Offer, OfferedWork
from zlb.browsers.offered_job import OfferedJob
from zlb.browsers.sessions import Lender, name_browser
from zlb.protocols.tracker.job_state import State

LOOP_TURNS = 20
"""More than any message takes through the dispatcher's tasks."""


class FakeLender(Lender):
    def __init__(self):
        self.sessions, self.results = {}, []

    def join(self, session):
        assert session.visitor not in self.sessions
        self.sessions[session.visitor] = session

    def receive(self, session, header, text):
        self.results.append(header.run)

    def leave(self, session):
        assert self.sessions.pop(session.visitor) is session

    async def get_program(self, name):
        return None


class FakeSocket:
    def __init__(self, start):
        self.start, self.heard, self._said = start, {}, asyncio.Queue()
        self.say(**start)

    def say(self, **fields):
        self._said.put_nowait(WSMessage(WSMsgType.TEXT, json.dumps(fields), None))

    async def receive(self):
        return await self._said.get()

    async def send_frame(self, body, kind):
        fields = json.loads(body)
        self.heard[fields["type"]] = fields

    def __aiter__(self):
        return self

    __anext__ = receive


class Hall:
    """A dispatcher, three lenders, and tabs that move on when they are told to."""

    def __init__(self, runner):
        self.book, self.is_admitted = CreditBook(), True
        self.dispatcher = Dispatcher(self.book)
        self.lobby, self.first, self.second = FakeLender(), FakeLender(), FakeLender()
        self.moves = 0
        self._runner, self._tabs, self._tasks = runner, [], []

    def connect(self, secret, **consent):
        tab = FakeSocket({"secret": secret[0] * 16, "cores": 1, "own_code": True} | consent)
        self._tabs.append(tab)
        serving = self.dispatcher.serve(SimpleNamespace(remote="", socket=tab), lambda: self.is_admitted)
        self._tasks.append(self._runner.get_loop().create_task(serving))
        self.settle()
        return tab

    def settle(self):
        for _ in range(LOOP_TURNS):
            self._runner.run(asyncio.sleep(0))
        assert not any(task.done() and task.exception() for task in self._tasks)

    def offer(self, *works, **fields):
        """Return the number of tabs in the lobby and at the two other lenders."""
        self.dispatcher.update(Offer(works, lobby=self.lobby, **fields))
        self.settle()
        for tab in [tab for tab in self._tabs if tab.heard.get("end", {}).get("reason") == ""]:
            self._tabs.remove(tab)
            self.moves += 1
            self.connect(**tab.start)
        return [len(lender.sessions) for lender in (self.lobby, self.first, self.second)]


@pytest.fixture
def hall(monkeypatch):
    async def open_websocket(request, size_max):
        return request.socket

    monkeypatch.setattr(dispatcher, "open_websocket", open_websocket)
    with asyncio.Runner() as runner:
        yield Hall(runner)


def work(lender, state="running", **fields):
    return OfferedWork(OfferedJob("job", "kernel", state=State(state), **fields), lender)


@pytest.mark.parametrize(
    "idle", [{"state": "paused"}, {"state": "stopped"}, {"state": "ended"}, {"obstacle": "sin"}]
)
def test_a_tab_leaves_a_search_without_slices_and_returns_when_it_has_some(hall, idle):
    hall.connect("a")
    assert hall.offer(work(hall.first), work(hall.second, **idle)) == [0, 1, 0]
    assert hall.offer(work(hall.first, **idle), work(hall.second, **idle)) == [0, 1, 0]
    assert hall.offer(work(hall.first, **idle), work(hall.second)) == [0, 0, 1]
    assert hall.offer(work(hall.first), work(hall.second, **idle)) == [0, 1, 0]


def test_a_search_that_waits_gets_tabs_unless_another_runs(hall):
    hall.connect("a")
    assert hall.offer(work(hall.first, "waiting"), work(None)) == [0, 1, 0]
    assert hall.offer(work(hall.first, "waiting"), work(hall.second)) == [0, 0, 1]


def test_a_tab_returns_to_the_lobby_when_its_search_is_withdrawn(hall):
    hall.connect("a")
    assert hall.offer(work(hall.first)) == [0, 1, 0]
    assert hall.offer() == [1, 0, 0]


def test_tabs_are_shared_evenly_and_then_stay(hall):
    hall.offer(work(hall.first))
    for secret in "abcde":
        hall.connect(secret)
    for _ in range(3):
        assert hall.offer(work(hall.first), work(hall.second)) == [0, 3, 2]
    assert hall.moves == 2


def test_a_tab_computes_only_what_its_page_has_announced(hall):
    tab = hall.connect("a", own_code=False)
    kernel = work(hall.second, own_code=True)
    assert hall.offer(work(hall.first), kernel) == [0, 1, 0]
    assert hall.offer(work(hall.first, "ended"), kernel) == [0, 0, 0]
    assert "a program of their own" in tab.heard["end"]["reason"] and not tab.heard["end"]["retry"]
    hall.offer()
    unaware, miner = hall.connect("b"), hall.connect("c", mining=True)
    assert hall.offer(mining=True) == [1, 0, 0]
    assert "mining" in unaware.heard["end"]["reason"] and "end" not in miner.heard


def test_a_second_tab_of_a_browser_takes_over_with_its_credit(hall):
    hall.book.record_jobs({"j": {name_browser("a" * 16): 7}})
    hall.offer(work(hall.first))
    first, second = hall.connect("a"), hall.connect("a")
    assert first.heard["end"] == {
        "type": "end",
        "reason": COPIED,
        "retry": False,
        "is_over": True,
        "may_repeat": False,
    }
    second.say(run=5, busy_ms=1)
    assert hall.offer(work(hall.first)) == [0, 1, 0]
    assert hall.first.results == [5] and second.heard["credit"]["integers"] == 7


def test_a_connection_cannot_start_after_its_link_was_replaced(hall):
    hall.offer(work(hall.first))
    hall.is_admitted = False
    assert hall.connect("a").heard["end"]["reason"] == LINK_ENDED and not hall.first.sessions
