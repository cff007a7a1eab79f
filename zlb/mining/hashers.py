"""Turns header templates into `sha256d` range jobs, and runs them on the grid or on this machine.

Mining has no scheduler of its own. One job covers all nonces and rollable versions of one extranonce, between 2^32 and
2^48 hashes, and gets the leases and checks of any search. The node is driven by a blocking reactor, and the accounts
belong to an asyncio loop, so this is the border between the two threads:

```
 asyncio loop ── switch: the newest work only ──► the node's thread: makes jobs as it needs them
              ◄── _post: solutions, credit ─────
```
"""

import asyncio
import random
import time
from collections import deque
from collections.abc import Callable, Iterator
from typing import NamedTuple

import msgspec

from zlb.core.config import WorkerConfig
from zlb.core.events import Event, HitFound, HitsFound, JobEnded
from zlb.core.ids import NodeId
from zlb.core.work import StopRule
from zlb.drivers.kernel_threads import Workers
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.reactor import Reactor, ReactorThread
from zlb.drivers.state_dir import State
from zlb.drivers.system.cores import count_cores
from zlb.kernels.hashes.bitcoin import NONCE_AT, NONCES, VERSION_SHIFT, Versions
from zlb.membership.connections import open_bus
from zlb.membership.grid_target import GridTarget
from zlb.membership.signing_key import is_signed
from zlb.nodes.miner import Miner
from zlb.protocols.membership.permissions import OneAccount
from zlb.protocols.mining.accounts import MiningSummary
from zlb.protocols.mining.headers import HASHES, HeaderTemplate, Solution
from zlb.protocols.mining.job_sequence import JobSequence, MiningJob
from zlb.protocols.mining.window import LOCAL_WORKER
from zlb.protocols.search.verification.trust import read_standing
from zlb.search.local_worker import make_local_worker
from zlb.search.request import SearchRequest
from zlb.wire.mining_messages import MiningAnnouncement, PayoutTerms

TARGET_MAX = (HASHES >> 20) - 1
"""Easier targets would flood the links: on regtest every second hash is a block."""
LOCAL = NodeId(LOCAL_WORKER)


class HashingWork(NamedTuple):
    template: HeaderTemplate
    extranonce_size: int
    target: int
    version_mask: int
    on_solution: Callable[[Solution], None]
    terms: PayoutTerms | None = None


class Hashers:
    """Runs the node in a thread. `on_event`, `on_failure` and each `on_solution` are called in the asyncio loop."""

    def __init__(
        self,
        target: GridTarget,
        state: State,
        chain: str,
        extranonces: Iterator[int],
        on_event: Callable[[Event], None],
        on_failure: Callable[[], None],
    ) -> None:
        self._target, self._chain, self._on_event = target, chain, on_event
        self._loop = asyncio.get_running_loop()
        self._extranonces = extranonces
        self._newest: deque[Iterator[MiningJob]] = deque(maxlen=1)
        """Work that arrives faster than the node can start it is skipped."""
        self._jobs: dict[str, tuple[HashingWork, Versions, bytes]] = {}
        """Used only by the node's thread."""
        me, incarnation, rng = draw_node_id("m"), time.time_ns(), random.SystemRandom()
        if dialled := target.endpoints:
            bus = open_bus(me, state.path, dialled, dials_peers=True)
            trust = {standing.node: read_standing(standing) for standing in state.standings()}
            self._node = Miner(JobSequence(bus.me, incarnation, rng, is_signed, trust, chain), dialled, rng)
            reactor = Reactor(self._node, bus, self._forward, save=state.save)
        else:
            slots = target.slots or count_cores()
            worker = make_local_worker(LOCAL, incarnation, WorkerConfig(slots=slots), target)
            self._node = Miner(JobSequence(me, incarnation, rng, is_signed, {}), (), rng, worker)
            self._node.attach(OneAccount())
            workers = Workers(slots, devices=target.devices)
            reactor = Reactor(self._node, None, self._forward, workers, save=lambda standings: None)
        self._thread = ReactorThread(reactor, "zlb-miner", on_failure=lambda: self._post(on_failure))

    def switch(self, work: HashingWork | None) -> None:
        """Hash `work` from now on, or nothing. Solutions of earlier work may still arrive."""
        self._newest.append(iter(()) if work is None else self._make_jobs(work))
        self._thread.reactor.call(
            lambda now: self._node.switch(now, self._newest.pop()) if self._newest else []
        )

    def publish(self, summary: MiningSummary) -> None:
        self._node.summary = summary

    async def close(self) -> None:
        """Deliver the last credit and solutions. Raise the exception that ended the node, if any."""
        await asyncio.to_thread(self._thread.join)

    def _make_jobs(self, work: HashingWork) -> Iterator[MiningJob]:
        template, extranonces = work.template, 256**work.extranonce_size
        free_bits = (work.version_mask & ~template.version) >> VERSION_SHIFT
        count = ~free_bits & (free_bits + 1)  # the kernel rolls consecutive bits, from the lowest of BIP 320
        for _ in range(extranonces):
            extranonce = (next(self._extranonces) % extranonces).to_bytes(work.extranonce_size)
            versions = Versions(template.header(extranonce)[:NONCE_AT], count)
            params = {
                "prefix": versions.header,
                "versions": count,
                "encoding": "u32le",
                "match": "bitcoin",
                "target": min(work.target, TARGET_MAX).to_bytes(32),
            }
            request = SearchRequest.create(
                self._target, "sha256d", params, ((0, count * NONCES),), StopRule.ALL
            )
            announcement = MiningAnnouncement(self._chain)
            if work.terms is not None:
                announcement = MiningAnnouncement(
                    self._chain, work.terms, template.coinbase(extranonce), template.branch
                )
            self._jobs[request.job.id] = work, versions, extranonce
            yield MiningJob(request.job, request.make_oracle(), msgspec.msgpack.encode(announcement))

    def _forward(self, event: Event) -> None:
        match event:
            case HitFound(job) | HitsFound(job):
                work, versions, extranonce = self._jobs[job]
                for n, _ in event.hits:
                    version, nonce = versions.split(n)
                    header = versions.prefix(version) + nonce.to_bytes(4, "little")
                    self._post(work.on_solution, Solution(header, extranonce))
            case JobEnded(job):
                del self._jobs[job]
            case _:
                self._post(self._on_event, event)

    def _post(self, callback: Callable[..., None], *arguments: object) -> None:
        self._loop.call_soon_threadsafe(callback, *arguments)
