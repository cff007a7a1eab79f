"""The node of a program that runs Python calls on peers. Peers without the capability `calls` get the legacy path."""

from __future__ import annotations

import random
from collections.abc import Collection, Iterable

from zlb.core.effects import Effect
from zlb.core.events import ENDED_FOR_GOOD, Event, NeighbourLost, NeighbourUp
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import FILE_PIECE_BYTES, TASK_DATA_BYTES_MAX
from zlb.core.message import Message
from zlb.nodes.legacy_submitter import LegacySubmitter
from zlb.protocols.calls.channel import BlobData
from zlb.protocols.calls.submitter import CallScheduler, NextAttempt, RunSigner
from zlb.wire.call_messages import CALL_MESSAGES
from zlb.wire.capabilities import Capability
from zlb.wire.function_messages import name_data, write_manifest


class CallSubmitter(LegacySubmitter):
    """Takes batches from `feed` whenever there is room. Call `dispatch` when `feed` has new ones."""

    def __init__(
        self,
        me: NodeId,
        incarnation: int,
        endpoints: Iterable[Endpoint],
        signer: RunSigner,
        feed: NextAttempt,
        rng: random.Random,
    ) -> None:
        super().__init__(me, incarnation, endpoints, signer.key, signer.python, rng)
        self.calls = CallScheduler(me, signer, self._offer, rng)
        self.calls.legacy_slots = self.slots
        self.calls.awaits_links = lambda: self.neighbours.awaits_relayed
        self._feed = feed
        self._offered: dict[int, bytes] = {}

    def deadline(self) -> int:
        # The other parts can wait for the periodic tick of `calls` unless there are legacy peers.
        return min(super().deadline() if self.slots else self.neighbours.deadline(), self.calls.deadline())

    def dispatch(self, now: int) -> list[Effect]:
        return self.calls.dispatch(now, self._feed)

    def on_tick(self, now: int) -> list[Effect]:
        effects = super().on_tick(now)
        self.calls.on_tick(now)
        return effects + self.dispatch(now)

    def release(self, blobs: Collection[int]) -> None:
        """Free blobs that no batch will use again."""
        for session in self.calls.sessions.values():
            session.release(blobs)
        for blob in blobs:
            name = self._offered.pop(blob, b"")
            if name not in self._users:
                self._data.drop(name)

    def _offer(self, now: int, blob: BlobData, is_common: bool) -> bytes:
        """Spare our uplink if many peers need a blob. That costs hashing, so an argument first goes directly."""
        sessions = self.calls.sessions.values()
        is_worthwhile = len(sessions) > 2 and 2 * FILE_PIECE_BYTES < blob.size <= TASK_DATA_BYTES_MAX
        if (
            is_worthwhile
            and not blob.is_streamed
            and blob.id not in self._offered
            and (is_common or any(session.has_blob(blob.id) for session in sessions))
        ):
            manifest = write_manifest(blob.to_bytes())
            self._data.keep(now, manifest, blob.to_bytes())
            self._offered[blob.id] = name_data(manifest)
        return self._offered.get(blob.id, b"")

    def _settle(self, now: int) -> None:
        self._out += self.dispatch(now)

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        if type(message) in CALL_MESSAGES:
            self.calls.on_message(now, src, message)
        else:
            super()._on_linked(now, src, message)

    def _on_event(self, now: int, event: Event) -> None:
        match event:
            case NeighbourUp(node) if self.neighbours.supports(node, Capability.CALLS):
                if not self.neighbours.cluster_of(node):
                    self.calls.on_linked(now, node)
                return
            case NeighbourLost(node, reason) if reason in ENDED_FOR_GOOD:
                self.calls.on_gone(node)
            case NeighbourLost(node):
                self.calls.on_silent(now, node)
        super()._on_event(now, event)
