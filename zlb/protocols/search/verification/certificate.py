"""Writes and reads coverage certificates: who searched which integers of a finished job when, with shares as evidence.

A text of JSON objects, one a line (docs/internals/certificate-format.md): a header, a line per row, a line per hit,
and the signature over the exact bytes of all lines before it. There is one way to write a certificate: `decode` takes
nothing that `encode` would have written differently, so that no two readers can understand a file differently.

Nothing here knows about keys: the encoder is given a function that signs, and the caller checks signatures.

A certificate's pattern derives from the job, so the signer cannot choose a lucky one afterwards. Its width does not, or
slow peers would report almost no shares. At trackers the requester signs, because a job may have had many coordinators.
"""

import json
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import UTC, datetime
from itertools import chain, pairwise
from typing import Annotated, Any, NamedTuple

import msgspec
from msgspec import Meta, Struct

from zlb.core import limits
from zlb.core.config import Method
from zlb.core.ids import JobId, NodeId, Span
from zlb.core.limits import SECOND
from zlb.core.work import Hit, Pattern, Row, SearchJob, StopRule

VERSION = 1
"""The version of the format. Others are refused."""
CERTIFICATE_BYTES_MAX = 256 << 20
"""Largest certificate read: it is whole in memory, and this is a million rows of a share or two."""
KEY_BYTES, SIGNATURE_BYTES = 32, 64
"""The lengths for Ed25519 (RFC 8032)."""
HIT_DIGEST_BYTES_MAX = 4 * limits.DIGEST_BYTES
"""Twice the longest hash in use: digests of other packages' kernels are theirs to choose."""
TIME_NS_MAX = 253_402_300_800 * SECOND
"""The end of the year 9999, which has the last date that is written with four digits."""

STATUSES = ("found", "complete", "exhausted", "timeout", "cancelled", "failed")
"""The status of jobs that have ended (docs/reference/json.md)."""
CHECKS = (
    *(method.value for method in Method if method is not Method.QUORUM),
    *(f"{Method.QUORUM}:{copies}" for copies in range(2, limits.COPIES_MAX + 1)),
)
"""How results were checked, in the form of `--verify`."""

_FIRST = b'{"certificate":'
_CUT_OFF = "truncated: the final signature line is missing"

_Name = Annotated[str, Meta(pattern=r"^[!-~]+\Z", max_length=limits.NODE_ID_BYTES_MAX)]
_Decimal = Annotated[str, Meta(pattern=r"^(0|[1-9][0-9]*)\Z", max_length=20)]
_Word = Annotated[str, Meta(pattern=r"^[0-9a-f]{8}\Z")]
_HEX = r"^([0-9a-f]{2})*\Z"


class CertificateError(ValueError):
    """The bytes are not a certificate. The text is one line that names the wrong line of the file."""

    def __init__(self, line: int, problem: str) -> None:
        super().__init__(line, problem)
        self.line = line
        """The number of the wrong line, from 1."""
        self.problem = problem

    def __str__(self) -> str:
        return f"line {self.line}: {self.problem}"


class Certificate(NamedTuple):
    """What a coordinator says about a job that ended with `status`; `key` is its public key.

    `verify` is one of `CHECKS`. Rows and hits come in any order. Times of rows are since `started_unix_ns`, by the
    coordinator's clock.
    """

    job: SearchJob
    status: str
    verify: str
    hits: tuple[Hit, ...]
    rows: tuple[Row, ...]
    started_unix_ns: int
    coordinator: NodeId
    key: bytes


class SignedCertificate(NamedTuple):
    """A certificate as it was read. Whether `signature` is that of `body` is still to be checked."""

    certificate: Certificate
    body: bytes
    signature: bytes


def encode(certificate: Certificate, sign: Callable[[bytes], bytes]) -> bytes:
    """Return the certificate as signed text. `sign` gets all lines but the last."""
    rows = (_row_line(row, certificate) for row in certificate.rows)
    body = b"".join([_header_line(certificate), *rows, *map(_hit_line, certificate.hits)])
    return body + _line(_SignatureLine(sign(body).hex()))


def decode(data: bytes) -> SignedCertificate:
    """Read a certificate without checking its signature. Raises `CertificateError` for anything else."""
    if len(data) > CERTIFICATE_BYTES_MAX:
        raise CertificateError(1, f"longer than the {CERTIFICATE_BYTES_MAX} bytes a certificate may have")
    return decode_records(data.splitlines(keepends=True))


def decode_records(lines: Iterable[bytes]) -> SignedCertificate:
    """Like `decode`, for lines with their line ends. Reads at most one line beyond the first invalid one."""
    read, signed = _Reader(), bytearray()
    for number, (line, following) in enumerate(pairwise(chain(lines, [b""])), 1):
        if following:
            signed += line
        elif not line.endswith(b"\n"):
            begun = signed or line.startswith(_FIRST)
            raise CertificateError(number, _CUT_OFF if begun else "is not a certificate")
        try:
            read(line, is_last=not following)
        except (_Wrong, msgspec.ValidationError) as wrong:
            raise CertificateError(number, str(wrong)) from None
        except UnicodeError:  # msgspec met an escaped lone surrogate
            raise CertificateError(number, "is not ASCII") from None
    return SignedCertificate(read.certificate(), bytes(signed), read.signature)


def time_text(unix_ns: int) -> str:
    """Return a time as certificates write it: in UTC, with nanoseconds."""
    assert 0 <= unix_ns < TIME_NS_MAX, "not a time between 1970 and 9999"
    second, ns = divmod(unix_ns, SECOND)
    return f"{datetime.fromtimestamp(second, UTC):%Y-%m-%dT%H:%M:%S}.{ns:09}Z"


# -- the lines, as they are written


class _HeaderLine(Struct):
    certificate: int
    job: _Name
    kernel: _Name
    params: Annotated[str, Meta(pattern=_HEX, max_length=2 * limits.PARAMS_BYTES_MAX)]
    spans: Annotated[list[tuple[_Decimal, _Decimal]], Meta(min_length=1)]
    rule: str
    hits_wanted: _Decimal
    status: str
    verify: str
    started: str
    coordinator: _Name
    key: Annotated[str, Meta(pattern=_HEX, min_length=2 * KEY_BYTES, max_length=2 * KEY_BYTES)]


class _RowLine(Struct):
    start: _Decimal
    stop: _Decimal
    peer: _Name
    kernel: _Name
    mask: _Word | None
    value: _Word | None
    shares: list[_Decimal]
    time: str


class _HitLine(Struct):
    hit: _Decimal
    digest: Annotated[str, Meta(pattern=_HEX, max_length=2 * HIT_DIGEST_BYTES_MAX)]


class _SignatureLine(Struct):
    signature: Annotated[str, Meta(pattern=rf"^[0-9a-f]{{{2 * SIGNATURE_BYTES}}}\Z")]


def _header_line(certificate: Certificate) -> bytes:
    job = certificate.job
    return _line(
        _HeaderLine(
            certificate=VERSION,
            job=job.id,
            kernel=job.kernel,
            params=job.params.hex(),
            spans=[(str(start), str(stop)) for start, stop in job.spans],
            rule=job.rule.value,
            hits_wanted=str(job.hits_wanted),
            status=certificate.status,
            verify=certificate.verify,
            started=time_text(certificate.started_unix_ns),
            coordinator=certificate.coordinator,
            key=certificate.key.hex(),
        )
    )


def _row_line(row: Row, head: Certificate) -> bytes:
    mask, value = (None, None) if row.pattern is None else (f"{word:08x}" for word in row.pattern)
    shares, time = list(map(str, row.shares)), time_text(head.started_unix_ns + row.at_ns)
    return _line(
        _RowLine(str(row.start), str(row.stop), row.worker, head.job.kernel, mask, value, shares, time)
    )


def _hit_line(hit: Hit) -> bytes:
    return _line(_HitLine(str(hit.n), hit.digest.hex()))


def _line(line: Struct) -> bytes:
    return json.dumps(msgspec.structs.asdict(line), separators=(",", ":")).encode() + b"\n"


# -- the lines, as they are read


class _Wrong(Exception):
    """What is wrong with a line."""


class _Reader:
    """Reads line by line. Each has to be written exactly as `encode` writes it."""

    def __init__(self) -> None:
        self.signature = b""
        self._head: Certificate | None = None
        self._rows: list[Row] = []
        self._hits: list[Hit] = []

    def __call__(self, line: bytes, is_last: bool) -> None:
        fields = _fields(line)
        if self._head is None:
            self._head = _header(fields)
            written = _header_line(self._head)
        elif is_last:
            if "signature" not in fields:
                raise _Wrong(_CUT_OFF)
            signed = msgspec.convert(fields, _SignatureLine)
            self.signature, written = bytes.fromhex(signed.signature), _line(signed)
        elif "signature" in fields:
            raise _Wrong("unexpected data after the signature")
        elif "hit" in fields:
            hit = msgspec.convert(fields, _HitLine)
            self._hits.append(Hit(_integer(hit.hit), bytes.fromhex(hit.digest)))
            written = _hit_line(self._hits[-1])
        elif self._hits:
            raise _Wrong("hits come last, before the signature")
        else:
            self._rows.append(_row(msgspec.convert(fields, _RowLine), self._head))
            written = _row_line(self._rows[-1], self._head)
        if written != line:
            raise _Wrong("is not in canonical form: its fields, their order, spacing or number format differ")

    def certificate(self) -> Certificate:
        """Return the certificate once all lines are read."""
        if self._head is None or not self.signature:
            raise CertificateError(1, _CUT_OFF)
        return self._head._replace(rows=tuple(self._rows), hits=tuple(self._hits))


def _fields(line: bytes) -> dict[str, Any]:
    try:
        fields = json.loads(line)
    except ValueError, RecursionError:
        raise _Wrong("is not a JSON object") from None
    if not isinstance(fields, dict):
        raise _Wrong("is not a JSON object")
    return fields


def _header(fields: dict[str, Any]) -> Certificate:
    version = fields.get("certificate", VERSION)
    if version != VERSION:
        shown = str(version) if isinstance(version, int) and abs(version) < limits.INTEGERS_MAX else "?"
        advice = ": upgrade zlb on this machine" if isinstance(version, int) and version > VERSION else ""
        raise _Wrong(
            f"certificate version {shown} is not supported; this zlb reads version {VERSION}{advice}"
        )
    line = msgspec.convert(fields, _HeaderLine)
    rules = tuple(rule for rule in StopRule if not rule.is_ranked)
    for key, choices in (("rule", rules), ("status", STATUSES), ("verify", CHECKS)):
        if fields[key] not in choices:
            raise _Wrong(f"{key} must be one of {', '.join(choices)}")
    spans: list[Span] = []
    for pair in line.spans:
        start, stop = map(_integer, pair)
        if start >= stop or (spans and start < spans[-1][1]):
            raise _Wrong("spans are not ascending")
        spans.append((start, stop))
    params, rule = bytes.fromhex(line.params), StopRule(line.rule)
    job = SearchJob(JobId(line.job), line.kernel, params, tuple(spans), rule, _integer(line.hits_wanted))
    started, public_key = _time(line.started, "started"), bytes.fromhex(line.key)
    return Certificate(job, line.status, line.verify, (), (), started, NodeId(line.coordinator), public_key)


def _row(line: _RowLine, head: Certificate) -> Row:
    start, stop = _integer(line.start), _integer(line.stop)
    if start >= stop:
        raise _Wrong(f"the row ends, at {stop}, before it starts, at {start}")
    if line.kernel != head.job.kernel:
        raise _Wrong(f"kernel is not {head.job.kernel}, as the job's is")
    at_ns = _time(line.time, "time") - head.started_unix_ns
    if at_ns < 0:
        raise _Wrong("time is before the job began")
    pattern = Pattern(int(line.mask, 16), int(line.value, 16)) if line.mask and line.value else None
    if line.shares and pattern is None:
        raise _Wrong("shares without a mask and a value")
    return Row(start, stop, NodeId(line.peer), pattern, tuple(map(_integer, line.shares)), at_ns)


def _integer(text: str) -> int:
    if (number := int(text)) > limits.INTEGERS_MAX:
        raise _Wrong(f"{text} is larger than 2^64")
    return number


def _time(text: str, key: str) -> int:
    with suppress(ValueError):
        ns = int(datetime.fromisoformat(f"{text[:19]}+00:00").timestamp()) * SECOND + int(text[20:29])
        if ns < 0:
            raise _Wrong(f"{key} is before 1970")
        if time_text(ns) == text:
            return ns
    raise _Wrong(f"{key} is not a time like 2026-11-21T18:21:11.000000000Z")
