"""Draws jobs for the simulation with trackers, and checks their results."""

import random
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

from zlb.core.config import Method
from zlb.core.ids import JobId, Span
from zlb.core.interval_set import IntervalSet
from zlb.core.limits import INTEGERS_MAX, MS, SECOND
from zlb.core.work import Oracle, StopRule
from zlb.protocols.search.verification.coverage_rows import CoverageRows
from zlb.protocols.tracker.commands import (
    DEADLINE_PASSED,
    Command,
    Prioritise,
    Status,
    Steer,
    Submit,
    read_spans,
    write_spans,
)
from zlb.protocols.tracker.job_entry import JobEntry
from zlb.sim.engine.known_hits import KnownHits, digest, samples

UNCHECKABLE = b"?"
"""Parameters that begin with this are for a kernel that no peer has."""
CHUNKS: tuple[dict[str, Any], ...] = (
    {"chunk_ns": 20 * MS},
    {"chunk_ns": 200 * MS},
    {"chunk_ns": 5 * SECOND},
    {"chunk_count": 1000},
    {},
)
RULES = StopRule.FIRST, StopRule.LOWEST, StopRule.COUNT, StopRule.ALL
"""Tests of the ranked rules replace these, so that other seeds keep their jobs."""


@dataclass(slots=True)
class DrawnJob:
    """A job, its hits, and `script`: the commands that its client will send after the submission, and when."""

    spec: Submit
    known_hits: KnownHits
    submit_at: int
    script: list[tuple[int, Command]]
    cancelled: bool = False
    """Whether a client has asked to cancel it."""
    statuses: list[Status] = field(default_factory=list)

    @property
    def spans(self) -> tuple[Span, ...]:
        """The ranges to search."""
        return read_spans(self.spec.spans)

    @property
    def size(self) -> int:
        """The number of integers to search."""
        return sum(count for _, count in self.spec.spans)

    @property
    def believed(self) -> bool:
        """Whether finished work is never searched again. If results are checked, it may be: a new coordinator does not
        trust what workers did for the one before."""
        return self.spec.verify is Method.NONE

    def oracle(self) -> Oracle | str:
        """Return the functions that peers verify its hits with, or why there are none."""
        if self.spec.params.startswith(UNCHECKABLE):
            return "no such kernel here"
        return self.known_hits.oracle

    def hits(self) -> list[int]:
        """Return all hits, ascending."""
        return [n for start, stop in self.spans for n in self.known_hits.list_between(start, stop)]

    def check_entry(self, entry: JobEntry) -> None:
        """Check what must be true at any time: hits are true, and everything that is done belongs to the job."""
        wanted = set(self.hits())
        for n, shown in entry.hits.items():
            assert n in wanted and shown == digest(n), f"{n} is no hit of {self.spec.job}"
        inside = IntervalSet(self.spans)
        for start, count in entry.done:
            assert inside.covers(start, start + count), f"{start}+{count} is not in {self.spec.job}"

    def check_evidence(self, entry: JobEntry, evidence: CoverageRows) -> None:
        """Check the rows for a certificate: they cover exactly what is done and needed, and have all its samples."""
        rows, done = evidence.rows(), IntervalSet()
        for before, row in pairwise(rows):
            assert before.stop <= row.start, f"{before} and {row} overlap"
        for row in rows:
            done.add(row.start, row.stop)
            if row.pattern is not None:
                (shares,) = samples((row.pattern,), row.start, row.stop)
                assert row.shares == shares, f"{row} has not the shares that are there"
        wanted = IntervalSet(read_spans(entry.done))
        if self.spec.rule is StopRule.LOWEST and entry.hits:
            wanted.remove(min(entry.hits) + 1, INTEGERS_MAX)
        assert done == wanted, f"rows of {self.spec.job} are about {done}, and wanted and done is {wanted}"

    def check_end(self, entry: JobEntry) -> None:
        """Check that the job has ended as its rule says, with exactly the right hits."""
        self.check_entry(entry)
        wanted, found = self.hits(), sorted(entry.hits)
        done = IntervalSet(read_spans(entry.done))
        rule, job = self.spec.rule, self.spec.job
        credit = sum(entry.credit.values())
        # A coordinator may die before the credit for its latest checkpoints is in the log.
        waiting = len(wanted) - len(found) if rule is StopRule.RECORDS else 0  # they have credit already
        is_right = 0 <= credit - done.measure <= waiting if entry.epoch <= 1 else credit <= entry.tested
        assert is_right, f"{job}: {entry.credit} for {done.measure} done"
        if entry.status in (Status.COMPLETE, Status.EXHAUSTED):
            assert done == IntervalSet(self.spans), f"{job} is {entry.status}, but only {done} is done"
            if rule is StopRule.BEST:  # simulated digests rise with their integers
                assert found[-1:] == wanted[-1:], f"{job}: the best is {wanted[-1:]}, not {found[-1:]}"
            else:
                assert found == wanted, f"{job}: {len(found)} of {len(wanted)} hits"
            assert not rule.is_ranked or list(entry.hits) == found, f"{job}: its hits are out of order"
            assert entry.tested >= self.size, f"{job} says {entry.tested} of {self.size} tested"
        match rule, entry.status:
            case StopRule.BEST, Status.CANCELLED if entry.detail == DEADLINE_PASSED:
                assert entry.ended_at - entry.submitted_at > self.spec.within_ns
            case _, Status.CANCELLED:
                assert self.cancelled, f"nobody cancelled {job}"
            case _, Status.FAILED if self.spec.params.startswith(UNCHECKABLE):
                assert not found
            case _, Status.FAILED if self.spec.within_ns:
                lasted = entry.ended_at - entry.submitted_at
                assert lasted > self.spec.within_ns, f"{job} failed {lasted} ns after its submission"
            case ((StopRule.ALL | StopRule.BEST | StopRule.RECORDS), Status.COMPLETE):
                pass
            case StopRule.LOWEST, Status.FOUND:
                assert wanted and min(found) == wanted[0], f"lowest of {job} is {wanted[:1]}, not {found[:1]}"
                below = IntervalSet(self.spans)
                below.remove(wanted[0] + 1, (1 << 64) + 1)
                assert all(done.covers(*span) for span in below), f"{job}: not all below {wanted[0]} is done"
            case ((StopRule.FIRST | StopRule.COUNT), Status.FOUND):
                assert len(found) >= self.spec.hits_wanted, f"{job} is found with {len(found)} hits"
            case ((StopRule.FIRST | StopRule.COUNT | StopRule.LOWEST), Status.EXHAUSTED):
                assert len(wanted) < self.spec.hits_wanted
            case _:
                raise AssertionError(f"{rule} cannot end {entry.status}: {entry.detail}")


def draw_job(job: JobId, rng: random.Random, faults_end_ns: int) -> DrawnJob:
    """Draw a job, and what its client will do with it."""
    base = rng.choice([0, 1000, (1 << 32) - 5000, (1 << 64) - 400_000])
    size = rng.choice([1, 100, 20_000, 200_000, 200_000, 200_000, 200_000])
    spans: list[Span] = [(base, base + size)]
    for _ in range(rng.choice([0, 0, 0, 1, 3]) if size > 1000 else 0):
        start, stop = spans.pop()
        if stop - start > 400:
            cut = rng.randrange(start + 100, stop - 100)
            spans += [(start, cut), (cut + 50, stop)]
        else:
            spans.append((start, stop))
    hits = sorted({base + rng.randrange(size) for _ in range(rng.choice([0, 0, 1, 5, 50, 2000]))})
    if rng.random() < 0.05:
        hits = list(range(base, base + min(size, 10_000)))
    rule = rng.choice(RULES)
    wanted = {StopRule.COUNT: rng.choice([2, 5])}.get(rule, 0 if rule.covers_range else 1)
    spec = Submit(
        job=job,
        key=job if rng.random() < 0.5 else "",
        name=f"the {rule} of {len(hits)}",
        kernel="sha256",
        params=(UNCHECKABLE if rng.random() < 0.03 else b"") + job.encode(),
        spans=write_spans(spans),
        rule=rule,
        hits_wanted=wanted,
        priority=rng.randrange(10),
        within_ns=rng.choice([SECOND, 5 * SECOND]) if rng.random() < 0.05 else 0,
        verify=rng.choice([Method.NONE, Method.SHARES]),
        certified=len(hits) % 2 == 0,
        **rng.choice(CHUNKS),
    )
    submit_at = rng.randint(0, faults_end_ns // 2)
    return DrawnJob(spec, KnownHits(hits), submit_at, _draw_script(job, rng, submit_at))


def _draw_script(job: JobId, rng: random.Random, submit_at: int) -> list[tuple[int, Command]]:
    """Draw the commands after the submission. A pause is followed by a resumption; nothing follows a cancellation."""
    at, script = submit_at, list[tuple[int, Command]]()
    for what in rng.choice([[], [], ["pause"], ["priority"], ["pause", "priority"], ["cancel"]]):
        at += rng.randint(0, 4 * SECOND)
        match what:
            case "pause":
                script.append((at, Steer(job, Status.PAUSED)))
                at += rng.randint(0, 3 * SECOND)
                script.append((at, Steer(job, Status.RUNNING)))
            case "priority":
                script.append((at, Prioritise(job, rng.randrange(10))))
            case "cancel":
                script.append((at, Steer(job, Status.CANCELLED)))
    return script
