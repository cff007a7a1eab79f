"""A true certificate of a small search."""

from pathlib import Path

from zlb.core.ids import JobId, NodeId
from zlb.core.work import Hit, Row, SearchJob, StopRule
from zlb.kernels.hashes.kernel import SHA256
from zlb.protocols.search.verification.certificate import Certificate
from zlb.protocols.search.verification.samples import share_pattern, share_word
from zlb.search import certificate_writer
from zlb.wire import values

PARAMS: dict[str, object] = {"difficulty": 8}
CHECK, WORD = SHA256.checker(PARAMS), SHA256.sampler(PARAMS)
STARTED = 1_795_285_271_000_000_000
JOB = SearchJob(JobId("j-7Q2MXK"), "sha256", values.pack(PARAMS), ((0, 1024),), StopRule.ALL, 0)
PATTERN = share_pattern(share_word(JOB.id, JOB.params), 0xF)


def row(start: int, stop: int, peer: str = "p-3f") -> Row:
    shares = tuple(n for n in range(start, stop) if WORD(n) & PATTERN.mask == PATTERN.value)
    return Row(start, stop, NodeId(peer), PATTERN, shares, start)


ROWS = [row(512, 1024, "p-4a"), row(0, 512)]
HITS = [Hit(n, digest) for n in range(1024) if (digest := CHECK(n))]


def written(folder: Path, job: SearchJob = JOB, rows: list[Row] = ROWS, hits: list[Hit] = HITS) -> Path:
    path = folder / "job.cert"
    certificate_writer.write(path, certificate(job, rows, hits), folder)
    return path


def certificate(job: SearchJob = JOB, rows: list[Row] = ROWS, hits: list[Hit] = HITS) -> Certificate:
    about = STARTED, NodeId("c-1"), b""
    return Certificate(job, "complete", "quorum:2", tuple(hits), tuple(rows), *about)
