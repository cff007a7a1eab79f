"""A ledger for a kernel without samples, where nothing shows whether a volunteer has searched its integers.

```
 searched by a trusted machine ─────────────────────────────────────► done
 searched by a volunteer ─► pending ─► searched by another machine ─► done
```

Unlike under a quorum, most integers may need only one worker. So a late lease gets a backup, and what a trusted worker
has searched for an earlier coordinator counts.
"""

from collections.abc import Callable, Collection, Iterable, Sequence

from zlb.core.ids import NodeId, Span, find_machine
from zlb.core.interval_set import count_integers
from zlb.protocols.search.coordinator.ledger import Lease, Ledger, LedgerUpdate
from zlb.protocols.search.coordinator.quorum_ledger import PendingQuorum, QuorumLedger


class ConfirmingLedger(QuorumLedger):
    """An integer is done when a trusted worker has searched it, or volunteers on two machines."""

    def __init__(
        self,
        spans: Iterable[Span],
        done: Iterable[Span],
        authors: Iterable[str] | None,
        is_volunteer: Callable[[NodeId], bool],
    ) -> None:
        super().__init__(spans, done, 2, authors)
        self._is_volunteer = is_volunteer

    def explain_wait(self, workers: Collection[NodeId]) -> str:
        """See `Ledger.explain_wait`."""
        if not super().explain_wait(workers):
            return ""
        return "only one volunteer has searched the range, and its answer needs a second machine's: start another peer"

    def can_back_up(self, lease: Lease) -> bool:
        """See `Ledger.can_back_up`. A late confirmation is revoked instead."""
        return lease.id not in self._leased and Ledger.can_back_up(self, lease)

    def adopt(self, worker: NodeId, spans: Iterable[Span], hits: Sequence[int] = ()) -> LedgerUpdate:
        """See `Ledger.adopt`. Only a trusted worker's integers count, as far as nobody has begun them since."""
        if self._is_volunteer(worker):
            return super().adopt(worker, spans, hits)
        update = LedgerUpdate([], [], [], [], [])
        for start, stop in spans:
            pieces = self.unleased.remove(start, stop)
            self.tested += stop - start
            self.recomputed += stop - start - count_integers(pieces)
            for low, high in pieces:
                found = tuple(n for n in hits if low <= n < high)
                self._compare(None, PendingQuorum(low, high, (worker,), found), update)
        return update

    def _is_enough(self, workers: Sequence[NodeId]) -> bool:
        return super()._is_enough(workers) or not all(map(self._is_volunteer, workers))

    def _is_new_voter(self, node: NodeId, quorum: PendingQuorum) -> bool:
        return find_machine(node) not in map(find_machine, quorum.workers)
