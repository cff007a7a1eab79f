"""A job within one process: its coordinator and its worker exchange messages without links."""

import itertools
import random

from tests.support.hit_events import split_hits
from zlb.core.config import CoordinatorConfig, Method, WorkerConfig
from zlb.core.effects import Effect, Emit, Persist, Run, Stop
from zlb.core.events import JobEnded, Stopped
from zlb.core.ids import JobId, NodeId, RunId
from zlb.core.limits import MS, SECOND
from zlb.core.work import Hit, Oracle, Searched, SearchJob, SearchRange, StopRule
from zlb.nodes.local_search import LocalSearch
from zlb.protocols.search.coordinator.coordinator import Coordinator
from zlb.protocols.search.coordinator.lease_server import NO_LINKS
from zlb.protocols.search.worker.worker import Worker, knows_any_kernel

SIZE = 1000
HITS = 100, 700


def search(rule: StopRule = StopRule.ALL, timeout_ns: int | None = None) -> LocalSearch:
    job = SearchJob(JobId("j"), "k", b"\x80", ((0, SIZE),), rule, 0 if rule is StopRule.ALL else 1)
    oracle = Oracle(lambda n: b"h" if n in HITS else None)
    config = CoordinatorConfig(verify=Method.NONE)
    return LocalSearch(
        Coordinator(NodeId("c"), 1, job, oracle, config, random.Random(1), links=NO_LINKS),
        Worker(
            NodeId("p"),
            1,
            WorkerConfig(slots=2),
            itertools.count(1),
            links=NO_LINKS,
            knows_kernel=knows_any_kernel,
        ),
        timeout_ns,
    )


def answer(run_id: RunId, work: SearchRange, node: LocalSearch, now: int) -> list[Effect]:
    hits = tuple(Hit(n, b"h") for n in HITS if work.start <= n < work.stop)
    return node.on_done(now, run_id, Searched(work.stop, hits, MS))


def test_all_is_searched_and_then_it_stops() -> None:
    node, now, seen = search(), 0, list[Effect]()
    todo = node.on_start(now)
    while Emit(Stopped()) not in seen:
        for effect in todo:
            assert isinstance(effect, Run | Stop | Emit | Persist), "it has no links"
        seen += todo
        now += MS
        todo = [
            following
            for effect in todo
            if isinstance(effect, Run) and isinstance(effect.work, SearchRange)
            for following in answer(effect.run_id, effect.work, node, now)
        ] + node.on_tick(now)
    events = [effect.event for effect in seen if isinstance(effect, Emit)]
    assert sorted(event.n for event in split_hits(events)) == list(HITS)
    (ended,) = (event for event in events if isinstance(event, JobEnded))
    assert (ended.status, ended.done, ended.recomputed) == ("complete", SIZE, 0)


def test_a_job_that_takes_too_long_is_cancelled_and_what_runs_is_stopped() -> None:
    node = search(timeout_ns=SECOND)
    begun = node.on_start(0) + node.on_tick(0)
    runs = {effect.run_id for effect in begun if isinstance(effect, Run)}
    assert runs and node.deadline() <= SECOND
    effects = node.on_tick(SECOND)
    assert {effect.run_id for effect in effects if isinstance(effect, Stop)} == runs
    (ended,) = (one.event for one in effects if isinstance(one, Emit) and isinstance(one.event, JobEnded))
    assert (ended.outcome, effects.count(Emit(Stopped()))) == ("timeout", 1)


def test_a_process_that_was_stopped_searches_nothing_twice() -> None:
    """As by Ctrl-Z: neither part may think that the other has been silent."""
    node, now = search(), 0
    todo = node.on_start(now) + node.on_tick(now)
    now += 60 * SECOND
    ended = None
    while ended is None:
        ended = next(
            (one.event for one in todo if isinstance(one, Emit) and isinstance(one.event, JobEnded)), None
        )
        now += MS
        todo = node.on_tick(now) + [
            following
            for effect in todo
            if isinstance(effect, Run) and isinstance(effect.work, SearchRange)
            for following in answer(effect.run_id, effect.work, node, now)
        ]
    assert (ended.done, ended.recomputed) == (SIZE, 0) and ended.elapsed_ns < 10 * SECOND


def test_whoever_stops_it_cancels_the_job_once() -> None:
    node = search()
    node.on_start(0)
    assert Emit(Stopped()) in node.on_stop(0)
    assert Emit(Stopped()) not in node.on_stop(0)
