"""Reads the digests of `--digests FILE`."""

import re
import shlex
from pathlib import Path
from typing import IO

from zlb.cli.options.puzzle_types import HexType, warn
from zlb.core.text_input import InputError, decode_lines
from zlb.drivers.input_files import name_input, read_chunks
from zlb.kernels.hashes.puzzles.matching import DIGESTS_MAX

FILE_BYTES_MAX = 16 << 20
"""Room for the longest list, with duplicates and comments."""

_FIELD = re.compile(r"""[^\s,;|"'“”‘’`\[\]]+""")
_COMMENT = re.compile(r"(^|\s)#.*")
_MEANT_AS_DIGEST = re.compile(r"[0-9a-fA-F]{12}")
_COLUMN_DIGITS_MAX = 19
"""Beside a digest, a run of up to this many hex digits is another column: a UUID, or a time in nanoseconds."""
_FUNCTION_OF_LENGTH = {
    16: ("MD5", "md5"),
    20: ("SHA-1", "sha1"),
    32: ("SHA-256", "sha256"),
    64: ("SHA-512", "sha512"),
}


def suggest_hash(digest: bytes) -> str:
    """Return the end of an error message that names the usual hash of this length; nothing if there is none."""
    fitting = _FUNCTION_OF_LENGTH.get(len(digest))
    return f": for {fitting[0]} add --algo {fitting[1]}" if fitting else ""


def read_digest_file(file: Path | IO[bytes], length: int) -> set[bytes]:
    """Return the digests, each of `length` bytes. Raise `InputError` for a line that has none, or a damaged one.

    A heading is skipped. A further column is refused, because it could be a salt, even if it looks like a digest. So
    several digests can share a line only if the file has no other.
    """
    source = name_input(file)
    digests: set[bytes] = set()
    long_run = re.compile(f"[0-9a-fA-F]{{{min(_COLUMN_DIGITS_MAX + 1, 2 * length)}}}")
    lines = enumerate(decode_lines(read_chunks(file, FILE_BYTES_MAX), source), 1)
    rows = [(number, line) for number, line in lines if _list_fields(line)]
    for number, line in rows:
        fields = _list_fields(line)
        meant = list(filter(long_run.search, fields)) or list(filter(_MEANT_AS_DIGEST.search, fields))
        if not meant:
            if digests:
                raise InputError(source, f"{line[:40]!a} is not a digest", number)
            warn(f"{source}: line {number}: ignoring {line[:40]!a}, which is not a digest")
            continue
        try:
            digests.update(_read_field(field, length, long_run) for field in meant)
        except ValueError as error:
            raise InputError(source, str(error), number) from None
        if len(fields) > 1 and (len(meant) < len(fields) or len(rows) > 1):
            raise InputError(source, _explain_column(line, meant[0], len(meant) > 1), number)
        if len(digests) > DIGESTS_MAX:
            raise InputError(
                source, f"more than the limit of {DIGESTS_MAX:,} digests: split the list", number
            )
    if not digests:
        raise InputError(source, "it contains no digest")
    return digests


def _list_fields(line: str) -> list[str]:
    return _FIELD.findall(_COMMENT.sub("", line))


def _explain_column(line: str, digest: str, has_others: bool = False) -> str:
    """Return the error for a line that has more than this digest."""
    separator = next((sign for sign in "\t;,|:" if sign in line), " ")
    column = line[: line.index(digest)].count(separator) + 1
    delimiter = "" if separator == "\t" else f" -d{shlex.quote(separator)}"
    command = f"cut{delimiter} -f{column}"
    if has_others:
        command += f", or tr -s {shlex.quote(separator)} '\\n' if all columns are digests"
    return (
        "a further column is ambiguous. If it is a salt, search the digests of each salt with that --prefix or "
        f"--suffix. If not, give one digest in each line, as by {command}"
    )


def _read_field(field: str, length: int, long_run: re.Pattern[str]) -> bytes:
    if ":" in field.removeprefix("hex:"):
        parts = field.split(":")
        meant = next(filter(long_run.search, parts), parts[0])
        raise ValueError(_explain_column(field, meant))
    digest = HexType().parse(field)
    if len(digest) != length:
        raise ValueError(f"expected {2 * length} hex digits, not {2 * len(digest)}{suggest_hash(digest)}")
    return digest
