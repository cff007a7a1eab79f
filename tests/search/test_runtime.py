"""Nodes run inside a Python program: in any thread, for any number of jobs, and leave the process as it was."""

import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from zlb.core.events import HitEvent, JobProgress
from zlb.core.ids import Endpoint, JobId
from zlb.core.work import Rate, SearchJob, StopRule
from zlb.drivers.state_dir import State
from zlb.drivers.stop_token import StopToken
from zlb.membership.grid_target import GridTarget
from zlb.peer.run_peer import PeerOptions, PeerStarted, run_peer
from zlb.protocols.search.coordinator.checkpoints import ResumedState
from zlb.search.direct_search import coordinate
from zlb.search.request import SearchRequest
from zlb.wire import values

pytestmark = pytest.mark.slow

ENOUGH_S = 30
LONG = {"seconds": 0.001, "every": 10}
"""Parameters of the kernel `sleep`: an integer takes a millisecond, every tenth is a hit."""


def job(name: str, stop: int, rule: StopRule = StopRule.ALL) -> SearchJob:
    wanted = 0 if rule is StopRule.ALL else 1
    return SearchJob(JobId(name), "sleep", values.pack(LONG), ((0, stop),), rule, wanted)


@pytest.fixture
def state(tmp_path: Path) -> Iterator[State]:
    with State(tmp_path) as state:
        yield state


@pytest.fixture
def run(state: State) -> Callable[..., Any]:
    """Run a job to its end; returns how it ended, and its hits."""

    def submit(asked: SearchJob, peers: tuple[Endpoint, ...] = (), **more: Any) -> Any:
        hits: list[int] = []
        on_event = more.pop("on_event", lambda event: None)

        def listen(event: Any) -> None:
            if isinstance(event, HitEvent):
                hits.extend(hit.n for hit in event.hits)
            on_event(event)

        request = SearchRequest.recall(GridTarget(state.path, 2, peers), asked)
        ended = coordinate(request, ResumedState(), state, listen, **more)
        return ended.status, sorted(hits)

    return submit


def process_globals() -> tuple[object, ...]:
    handlers = [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)]
    return handlers, dict(os.environ), sys.getswitchinterval(), sys.stdout, sys.excepthook


def test_a_program_submits_from_any_thread_and_its_process_stays_as_it_was(
    run: Callable[..., Any], capfd: pytest.CaptureFixture[str]
) -> None:
    before, results = process_globals(), []
    thread = threading.Thread(target=lambda: results.append(run(job("j-1", 50))))
    thread.start()
    thread.join(ENOUGH_S)
    assert results == [("complete", [0, 10, 20, 30, 40])]
    assert process_globals() == before
    assert capfd.readouterr() == ("", "")


def test_a_stop_cancels_the_job(run: Callable[..., Any]) -> None:
    stop = StopToken()

    def stop_soon(event: object) -> None:
        if isinstance(event, JobProgress) and event.done:
            stop.request()

    assert run(job("j-1", 10**6), on_event=stop_soon, stop=stop)[0] == "cancelled"


def test_a_stop_that_came_first_counts() -> None:
    stop, stopped = StopToken(), []
    stop.on_request(lambda: stopped.append("early"))
    stop.request()
    stop.on_request(lambda: stopped.append("late"))
    stop.request()
    assert stopped == ["early", "late"]


def test_a_peer_runs_beside_its_submitter(run: Callable[..., Any], tmp_path: Path) -> None:
    stop, started, at = StopToken(), threading.Event(), Endpoint(f"ipc://{tmp_path}/p")

    def on_event(event: object) -> None:
        if isinstance(event, PeerStarted):
            started.set()

    with State(tmp_path / "peer") as its_state:
        its_state.save([Rate("sha256", 1e6)])  # else it measures that first
        arguments = PeerOptions(at, slots=1), its_state, on_event, stop
        thread = threading.Thread(target=run_peer, args=arguments)
        thread.start()
        assert started.wait(ENOUGH_S)
        assert run(job("j-1", 20), (at,)) == ("complete", [0, 10])
        stop.request()
        thread.join(ENOUGH_S)
        assert not thread.is_alive()
