"""Which peers have accepted a program, and how long it waits for them.

A program should start with its first peer, and fail soon if there is none. But one refusal does not mean that all peers
refuse, and a distant one answers late. The connection's thread records the answers here, and other threads wait.
"""

import logging
import threading
import time
from collections.abc import Callable
from typing import Literal, NamedTuple

from zlb.core import endpoints as endpoint_syntax
from zlb.core import humanize
from zlb.core.errors import NobodyAnswers
from zlb.core.grid_errors import Refused
from zlb.core.held_searches import NO_FUNCTIONS
from zlb.core.ids import Endpoint, NodeId
from zlb.green_threads import sleep
from zlb.nodes.call_submitter import IDLE_IN_PROJECT, IDLE_VOLUNTEER
from zlb.wire.call_messages import FETCHING_PYTHON

DISTANT_S = 3.0
"""The least wait for another machine: a link with keys takes five round trips."""
LINK_S_MIN = 0.1
"""The least wait for further peers when slots are counted."""
REFUSED_S = 0.5
"""How long other peers may still accept after a refusal."""
FETCH_S = 120.0
"""How long the first peer may take to install our version of Python."""
RELAYED_S = 10.0
"""How much longer to wait while peers behind a relay are being dialled."""


log = logging.getLogger("zlb")

RefusalKind = Literal["idle volunteer", "other"]
"""The user is told of one refusal of each kind."""


class _Refusal(NamedTuple):
    """Why a peer runs no functions of this program."""

    node: str
    why: str

    @property
    def is_fetching_python(self) -> bool:
        return self.why.endswith(FETCHING_PYTHON)

    def describe(self) -> str:
        return humanize.shorten(f"{self.node}: {self.why}")


class PeerAnswers:
    """The answers to a program's requests for a session. `is_discovering` says whether more are on their way."""

    def __init__(self, is_discovering: Callable[[], bool], is_quiet: bool) -> None:
        self._is_discovering = is_discovering
        self._is_quiet = is_quiet
        self._changed = threading.Condition()
        """Guards the next four attributes."""
        self.accepted: dict[NodeId, str] = {}
        """Where we reached each peer that has ever accepted. What it advertises may be another machine here."""
        self._refusals: dict[RefusalKind, _Refusal] = {}
        """The latest one of each kind."""
        self._warned: set[RefusalKind] = set()
        self._answered_at = 0.0
        self._link_s = LINK_S_MIN
        """How long a peer may take to answer once another has named it. It is estimated from the first peer."""
        self._discover_until = 0.0
        """From then on, `wait_for_others` returns at once."""

    # -- in the connection's thread

    def on_accepted(self, node: NodeId, route: str) -> None:
        with self._changed:
            self.accepted[node] = route
            self._refusals = {
                kind: refusal for kind, refusal in self._refusals.items() if refusal.node != node
            }
            self._on_changed()

    def on_refused(self, node: str, why: str) -> None:
        kind: RefusalKind = "other"
        if why in (IDLE_VOLUNTEER, IDLE_IN_PROJECT):
            kind = "idle volunteer"
        with self._changed:
            self._refusals[kind] = _Refusal(node, why)
            self._on_changed()

    def _on_changed(self) -> None:
        if self.accepted and not self._is_quiet:  # without any peer, a refusal becomes the program's error
            self._warn_of_refusals()
        self._answered_at = time.monotonic()
        self._changed.notify_all()

    def _warn_of_refusals(self) -> None:
        for kind, refusal in sorted(self._refusals.items(), reverse=True):
            if refusal.is_fetching_python:  # an acceptance or its cause follows
                continue
            if kind not in self._warned:
                self._warned.add(kind)
                log.warning("%s%s", NO_FUNCTIONS, refusal.describe())

    # -- in the program's threads

    def wait_for_first(self, endpoints: tuple[Endpoint, ...], patience_s: float, wait_s: float) -> bool:
        """Return True once a peer has accepted, and False if none answers. Raise `Refused` if all refuse."""
        began = time.monotonic()
        with self._changed:
            self._wait_for_answer(endpoints, patience_s, wait_s)
            self._wait_for_acceptance()
            if not self.accepted:
                # The advice to use volunteers helps most.
                if refusal := self._refusals.get("idle volunteer") or self._refusals.get("other"):
                    raise Refused(refusal.describe())
                return False
        now = time.monotonic()
        self._link_s = min(max(2 * (now - began), LINK_S_MIN), DISTANT_S)
        self._discover_until = now + RELAYED_S
        return True

    def wait_for_others(self) -> None:
        """Wait until no further peer has answered for as long as a link takes."""
        while time.monotonic() < self._discover_until:
            left_s = self._answered_at + self._link_s - time.monotonic()
            if left_s > 0:
                sleep(left_s)
            elif self._is_discovering():
                sleep(self._link_s)
            else:
                self._discover_until = 0

    def _wait_for_answer(self, endpoints: tuple[Endpoint, ...], patience_s: float, wait_s: float) -> None:
        if not all(map(endpoint_syntax.is_local, endpoints)):
            patience_s = max(patience_s, DISTANT_S)
        self._changed.wait_for(self._has_answer, patience_s)
        if self._has_answer() or wait_s <= patience_s:
            return
        log.warning("calls are waiting for a first peer: %s", NobodyAnswers("peer", endpoints))
        deadline = time.monotonic() + wait_s - patience_s
        while not self._has_answer():
            left_s = deadline - time.monotonic()
            if left_s <= 0:
                return
            self._changed.wait(min(left_s, 1))  # `wait_s` may be infinite

    def _wait_for_acceptance(self) -> None:
        if self._has_answer():
            self._changed.wait_for(lambda: self.accepted, REFUSED_S)
        deadline = time.monotonic() + RELAYED_S
        while not self.accepted and self._is_discovering():
            if time.monotonic() >= deadline:
                break
            self._changed.wait(REFUSED_S)
        if self._is_python_awaited():
            log.warning("calls are waiting for %s", self._refusals["other"].describe())
            self._changed.wait_for(lambda: not self._is_python_awaited(), FETCH_S)

    def _has_answer(self) -> bool:
        return bool(self.accepted or self._refusals)

    def _is_python_awaited(self) -> bool:
        refusal = self._refusals.get("other")
        return not self.accepted and refusal is not None and refusal.is_fetching_python
