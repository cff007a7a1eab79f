"""Simulates users of trackers, who submit jobs, pause or cancel some, and follow each until it has ended."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from tests.sim_harness.tracker_jobs import DrawnJob
from zlb.core.effects import Effect
from zlb.core.events import Answered
from zlb.core.ids import JobId, NodeId
from zlb.core.limits import MS
from zlb.core.work import StopRule
from zlb.nodes.client import Client
from zlb.protocols.tracker import commands, queries
from zlb.protocols.tracker.commands import OPEN, Command, Denied, HitPair, Status, Steer, Submit
from zlb.wire.tracker_messages import AskKind, AskOutcome

POLL_NS = 500 * MS
"""The time between two questions about a job."""

Step = Callable[[Client, int], list[Effect]]


@dataclass(slots=True)
class WatchedJob:
    """A job, and what its user has learned of it."""

    drawn: DrawnJob
    asked: bool = False
    submitted: bool = False
    polling: bool = False
    poll_at: int = 0
    line: queries.JobLine | None = None
    hits: list[HitPair] = field(default_factory=list)

    @property
    def is_over(self) -> bool:
        """Whether it has ended, and the user knows all hits."""
        line = self.line
        return line is not None and line.status not in OPEN and len(self.hits) == line.hits

    def on_view(self, view: queries.JobView) -> None:
        """Take an answer, and check that it is not older than the one before, as reads are linearizable.

        Only the work that is done may shrink, if results are checked.
        """
        line, last = view.line, self.line
        if last is not None:
            believed = self.drawn.believed
            now, before = ((one.epoch, one.done * believed, one.tested, one.hits) for one in (line, last))
            grown = all(after >= known for after, known in zip(now, before, strict=True))
            assert grown and (last.status in OPEN or line.status == last.status), f"{last}, then {line}"
        self.line = line
        self.hits += view.hits
        self.poll_at += POLL_NS if not view.hits else 0

    def check(self) -> None:
        """Check at the end that the user got the right hits, each once."""
        told, drawn = [n for n, _ in self.hits], self.drawn
        assert len(set(told)) == len(told), f"a hit of {drawn.spec.job} was told twice"
        assert self.line is not None
        match drawn.spec.rule, self.line.status:
            case StopRule.LOWEST, Status.FOUND:
                assert told == drawn.hits()[:1], f"the client was told that {told} is the lowest"
            case StopRule.ALL, Status.COMPLETE:
                assert sorted(told) == drawn.hits(), "the client was not told all hits"
            case ((StopRule.FIRST | StopRule.COUNT), Status.FOUND):
                assert len(told) == drawn.spec.hits_wanted, (
                    f"told {len(told)} hits of {drawn.spec.hits_wanted}"
                )


@dataclass(slots=True)
class TrackerUser:
    """A user of trackers with the client `name`."""

    name: NodeId
    jobs: list[WatchedJob]
    waiting: dict[int, Callable[[bytes], None]] = field(default_factory=dict)
    dead: bool = False

    def steps(self, now: int) -> Iterator[Step]:
        """Yield the requests that the user makes now."""
        for job in self.jobs:
            drawn = job.drawn
            if not job.asked and now >= drawn.submit_at:
                job.asked = True
                yield self._send(drawn.spec, lambda result, job=job: self._on_submitted(job, result))  # type: ignore[misc]
            while job.submitted and drawn.script and now >= drawn.script[0][0]:
                _, command = drawn.script.pop(0)
                drawn.cancelled |= command == Steer(drawn.spec.job, Status.CANCELLED)
                yield self._send(command, self._on_steered)
            if job.submitted and not job.polling and not job.is_over and now >= job.poll_at:
                job.polling, job.poll_at = True, now
                yield self._poll(job)

    def resume(self, job: JobId) -> Step:
        """Return a request to resume a job, which another user may have paused."""
        return self._send(Steer(job, Status.RUNNING), self._on_steered)

    def on_answered(self, answer: Answered) -> None:
        """Handle an answer of a tracker."""
        assert AskOutcome(answer.outcome) is AskOutcome.DONE, (
            f"{self.name} hears {AskOutcome(answer.outcome).name}"
        )
        self.waiting.pop(answer.number)(answer.payload)

    def _send(self, command: Command, then: Callable[[bytes], None]) -> Step:
        def step(client: Client, now: int) -> list[Effect]:
            payload = commands.pack(command)
            if isinstance(command, Submit) and command.key:
                number = client.tracker_client.ask(now, AskKind.COMMAND, payload)
            else:
                number = client.tracker_client.once(now, payload)
            self.waiting[number] = then
            return []

        return step

    def _poll(self, job: WatchedJob) -> Step:
        def step(client: Client, now: int) -> list[Effect]:
            query = commands.pack(queries.WatchJob(job.drawn.spec.job, len(job.hits)))
            number = client.tracker_client.ask(now, AskKind.QUERY, query)
            self.waiting[number] = lambda result: self._on_view(job, result)
            return []

        return step

    def _on_submitted(self, job: WatchedJob, result: bytes) -> None:
        ok, value = commands.unpack_result(result)
        assert ok and value == job.drawn.spec.job, f"{job.drawn.spec.job} was not taken: {value}"
        job.submitted = True

    def _on_steered(self, result: bytes) -> None:
        ok, value = commands.unpack_result(result)
        assert ok or value is Denied.ENDED, f"{self.name} could not steer: {value}"

    def _on_view(self, job: WatchedJob, result: bytes) -> None:
        job.polling = False
        view = queries.WatchJob.read(result)
        assert not isinstance(view, Denied), f"{job.drawn.spec.job}: {view}"
        job.on_view(view)
