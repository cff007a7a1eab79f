"""`--certificate FILE` of a job: signs what its coordinator has gathered, and writes it, all of it or nothing."""

import contextlib
import errno
import os
import stat
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryFile
from typing import TYPE_CHECKING

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.events import Event, HitEvent, JobEnded
from zlb.core.work import Hit
from zlb.drivers.system.durable_files import replace_file
from zlb.drivers.system.fresh_status import fresh_stat
from zlb.search.request import SearchRequest
from zlb.search.result_checker import checker

if TYPE_CHECKING:
    from zlb.protocols.search.verification.certificate import Certificate

MODE = 0o666
"""The umask applies. A certificate contains no secret."""


class CertificateWriter:
    """Collects the hits for the certificate of a request. Fails at once if the file could not be written."""

    def __init__(self, request: SearchRequest) -> None:
        assert request.certificate is not None
        self.path = request.certificate
        self._job = request.job
        self._state_dir = request.target.state_dir
        if request.kernel is None:
            oracle = checker(request.job.kernel, request.job.params, request.job.spans)
        else:
            oracle = request.make_oracle()
        if isinstance(oracle, str):
            raise ZlbError(f"no certificate: {oracle}", ExitCode.FAILED)
        require_writable(self.path, self._state_dir)
        self._verify, self._word = request.options.verify_text, oracle.word
        self._hits: list[Hit] = []
        self._started_unix_ns = request.options.submitted_wall_ns

    def listen(self, on_event: Callable[[Event], None]) -> Callable[[Event], None]:
        """Return a listener that passes events on, and keeps their hits."""

        def keep_hits(event: Event) -> None:
            if isinstance(event, HitEvent):
                self._hits += event.hits
            on_event(event)

        return keep_hits

    def write(self, ended: JobEnded) -> None:
        from zlb.protocols.search.verification.certificate import Certificate
        from zlb.protocols.search.verification.coverage_rows import unify_patterns
        from zlb.protocols.search.verification.samples import share_word

        job, rows = self._job, ended.rows
        if self._word is not None:
            try:
                rows = unify_patterns(rows, share_word(job.id, job.params), self._word)
            except Exception as error:  # noqa: BLE001 - a kernel is anybody's code, and rows may be, too
                why = f"kernel {job.kernel} cannot verify shares: {error}"
                raise ZlbError(f"certificate {self.path}: {why}", ExitCode.FAILED) from None
        certificate = Certificate(
            job=job,
            status=ended.outcome,
            verify=self._verify,
            hits=tuple(self._hits),
            rows=rows,
            started_unix_ns=self._started_unix_ns,
            coordinator=ended.coordinator,
            key=b"",
        )
        write(self.path, certificate, self._state_dir)


def require_writable(path: Path, state_dir: Path | None = None) -> None:
    """Raise `ZlbError` (USAGE) unless a certificate can be written to `path`; a file that is there does not change.

    With `state_dir`, also raise `ZlbError` unless its key can sign.
    """
    try:
        _check_former(path)
        with TemporaryFile(dir=Path(os.path.realpath(path)).parent):
            pass
    except (OSError, ValueError) as error:
        raise _unusable(path, _why(error)) from None
    if state_dir is not None:
        from zlb.membership.signing_key import own_key

        own_key(state_dir)


def write(path: Path, certificate: Certificate, state_dir: Path) -> None:
    """Sign the certificate, with the key in `state_dir` whatever `key` says, and write it; replaces a file at `path`.

    Raises `ZlbError` if it cannot be signed, written, or read again.
    """
    from zlb.membership.signing_key import own_key
    from zlb.protocols.search.verification.certificate import CertificateError, decode, encode

    key = own_key(state_dir)
    certificate = certificate._replace(
        hits=tuple(sorted(certificate.hits)),
        rows=tuple(sorted(certificate.rows, key=lambda row: (row.start, row.stop, row.worker))),
        key=key.public,
    )
    data = encode(certificate, key.sign)
    try:
        decode(data)
        _replace(path, data)
    except CertificateError as error:  # too long, say
        raise ZlbError(f"certificate {path}: it would be unreadable: {error}", ExitCode.FAILED) from None
    except OSError as error:
        raise ZlbError(f"certificate {path}: {_why(error)}", ExitCode.FAILED) from None


def _check_former(path: Path) -> None:
    """Raise `OSError` or `ZlbError` if what is at `path` must not be replaced."""
    try:
        former = fresh_stat(path)
    except FileNotFoundError:
        return
    if stat.S_ISDIR(former.st_mode):
        raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR))
    if not stat.S_ISREG(former.st_mode):
        raise _unusable(path, "not a regular file")
    for name, stream in (("stdout", 1), ("stderr", 2)):
        with contextlib.suppress(OSError):  # it may be closed
            if os.path.samestat(former, os.fstat(stream)):
                raise _unusable(path, f"{name} is written to this file")
    if not os.access(path, os.W_OK):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES))


def _replace(path: Path, data: bytes) -> None:
    """Replace the file in one step, durably; keep its permissions."""
    mode = stat.S_IMODE(path.stat().st_mode) & MODE if path.exists() else None
    target = Path(os.path.realpath(path))
    replace_file(target, data, MODE if mode is None else mode)
    if mode is not None:
        target.chmod(mode)


def _unusable(path: Path, why: str) -> ZlbError:
    return ZlbError(f"certificate {path}: {why}", ExitCode.USAGE)


def _why(error: OSError | ValueError) -> str:
    if isinstance(error, OSError):
        return error.strerror or str(error)
    return "not a valid file name"
