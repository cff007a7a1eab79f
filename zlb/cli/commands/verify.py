"""`zlb verify FILE`: what a coverage certificate is worth, found out offline (docs/reference/certificate.md)."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from zlb.cli.options import command as shared
from zlb.cli.options import puzzle_types
from zlb.cli.options.command import option
from zlb.cli.options.types import ExistingPath
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.text_input import InputError, decode_lines
from zlb.core.work import Oracle, SearchJob
from zlb.drivers.input_files import UnreadableInput, read_chunks
from zlb.search.result_checker import checker

if TYPE_CHECKING:
    from zlb.protocols.search.verification.certificate import SignedCertificate
    from zlb.protocols.search.verification.certificate_check import CertificateVerdict, Tally

SHOWN_MAX = 20
"""Faults, and peers, that people are shown; programs get all."""
SKIPPED_TOLD_MAX = 0.99
"""A larger share that may have been skipped is no news."""
RANGES_SHOWN_MAX = 4
PUBLIC_BYTES = 32
"""Of a public key."""
PEER_HEAD = ("PEER", "ROWS", "INTEGERS", "SHARES", "EXPECTED", "CHANCE", "WORD ALONE")

EPILOG = """\b
Examples:
  zlb verify job.cert
  zlb verify job.cert --key "$(cat their-key)"

Exit codes: 0 valid, 2 no such file, 6 invalid or could not be checked.
"""


@dataclass(frozen=True, slots=True)
class Signature:
    """Who has signed. `who`: `given key`, `this machine`, `another key` than the given one, or `unknown key`."""

    right: bool
    who: str
    key: str
    fingerprint: str

    @property
    def faults(self) -> tuple[str, ...]:
        """Lines for a person."""
        wrong = () if self.right else ("the signature does not match: the file was changed after signing",)
        other = f"signed with another key than the given one: {self.key}, {self.fingerprint}"
        return (*wrong, other) if self.who == "another key" else wrong

    @property
    def words(self) -> str:
        """For a person who wants to know whether to trust it."""
        who = {
            "given key": "the key you gave",
            "this machine": "this machine's key",
            "another key": "another key than the one you gave",
            "unknown key": "a key not known here",
        }[self.who]
        return f"by {who}"


@shared.command("verify", epilog=EPILOG)
@click.argument("file", type=ExistingPath(), metavar="FILE")
@option(
    "--key",
    heading="Key",
    type=puzzle_types.HexType(PUBLIC_BYTES),
    metavar="PUBLIC",
    show_default="any",
    help="Require a signature by this public key, as printed by zlb keys show.",
)
@shared.state_dir_option("Key", "Where this machine's key is kept.")
@option("--json", heading="Output", is_flag=True, help="One JSON object.")
@click.pass_context
def verify(ctx: click.Context, /, **given: Any) -> None:
    """Verify a coverage certificate offline: signature, gaps, overlaps, shares and hits.

    The job's kernel must be installed.
    """
    from zlb.protocols.search.verification import certificate_check

    try:
        signed = _read_certificate(given["file"])
    except UnreadableInput:
        raise
    except InputError as error:
        if given["json"]:
            click.echo(
                shared.as_json({"event": "certificate", "verdict": "refused", "faults": [error.cause]})
            )
        raise ZlbError(str(error), ExitCode.FAILED) from None
    job = signed.certificate.job
    oracle = checker(job.kernel, job.params, job.spans)
    signature, note = _check_signature(signed, given["key"], given["state_dir"])
    found = certificate_check.verify(signed.certificate, oracle if isinstance(oracle, Oracle) else None)
    unchecked = found.unchecked if isinstance(oracle, Oracle) else (f"{found.unchecked[0]}: {oracle}",)
    found = found._replace(faults=(*signature.faults, *found.faults), unchecked=unchecked)
    if given["json"]:
        click.echo(_as_json(signed, signature, found))
    else:
        for line in _describe(signed, signature, found):
            click.echo(line)
    if note:
        click.echo(note, err=True)
    if not found.good:
        shared.complain(ctx, _explain_verdict(found))
        ctx.exit(ExitCode.FAILED)


def _read_certificate(path: Path) -> SignedCertificate:
    """Undo what mail and editors do to a file. The signature then shows whether the result is what was signed."""
    from zlb.protocols.search.verification.certificate import (
        CERTIFICATE_BYTES_MAX,
        CertificateError,
        decode_records,
    )

    chunks = read_chunks(path, CERTIFICATE_BYTES_MAX)
    file_lines: list[int] = []

    def unwrap() -> Iterator[bytes]:
        record = bytearray()
        for number, line in enumerate(
            decode_lines(chunks, str(path), line_bytes_max=CERTIFICATE_BYTES_MAX), 1
        ):
            if not line:
                continue
            if not record:
                file_lines.append(number)
            # Records hold no nested objects, so exactly their first line starts with a brace.
            is_invalid = line.startswith("{") == bool(record)
            record += line.encode()
            if is_invalid or line.endswith("}"):
                yield bytes(record) + b"\n"
                record.clear()
        if record:
            yield bytes(record)

    try:
        return decode_records(unwrap())
    except CertificateError as error:
        if file_lines:
            raise InputError(str(path), error.problem, file_lines[error.line - 1]) from None
        raise InputError(str(path), str(error)) from None


def _check_signature(
    signed: SignedCertificate, given: bytes | None, state_dir: Path
) -> tuple[Signature, str]:
    """Who has signed, and a note for a person who might want to know more."""
    from zlb.membership import signing_key

    public, who, note = signed.certificate.key, "unknown key", ""
    if given is not None:
        who = "given key" if given == public else "another key"
    else:
        note = "note: anyone can sign with their own key; to require a particular signer, pass --key PUBLIC"
        try:
            own = signing_key.known_key(state_dir)
        except ZlbError as error:  # others' certificates can be checked without it
            note = f"note: cannot tell whether this machine signed it: {error}\n{note}"
        else:
            if own is not None and own.public == public:
                who, note = "this machine", ""
    right = signing_key.is_signed(public, signed.signature, signed.body)
    return Signature(right, who, public.hex(), signing_key.fingerprint(public)), note


def _describe(signed: SignedCertificate, signature: Signature, found: CertificateVerdict) -> list[str]:
    """The verdict for people."""
    from zlb.protocols.search.verification.certificate import time_text

    certificate = signed.certificate
    started = time_text(certificate.started_unix_ns)[:19]
    is_finished = certificate.status in ("found", "complete", "exhausted")
    share = humanize.share(found.covered, found.size)
    unfinished = "" if is_finished else f" after {share} of its range"
    rows = [
        ("job", f"{certificate.job.id}, {certificate.status}{unfinished}"),
        *_describe_job(certificate.job),
        ("checked", certificate.verify),
        ("began", f"{started}Z, coordinated by {certificate.coordinator}"),
        ("signed", f"{signature.words}, {signature.fingerprint}"),
        ("covered", _describe_coverage(found)),
        ("hits", str(len(certificate.hits))),
        ("shares", _describe_shares(found)),
    ]
    lines = [f"{label:7} {text}" for label, text in rows]
    lines += humanize.table(PEER_HEAD, [_describe_peer(tally) for tally in found.peers[:SHOWN_MAX]])
    if len(found.peers) > SHOWN_MAX:
        lines.append(f"and {len(found.peers) - SHOWN_MAX} more peers")
    for label, texts in (("fault", found.faults), ("open", found.unchecked)):
        lines += [f"{label:7} {text}" for text in texts[:SHOWN_MAX]]
        if len(texts) > SHOWN_MAX:
            lines.append(f"{label:7} and {len(texts) - SHOWN_MAX} more")
    word = _name_verdict(found)
    if found.good:
        word = f"{word if is_finished else 'genuine'}, signed {signature.words}"
        word += unfinished and f"; but the job ended early: {certificate.status}{unfinished}"
    if found.good and found.total.alone:
        share = humanize.share(found.total.alone, found.total.integers)
        word += f", but {share} of it rests only on the peers' claims"
    return [*lines, f"verdict {word}"]


def _describe_job(job: SearchJob) -> list[tuple[str, str]]:
    """What was asked for, as `zlb status` has it."""
    from zlb.cli.output.dry_run import kernel_rows, stop_words
    from zlb.drivers.system.directories import default_state_dir
    from zlb.membership.grid_target import GridTarget
    from zlb.search.request import SearchRequest

    request = SearchRequest.recall(GridTarget(default_state_dir(), 0), job)
    ranges = request.ranges
    shown = " and ".join(f"[{start}, {stop})" for start, stop in ranges[:RANGES_SHOWN_MAX])
    if len(ranges) > RANGES_SHOWN_MAX:
        shown += f" and {len(ranges) - RANGES_SHOWN_MAX} more"
    return [("range", shown), *kernel_rows(request), ("stop", stop_words(request))]


def _describe_coverage(found: CertificateVerdict) -> str:
    rows = humanize.count(found.total.rows, "row")
    return f"{humanize.share(found.covered, found.size)}: {found.covered} of {found.size} integers, in {rows}"


def _describe_shares(found: CertificateVerdict) -> str:
    total = found.total
    if not total.expected:
        return "none were asked for"
    limit = f"it can be ruled out that more than {humanize.percent(found.skipped_max)} was skipped"
    if found.skipped_max > SKIPPED_TOLD_MAX:
        limit = "too few to tell how much was skipped"
    odds = f"chance {_show_chance(total)}; {limit}"
    return f"{total.shares} found where {_show_expected(total)} are expected, {odds}"


def _show_expected(tally: Tally) -> str:
    return f"{tally.expected:.1f}" if tally.expected < 1e6 else f"{tally.expected:.4g}"


def _show_chance(tally: Tally) -> str:
    return f"{tally.chance:.2g}"


def _describe_peer(tally: Tally) -> tuple[str, ...]:
    return (
        tally.peer,
        str(tally.rows),
        str(tally.integers),
        str(tally.shares),
        _show_expected(tally),
        _show_chance(tally),
        humanize.share(tally.alone, tally.integers),
    )


def _name_verdict(found: CertificateVerdict) -> str:
    return "good" if found.good else "refused" if found.faults else "unchecked"


def _explain_verdict(found: CertificateVerdict) -> str:
    """Why it is not good."""
    if found.faults:
        return f"refused: {humanize.count(len(found.faults), 'fault')}, the first: {found.faults[0]}"
    return f"could not be checked: {found.unchecked[0]}"


def _as_json(signed: SignedCertificate, signature: Signature, found: CertificateVerdict) -> str:
    """The verdict as one JSON object, see docs/reference/json.md."""
    from zlb.protocols.search.verification.certificate import time_text

    certificate = signed.certificate
    return shared.as_json(
        {
            "event": "certificate",
            "verdict": _name_verdict(found),
            "job": certificate.job.id,
            "kernel": certificate.job.kernel,
            "status": certificate.status,
            "verify": certificate.verify,
            "coordinator": certificate.coordinator,
            "started": time_text(certificate.started_unix_ns),
            "signature": signature.right,
            "signed_by": signature.who,
            "key": signature.key,
            "fingerprint": signature.fingerprint,
            "size": str(found.size),
            "covered": str(found.covered),
            "hits": str(len(certificate.hits)),
            "skipped_max": found.skipped_max,
            **_as_fields(found.total),
            "peers": [{"peer": tally.peer, **_as_fields(tally)} for tally in found.peers],
            "unchecked": list(found.unchecked),
            "faults": list(found.faults),
        }
    )


def _as_fields(tally: Tally) -> dict[str, object]:
    return {
        "rows": str(tally.rows),
        "integers": str(tally.integers),
        "alone": str(tally.alone),
        "shares": str(tally.shares),
        "expected": tally.expected,
        "chance": tally.chance,
    }
