"""Opens, finds and discards the sessions of a peer.

A `RunOpen` may be a duplicate, or come from a program that has restarted, or from a job's former keeper. None of them
may leave two sessions for the same work. So `open` takes these steps:

1. The driver checks the key and the signature. A request that it refuses changes nothing.
2. A request with a known secret is a duplicate, and gets the same session again.
3. A keeper is refused if this peer has seen a later grant of its job.
4. The sessions that the request replaces are discarded.
5. The new session opens, unless the peer has too many.
"""

import itertools
import random

from msgspec.structs import replace

from zlb.core import limits
from zlb.core.ids import NodeId
from zlb.protocols.calls.host.driver import LacksPython
from zlb.protocols.calls.host.session import ATTACHED, HostedSession, HostedSessionEvent
from zlb.protocols.calls.host.shared import HostContext
from zlb.protocols.calls.host.terms import agree_terms
from zlb.protocols.calls.latest_grants import LatestGrants
from zlb.wire.call_messages import (
    JOB_MOVED,
    TOKEN_BYTES,
    TOO_MANY_RUNS,
    RunOpen,
    RunOpened,
    derive_token,
    describe_opening,
)

NO_NONCE = bytes(TOKEN_BYTES)
"""The nonce of a refusal."""


class SessionTable:
    """The open sessions of the peer `me`. Each submitter has at most one."""

    def __init__(self, me: NodeId, host: HostContext, rng: random.Random) -> None:
        self._me = me
        self._host = host
        self._rng = rng
        self._numbers = itertools.count(1)
        """A number is never used again, so a late report of the driver cannot reach another session."""
        self.by_number: dict[int, HostedSession] = {}
        self.by_token: dict[bytes, HostedSession] = {}
        self.all = self.by_number.values()
        """A live view, with the oldest session first."""
        self._grants = LatestGrants()

    def find_by_submitter(self, node: NodeId) -> HostedSession | None:
        for session in self.all:
            if session.terms.submitter == node:
                return session
        return None

    def _find_by_secret(self, secret: bytes) -> HostedSession | None:
        for session in self.all:
            if session.terms.secret == secret:
                return session
        return None

    def open(self, now: int, src: NodeId, request: RunOpen) -> RunOpened | None:
        """Return the answer to a request; None if the driver cannot decide yet."""
        signed = describe_opening(request.secret, src, self._me)
        refusal = self._host.driver.check_opening(request, signed)
        if refusal is None:
            return None
        if isinstance(refusal, LacksPython):
            return self._refuse_python(request, refusal)
        if refusal:
            return self._make_refusal(request, refusal)
        if known := self._find_by_secret(request.secret):
            return self._make_acceptance(request, known)
        if request.grant and not self._grants.admit(request.grant):
            return self._make_refusal(request, JOB_MOVED)
        self._discard_replaced(now, src, request)
        if len(self.all) >= limits.RUNS_MAX:
            return self._make_refusal(request, TOO_MANY_RUNS)
        return self._make_acceptance(request, self._add(src, request))

    def _discard_replaced(self, now: int, src: NodeId, request: RunOpen) -> None:
        if earlier := self.find_by_submitter(src):  # it has given up waiting for us
            self.discard(now, earlier, HostedSessionEvent.ENDED)
        for session in list(self.all):
            if session.terms.is_replaced_by(request, session.state is ATTACHED):
                self.discard(now, session, HostedSessionEvent.ENDED)

    def _add(self, src: NodeId, request: RunOpen) -> HostedSession:
        nonce = self._rng.randbytes(TOKEN_BYTES)
        terms = agree_terms(src, request, nonce, self._host.driver)
        session = HostedSession(self._host, next(self._numbers), terms)
        self.by_number[session.number] = session
        self.by_token[terms.token] = session
        return session

    def discard(self, now: int, session: HostedSession, cause: HostedSessionEvent) -> None:
        del self.by_number[session.number]
        del self.by_token[session.terms.token]
        session.close(now, cause)
        self._host.progress.forget_old(other.terms.submitter for other in self.all)

    # -- answers

    def _make_acceptance(self, request: RunOpen, session: HostedSession) -> RunOpened:
        return replace(
            self._describe_peer(request),
            nonce=session.terms.nonce,
            keeps_results=session.terms.keeps_results,
            platform=self._host.driver.platform,
        )

    def _make_refusal(self, request: RunOpen, why: str) -> RunOpened:
        return replace(self._describe_peer(request), refusal=why)

    def _refuse_python(self, request: RunOpen, lack: LacksPython) -> RunOpened:
        """Return a refusal that invites a trusted submitter to ask again, and to supply its Python."""
        driver = self._host.driver
        refusal = self._make_refusal(request, lack.why)
        if driver.is_confined(request.submitter_key):
            return refusal
        return replace(refusal, platform=driver.platform)

    def _describe_peer(self, request: RunOpen) -> RunOpened:
        """Return what an acceptance and a refusal have in common."""
        driver = self._host.driver
        # A confined session must not reach the files of others, and what it left in the store would escape its quota.
        shares_files = not driver.is_confined(request.submitter_key)
        return RunOpened(
            request=derive_token(request.secret),
            nonce=NO_NONCE,
            status=self._host.availability.describe(""),
            machine=driver.machine if shares_files else b"",
            caches_files=shares_files,
            has_store=shares_files,
        )

    def validate_state(self) -> None:
        assert list(self.by_token.values()) == list(self.all), "the two indexes differ"
        submitters = {session.terms.submitter for session in self.all}
        assert len(submitters) == len(self.all), "a submitter has two sessions"
        names = 0
        for session in self.all:
            session.validate_state()
            names += len(session.blobs.names)
        assert names == self._host.copies.holders.total(), "a copy is held for a blob that is gone"
