"""A worker driven by hand."""

import itertools
from dataclasses import dataclass, field

from tests.support.link_facts import MEMBER
from zlb.core.config import WorkerConfig
from zlb.core.effects import Effect, Emit, Run, Send, Stop
from zlb.core.events import Notice
from zlb.core.ids import NodeId, RunId
from zlb.core.limits import (
    MS,
)
from zlb.core.work import Hit, Outcome, Searched, SearchRange
from zlb.protocols.search.worker.worker import Worker, knows_any_kernel
from zlb.wire.messages import (
    JobAdvert,
    JobSpec,
    LeaseGrant,
    TaskAck,
    TaskReport,
    TaskRequest,
    TaskTransfer,
)

C = NodeId("c")
ALL, FIRST = JobSpec("k", b"", 0), JobSpec("k", b"", 1)


@dataclass
class Bench:
    """A worker, what it has sent, and the runs it has out."""

    slots: int = 1
    rate: float = 1000.0
    spec: JobSpec = ALL
    now: int = 0
    sent: list[object] = field(default_factory=list)
    out: dict[RunId, SearchRange] = field(default_factory=dict)
    stopped: list[RunId] = field(default_factory=list)
    notices: list[str] = field(default_factory=list)
    ids: itertools.count = field(default_factory=itertools.count)  # type: ignore[type-arg]

    def __post_init__(self) -> None:
        self.core = Worker(
            NodeId("w"),
            1,
            WorkerConfig(slots=self.slots, subleases=False),
            self.ids,
            links=MEMBER,
            knows_kernel=knows_any_kernel,
        )
        if self.rate:
            self.core.rates["k"] = self.rate

    def do(self, effects: list[Effect]) -> list[object]:
        """Take effects in; returns the messages among them."""
        messages = [effect.message for effect in effects if isinstance(effect, Send)]
        for effect in effects:
            match effect:
                case Run(run_id, search):
                    self.out[run_id] = search
                case Stop(run_id):
                    self.stopped.append(run_id)
                case Emit(Notice(text)):
                    self.notices.append(text)
        self.sent += messages
        return messages

    def tick(self, ns: int = 0) -> list[object]:
        self.now += ns
        return self.do(self.core.on_tick(self.now))

    def advert(self, job: str = "j", node: str = "c", unleased: int = 9) -> None:
        self.do(self.core.on_job_advert(self.now, JobAdvert(node, 1, 1, job, "k", unleased)))

    def request(self, job: str = "j", node: str = "c") -> TaskRequest:
        """The request that an advert provokes."""
        self.advert(job, node)
        (message,) = self.tick()
        assert isinstance(message, TaskRequest)
        return message

    def transfer(self, *grants: LeaseGrant, sequence: int | None = None, job: str = "j") -> None:
        last = [m.sequence for m in self.sent if isinstance(m, TaskRequest) and m.job == job][-1]
        transfer = TaskTransfer(job, last if sequence is None else sequence, grants, self.spec)
        self.do(self.core.on_lease_transfer(self.now, C, transfer))

    def lease(self, *grants: LeaseGrant) -> None:
        """Advert, request, transfer."""
        self.request()
        self.transfer(*grants)

    def finish(
        self, run_id: int, *hits: int, stopped_at: int | None = None, outcome: Outcome | None = None
    ) -> None:
        search = self.out.pop(RunId(run_id))
        stop = search.stop if stopped_at is None else stopped_at
        done = Searched(stop, tuple(Hit(n, b"d") for n in hits), (stop - search.start) * MS)  # 1000 a second
        self.do(self.core.on_done(self.now, RunId(run_id), outcome or done))

    def report(self) -> TaskReport:
        """The report that is due now."""
        (message,) = [m for m in self.tick() if isinstance(m, TaskReport)]
        return message

    def ack(self, report: TaskReport) -> None:
        self.do(self.core.on_lease_ack(self.now, C, TaskAck(report.job, report.sequence)))
