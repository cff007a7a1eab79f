"""A ledger for results that nobody can verify: an integer is done when `copies` workers report the same of it.

```
 searched by A: r ─► pending ─► searched by B: r  ─► done
                                └► searched by B: q ─► pending ─► searched by C: r ─► done, and B was wrong
```
"""

from collections.abc import Callable, Collection, Iterable

from zlb.core.config import CoordinatorConfig, Method
from zlb.core.ids import LeaseId, NodeId, Span
from zlb.core.work import Hit
from zlb.protocols.search.coordinator.confirming_ledger import ConfirmingLedger
from zlb.protocols.search.coordinator.ledger import Ledger, LedgerUpdate, UnverifiedWork
from zlb.protocols.search.coordinator.quorum_ledger import PendingQuorum, QuorumLedger


class VotingLedger(QuorumLedger):
    """Call `add_votes` with the results of a report before `report`. Memory grows with the results that wait."""

    def __init__(self, spans: Iterable[Span], done: Iterable[Span], copies: int) -> None:
        super().__init__(spans, done, copies, authors=())  # results that were delivered cannot be taken back
        self._votes: dict[int, dict[NodeId, bytes]] = {}
        """The reported results of integers that are not done."""

    def add_votes(self, worker: NodeId, results: Iterable[Hit]) -> None:
        """Note what a worker reports. Its first word on an integer counts."""
        for n, result in results:
            if n not in self.done:
                self._votes.setdefault(n, {}).setdefault(worker, result)

    def explain_wait(self, workers: Collection[NodeId]) -> str:
        """See `Ledger.explain_wait`."""
        if not super().explain_wait(workers):
            return ""
        first = self.pending[0]
        if len(first.workers) >= self.copies:
            return f"{len(first.workers)} peers have different results of call {first.start}: waiting for another one"
        return f"every connected peer has run all calls, but the quorum needs {self.copies} peers: waiting for more"

    def find_withheld(self, _worker: NodeId, _hits: Iterable[int]) -> list[tuple[NodeId, int]]:
        """See `Ledger.find_withheld`. Nothing can be withheld: every integer has a result."""
        return []

    def reject(self, worker: NodeId, _lease: LeaseId | None = None) -> UnverifiedWork:
        """See `Ledger.reject`."""
        for votes in self._votes.values():
            votes.pop(worker, None)
        return super().reject(worker)

    def _compare(self, earlier: PendingQuorum | None, piece: PendingQuorum, update: LedgerUpdate) -> None:
        """Take in a piece that one more worker has searched. Whoever differs from a quorum is wrong."""
        others = () if earlier is None else earlier.workers
        workers = (*others, *piece.workers)
        for n in range(piece.start, piece.stop):
            span, votes = (n, n + 1), self._votes[n]
            alike = [node for node in workers if votes.get(node) == votes[piece.workers[0]]]
            if not others:
                update.first.append(span)
            if len(alike) < self.copies:
                self._add_pending(PendingQuorum(*span, workers, (), piece.failed))
                continue
            del self._votes[n]
            self.done.add(*span)
            update.done.append(span)
            update.hits.append(n)
            update.withheld.extend((node, n) for node in workers if node not in alike)
            if others and others[0] not in alike:
                update.discredited.append((others[0], span))
                update.first.append(span)


def new_ledger(
    config: CoordinatorConfig,
    spans: Iterable[Span],
    done: Iterable[Span],
    by_vote: bool = False,
    authors: Iterable[str] | None = None,
    is_volunteer: Callable[[NodeId], bool] | None = None,
) -> Ledger:
    """Return the ledger of a job that is checked as `config` says, or whose results can only be compared.

    Without `is_volunteer`, the job's only worker has the volunteers' answers confirmed before it reports them.
    """
    if config.copies > 1 and by_vote:
        return VotingLedger(spans, done, config.copies)
    if config.copies > 1 and config.verify is Method.QUORUM:
        return QuorumLedger(spans, done, config.copies, authors)
    if config.confirms_volunteers and is_volunteer is not None:
        return ConfirmingLedger(spans, done, authors, is_volunteer)
    return Ledger(spans, done, authors)
