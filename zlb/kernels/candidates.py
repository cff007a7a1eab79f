"""Candidates other than one integer: the words of a mask, and the tuples of several ranges.

Leases, checkpoints and hits know only an *index*. These classes turn it into the first arguments of a user's function,
in the order of `itertools.product`. `functions/compiler/candidates.py` does the same in compiled code.

A job describes its candidates in one parameter, so trackers store it and checkpoints compare it like any other. No
function can declare a parameter of that name. A release that does not know it therefore refuses the search.
"""

import math
import re
from collections.abc import Mapping, Sequence
from functools import lru_cache

from zlb.kernels.hashes.puzzles.masks import read_mask, spell_candidate, spell_mask
from zlb.kernels.interface import KernelError

PARAMETER = "zlb.candidates.1"
"""It ends in the version of its value, which is `str:MASK`, `bytes:MASK` or `ranges:START:STOP:STEP,…`."""
WORD_KINDS: dict[str, type] = {"str": str, "bytes": bytes}
RANGES = "ranges"
INDICES_MAX = 2**63
"""Compiled code has the index in a signed word."""
BOUND_MAX = 2**64
"""Of the magnitude of a range's start, stop and step."""
_RANGE = re.compile(r"(-?[0-9]{1,20}):(-?[0-9]{1,20}):(-?[1-9][0-9]{0,19})")


class _Product:
    """The tuples with one item of each factor, numbered so that the last item changes fastest."""

    def __init__(self, factors: Sequence[Sequence[int]], lengths: list[int], title: str) -> None:
        self.title = title
        self.lengths = lengths
        self.size = math.prod(lengths)
        if self.size > INDICES_MAX:
            raise KernelError(f"{title} are more than 2**63, the most that a kernel can search")
        weights = [math.prod(lengths[at + 1 :]) for at in range(len(lengths))]
        self._places = list(zip(factors, weights, lengths, strict=True))

    def _list_items(self, n: int) -> list[int]:
        return [factor[n // weight % length] for factor, weight, length in self._places]


class MaskWords(_Product):
    """The words of a mask, as `str` or `bytes`. They have the indices that they have in a hash search.

    This does not use `Encoding`, because a worker with another version of Python may lack msgspec.
    """

    arity = 1
    unit = "word"

    def __init__(self, mask: str, kind: type) -> None:
        """`mask` is spelled as in a job. Raise `KernelError`."""
        self.kind = kind
        self.sets = read_mask(mask)
        self.text = f"{kind.__name__}:{mask}"
        super().__init__(self.sets, list(map(len, self.sets)), f"the words of {spell_mask(mask)}")
        if kind is str and not self._is_text():
            raise KernelError(
                f"not all of {self.title} are UTF-8 with sets of ASCII characters: annotate the word as bytes"
            )

    def list_arguments(self, n: int) -> tuple[str | bytes]:
        word = bytes(self._list_items(n))
        return (word.decode(),) if self.kind is str else (word,)

    def spell(self, n: int) -> str:
        return spell_candidate(bytes(self._list_items(n)))

    def _is_text(self) -> bool:
        """If only ASCII characters vary, one word stands for all."""
        try:
            self.list_arguments(0)
        except UnicodeDecodeError:
            return False
        return all(choices.isascii() for choices in self.sets if len(choices) > 1)


class RangeTuples(_Product):
    """The tuples with one integer of each range."""

    unit = "tuple"

    def __init__(self, ranges: Sequence[range]) -> None:
        """Raise `KernelError`."""
        for axis in ranges:
            if max(abs(axis.start), abs(axis.stop), abs(axis.step)) > BOUND_MAX:
                raise KernelError(
                    "the bounds and steps of ranges must be from -2**64 to 2**64: add an offset in the kernel"
                )
            if not axis:
                raise KernelError(f"{axis} is empty, so there is nothing to search")
        self.ranges = tuple(ranges)
        self.arity = len(ranges)
        self.text = f"{RANGES}:" + ",".join(f"{axis.start}:{axis.stop}:{axis.step}" for axis in ranges)
        lengths = [axis.index(axis[-1]) + 1 for axis in ranges]  # `len` ends below 2**63
        super().__init__(ranges, lengths, "the tuples of " + " x ".join(map(str, ranges)))

    def list_arguments(self, n: int) -> tuple[int, ...]:
        return tuple(self._list_items(n))

    def spell(self, n: int) -> str:
        return str(self.list_arguments(n))


type Candidates = MaskWords | RangeTuples


def read_candidates(params: Mapping[str, object]) -> Candidates | None:
    """Return None if the candidates are plain integers. Raise `KernelError` for an invalid description."""
    if PARAMETER not in params:
        return None
    text = params[PARAMETER]
    if not isinstance(text, str):
        raise KernelError(f"{PARAMETER} must be text")
    return _read_text(text)


@lru_cache(16)
def _read_text(text: str) -> Candidates:
    kind, _, rest = text.partition(":")
    if kind in WORD_KINDS:
        return MaskWords(rest, WORD_KINDS[kind])
    matches = [_RANGE.fullmatch(part) for part in rest.split(",")]
    if kind != RANGES or not all(matches):
        raise KernelError(f"{PARAMETER} describes neither a mask nor ranges")
    return RangeTuples([range(*map(int, found.groups())) for found in matches if found])
