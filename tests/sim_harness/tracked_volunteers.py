"""Simulates a job on volunteers' machines that three trackers keep, as in a grid whose jobs outlive their submitter.

Only the reachable members register with the trackers, which appoint one of them as the coordinator. The submitter is a
client that polls the trackers. For it, the job lasts from its own start until it learns of the end.
"""

import random
from functools import partial

from msgspec.structs import replace

from zlb.core.config import RaftConfig, SubmitterConfig
from zlb.core.effects import Effect
from zlb.core.events import Answered, Event, JobEnded
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import MS
from zlb.core.replica import Configuration, Saved
from zlb.core.work import Record
from zlb.nodes.client import Client
from zlb.nodes.peer import Peer
from zlb.nodes.tracker import Tracker
from zlb.protocols.membership.permissions import GridRole
from zlb.protocols.tracker import commands
from zlb.protocols.tracker.cluster_start import make_first_snapshot
from zlb.protocols.tracker.queries import JobView, WatchJob
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.protocol_thread import ProtocolThread
from zlb.sim.scenarios.volunteers import HUB, SUBMITTER, Volunteers
from zlb.wire.tracker_messages import AskKind

TRACKERS = {NodeId(f"t{number}"): Endpoint(f"tcp://127.0.0.2:{7101 + number}") for number in range(3)}
TRACKER_LATENCY_NS = 10 * MS
POLL_NS = 500 * MS
"""The interval at which `zlb wait` polls a job that has run for some seconds."""


class TrackedVolunteers(Volunteers):
    """The fleet must be invited. `found` lists the hits that the submitter has received."""

    is_certified = False
    _done = 0
    _submission = 0
    """The number of the ask that submits the job."""

    def count_done(self) -> int:
        return self._done

    def _make_peer(self, name: NodeId, incarnation: int, rng: random.Random, rates: dict[str, float]) -> Peer:
        listen = self._listens.get(name, "")
        trackers = list(TRACKERS.values()) if listen else []
        dialled = trackers if listen == HUB else [HUB, *trackers]
        config = replace(self.peer_config, trackers=len(trackers))
        oracle = self.known_hits.oracle
        return Peer(name, incarnation, listen, "", dialled, config, rng, rates, lambda *_job: oracle)

    def _get_latency_ns(self, src: NodeId, to: NodeId) -> int:
        return TRACKER_LATENCY_NS if src in TRACKERS or to in TRACKERS else super()._get_latency_ns(src, to)

    def _get_role(self, node: NodeId) -> GridRole:
        return GridRole.TRACKER if node in TRACKERS else super()._get_role(node)

    def _add_submitter(self, config: SubmitterConfig) -> None:
        assert self.fleet.is_invited
        self.found: list[int] = []
        no_slots = partial(Cpu, 0, 1.0, {})
        for name, endpoint in TRACKERS.items():
            machine = self.world.add(name, partial(boot_tracker, name), no_slots, endpoint)
            machine.thread = ProtocolThread(self.fleet.cost_factor)
        self.world.add(SUBMITTER, _boot_client, no_slots, starts=False)
        self.world.start(self.fleet.job_at, SUBMITTER)
        self.world.call(self.fleet.job_at, SUBMITTER, self._submit)

    def _submit(self, client: Client, now: int) -> list[Effect]:
        job = self.job
        spans = commands.write_spans(job.spans)
        submit = commands.Submit(
            job.id,
            job.id,
            "",
            job.kernel,
            job.params,
            spans,
            job.rule,
            job.hits_wanted,
            verify=self.fleet.verify,
            certified=self.is_certified,
        )
        self._submission = client.tracker_client.ask(now, AskKind.COMMAND, commands.pack(submit))
        return []

    def _poll(self, client: Client, now: int) -> list[Effect]:
        client.tracker_client.ask(now, AskKind.QUERY, commands.pack(WatchJob(self.job.id, len(self.found))))
        return []

    def _on_event(self, node: NodeId, event: Event) -> None:
        if node == SUBMITTER and isinstance(event, Answered):
            if event.number != self._submission:
                self._on_polled(event)
            self.world.call(self.world.now + POLL_NS, SUBMITTER, self._poll)
        elif not isinstance(event, JobEnded):  # the coordinator knows of the end before the submitter does
            super()._on_event(node, event)

    def _on_polled(self, answer: Answered) -> None:
        view = WatchJob.read(answer.payload)
        assert isinstance(view, JobView), view
        line = view.line
        self._done = line.done
        self.found += [n for n, _digest in view.hits]
        if line.status not in commands.OPEN and len(self.found) == line.hits:
            counts = line.hits, line.done, line.tested, line.recomputed, line.elapsed_ns
            super()._on_event(SUBMITTER, JobEnded(self.job.id, line.status.value, line.detail, *counts, ()))


def boot_tracker(name: NodeId, incarnation: int, _disk: list[Record], rng: random.Random) -> Tracker:
    saved = Saved(snapshot=make_first_snapshot(Configuration(tuple(TRACKERS))))
    return Tracker(name, incarnation, TRACKERS[name], "zlb", TRACKERS, saved, RaftConfig(), rng)


def _boot_client(incarnation: int, _disk: list[Record], rng: random.Random) -> Client:
    return Client(SUBMITTER, incarnation, TRACKERS.values(), rng)
