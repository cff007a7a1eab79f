"""The long-lived node of `zlb mine`. It keeps its links while jobs come and go."""

import random
from collections import deque
from collections.abc import Iterable, Iterator

from zlb.core.config import WIDE_LINKS
from zlb.core.effects import Effect, Publish, Send
from zlb.core.events import SILENT, Event, NeighbourLost, NeighbourUp, Stopped
from zlb.core.ids import Endpoint, NodeId, RunId
from zlb.core.limits import SECOND, STATUS_ROWS_MAX
from zlb.core.message import Message
from zlb.core.work import Outcome
from zlb.nodes.monitored_node import MonitoredNode
from zlb.protocols.membership.links import Links
from zlb.protocols.mining.accounts import MiningSummary
from zlb.protocols.mining.job_sequence import JobSequence, MiningJob
from zlb.protocols.search.coordinator.coordinator import Coordinator
from zlb.protocols.search.worker.worker import Worker
from zlb.wire.messages import TaskReport, TaskRequest
from zlb.wire.mining_messages import PayoutClaim
from zlb.wire.status_messages import AccountStatus, MiningStatus, NodeStatus

LEAVE = "leave"


class Miner(MonitoredNode):
    """Has `jobs` hashed by all peers that `endpoints` lead to, or else by a `worker` in this process."""

    browser_messages = TaskRequest, TaskReport, PayoutClaim

    def __init__(
        self,
        jobs: JobSequence,
        endpoints: Iterable[Endpoint],
        rng: random.Random,
        worker: Worker | None = None,
    ) -> None:
        super().__init__()
        self.jobs, self.worker = jobs, worker
        self.neighbours = Links(jobs.me, jobs.incarnation, "", "", endpoints, WIDE_LINKS, rng, explore=True)
        self.parts = (jobs,) if worker is None else (worker, jobs)
        self.summary: MiningSummary | None = None
        """Replaced by the owner every second, for observers."""
        self._local: deque[Message] = deque()
        """Messages between the jobs and our own worker."""

    def on_start(self, now: int) -> list[Effect]:
        if self.worker is not None:
            self._absorb(now, self.jobs.on_neighbour(now, self.worker.me))
        return super().on_start(now)

    def switch(self, now: int, jobs: Iterator[MiningJob]) -> list[Effect]:
        self._absorb(now, self.jobs.switch(now, jobs))
        self._settle(now)
        return self.flush()

    def on_done(self, now: int, run_id: RunId, outcome: Outcome) -> list[Effect]:
        assert self.worker is not None
        self._absorb(now, self.worker.on_done(now, run_id, outcome))
        self._settle(now)
        return self.flush()

    def on_stop(self, now: int) -> list[Effect]:
        """Collect the last reports, for at most a second."""
        self.timers.set(LEAVE, now + SECOND)
        return self.switch(now, iter(()))

    def _list_coordinators(self) -> Iterable[Coordinator]:
        """Dashboards also learn a browser's credit from those that have just ended, perhaps between two polls."""
        return self.jobs.coordinators + self.jobs.just_ended

    def flush(self) -> list[Effect]:
        effects = super().flush()
        self.jobs.just_ended.clear()
        return effects

    def _describe(self, now: int) -> NodeStatus:
        status, credit = self.summary or MiningSummary({}, [])
        height, blocks, shares = (
            count if isinstance(count := status.get(name), int) else 0
            for name in ("height", "blocks", "accepted")
        )
        accounts = tuple(
            AccountStatus(row.address, float(row.hashes), row.owed, row.paid)
            for row in credit[:STATUS_ROWS_MAX]
        )
        return NodeStatus(
            mining=MiningStatus(str(status.get("chain") or ""), height, blocks, shares, accounts)
        )

    def _on_browser_up(self, now: int, browser: NodeId) -> None:
        self._absorb(now, self.jobs.on_neighbour(now, browser))

    def _on_browser_lost(self, now: int, browser: NodeId, is_silent: bool) -> None:
        self._absorb(now, self.jobs.on_lost(now, browser, is_silent))
        self._emit(NeighbourLost(browser, SILENT if is_silent else "stopped"))

    def _on_timer(self, now: int, name: str) -> None:
        self._absorb(now, self.neighbours.on_stop(now))
        self._emit(Stopped())

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        if isinstance(message, TaskRequest | TaskReport):
            self._absorb(now, self.jobs.on_message(now, src, message))
        elif isinstance(message, PayoutClaim):
            self._absorb(now, self.jobs.on_claim(src, message))

    def _settle(self, now: int) -> None:
        while self.worker is not None and self._local:
            message = self._local.popleft()
            self._on_linked(now, self.worker.me, message)  # each side ignores the other's kinds
            self._absorb(now, self.worker.on_message(now, self.jobs.me, message))
        if LEAVE in self.timers and self.jobs.is_idle:
            self.timers.set(LEAVE, now)

    def _absorb(self, now: int, effects: list[Effect]) -> None:
        if self.worker is not None:
            self._local += [effect.message for effect in effects if isinstance(effect, Send | Publish)]
            effects = [effect for effect in effects if not isinstance(effect, Send | Publish)]
        super()._absorb(now, effects)

    def _on_event(self, now: int, event: Event) -> None:
        match event:
            case NeighbourUp(node) if not self.neighbours.cluster_of(node):
                self._absorb(now, self.jobs.on_neighbour(now, node, self.neighbours.incarnation_of(node)))
            case NeighbourLost(node, reason):
                self._absorb(now, self.jobs.on_lost(now, node, reason == SILENT))
