"""Decides when a call of a named task counts as stuck, for coordinators and hubs.

Integers that are late can simply be searched twice. A call has effects, and may take any time: a second copy that is
killed when the first returns leaves half a file, and one that is not has the effects twice. So a trusted peer keeps its
calls for as long as it reports. A volunteer does not, because it could hold calls on purpose.
"""

from collections import Counter
from collections.abc import Callable
from functools import cached_property

from zlb.core.errors import RemoteProtocolError
from zlb.core.ids import NodeId, Span
from zlb.core.limits import SECOND
from zlb.core.work import NO_SECOND_COPY
from zlb.wire import values

STUCK_NS_MIN = 60 * SECOND
STUCK_FACTOR = 10
"""A call on a trusted peer seems stuck after this multiple of the job's longest finished call."""
HALT_NS = 10 * SECOND
"""A result waits this long for another copy of its call to halt. A volunteer could otherwise hold it for ever."""


class CallPatience:
    """The time limits for the calls of one job, whose packed parameters are `params`."""

    def __init__(self, params: bytes, is_volunteer: Callable[[NodeId], bool]) -> None:
        self._params = params
        self.is_volunteer = is_volunteer
        self.trusted_ns = STUCK_NS_MIN
        """How long a result waits for the copy on a trusted peer that was lost and has come back. To be read only."""
        self._revocations: Counter[int] = Counter()
        """By the number of a call."""

    def may_rescue(self, worker: NodeId) -> bool:
        """Return whether a call may start elsewhere too, although this worker still reports that it runs it."""
        return self.is_volunteer(worker) and self._allows_second_copies

    @cached_property
    def _allows_second_copies(self) -> bool:
        """False if the job was submitted with `retries=0`."""
        try:
            return NO_SECOND_COPY not in values.unpack(self._params)
        except RemoteProtocolError:  # the workers report that, and start no call
            return True

    def on_finished(self, worker: NodeId, busy_ns: int) -> None:
        """Note the run time of the calls that were reported together. None of them has taken longer."""
        if not self.is_volunteer(worker):
            self.trusted_ns = max(self.trusted_ns, STUCK_FACTOR * busy_ns)

    def on_revoked(self, call: int) -> None:
        self._revocations[call] += 1

    def count_revocations(self, span: Span) -> int:
        """Return how often a quorum has taken one of these calls back. Each time doubles the patience."""
        return max(
            (count for call, count in self._revocations.items() if span[0] <= call < span[1]), default=0
        )
