"""Browsers in a detached search, and the failures of `failure_table.LENDING_TABLE`, with simulated tabs."""

import signal
from contextlib import closing, suppress

import psutil
import pytest

from tests.modes.kernels.failure_table import ITSELF, LENDING_TABLE, RECONNECTS, TOLD
from tests.support import held_searches
from tests.support.held_searches import list_runners
from tests.support.lent_searches import ENDLESS, PLANTED, STEP, list_planted
from tests.support.node_tab import NODE
from tests.support.ports import free_ports
from tests.support.processes import read_hint
from tests.support.simulated_tabs import PatientVisit, SharedWorker, SimulatedTab, Visit, skip_all
from tests.support.waiting import wait_until
from tests.support.web import WebServer

pytestmark = [pytest.mark.slow, pytest.mark.skipif(NODE is None, reason="node is not installed")]
hub, tracker, detach = held_searches.hub, held_searches.tracker, held_searches.detach
RARE = 1000 * STEP
"""Trackers keep only so many hits."""
SEARCH = f"--range={ENDLESS.start}:{ENDLESS.stop}", "--all"
OLD_PAGE = {}


def has_compiler(process):
    return any("llvmlite" in mapped.path for mapped in process.memory_maps())


class Room:
    """A detached search, `zlb web` on its keeper, and one visitor."""

    def __init__(self, desk, spawn, job, worker, *options):
        self.desk, self.spawn, self.job, self.worker, self.options = desk, spawn, job, worker, options
        self.visits = []
        (self.port,) = free_ports(1)
        self.start_server()
        self.url = self.server.lend_url
        self.visit = self.open_tab()

    def start_server(self):
        options = "--lend", "--offer", self.job, *self.options
        self.server = WebServer(
            self.spawn, *options, listen=f"127.0.0.1:{self.port}", more=self.desk.environment
        )

    def open_tab(self, **fields):
        self.visits.append(Visit(SimulatedTab(self.url, self.worker, per_s=2e6, **fields)))
        return self.visits[-1]

    def earn(self):
        """Wait for credit for new slices, and reconnect meanwhile like the page. Two slices may be older."""

        def has_more(read, than):
            if not self.visit.is_alive():
                assert self.visit.tab.farewell is None or self.visit.tab.farewell["retry"]
                self.visit = self.open_tab(secret=self.visit.tab.secret)
            return read() > than

        def count_answers():
            return sum(
                visit.tab.answered for visit in self.visits if visit.tab.secret == self.visit.tab.secret
            )

        answers = count_answers()
        wait_until(lambda: has_more(count_answers, answers + 5))
        credit = self.visit.tab.credit
        wait_until(lambda: has_more(lambda: self.visit.tab.credit, credit))

    def list_workers(self):
        (runner,) = list_runners(self.desk.state_dir)
        return [
            one for one in runner.children(recursive=True) if "worker/start.py" in " ".join(one.cmdline())
        ]

    def strike(self, part, fate):
        """Return the visit that is struck."""
        visit = self.visit
        times = 3 if fate == "killed repeatedly" else 1
        match part, fate:
            case "tab", "killed" | "killed repeatedly" | "disk lost":
                for _ in range(times):
                    other = self.open_tab()
                    wait_until(lambda other=other: other.tab.busy_s)
                    other.leave()
            case "tab", "hung":
                other = self.open_tab(tamper=lambda fields, result: None)
                wait_until(lambda: other.tab.busy_s)
            case "tab", "revoked":
                return self.open_tab(tamper=skip_all)
            case "tab", "older":
                return self.open_tab(greeting=OLD_PAGE)
            case "link", "killed":
                visit.leave()
            case "link", "revoked" | "older":
                if fate == "revoked":
                    self.server.call("/api/lending/revoke", {})
                self.url = self.server.call("/api/lending/renew", {})["lending"]["url"]
            case "server", "killed":
                self.server.process.end(signal.SIGTERM)
                self.start_server()
            case "server", "hung":
                self.server.process.popen.send_signal(signal.SIGSTOP)
                self.await_progress()
                self.server.process.popen.send_signal(signal.SIGCONT)
            case "runner", _:
                for _ in range(times):
                    wait_until(lambda: list_runners(self.desk.state_dir))
                    runners = list_runners(self.desk.state_dir)
                    runners[0].kill()
                    psutil.wait_procs(runners)
            case "keeper's worker", _:
                workers = [one for one in self.list_workers() if fate == "killed" or has_compiler(one)]
                assert workers
                for worker in workers:
                    with suppress(psutil.NoSuchProcess):
                        worker.send_signal(signal.SIGKILL if fate == "killed" else signal.SIGSTOP)
        return visit

    def await_progress(self):
        done = int(self.desk.status(self.job)["done"])
        wait_until(lambda: int(self.desk.status(self.job)["done"]) > done + 10**7)


@pytest.fixture
def room(desk, spawn, detach):
    answer = detach(PLANTED.replace(str(STEP), str(RARE)), *SEARCH, "--lend")
    job = answer.out.strip()
    assert f"web --lend --offer {job}" in answer.err and "can read the compiled kernel" in answer.err
    with closing(SharedWorker()) as worker:
        room = Room(desk, spawn, job, worker)
        yield room
        for visit in room.visits:
            visit.leave()


@pytest.mark.parametrize("part", LENDING_TABLE)
def test_the_search_and_its_visitors_outlast_each_failure(room, desk, part):
    room.earn()
    for fate, outcome in LENDING_TABLE[part].items():
        credit = room.visit.tab.credit
        struck = room.strike(part, fate)
        if outcome == ITSELF:
            room.earn()
            assert room.visit is struck, fate
            continue
        if outcome == TOLD:
            struck.join()
            assert struck.tab.farewell["reason"] and not struck.tab.farewell["retry"], fate
        else:
            struck.leave()  # unless it was told to reconnect, it waits in the server's lobby
            assert struck.tab.farewell is None or struck.tab.farewell["retry"], fate
        if outcome == RECONNECTS or struck is room.visit:
            room.visit = room.open_tab(secret=room.visit.tab.secret)
            room.earn()
            wait_until(lambda credit=credit: room.visit.tab.credit > credit)
    assert room.visit.tab.name in desk("credit").out
    desk("cancel", room.job)
    ended = desk("result", room.job, "--json", code=6)
    hits = {int(event["n"]) for event in ended.events if event["event"] == "hit"}
    wanted = {n for n in list_planted(ENDLESS, ended.done["remaining"]) if n % RARE == 7}
    assert hits >= wanted and {n % RARE for n in hits} <= {7}
    assert len([event for event in ended.events if event["event"] == "accused"]) == (part == "tab")
    assert "browsers did" in ended.err and read_hint(ended.err)[0][:2] == ["retry", room.job]


def test_a_tab_leaves_a_paused_search_for_one_that_runs(desk, spawn, detach):
    source = PLANTED.replace(str(STEP), str(RARE))
    first, second = (detach(source, *SEARCH, "--lend").out.strip() for _ in range(2))
    desk("pause", second)
    with closing(SharedWorker()) as worker:
        room = Room(desk, spawn, first, worker, "--offer", second)
        room.earn()
        desk("resume", second)
        desk("pause", first)
        wait_until(lambda: "browser-" in desk("credit", second).out)
        room.earn()
        staying = room.visit
        desk("pause", second)
        wait_until(lambda: {job["status"] for job in room.server.call("/api/jobs")} == {"paused"})
        desk("resume", second)
        room.earn()
        assert room.visit is staying, "it had nowhere better to go"
        room.visit.leave()


def test_a_ban_outlasts_the_holder_which_does_not_compile(desk, spawn, detach):
    job = detach(PLANTED.replace(str(STEP), str(RARE)), *SEARCH, "--lend").out.strip()
    with closing(SharedWorker()) as worker:
        room = Room(desk, spawn, job, worker)
        room.earn()
        cheat = room.strike("tab", "revoked")
        cheat.join()
        wait_until(lambda: "accused" in desk("result", job, "--json", code=4).out)
        assert "and all that browsers did a second time" in desk("status", job).out
        room.strike("runner", "killed").leave()
        room.earn()
        again = room.open_tab(secret=cheat.tab.secret)
        again.join()
        assert "banned" in again.tab.farewell["reason"] and not again.tab.busy_s
        (runner,) = list_runners(desk.state_dir)
        assert not has_compiler(runner)
        desk("cancel", job)
        wait_until(lambda: not list_runners(desk.state_dir))
        wait_until(lambda: room.server.read_offer()["jobs"][0]["state"] == "ended")
        room.visit.leave()
        assert room.server.read_offer(room.visit.tab.secret)["integers"] >= room.visit.tab.credit > 0


def test_a_tab_goes_on_by_itself_after_a_retry_and_a_new_server(room, desk):
    room.visit.leave()
    room.visits.append(visit := PatientVisit(SimulatedTab(room.url, room.worker, per_s=2e6)))
    wait_until(lambda: visit.tab.credit)
    desk("cancel", room.job)
    wait_until(lambda: not list_runners(desk.state_dir))
    room.strike("server", "killed")
    credit = room.server.wait_for("credit", name=visit.tab.name)["integers"]
    desk("retry", room.job)
    wait_until(lambda: visit.tab.credit > int(credit))
    desk("cancel", room.job)


def test_only_a_search_that_was_submitted_with_the_option_is_lent(desk, spawn, detach, capfd):
    job = detach(PLANTED.replace(str(STEP), str(RARE)), *SEARCH).out.strip()
    server = WebServer(spawn, "--lend", "--offer", job, more=desk.environment)
    wait_until(lambda: "without --lend" in str(server.read_offer()))
    assert f"cannot join {job}: it was submitted without --lend" in capfd.readouterr().err
    assert not list(desk.state_dir.glob("jobs/*/lending-link"))
    desk("cancel", job)
