"""Remembers from which words the bytes of a text were moved, for two shortcuts that LLVM does not find.

* A word that has only leading digits of n need not be computed from one that also has the last digits. It then stays
  the same within a GPU's thread, and so do the rounds of a hash that need only such words.
* Hexadecimal digits equal a constant if the bits that they stand for do. The digits are then never spelled.
"""

from typing import NamedTuple

WORD_BYTES = 4


class Byte(NamedTuple):
    """A byte of a register. The lowest has the place 0."""

    word: str
    place: int


class Nibble(NamedTuple):
    """Four bits of a register."""

    word: str
    shift: int


Source = Byte | int
"""An `int` is the value of a constant byte."""


class ByteSources:
    """What one pass over a kernel knows of its words."""

    def __init__(self) -> None:
        self._sources: dict[str, list[Source]] = {}
        self.nibbles: dict[Source, Nibble] = {}
        """For each byte that is a hexadecimal digit in lower case."""

    def list_sources(self, word: str) -> list[Source]:
        if word.isdigit():
            return list(int(word).to_bytes(WORD_BYTES, "little"))
        return self._sources.get(word) or [Byte(word, index) for index in range(WORD_BYTES)]

    def note_length(self, word: str, length: int) -> None:
        """Note that the bytes from `length` on are zero."""
        self._sources[word] = [*self.list_sources(word)[:length], *[0] * (WORD_BYTES - length)]

    def note_operation(self, result: str, opcode: str, first: str, second: str) -> None:
        if opcode in ("shl", "lshr") and second.isdigit() and int(second) % 8 == 0:
            zeros: list[Source] = [0] * (int(second) // 8)
            own = self.list_sources(first)
            moved = (zeros + own)[:WORD_BYTES] if opcode == "shl" else (own + zeros)[-WORD_BYTES:]
            self._sources[result] = moved
        elif opcode in ("and", "or"):
            pairs = zip(self.list_sources(first), self.list_sources(second), strict=True)
            self._sources[result] = [
                _combine(opcode, one, other, Byte(result, index)) for index, (one, other) in enumerate(pairs)
            ]


def _combine(opcode: str, one: Source, other: Source, unknown: Byte) -> Source:
    neutral, dominant = (255, 0) if opcode == "and" else (0, 255)
    if dominant in (one, other):
        return dominant
    if one == neutral:
        return other
    return one if other == neutral else unknown
