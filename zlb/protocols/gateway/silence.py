"""Notices that a backend hangs, as a whole or on one route, by counting the requests that it leaves unanswered.

It is avoided after three in a row, and only while others answer. Comparing latencies misses a hung backend on a site
with a slow route, and without the conditions any impatient client could eject backends.

A hung backend's requests end because their clients give up or `--idle-timeout` expires. Such a request is *unanswered*
if it had waited longer than is usual for its route. If the response had begun, its body must have stalled for longer
than a whole response usually takes, so slow downloads and endless event streams do not count.
"""

from dataclasses import dataclass

from zlb.core.limits import SECOND

UNANSWERED_MAX = 3
"""Requests in a row whose clients give up, while other servers answer, until a server gets none for a while."""
SILENT_NS, SILENT_NS_MAX = 10 * SECOND, 300 * SECOND
"""The first time; it doubles with each further request in that row. It is longer than an ejection, because each try
costs a client its request."""


@dataclass(slots=True)
class BackendSilence:
    """A row of requests that a server has not answered. An answer ends it. Times in ns."""

    since: int
    """When the first of them began."""
    unanswered: int = 0
    is_in_body: bool = False
    """Whether the last one got a response head. Then only a whole response shows that the server has recovered."""
    avoided_ns: int = 0
    avoided_until: int = 0
    """For how long the server was last avoided because of them, and until when."""

    def add(self, now: int, began: int, is_in_body: bool, others_answered_at: int) -> None:
        """Count a request. While no other server answers, the fault is elsewhere."""
        self.unanswered += 1
        self.is_in_body = is_in_body
        others_answer = others_answered_at >= self.since
        is_known = began < self.avoided_until  # it was in flight when we began to avoid the server
        if self.unanswered >= UNANSWERED_MAX and others_answer and not is_known:
            self.avoided_ns = min(max(SILENT_NS, 2 * self.avoided_ns), SILENT_NS_MAX)
            self.avoided_until = now + self.avoided_ns
