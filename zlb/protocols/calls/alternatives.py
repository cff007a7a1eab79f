"""Gives a batch with alternative labels to the first suitable peer that is free.

The submitter knows which slots its own calls take, and keeps the batch until one is free. It does not know of other
programs. Asking first would cost each call a round trip, and a batch that is in no peer's line would never get a turn
on a busy grid. So it sends the batch, and a peer that has no room says so at once:

```
 submitter ──batch──► A: "slots taken" ──recall, batch──► B: "slots taken", and the batch waits in B's line
                      A: "free again"  ──recall from B, batch──► A
```

A slot also looks free between two calls of another program. A batch that chased such gaps would always come too late,
and lose its place in the line each time. So a peer reports only a vacancy that has lasted, and a batch asks for a
longer one each time that it returns there.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from msgspec.structs import replace

from zlb.core.labels import match_label
from zlb.core.limits import MS
from zlb.wire.call_messages import CallBatch

if TYPE_CHECKING:
    from zlb.protocols.calls.session import CallAttempt, PeerSession

VACANCIES_NS = 5 * MS, 40 * MS, 300 * MS, 1000 * MS
"""By the number of earlier visits. They cover the round trips of ever more distant programs."""


def bind_batch(attempt: CallAttempt, session: PeerSession) -> CallBatch:
    """Note a visit, and return the batch for that peer. It names the peer's own labels, which any release matches."""
    visits = attempt.visited.count(session.node)
    if visits < len(VACANCIES_NS) - 1:
        attempt.visited += (session.node,)
    labels = tuple(match_label(wanted, session.status.labels) for wanted in attempt.batch.labels)
    return replace(attempt.batch, labels=labels, vacancy_ns=VACANCIES_NS[visits])


def skip_busy(ready: list[PeerSession], suitable: Collection[PeerSession]) -> list[PeerSession]:
    """Return the peers for a batch that was taken back.

    A later call may have got the slot that was meant for it. It then waits for the next slot that this program frees.
    """
    if any(session.slots and not session.status.reason for session in suitable):
        return [session for session in ready if not session.status.reason]
    return ready
