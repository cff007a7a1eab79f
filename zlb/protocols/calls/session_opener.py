"""The handshake by which a submitter opens a session on a peer.

A request or its answer may be lost, and a full peer may have room later. So `RunOpen` is repeated at every tick, until
the peer accepts it or refuses for good. A peer that lacks our version of Python gets a second request:

```
 submitter                                        peer
    ├─────── RunOpen ────────────────────────────►│
    │◄────── RunOpened: refusal, platform ────────┤
    │  its driver looks for that Python           │
    ├─────── RunOpen: supplies_python ───────────►│  accepts, and asks for it like other software
```

If the driver finds none, the refusal stands. So a program still runs on its own machine if no peer can take it.
"""

import random
from collections.abc import Container

from msgspec import Struct
from msgspec.structs import replace

from zlb.core.events import FunctionsAnswered
from zlb.core.ids import NodeId
from zlb.core.node import Core, Subcore
from zlb.core.software import PYTHON_LIST, Wanted
from zlb.protocols.calls.events import SoftwareRequested
from zlb.protocols.calls.scheduler_config import SchedulerConfig
from zlb.protocols.calls.volunteer import clean_text
from zlb.wire.call_messages import (
    FETCHING_PYTHON,
    TEMPORARY_REFUSALS,
    TOKEN_BYTES,
    RunOpen,
    RunOpened,
    derive_token,
    describe_opening,
)


class PendingOpening(Struct, frozen=True):
    """A request that waits for the peer's answer."""

    request: RunOpen
    first_sent_at: int


class RefusedOpening(Struct, frozen=True):
    """A request that is repeated if the driver has `wanted`."""

    request: RunOpen
    refusal: str
    wanted: Wanted


class SessionOpener(Subcore):
    """The handshakes that are under way. It reports the outcome of each as `FunctionsAnswered`."""

    def __init__(self, owner: Core, me: NodeId, config: SchedulerConfig, rng: random.Random) -> None:
        super().__init__(owner)
        self._me = me
        self._config = config
        self._rng = rng
        self.pending: dict[NodeId, PendingOpening] = {}
        self._refused: dict[NodeId, RefusedOpening] = {}
        """The peers for which the driver is looking for a Python."""

    @property
    def is_busy(self) -> bool:
        return bool(self.pending or self._refused)

    def open(self, now: int, node: NodeId, is_volunteer: bool) -> None:
        """Send a request. An earlier one stays valid, because its answer may be on the way."""
        request = self._make_request(node, is_volunteer)
        opening = self.pending.setdefault(node, PendingOpening(request, now))
        self._send(node, opening.request)

    def repeat_requests(self) -> None:
        for node, opening in self.pending.items():
            self._send(node, opening.request)

    def abandon(self, node: NodeId) -> None:
        self.pending.pop(node, None)
        self._refused.pop(node, None)

    def on_reply(self, node: NodeId, reply: RunOpened, is_volunteer: bool) -> PendingOpening | None:
        """Return the request that was accepted, if a session begins."""
        opening = self.pending.get(node)
        if opening is None or derive_token(opening.request.secret) != reply.request:
            return None
        if reply.refusal not in TEMPORARY_REFUSALS:
            del self.pending[node]
        refusal = reply.refusal
        if not refusal:
            self._emit(FunctionsAnswered(node, reply.status.slots, ""))
            return opening
        if is_volunteer:
            refusal = clean_text(refusal) or "?"
        elif wanted := _find_wanted_python(opening.request, reply):
            self._refused[node] = RefusedOpening(opening.request, refusal, wanted)
            self._emit(SoftwareRequested(wanted))
            refusal = FETCHING_PYTHON
        self._emit(FunctionsAnswered(node, 0, refusal))
        return None

    def on_software_found(self, now: int, wanted: Wanted, in_session: Container[NodeId]) -> None:
        """Ask the peers again that have refused for lack of this Python."""
        for node, refused in self._take_refused(wanted).items():
            if node not in in_session:
                request = replace(refused.request, supplies_python=True)
                self.pending[node] = PendingOpening(request, now)
                self._send(node, request)

    def on_software_missing(self, wanted: Wanted, reason: str) -> None:
        for node, refused in self._take_refused(wanted).items():
            why = f"{refused.refusal}, and this machine cannot send it: {reason}"
            self._emit(FunctionsAnswered(node, 0, why))

    def _take_refused(self, wanted: Wanted) -> dict[NodeId, RefusedOpening]:
        nodes = [node for node, refused in self._refused.items() if refused.wanted == wanted]
        return {node: self._refused.pop(node) for node in nodes}

    def _make_request(self, node: NodeId, is_volunteer: bool) -> RunOpen:
        config = self._config
        signer = config.signer
        secret = self._rng.randbytes(TOKEN_BYTES)
        signature = signer.sign(describe_opening(secret, self._me, node))
        is_trusted = not is_volunteer
        request = RunOpen(
            secret,
            signer.key,
            signer.python,
            signature,
            is_trusted,
            grant=signer.read_grant(),
            takes_any_python=signer.takes_any_python,
            replaces=signer.replaces,
            supplies_software=config.supplies_software,
        )
        if is_volunteer:  # it learns nothing about this machine
            return request
        return replace(
            request,
            environment=signer.environment,
            machine=signer.machine,
            supplies_python=config.has_own_python,
        )


def _find_wanted_python(request: RunOpen, reply: RunOpened) -> Wanted | None:
    """Return what to ask the driver for, if a Python would help."""
    if not reply.refusal or reply.platform is None:  # only a refusal for that reason names a platform
        return None
    if request.supplies_python:  # it has been offered already
        return None
    if not request.supplies_software:
        return None
    return Wanted(PYTHON_LIST, request.python, reply.platform)
