"""Generated masks and lists of ranges. Their oracle is `itertools.product`."""

import math
import re
import string
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import product
from random import Random

KINDS = "ranges", "str", "bytes"
ASCII_SETS = {
    "?l": string.ascii_lowercase,
    "?u": string.ascii_uppercase,
    "?d": string.digits,
    "?h": "0123456789abcdef",
    "?s": " " + string.punctuation,
    "?1": "zA0_",
    "?2": "0213",
    "??": "?",
    "-": "-",
    "\\x00": "\0",
}
SETS = {token: [letter.encode() for letter in letters] for token, letters in ASCII_SETS.items()}
SETS["é"] = ["é".encode()]
BYTE_SETS = {"?b": [bytes([code]) for code in range(256)], "\\xff": [b"\xff"]}
STARTS = 0, 1, -1, -7, 1000, -(2**31) - 2, 2**32 - 3, 2**63 - 2, -(2**63) - 1, 3 * 2**62
STEPS = 1, 1, 1, -1, 2, -3, 64, 10**9, -(2**40)
LENGTHS = 1, 2, 3, 4, 7, 8, 13, 50


@dataclass(frozen=True)
class DrawnCandidates:
    """The first arguments of a kernel: one for each of `ranges`, or else a word of the mask's `tokens`."""

    kind: str
    ranges: tuple[range, ...] = ()
    tokens: tuple[str, ...] = ()

    @property
    def mask(self) -> str:
        definitions = "zA0_,0213," if "?1" in self.tokens else ""
        return definitions + "".join(self.tokens)

    @property
    def factors(self) -> Sequence[Sequence]:
        return self.ranges or [(SETS | BYTE_SETS)[token] for token in self.tokens]

    @cached_property
    def arguments(self) -> list[tuple]:
        """Those of each index."""
        if self.ranges:
            return list(product(*self.ranges))
        words = map(b"".join, product(*self.factors))
        return [(word.decode() if self.kind == "str" else word,) for word in words]

    @property
    def names(self) -> list[str]:
        return [f"axis_{at}" for at in range(len(self.ranges))] or ["candidate"]

    @property
    def signature(self) -> str:
        return ", ".join(f"{name}: {'int' if self.ranges else self.kind}" for name in self.names)

    @property
    def mixer(self) -> str:
        """The source of `mix`, whose result depends on each part of the candidate, and on its place."""
        parts = {"ranges": f"({', '.join(self.names)},)", "str": "candidate.encode()", "bytes": "candidate"}
        return (
            f"def mix({', '.join(self.names)}):\n"
            "    mixed = 0\n"
            f"    for part in {parts[self.kind]}:\n"
            "        mixed = (mixed * 257 + part % 1000003) % 999999937\n"
            "    return mixed\n"
        )

    @cached_property
    def mixed(self) -> list[int]:
        """The result of `mix` for each index."""
        names = {}
        exec(self.mixer, names)
        return [names["mix"](*arguments) for arguments in self.arguments]

    @property
    def options(self) -> list[str]:
        ranges = [f"--range={axis.start}:{axis.stop}:{axis.step}" for axis in self.ranges]
        return ranges or [f"--mask={self.mask}"]

    def spell(self, index: int) -> str:
        """Return the text of a hit."""
        if self.ranges:
            return str(self.arguments[index])
        (word,) = self.arguments[index]
        data = word if isinstance(word, bytes) else word.encode()
        text = data.decode(errors="surrogateescape")
        return text if text.isprintable() else f"$HEX[{data.hex()}]"

    def name(self, index: int) -> str:
        """Return how a message names the arguments."""
        pairs = zip(self.names, self.arguments[index], strict=True)
        return ", ".join(f"{name} = {value!r}" for name, value in pairs)

    def adapt(self, source: str, numbers: Sequence[int]) -> str:
        """Return the source in which `puzzle` takes these candidates. Each chooses its `n` among the numbers."""
        choice = f"    n = CHOSEN_FROM[mix({', '.join(self.names)}) % {len(numbers)}]\n"

        def replace_head(head: re.Match) -> str:
            helpers = f"CHOSEN_FROM = {list(numbers)}\n\n{self.mixer}\n"
            return f"{helpers}@zlb.kernel\ndef puzzle({self.signature}{head[1]}{choice}"

        adapted, count = re.subn(r"@zlb.kernel\ndef puzzle\(n(?:: int)?(.*\n)", replace_head, source)
        assert count == 1
        return adapted


def draw_candidates(seed: int, kind: str, size: int) -> DrawnCandidates:
    """Return between half and twice as many, and at least 20."""
    rng = Random(f"candidates {seed}")
    size = max(size, 40)
    while True:
        drawn = _draw_ranges(rng) if kind == "ranges" else _draw_mask(rng, kind)
        has_all_sets = ("?1" in drawn.tokens) == ("?2" in drawn.tokens)
        if has_all_sets and size / 2 <= math.prod(map(len, drawn.factors)) <= 2 * size:
            return drawn


def _draw_ranges(rng: Random) -> DrawnCandidates:
    ranges = []
    for _ in range(rng.randint(1, 4)):
        start, step = rng.choice(STARTS), rng.choice(STEPS)
        last = start + step * (rng.choice(LENGTHS) - 1)
        ranges.append(range(start, last + rng.choice([step, step // abs(step)]), step))
    return DrawnCandidates("ranges", ranges=tuple(ranges))


def _draw_mask(rng: Random, kind: str) -> DrawnCandidates:
    tokens = [*SETS, *BYTE_SETS] if kind == "bytes" else list(SETS)
    return DrawnCandidates(kind, tokens=tuple(rng.choices(tokens, k=rng.randint(1, 9))))
