"""Connects the WebSockets of tabs, in the event loop, with `TabRuns`, in the search's thread."""

import asyncio
from collections.abc import Mapping
from functools import partial

import msgspec

from zlb.browsers.credit import CreditBook
from zlb.browsers.offered_job import OfferedJob
from zlb.browsers.sessions import ResultHeader, SearchLender, VolunteerSession
from zlb.browsers.tab_runs import Tab, TabRuns
from zlb.core.ids import RunId
from zlb.drivers.async_waits import in_daemon_thread


class SessionLine:
    """A session for another thread; implements `TabLine`."""

    def __init__(self, session: VolunteerSession) -> None:
        self._session = session
        self._loop = asyncio.get_running_loop()

    def send_run(self, run_id: RunId, fields: Mapping[str, object]) -> None:
        self._loop.call_soon_threadsafe(partial(self._session.send, "run", run=run_id, **fields))

    def end(self, reason: str, retry: bool = False) -> None:
        self._loop.call_soon_threadsafe(self._session.end, reason, retry)


class Tabs(SearchLender):
    """The tabs of the search `job_id`. If it `is_relayed`, only a relay has its link, and says where each tab is."""

    def __init__(self, runs: TabRuns, job_id: str, job: OfferedJob, is_relayed: bool = False) -> None:
        self._runs = runs
        self._job_id = job_id
        self._job = job
        self._is_relayed = is_relayed
        self._tabs: dict[VolunteerSession, Tab] = {}
        self._compiling = asyncio.Lock()

    async def follow(self, book: CreditBook) -> OfferedJob:
        book.record_jobs({self._job_id: self._runs.credit})
        return msgspec.structs.replace(self._job, obstacle=self._runs.obstacle)

    async def get_program(self, name: str) -> bytes | None:
        async with self._compiling:
            return await in_daemon_thread(partial(self._runs.desk.get_program, name))

    def join(self, session: VolunteerSession) -> None:
        host = session.start.host if self._is_relayed else session.host
        tab = self._tabs[session] = Tab(session.visitor, session.start.cores, SessionLine(session), host)
        self._runs.post(partial(self._runs.join, tab))

    def receive(self, session: VolunteerSession, header: ResultHeader, text: str) -> None:
        tab = self._tabs[session]
        if header.run in tab.slices:  # a flood of others must not reach the search's thread
            self._runs.post(partial(self._runs.receive, tab, header.run, header.busy_ms, text))

    def leave(self, session: VolunteerSession) -> None:
        self._runs.post(partial(self._runs.leave, self._tabs.pop(session)))
