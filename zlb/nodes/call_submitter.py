"""The node of a program that runs Python calls on peers.

Results are unpickled, so a peer that returns one can run any code in the program. This node therefore trusts only
neighbours whose role allows `RETURN_PICKLES`. Those that may only answer with data are volunteers, and are used if the
program asks for them. It is told why any peer is left out. The others go to `CallScheduler`.
"""

import random
import weakref
from collections.abc import Collection, Iterable
from functools import partial
from typing import cast

from zlb.core.config import WIDE_LINKS
from zlb.core.effects import Effect
from zlb.core.endpoints import is_local, is_relayed, split_relayed
from zlb.core.events import ENDED_FOR_GOOD, DataFetched, Event, FunctionsAnswered, NeighbourLost, NeighbourUp
from zlb.core.ids import Address, Endpoint, NodeId, find_machine
from zlb.core.limits import DATA_BYTES_MAX, FILE_PIECE_BYTES, INTEGERS_MAX
from zlb.core.message import Message
from zlb.core.timers import NEVER
from zlb.nodes.linked_node import LinkedNode
from zlb.protocols.calls.call_attempt import NextAttempt
from zlb.protocols.calls.channel import BlobData
from zlb.protocols.calls.progress import ProgressSender
from zlb.protocols.calls.result_fetches import ResultFetches
from zlb.protocols.calls.scheduler_config import SchedulerConfig, SchedulerDriver
from zlb.protocols.calls.submitter import CallScheduler
from zlb.protocols.membership.known_routes import KnownRoutes
from zlb.protocols.membership.links import Links
from zlb.protocols.membership.permissions import LocalRole, Operation, explain_denial
from zlb.protocols.transfer.bulk_data import BulkData
from zlb.protocols.transfer.shared_files import SharedFile
from zlb.wire.call_messages import CALL_MESSAGES, TOKEN_BYTES, BlobStored
from zlb.wire.function_messages import name_data, write_manifest
from zlb.wire.messages import LoadUpdate

IDLE_VOLUNTEER = (
    "volunteers stay idle, because they would see your code and data: "
    "to use them, pass Grid(volunteers=True), or --volunteers to zlb run or zlb submit"
)
IDLE_IN_PROJECT = "volunteers stay idle, because a project runs only on trusted machines"
NO_DRIVER = SchedulerDriver()


class CallSubmitter(LinkedNode):
    """A node that links with the peers at `endpoints` and those that they name.

    It takes batches from `feed` whenever there is room. Call `dispatch` when `feed` has new ones.
    """

    def __init__(
        self,
        me: NodeId,
        incarnation: int,
        endpoints: Iterable[Endpoint],
        config: SchedulerConfig,
        feed: NextAttempt,
        rng: random.Random,
        driver: SchedulerDriver = NO_DRIVER,
    ) -> None:
        super().__init__()
        self.neighbours = Links(me, incarnation, "", "", endpoints, WIDE_LINKS, rng, explore=True)
        self._data = BulkData(
            rng, self.neighbours.is_linked, keep_ns=NEVER, bytes_max=INTEGERS_MAX, locate=self._locate
        )
        self.parts = (self._data,)
        self.calls = CallScheduler(me, config, self, driver, rng)
        self.fetches = ResultFetches(self._data, self.calls.sessions, rng)
        self._has_fetched = False
        self.progress = ProgressSender(driver.read_progress, self._takes_progress)
        self._feed = feed
        self._offered: dict[int, bytes] = {}
        """The names under which peers fetch blobs from each other, by blob."""
        self._rng = rng
        self._secrets: dict[int, bytes] = {}
        """Of the files that peers can fetch, by blob."""
        self._routes = KnownRoutes(self.neighbours)
        """Whether it runs a detached job for another machine."""

    def deadline(self) -> int:
        # `_data` can wait for the periodic tick of `calls`.
        return min(self.neighbours.deadline(), self.calls.deadline())

    def dispatch(self, now: int) -> list[Effect]:
        return self.calls.dispatch(now, self._feed)

    def advance_fetches(self, now: int) -> list[Effect]:
        """Call this after starting or ending one of `fetches`."""
        self._has_fetched = True
        self._settle(now)
        return self.flush()

    def on_message(self, now: int, src: Address, message: Message) -> list[Effect]:
        """A load report only shows that a peer is alive, and needs no `dispatch`."""
        if type(message) is LoadUpdate and self.neighbours.is_linked(NodeId(src)):
            self.neighbours.on_heard(now, NodeId(src), message)
            return []
        return super().on_message(now, src, message)

    def on_tick(self, now: int) -> list[Effect]:
        self._absorb(now, self._routes.dial_if_alone(now))
        effects = super().on_tick(now)
        self.calls.on_tick(now)
        self.progress.on_tick(now, self.calls.sessions.values())
        return effects + self.dispatch(now)

    def on_stop(self, now: int) -> list[Effect]:
        """Send the last progress report before saying goodbye."""
        self.progress.send(self.calls.sessions.values())
        return self.calls.dispatch(now, lambda _ahead_ns: None) + super().on_stop(now)

    def release(self, blobs: Collection[int]) -> None:
        """Free blobs that no batch will use again."""
        for session in self.calls.sessions.values():
            session.blobs.release(blobs)
        for blob in blobs:
            self._data.files.pop(self._secrets.pop(blob, b""), None)
            name = self._offered.pop(blob, b"")
            if name and name not in self._offered.values():
                self._data.drop(name)

    # -- `SchedulerNode`

    def awaits_links(self) -> bool:
        return self.neighbours.awaits_peers

    def on_stored(self, now: int, stored: BlobStored) -> None:
        self.fetches.on_stored(now, stored)

    def share_file(self, blob: BlobData) -> bytes:
        """Return the secret under which peers fetch a file. It is released once nothing else refers to its blob."""
        if blob.id not in self._secrets:
            secret = self._secrets[blob.id] = self._rng.randbytes(TOKEN_BYTES)
            file = self._data.files[secret] = SharedFile(secret, blob.size, partial(_read, weakref.ref(blob)))
            file.written = file.segments
            file.list_holders = partial(self._list_holders, blob.id)
        return self._secrets[blob.id]

    def _list_holders(self, blob: int) -> list[NodeId]:
        return [node for node, session in self.calls.sessions.items() if session.blobs.can_supply(blob)]

    def offer_blob(self, now: int, blob: BlobData, is_common: bool) -> bytes:
        """Relieve our uplink if a peer has made a blob, or many need it. That costs hashing."""
        if blob.id in self._offered or blob.is_streamed or blob.size > DATA_BYTES_MAX:
            return self._offered.get(blob.id, b"")
        maker = blob.origin.node if blob.origin and blob.origin.node in self.calls.sessions else None
        if maker or (blob.size > 2 * FILE_PIECE_BYTES and self._is_shared(now, blob, is_common)):
            manifest = write_manifest(data := blob.read(0, blob.size))
            self._data.keep(now, manifest, data, maker)
            self._offered[blob.id] = name_data(manifest)
        return self._offered.get(blob.id, b"")

    def _is_shared(self, now: int, blob: BlobData, is_common: bool) -> bool:
        """An ordinary argument first goes directly. An object from `put` does so only if it stays on one machine."""
        sessions = self.calls.sessions
        if len(sessions) > 2:
            return (
                is_common or blob.is_lent or any(session.blobs.has(blob.id) for session in sessions.values())
            )
        is_remote = not all(map(self._is_local, filter(self.neighbours.is_linked, sessions)))
        if not blob.is_lent or not is_remote:
            return False
        return len(sessions) > 1 or self.calls.peers.expects_peers(now)

    def _is_local(self, node: NodeId) -> bool:
        route = self.neighbours.route_of(node)
        return not is_relayed(route) and is_local(route)

    def _locate(self, node: NodeId) -> tuple[str, ...]:
        """Return what another peer must dial to reach a neighbour: the same as we have, unless that is loopback."""
        route = self.neighbours.route_of(node)
        if not is_relayed(route):
            return (self.neighbours.listen_of(node) if is_local(route) else route,)
        relay = split_relayed(route).relay
        return *(self._locate(relay)[-1:] if self.neighbours.is_linked(relay) else ()), route

    # -- `LinkedNode`

    def _settle(self, now: int) -> None:
        if self._has_fetched:
            self._absorb(now, self.fetches.advance(now))
        self._out += self.dispatch(now)

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        if not self.neighbours.permits(src, Operation.RETURN_PICKLES):
            if src in self.calls.peers.volunteers and type(message) in CALL_MESSAGES:
                self.calls.on_message(now, src, message)
        elif type(message) in CALL_MESSAGES:
            self.calls.on_message(now, src, message)
        else:
            self._absorb(now, self._data.on_message(now, src, message) or [])

    def _on_event(self, now: int, event: Event) -> None:
        match event:
            case NeighbourUp(node) if not self.neighbours.cluster_of(node):
                self._routes.remember(node)
                if self.calls.config.only_machine in ("", find_machine(node)):
                    self._on_peer(now, node)
            case NeighbourLost(node, reason):
                if reason in ENDED_FOR_GOOD:
                    self.calls.on_gone(now, node)
                else:
                    self.calls.on_silent(now, node)
                self._absorb(now, self._data.on_lost(now, node))
            case DataFetched(name):
                self.fetches.on_fetched(now, name)

    def _on_peer(self, now: int, node: NodeId) -> None:
        is_volunteer = not self.neighbours.permits(node, Operation.RETURN_PICKLES)
        why = self._explain_unused(node) if is_volunteer else ""
        if find_machine(node) in self.calls.config.banned:
            why = "it has failed a check earlier, and is banned (see zlb grid bans)"
        self.calls.set_volunteer(now, node, is_volunteer)
        if why:
            self.calls.on_gone(now, node)
            self._emit(FunctionsAnswered(node, 0, why))
        else:
            self.calls.on_linked(now, node)

    def _takes_progress(self, node: NodeId) -> bool:
        """Reports name other peers and quote their errors, which a volunteer may not read."""
        return self.neighbours.permits(node, Operation.WATCH)

    def _explain_unused(self, node: NodeId) -> str:
        """Return why a peer that may not return pickles is not used as a volunteer either; empty if it is."""
        role = self.neighbours.role_of(node)
        if why := explain_denial(role, Operation.RUN_FUNCTIONS):
            return why
        is_account = isinstance(role, LocalRole)
        if self.calls.config.only_machine and not is_account:
            return "it no longer has the role submitter, which a keeper needs: invite it again, or submit the job again"
        if self.calls.config.uses_volunteers:
            return ""
        if is_account:
            return explain_denial(role, Operation.RETURN_PICKLES)
        return IDLE_IN_PROJECT if self.calls.config.has_project else IDLE_VOLUNTEER


def _read(reference: weakref.ref[BlobData], offset: int, size: int) -> bytes:
    blob = reference()
    if blob is None:
        return b""
    view = blob.read(offset, size)
    is_whole = type(view.obj) is bytes and len(view.obj) == len(view)  # as from a file, and so needs no copy
    return cast("bytes", view.obj) if is_whole else bytes(view)
