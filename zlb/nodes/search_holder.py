"""The node that coordinates one held search on its keeper. See `sent/held/` for the design."""

import random
from collections import deque
from collections.abc import Iterable

from zlb.core.config import DeviceConfig
from zlb.core.effects import Effect, Persist, Publish, Send
from zlb.core.events import Answered, Event, RosterKnown
from zlb.core.held_searches import find_held_search
from zlb.core.ids import Endpoint, JobId, NodeId, RunId
from zlb.core.limits import MS
from zlb.core.message import Message
from zlb.core.work import Oracle, Outcome
from zlb.nodes.client import Client
from zlb.protocols.search.coordinator.assigned_jobs import AssignedJobs
from zlb.protocols.search.coordinator.coordinator import Coordinator
from zlb.protocols.search.coordinator.lease_server import NO_LINKS
from zlb.protocols.search.worker.worker import Worker
from zlb.protocols.tracker.registration import Registration
from zlb.wire.messages import TaskReport, TaskRequest
from zlb.wire.tracker_messages import HeartbeatAck, Roster

PROGRESS_NS = 250 * MS


class SearchHolder(Client):
    """A node that registers with the trackers like a peer without slots, and gets the one search that its id names.

    `worker` has the same id, and is the coordinator's only one. It names the peer that has searched each slice, as a
    hub does. While the node coordinates, it emits `JobProgress`.
    """

    def __init__(
        self, worker: Worker, trackers: Iterable[Endpoint], oracle: Oracle, rng: random.Random
    ) -> None:
        super().__init__(worker.me, worker.incarnation, trackers, rng)
        self.me = worker.me
        self.job = JobId(find_held_search(self.me))
        self.worker = worker
        self._registration = Registration(self.me, worker.incarnation, "", 0, rng)
        links = NO_LINKS._replace(is_trusted_hub=lambda node: True)
        self._jobs = AssignedJobs(
            self.me, worker.incarnation, lambda *_: oracle, self.tracker_client, rng, links=links
        )
        self.parts = worker, self._jobs, self._registration, self.tracker_client
        self._to_me: deque[Message] = deque()
        """Messages between the coordinator and the worker."""
        self._caught: list[tuple[NodeId, str]] = []
        """Accusations that wait for a coordinator."""
        self._is_stopping = False

    @property
    def coordinator(self) -> Coordinator | None:
        return self._jobs.coordinator(self.job)

    def on_start(self, now: int) -> list[Effect]:
        self.timers.set("progress", now)
        return super().on_start(now)

    def on_done(self, now: int, run_id: RunId, outcome: Outcome) -> list[Effect]:
        return self._step(now, self.worker.on_done(now, run_id, outcome))

    def on_resize(self, now: int, slots: int) -> list[Effect]:
        return self._step(now, self.worker.on_resize(now, slots))

    def on_devices(self, now: int, devices: DeviceConfig) -> list[Effect]:
        return self._step(now, self.worker.on_devices(now, devices))

    def on_caught(self, now: int, node: NodeId, why: str) -> list[Effect]:
        """Accuse a peer that has failed a check of calls."""
        self._caught.append((node, why))
        return self._step(now, [])

    def on_warning(self, now: int, text: str) -> list[Effect]:
        """Pass a line on to the submitter. It is dropped unless the node coordinates."""
        if self.coordinator is not None:
            self._jobs.on_warning(now, self.job, text)
        return []

    def on_stop(self, now: int) -> list[Effect]:
        """Stop once the trackers have all results."""
        self._is_stopping = True
        self._absorb(now, self.worker.on_stop(now))
        self._absorb(now, self.worker.on_tick(now))
        self._deliver_own(now)
        return self._step(now, self._jobs.on_stop(now))

    def _step(self, now: int, effects: list[Effect]) -> list[Effect]:
        self._absorb(now, effects)
        self._settle(now)
        return self.flush()

    def _on_timer(self, now: int, name: str) -> None:
        self.timers.set(name, now + PROGRESS_NS)
        if self.coordinator is not None:
            self._emit(self.coordinator.report_progress(now))

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        match message:
            case Roster() if self.tracker_client.is_ours(now, src, message.history):
                self._absorb(now, self._registration.on_roster(message, src))
            case HeartbeatAck():
                self._absorb(now, self._registration.on_heartbeat_ack(now, src, message))
            case _:
                super()._on_linked(now, src, message)

    def _absorb(self, now: int, effects: list[Effect]) -> None:
        for effect in effects:
            match effect:
                case Publish(message):
                    self._to_me.append(message)
                case Send(to, message) if to == self.me:
                    self._to_me.append(message)
                case Persist():
                    pass  # contacts and trust, which belong to the keeper's peer
                case _:
                    super()._absorb(now, [effect])

    def _on_event(self, now: int, event: Event) -> None:
        match event:
            case RosterKnown() if self._registration.roster is not None:
                self._absorb(now, self._jobs.on_roster(now, self._registration.roster))
            case Answered() if self._jobs.on_answered(now, event):
                self._absorb(now, self._jobs.flush())
            case _:
                super()._on_event(now, event)

    def _settle(self, now: int) -> None:
        super()._settle(now)
        self._registration.use(now, self.tracker_client.trackers)
        while self._caught and self.coordinator is not None:
            self._absorb(now, self._jobs.on_caught(now, self.job, *self._caught.pop()))
        self._deliver_own(now)
        if self._is_stopping and self._jobs.drained:
            self._is_stopping = False
            effects = super().on_stop(now)  # with all that was in `_out`
            self._out += effects

    def _deliver_own(self, now: int) -> None:
        while self._to_me:
            message = self._to_me.popleft()
            if isinstance(message, TaskRequest | TaskReport):
                self._absorb(now, self._jobs.on_message(now, self.me, message) or [])
            else:
                self._absorb(now, self.worker.on_message(now, self.me, message))
