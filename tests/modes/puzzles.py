"""Draws puzzles with masks, chains of hashes and lists of digests, and solves them with hashlib alone."""

import hashlib
import math
import string
from dataclasses import dataclass, replace
from functools import cache
from random import Random

FUNCTIONS = "md5", "sha1", "sha256", "sha512", "sha3_256", "blake2b-64", "blake2b-160", "blake2b-256"
SETS = {
    "?d": string.digits,
    "?l": string.ascii_lowercase,
    "?u": string.ascii_uppercase,
    "?H": "0123456789ABCDEF",
    "?s": " !\"#$%&'()*+,-./:;<=>?@[\\]^_`{|}~",
    "??": "?",
}
LITERALS = "-", "??", "x", "é", "_literal_"
TYPED_MAX = 3


def apply_step(name, data):
    if name == "hex":
        return data.hex().encode()
    if name.startswith("blake2b-"):
        return hashlib.blake2b(data, digest_size=int(name.removeprefix("blake2b-")) // 8).digest()
    return hashlib.new(name, data).digest()


@dataclass(frozen=True)
class DrawnPuzzle:
    """Without `digests`, a hit ends in `difficulty` zero bits. Without a mask, candidates are decimal numbers."""

    algo: str
    then: tuple = ()
    mask: tuple = ()
    """Keys of `SETS`, and literal text."""
    times: int = 1
    prefix: str = ""
    suffix: str = ""
    difficulty: int = 5
    digests: tuple = ()

    def spell(self, n):
        if not self.mask:
            return str(n)
        text = ""
        for part in reversed(self.mask):
            choices = SETS.get(part, [part])
            n, at = divmod(n, len(choices))
            text = choices[at] + text
        return text

    def hash(self, n):
        data = (self.prefix + self.spell(n) + self.suffix).encode()
        for name in (*[self.algo] * self.times, *self.then):
            data = apply_step(name, data)
        return data

    def solve(self, numbers):
        """Return each hit with its digest."""
        hashed = ((n, self.hash(n)) for n in numbers)
        if wanted := set(self.digests):
            return [(n, digest) for n, digest in hashed if digest in wanted]
        return [(n, digest) for n, digest in hashed if int.from_bytes(digest) % 2**self.difficulty == 0]

    def plant(self, numbers, absent=0):
        """Return the puzzle that looks for the digests of `numbers`, and for some that no candidate has."""
        size = len(self.hash(0))
        others = [hashlib.shake_128(b"%d" % n).digest(size) for n in range(absent)]
        return replace(self, digests=(*map(self.hash, numbers), *others))

    @property
    def params(self):
        """The parameters of the kernel `algo`."""
        params = {"prefix": self.prefix.encode(), "suffix": self.suffix.encode(), "times": self.times}
        if self.then:
            params["then"] = ",".join(self.then)
        if self.mask:
            params["encoding"] = "mask:" + "".join(self.mask)
        if len(self.digests) == 1:
            return params | {"digest": self.digests[0]}
        if self.digests:
            return params | {"digests": list(self.digests)}
        return params | {"difficulty": self.difficulty}

    @property
    def options(self):
        """The same as options of zlb submit, which need `files` in its directory."""
        options = [
            f"--algo={self.algo}",
            f"--times={self.times}",
            f"--prefix={self.prefix}",
            f"--suffix={self.suffix}",
        ]
        if self.then:
            options.append("--then=" + ",".join(self.then))
        if self.mask:
            options.append("--mask=" + "".join(self.mask))
        if not self.digests:
            options.append(f"--difficulty={self.difficulty}")
        options += [f"--digests={name}" for name in self.files]
        return options + [f"--digest={digest.hex()}" for digest in self.digests[:TYPED_MAX]]

    @property
    def files(self):
        """The digests that are not typed, in two files that were saved differently."""
        lines = [digest.hex() for digest in self.digests[TYPED_MAX:]]
        if not lines:
            return {}
        return {
            "unix.txt": "\n".join(lines[: len(lines) // 2 + 1]).encode(),
            "windows.txt": "\r\n".join(lines[len(lines) // 2 :]).upper().encode("utf-16"),
        }


def draw_mask(rng, size):
    """Return a mask with at least `size` candidates."""
    parts = []
    while math.prod(len(SETS[part]) for part in parts) < max(size, 2):
        parts.append(rng.choice(list(SETS)))
    for literal in rng.choices(LITERALS, k=rng.randrange(4)):
        parts.insert(rng.randint(0, len(parts)), literal)
    return tuple(parts)


def draw_puzzle(rng, numbers):
    """Return a puzzle for the range `numbers`."""
    then = []
    for name in rng.choices(FUNCTIONS, k=rng.choice([0, 1, 1, 2])):
        then += rng.choice([[name], ["hex", name]])
    puzzle = DrawnPuzzle(
        rng.choice(FUNCTIONS),
        tuple(then),
        rng.choice([(), draw_mask(rng, numbers.stop)]),
        times=rng.choice([1, 1, 1, 2, 4]),
        prefix="p" * rng.choice([0, 3, rng.randrange(50, 140)]),
        suffix="s" * rng.choice([0, 0, 2, 140]),
    )
    planted = sorted({numbers[0], numbers[-1], *rng.choices(numbers, k=8)})
    listed = puzzle.plant(planted, rng.choice([0, 1990]))
    return rng.choice([puzzle, puzzle.plant([rng.choice(planted)]), listed, listed])


def draw_for_search(seed, numbers, goal):
    """Return a puzzle for a goal of `searches.Search`."""
    rng = Random(f"{seed} {numbers} {goal}")
    puzzle = replace(draw_puzzle(rng, numbers), difficulty=12, digests=())
    planted = rng.sample(numbers, rng.choice([1, 2, 30]))
    if goal == "digest":
        return puzzle.plant(planted)
    if goal == "absent digest":
        return puzzle.plant(planted, absent=100)
    return puzzle


@cache
def list_lines(puzzle, numbers, shows_text):
    """Return the line of each hit. The command shows the candidate of a mask in a third column."""
    lines = []
    for n, digest in puzzle.solve(numbers):
        text = f"\t{puzzle.spell(n)}" if shows_text and puzzle.mask else ""
        lines.append(f"{n}\t{digest.hex()}{text}\n")
    return lines
