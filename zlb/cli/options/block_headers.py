"""Block headers as people see them: nonces and versions, where a job knows integers only."""

from collections.abc import Iterable

import click
from msgspec import Struct

from zlb.cli.options.puzzle_types import HexType
from zlb.core.ids import Span
from zlb.core.range_syntax import merge
from zlb.kernels.hashes.bitcoin import HEADER_BYTES, NBITS_AT, NONCE_AT, NONCES, Versions, nbits_to_target
from zlb.kernels.interface import KernelError

PREVIOUS_AT, ROOT_AT, TIME_AT = 4, 36, 68
NONCE_BYTES = HEADER_BYTES - NONCE_AT
RETARGET_MAX = 4
"""The previous block's target may have been this many times as great."""
SPANS_MAX = 1 << 16
"""Spans that nonces may become. Each costs the submitter memory and a subjob of its own."""
GETWORK_PADDING = bytes.fromhex("00000080" + "00" * 40 + "80020000")
"""What follows the header in the `data` of getwork: what SHA-256 adds to it, its words reversed like the header's."""
FIRST_BLOCK_S = 1_231_006_505
"""No block is older, in s since 1970."""
TESTS_MAX = 2.0**112
"""A block or a target that takes more hashes than this was never meant: Bitcoin's take 2^80."""


class HeaderType(HexType):
    """The 80 bytes of a block header, as hexadecimal digits in the order in which they are hashed."""

    def __init__(self) -> None:
        super().__init__(HEADER_BYTES)

    def parse(self, text: str) -> bytes:
        """The bytes. `data` of getwork, which is longer, is refused with the header in it."""
        digits, whole = text.lower(), HEADER_BYTES + len(GETWORK_PADDING)
        if digits.endswith(GETWORK_PADDING.hex()) and len(digits) == 2 * whole:
            header = reverse_words(bytes.fromhex(digits[: 2 * HEADER_BYTES]))
            raise ValueError(f"this header is in getwork byte order; use --header {header.hex()}")
        return super().parse(text)


def reverse_words(data: bytes) -> bytes:
    """Reverse the bytes in each group of four."""
    return b"".join(data[at : at + 4][::-1] for at in range(0, len(data), 4))


def find_wrong_order(header: bytes) -> str:
    """Say what is in the order in which pools send it, and which header is meant. Empty if nothing is."""
    ordered = reverse_words(header)
    if not _is_of_a_block(header) and _is_of_a_block(ordered):
        joined = ordered[:ROOT_AT] + header[ROOT_AT:TIME_AT] + ordered[TIME_AT:]
        return (
            f"its words are reversed. If it is from getwork: --header {ordered.hex()}; "
            f"if its fields are those of a stratum job, whose Merkle root is in order: --header {joined.hex()}"
        )
    previous, target = header[PREVIOUS_AT:ROOT_AT], _read_target(header)
    meant, given = (int.from_bytes(one, "little") for one in (ordered[PREVIOUS_AT:ROOT_AT], previous))
    if target and meant <= RETARGET_MAX * target < given:
        header = header[:PREVIOUS_AT] + reverse_words(previous) + header[ROOT_AT:]
        return (
            f"the previous block's hash has its words reversed, as stratum sends it: --header {header.hex()}"
        )
    return ""


def _is_of_a_block(header: bytes) -> bool:
    """Whether version, time and target could be a block's."""
    version, time_s = (int.from_bytes(header[at : at + 4], "little") for at in (0, TIME_AT))
    is_known = version in range(1, 5) or version >> 29 == 1  # BIP 34, 65 and 66; BIP 9
    return is_known and time_s >= FIRST_BLOCK_S and _read_target(header) > 2**256 / TESTS_MAX


def _read_target(header: bytes) -> int:
    """Return the greatest hash that the header allows, 0 if its nBits make no sense."""
    try:
        return int.from_bytes(nbits_to_target(int.from_bytes(header[NBITS_AT:NONCE_AT], "little")), "big")
    except KernelError:
        return 0


class Solved(Struct, frozen=True):
    """A hit, as the header it stands for."""

    nonce: int
    version: int
    """The version field, as a number."""
    header: bytes


def make_header(versions: Versions, n: int) -> Solved:
    """The header that the integer `n` stands for."""
    version, nonce = versions.split(n)
    header = versions.prefix(version) + nonce.to_bytes(NONCE_BYTES, "little")
    return Solved(nonce, versions.field(version), header)


def integer_spans(versions: Versions, nonces: Iterable[Span]) -> tuple[Span, ...]:
    """The integers that stand for these nonces in all versions; raises `click.UsageError` if that is too much."""
    nonces = tuple(nonces)
    if any(stop > NONCES for _, stop in nonces):
        raise click.UsageError("--range must end at 2**32 or below, because a nonce has 32 bits")
    if nonces == ((0, NONCES),):  # everything, which is one span however many versions there are
        return ((0, versions.count * NONCES),)
    count, shared = len(nonces) * versions.count // versions.shared, versions.shared
    if count > SPANS_MAX:
        what = f"{len(nonces)} ranges of nonces in {versions.count} versions"
        raise click.UsageError(f"{what} make {count} ranges; the limit is {SPANS_MAX}")
    firsts = range(0, versions.count, shared)
    spans, _ = merge(
        # the end is that of the last integer, because the nonce after the last one may belong to another group
        (versions.join(first, start), versions.join(first, stop - 1) + shared)
        for first in firsts
        for start, stop in nonces
    )
    return spans
