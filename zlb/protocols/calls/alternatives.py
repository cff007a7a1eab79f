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
longer one each time that it returns there (`bind_batch` in `session.py`).
"""

from __future__ import annotations

from collections.abc import Collection

from zlb.protocols.calls.session import PeerSession


def skip_busy(ready: list[PeerSession], suitable: Collection[PeerSession]) -> list[PeerSession]:
    """Return the peers for a batch that was taken back.

    A later call may have got the slot that was meant for it. It then waits for the next slot that this program frees.
    """
    if any(session.slots and not session.status.reason for session in suitable):
        return [session for session in ready if not session.status.reason]
    return ready
