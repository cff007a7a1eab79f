"""Renews this machine's certificate at the owner, and warns in time if that fails.

There is no daemon that every member runs, so any process that opens a connection does it. Renewal starts a month
after the certificate was issued and runs in the background. In the last 30 days the process waits for the first
attempt, because a short command would otherwise end before it could either renew or warn.
"""

import logging
import threading
import time

from zlb.core import endpoints, humanize
from zlb.core.errors import ZlbError
from zlb.core.timers import Backoff
from zlb.drivers.spare_threads import try_thread
from zlb.membership.addresses import list_owner_endpoints
from zlb.membership.grid_files import GridRecord
from zlb.membership.grid_membership import GridMembership, merge_revocation
from zlb.membership.keyed_call import call_peers
from zlb.protocols.membership.certificate_authority import EXPIRED, RENEWAL_S, WARNING_S
from zlb.wire.membership_messages import JoinReply
from zlb.wire.messages import ErrorReply

log = logging.getLogger(__name__)

ANSWER_S = 2.0
"""How long the owner may take to answer. In the last 30 days an unreachable owner delays each command by this."""
RETRY_S_MIN, RETRY_S_MAX = 5.0, 3600.0
"""The wait after a failed attempt doubles from the first to the second."""
REMINDER_S = 86_400
"""A process repeats its warning after this time."""


def renew(grid: GridMembership) -> str:
    """Ask the owner for a new certificate, and store it. Return why that failed; empty if it did not."""
    certificate, member = grid.record.certificate, grid.read_membership()
    assert certificate is not None and member is not None, "only members renew"
    owner, request = list_owner_endpoints(grid.record), grid.make_request(certificate)
    answers = call_peers(grid.curve, owner, [request], (JoinReply, ErrorReply), ANSWER_S, is_one_enough=True)
    answer = next(iter(answers.values()), None)
    if isinstance(answer, ErrorReply):
        return humanize.text(answer.detail)
    if not isinstance(answer, JoinReply):
        where = " or ".join(map(endpoints.shown, owner)) or "any known address"
        return f"the owner's peer does not answer at {where}"
    renewed = grid.read_certificate(answer.certificate)
    if renewed is None or renewed.expires_s <= member.expires_s:
        return "the owner did not extend it; compare the clocks of both machines"

    def change(record: GridRecord) -> None:
        if record.certificate == certificate:  # else another process has renewed it or joined again
            record.certificate = answer.certificate
        merge_revocation(record, answer.revocation)

    try:
        grid.change(change, must_save=True)
    except ZlbError as error:
        return str(error)
    return ""


class Renewal:
    """Decides when one process tries to renew, and when it warns. Times are in seconds since 1970."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        """Several buses call `check`, each from its own thread."""
        self._attempt: threading.Thread | None = None
        self._retry_at = self._warn_at = 0.0
        self._backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX)

    def check(self, grid: GridMembership, expires_s: int, may_wait: bool = False) -> None:
        """Start an attempt if one is due for a certificate that is valid until `expires_s`."""
        now_s = time.time()
        if now_s >= expires_s:
            self._warn(EXPIRED)
            return
        with self._lock:
            is_running = self._attempt is not None and self._attempt.is_alive()
            if expires_s - now_s >= RENEWAL_S or now_s < self._retry_at or is_running:
                return
            self._retry_at = now_s + self._backoff.take()
            self._attempt = try_thread("renewal", self._try, grid, expires_s)
        if may_wait and expires_s - now_s < WARNING_S:
            self.wait()

    def wait(self) -> None:
        """Wait for the attempt that is running, if any."""
        if self._attempt is not None:
            self._attempt.join()

    def _try(self, grid: GridMembership, expires_s: int) -> None:
        failure, left_s = renew(grid), expires_s - time.time()
        if not failure:
            self._backoff.reset()
        elif left_s < WARNING_S:
            left = humanize.seconds(max(left_s, 0))
            self._warn(f"the membership of this machine expires in {left}, and was not renewed: {failure}")

    def _warn(self, text: str) -> None:
        if time.time() >= self._warn_at:
            self._warn_at = time.time() + REMINDER_S
            log.warning("%s", text)
