"""Spot checks: another worker searches a block of a reported lease again, and the two reports are compared.

```
 lease reported ─► block drawn ─► leased to another worker ─► same samples and hits: passed
                                                           └► a difference: one hash tells who is wrong
```

A report commits its sender: the block is drawn only when the lease is over. The checked worker need not be there any
more. A sample or hit that only one worker reported was skipped by the other if it is true, else it was made up.

A trusted hub may get a block of its own lease if subworkers had a part in that, because it probably passes the block to
another one. An author that searches its own integers again earns no trust by it.
"""

import random
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec import Struct, field

from zlb.core.ids import LeaseId, NodeId, Span
from zlb.core.interval_set import IntervalSet
from zlb.core.limits import INTEGERS_MAX
from zlb.core.work import Pattern
from zlb.protocols.search.coordinator.ledger import Lease
from zlb.protocols.search.verification.samples import SampleChecker, SampleRequest

WAITING_MAX = 64
"""Blocks that wait for another worker. Workers take them first, so more would mean that there is no other worker."""
BLOCKS = 64
"""Blocks of a lease. One of them costs 1.6 % of the lease and holds some 16 samples (`samples.DENSE_SAMPLES`)."""


class SpotCheckResult(NamedTuple):
    """The end of a check of `worker`: it passed, unless somebody is `accused`. A part of a lease earns no trust."""

    worker: NodeId
    accused: NodeId | None
    why: str
    earns_trust: bool = True
    subworkers: tuple[NodeId, ...] = ()
    """The other authors of the block that have passed."""


class _LeaseReport(Struct):
    """What a worker has reported of one lease so far."""

    spans: IntervalSet = field(default_factory=IntervalSet)
    samples: list[int] = field(default_factory=list)
    hits: list[int] = field(default_factory=list)
    authors: dict[NodeId, IntervalSet] = field(default_factory=dict)


class _SpotCheck(Struct):
    """One check under way: what `worker` reported of the block, and what the second worker has reported so far."""

    worker: NodeId
    span: Span
    pattern: Pattern
    samples: set[int]
    hits: set[int]
    earns_trust: bool
    authors: dict[NodeId, IntervalSet]
    """Who has searched which integers of the block."""
    is_subleased: bool
    again: LeaseId | None = None
    """The lease under which the block is searched again."""
    samples_again: set[int] = field(default_factory=set)
    hits_again: set[int] = field(default_factory=set)
    authors_again: dict[NodeId, IntervalSet] = field(default_factory=dict)


class SpotChecks:
    """The spot checks of one job. Workers must not be able to guess what is drawn from `rng`."""

    def __init__(self, sample_checker: SampleChecker, rng: random.Random) -> None:
        self._sample_checker = sample_checker
        self._rng = rng
        self._reported: dict[LeaseId, _LeaseReport] = {}
        self._checks: dict[int, _SpotCheck] = {}
        self._next_number = 0

    def __len__(self) -> int:
        return len(self._checks)

    def can_finish(self, workers: Sequence[NodeId]) -> bool:
        """Return whether there are checks that it is worth waiting for, with these workers."""
        if len(workers) == 1:
            return any(check.is_subleased for check in self._checks.values())
        return bool(workers and self._checks)

    def count_open(self, worker: NodeId) -> int:
        """Count the integers that `worker` could search again."""
        return sum(check.span[1] - check.span[0] for _, check in self._find_open(worker))

    def add_report(
        self,
        lease: Lease,
        spans: Sequence[Span],
        samples: Sequence[int],
        hits: Iterable[int],
        author: NodeId | None = None,
    ) -> None:
        """Remember what `author`, or else its worker, has searched of `lease`, until `end_lease`."""
        reported = self._reported.setdefault(lease.id, _LeaseReport())
        for span in spans:
            reported.spans.add(*span)
        reported.samples += samples
        reported.hits += hits
        _add_spans(reported.authors, author or lease.worker, spans)

    def end_lease(self, lease: Lease, probability: float) -> bool:
        """Check a block of what was reported of `lease` with that probability. Return whether one was drawn."""
        reported = self._reported.pop(lease.id, None)
        if reported is None or self._rng.random() >= probability:
            return False
        waiting = sum(check.again is None for check in self._checks.values())
        if waiting < WAITING_MAX:
            self._start(lease, reported)
        return True

    def take(self, worker: NodeId, count_max: int = INTEGERS_MAX) -> tuple[int, Span, SampleRequest] | None:
        """Find a block for `worker` to search again. Call `assign` with its number and the lease.

        A block of more than `count_max` integers is cut to a random part, which is too little to earn trust.
        """
        for number, check in self._find_open(worker):
            start, stop = check.span
            if stop - start > count_max:
                start = self._rng.randint(start, stop - count_max)
                check.span = start, start + count_max
                check.earns_trust = False
            return number, check.span, SampleRequest((check.pattern,))
        return None

    def assign(self, number: int, again: Lease) -> None:
        """Note that the block is searched again under the lease `again`."""
        self._checks[number].again = again.id

    def add_author_again(self, again: Lease, author: NodeId, spans: Sequence[Span]) -> None:
        """Note who has searched these integers of a block again. By default, that is the worker of `again`."""
        number = self._find_assigned(again)
        if number is not None:
            _add_spans(self._checks[number].authors_again, author, spans)

    def on_report_again(
        self, again: Lease, samples: Iterable[int], hits: Iterable[int], ended: bool
    ) -> SpotCheckResult | None:
        """Take in a report on a block that is searched again. Compare once the second worker is done with it."""
        number = self._find_assigned(again)
        if number is None:
            return None
        check = self._checks[number]
        start, stop = again.span
        check.samples_again.update(n for n in samples if start <= n < stop)  # what is repeated takes no room
        check.hits_again.update(hits)
        if again.unreported and not ended:
            return None
        done = IntervalSet([again.span])
        for start, stop in again.unreported:
            done.remove(start, stop)
        if not done:  # given back without having begun
            self.on_lease_lost(again)
            return None
        del self._checks[number]
        accused, why = self._compare(check, again.worker, done)
        confirmed = [
            author
            for author, spans in check.authors.items()
            if author not in check.authors_again and any(done.overlap(*span) for span in spans)
        ]
        subworkers = tuple(author for author in confirmed if author != check.worker)
        return SpotCheckResult(check.worker, accused, why, check.earns_trust and bool(confirmed), subworkers)

    def on_lease_lost(self, again: Lease) -> None:
        """Offer the block to another worker: the one that searched it again has stopped."""
        number = self._find_assigned(again)
        if number is not None:
            check = self._checks[number]
            check.again = None
            check.samples_again = set()
            check.hits_again = set()
            check.authors_again = {}

    def _start(self, lease: Lease, reported: _LeaseReport) -> None:
        pattern = lease.sample_request.dense
        assert pattern is not None, "only leases with dense samples are remembered"
        start, stop = self._draw_block(reported.spans)
        authors: dict[NodeId, IntervalSet] = {}
        for author, spans in reported.authors.items():
            _add_spans(authors, author, spans.overlap(start, stop))
        self._next_number += 1
        self._checks[self._next_number] = _SpotCheck(
            lease.worker,
            (start, stop),
            pattern,
            {n for n in reported.samples if start <= n < stop},
            {n for n in reported.hits if start <= n < stop},
            earns_trust=reported.spans.measure == lease.size,
            authors=authors,
            is_subleased=bool(lease.subworkers),
        )

    def _draw_block(self, spans: IntervalSet) -> Span:
        """Draw a block, each integer with the same chance."""
        size = -(-spans.measure // BLOCKS)
        position = self._rng.randrange(spans.measure)
        for start, stop in spans:
            if position < stop - start:
                low = start + position // size * size
                return low, min(low + size, stop)
            position -= stop - start
        raise AssertionError("the position lies within the measure")

    def _find_open(self, worker: NodeId) -> list[tuple[int, _SpotCheck]]:
        return [
            (number, check)
            for number, check in self._checks.items()
            if check.again is None and (check.worker != worker or check.is_subleased)
        ]

    def _find_assigned(self, again: Lease) -> int | None:
        return next((number for number, check in self._checks.items() if check.again == again.id), None)

    def _compare(self, check: _SpotCheck, second: NodeId, done: IntervalSet) -> tuple[NodeId | None, str]:
        """Return who reported something wrong about the integers that are `done`, and what."""
        for n in sorted(check.samples ^ check.samples_again):
            if n in done:
                is_true = self._sample_checker.is_sample(check.pattern, n)
                accused = _find_culprit(check, second, n, is_first_right=is_true == (n in check.samples))
                return accused, f"{'skipped' if is_true else 'made up'} the sample {n}"
        for n in sorted(check.hits ^ check.hits_again):  # each of them is true: it was verified when it came
            if n in done:
                accused = _find_culprit(check, second, n, is_first_right=n in check.hits)
                return accused, f"did not report the hit {n}"
        return None, ""


def _add_spans(authors: dict[NodeId, IntervalSet], author: NodeId, spans: Iterable[Span]) -> None:
    for start, stop in spans:
        authors.setdefault(author, IntervalSet()).add(start, stop)


def _find_culprit(check: _SpotCheck, second: NodeId, n: int, is_first_right: bool) -> NodeId:
    """Return the author of the wrong one of the two reports about `n`."""
    if is_first_right:
        authors = check.authors_again
        worker = second
    else:
        authors = check.authors
        worker = check.worker
    return next((author for author, spans in authors.items() if n in spans), worker)
