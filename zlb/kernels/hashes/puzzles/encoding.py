"""Encodes integers for messages: as a decimal or hexadecimal number, as bytes, or as a word over some alphabet.

All encodings write digits in some base. They differ in the digits (0-9, 0-9a-f, any other characters, or all 256
bytes), in whether every integer has the same number of them, and in which comes first. In a mask, each place has its
own digits and so its own base; a literal character is a place of base 1.
"""

import math
import re
from collections.abc import Iterable, Iterator
from types import MappingProxyType

from msgspec import Struct
from msgspec.structs import replace

from zlb.kernels.hashes.puzzles.masks import MASK_MARK, describe_foreign_mask, read_mask, spell_candidate
from zlb.kernels.interface import KernelError

INTEGERS = 2**64
"""One more than the largest integer that can be searched."""
WIDTH_MAX = 64
"""The most characters that an integer can be padded to."""


class Encoding(Struct, frozen=True):
    """An encoding of the integers in [0, capacity)."""

    name: str
    digits: bytes
    """The digits in ascending order. The base is their number."""
    width: int | None
    """The number of digits of every integer; None if it has as many as it needs, without leading zeros."""
    capacity: int
    """One more than the largest integer that can be encoded."""
    little: bool = False
    """Whether the least significant digit comes first."""
    width_min: int | None = None
    """If set, words have from this many digits up to `width`. They are numbered by length, the shortest first."""
    places: tuple[bytes, ...] = ()
    """For a mask, the digits of each place, the least significant first. They replace `digits` and `base`."""
    ending: bytes = b""
    """The literal characters after the last set of a mask. They are no places, so they cost no more than a suffix."""

    @property
    def base(self) -> int:
        """The number of different digits."""
        return len(self.digits)

    @property
    def is_padded_text(self) -> bool:
        """Whether integers are encoded as text of a given length, or range of lengths."""
        return self.width is not None and self.digits != _ALL_BYTES

    def get_digits(self, place: int) -> bytes:
        """Return the digits of a place. Place 0 is the least significant."""
        return self.places[place] if self.places else self.digits

    def count_values(self, places: int) -> int:
        """Count the values of so many of the least significant places."""
        if self.places:
            return math.prod(map(len, self.places[:places]))
        return int(self.base**places)

    def count_digits(self, n: int) -> int:
        return len(self.encode(n)) - len(self.ending)

    def count_shorter(self, width: int) -> int:
        """Count the words of a length range that come before the first with `width` digits; 0 for other encodings."""
        if self.width_min is None:
            return 0
        return sum(self.base**shorter for shorter in range(self.width_min, width))

    def count_words(self) -> int:
        """Count the words of a padded encoding, including those beyond `capacity`."""
        assert self.width is not None
        return self.count_shorter(self.width) + self.count_values(self.width)

    def select_width(self, width: int) -> Encoding:
        """Return the words of a length range that have `width` digits, numbered from 0. Other encodings stay."""
        if self.width_min is None:
            return self
        return Encoding(self.name, self.digits, width, min(INTEGERS, self.base**width))

    def encode(self, n: int) -> bytes:
        """Return the bytes for `n`, which must be in [0, capacity)."""
        if self.width is None:
            return self._number_format % n
        if self.digits == _ALL_BYTES:
            return n.to_bytes(self.width, "little" if self.little else "big")
        width = self.width_min or self.width
        while width < self.width and n >= self.base**width:
            n -= self.base**width
            width += 1
        text = bytearray(width)
        for at in reversed(range(width)):
            digits = self.get_digits(width - 1 - at)
            n, digit = divmod(n, len(digits))
            text[at] = digits[digit]
        return bytes(text) + self.ending

    def encode_all(self, numbers: Iterable[int]) -> Iterable[bytes]:
        """Like `encode` for each, without a Python call for a plain number."""
        if self.width is None:
            return map(self._number_format.__mod__, numbers)
        return map(self.encode, numbers)

    @property
    def _number_format(self) -> bytes:
        return b"%d" if self.base == 10 else b"%x"

    def spell(self, n: int) -> str | None:
        """Return a candidate as users see it, or None if it is just the number."""
        if not self.is_padded_text:
            return None
        candidate = self.encode(n)
        return spell_candidate(candidate) if self.places else candidate.decode(errors="surrogateescape")

    def spell_number(self, n: int) -> str:
        """Return a candidate for which `spell` has no text."""
        candidate = self.encode(n)
        return f"$HEX[{candidate.hex()}]" if self.digits == _ALL_BYTES else candidate.decode()

    def segments(self, start: int, stop: int) -> Iterator[tuple[int, int]]:
        """Split [start, stop) where the number of digits changes. Yield the first integer and the end of each part."""
        if self.width is not None and self.width_min is None:
            if start < stop:
                yield start, stop
            return
        first = start
        while first < stop:
            width = len(self.encode(first))
            end = min(stop, self.count_shorter(width) + self.base**width)
            yield first, end
            first = end


_ALL_BYTES = bytes(range(256))

ENCODINGS = MappingProxyType(
    {
        encoding.name: encoding
        for encoding in (
            Encoding("dec", b"0123456789", None, INTEGERS),
            Encoding("hex", b"0123456789abcdef", None, INTEGERS),
            Encoding("u32le", _ALL_BYTES, 4, 2**32, little=True),
            Encoding("u32be", _ALL_BYTES, 4, 2**32),
            Encoding("u64le", _ALL_BYTES, 8, INTEGERS, little=True),
            Encoding("u64be", _ALL_BYTES, 8, INTEGERS),
        )
    }
)

_PADDED = re.compile(r"(dec|hex|\[(.{1,256})\]):([0-9]{1,3})(?:-([0-9]{1,3}))?", re.DOTALL)
_HELP = "encoding must be one of dec, hex, u32le, u32be, u64le, u64be, dec:6, hex:8, [a-z]:1-4 or [a-z0-9]:4"
_FOREIGN_SYNTAX = (
    (r"\\d|(?<![^[])\?d|\[:digit:\]", "for digits, write 0-9"),
    (r"\\w", "for word characters, write a-zA-Z0-9_"),
    (
        r"(?<![^[])\?[luahHs]|\[:[a-z]+:\]|\\[sSDWxtnr]",
        "list the characters themselves, as in [a-zA-Z]:4, or use --mask",
    ),
    (
        r"\](:[0-9]+(-[0-9]+)?[^[]*)?\[",
        "all positions share one set of characters, as in [a-z0-9]:4, unless you use --mask",
    ),
    (r"^\[\^", "a set cannot be negated"),
)
"""Parts of regular expressions and of hashcat's masks, which mean nothing here, and what to do instead."""


def describe_foreign_syntax(text: str) -> str:
    """Return a hint if an encoding seems to be written as a regular expression or a mask; otherwise nothing."""
    if text.startswith(MASK_MARK):
        return describe_foreign_mask(text.removeprefix(MASK_MARK))
    for syntax, advice in _FOREIGN_SYNTAX:
        if found := re.search(syntax, text):
            return f"{found[0]} has no special meaning in an encoding: {advice}"
    return ""


def read_encoding(text: object) -> Encoding:
    """Return the encoding that a text describes. Raise KernelError if it describes none.

    `dec:6` pads numbers with zeros to six digits. `[a-z0-9]:4` encodes them as words of four of these characters, in
    the order in the brackets: 0 is `aaaa`, 1 is `aaab`. `a-z` stands for all characters from `a` to `z`.
    `[a-z]:1-4` has all words of one to four letters: 25 is `z`, and 26 is `aa`. For `mask:?u?d`, see `masks`.
    """
    if isinstance(text, str) and text in ENCODINGS:
        return ENCODINGS[text]
    if not isinstance(text, str):
        raise KernelError(_HELP)
    if text.startswith(MASK_MARK):
        return _read_masked(text)
    try:
        return _read_padded(text)
    except KernelError as error:
        hint = describe_foreign_syntax(text)
        raise KernelError(f"{error}; {hint}" if hint else str(error)) from None


def _read_masked(text: str) -> Encoding:
    sets = read_mask(text.removeprefix(MASK_MARK))
    if len(sets) > WIDTH_MAX:
        raise KernelError(
            f"a mask has at most {WIDTH_MAX} positions, not {len(sets)}; use a prefix or suffix"
        )
    ending = b""
    while len(sets[-1]) == 1:
        ending = sets.pop() + ending
    capacity = min(INTEGERS, math.prod(map(len, sets)))
    return Encoding(text, b"", len(sets), capacity, places=tuple(reversed(sets)), ending=ending)


def _read_padded(text: str) -> Encoding:
    found = _PADDED.fullmatch(text)
    if found is None:
        raise KernelError(_HELP)
    name = found[1]
    characters = found[2]
    shortest = int(found[3])
    longest = int(found[4] or found[3])
    for width in (shortest, longest):
        if not 1 <= width <= WIDTH_MAX:
            raise KernelError(f"the width of an encoding must be 1 to {WIDTH_MAX}, not {width}")
    if shortest > longest:
        raise KernelError(f"the length range {shortest}-{longest} is reversed; write {longest}-{shortest}")
    digits = ENCODINGS[name].digits if characters is None else _read_alphabet(characters)
    width_min = shortest if shortest < longest else None
    encoding = Encoding(found[0], digits, longest, INTEGERS, width_min=width_min)
    return replace(encoding, capacity=min(INTEGERS, encoding.count_words()))


def _read_alphabet(characters: str) -> bytes:
    """Return the characters between the brackets, with those of ranges like a-z."""
    if not characters.isascii():
        raise KernelError("the characters of an encoding must be ASCII")

    def spell_range(ends: re.Match[str]) -> str:
        if ends[1] > ends[2]:
            raise KernelError(f"the character range {ends[0]} is reversed; write {ends[2]}-{ends[1]}")
        return "".join(map(chr, range(ord(ends[1]), ord(ends[2]) + 1)))

    spelled = re.sub("(.)-(.)", spell_range, characters, flags=re.DOTALL)
    if len(spelled) < 2 or len(set(spelled)) < len(spelled):
        raise KernelError("an encoding needs at least two characters, without duplicates")
    return spelled.encode()
