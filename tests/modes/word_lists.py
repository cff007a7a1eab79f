"""Draws word lists with puzzles for them, and solves those with hashlib alone."""

import string
from dataclasses import dataclass, replace
from functools import lru_cache
from random import Random

from tests.modes.puzzles import DrawnPuzzle, draw_puzzle

FILE = "words.txt"
LENGTHS = range(301)
"""A list has each of these, so its words end at every place of a block, whatever the prefix and the suffix."""
COUNTS = {"short": 3_000, "long": 80_000}
"""The command searches a long list with compiled loops."""
_PRINTABLE = ((string.ascii_letters + string.digits + "-_") * 4).encode()


@dataclass(frozen=True)
class WordPuzzle(DrawnPuzzle):
    """A puzzle whose candidate n is line n of a list."""

    words: tuple = ()
    content: bytes = b""

    def spell(self, n):
        return self.words[n - 1]

    def list_lines(self, counts_digests, shows_text):
        """Return the line of each hit. With `counts_digests`, only the first hit of each digest has one."""
        lines = {}
        for n, digest in self.solve(range(1, len(self.words) + 1)):
            text = f"\t{self.spell(n)}" if shows_text else ""
            lines.setdefault(digest if counts_digests else n, f"{n}\t{digest.hex()}{text}\n")
        return list(lines.values())


@lru_cache(4)
def draw_word_puzzle(seed, size, goal):
    """Return a puzzle for a goal of `searches.Search`. A list of digests has one for each length."""
    rng = Random(f"{seed} {size} {goal}")
    lengths = [*LENGTHS, *(rng.randrange(rng.choice([20, 20, 20, 301])) for _ in range(COUNTS[size]))]
    rng.shuffle(lengths)
    words = (*(rng.randbytes(length).translate(_PRINTABLE).decode() for length in lengths), "last")
    end = rng.choice(["\n", "\n", "\r\n", "\r"])
    text = end.join(words) + rng.choice([end, ""])
    content = text.encode(rng.choice(["utf-8", "utf-8", "utf-8-sig", "utf-16"]))
    hashes = replace(draw_puzzle(rng, range(1)), mask=(), digests=(), difficulty=8)
    puzzle = WordPuzzle(**vars(hashes), words=words, content=content)
    planted = {len(word): n for n, word in enumerate(words, 1)}.values()
    if goal == "digest":
        return puzzle.plant(planted)
    if goal == "absent digest":
        return puzzle.plant(planted, absent=100)
    return puzzle
