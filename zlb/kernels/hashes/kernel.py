"""Kernels for hash functions: they find the integers whose message has a digest that fulfils a rule."""

from collections.abc import Callable, Mapping, Sequence

from msgspec import Struct

from zlb.kernels.hashes.functions.registry import HASHES, name_constant
from zlb.kernels.hashes.puzzle import Algorithm, Puzzle, PuzzleChecker, read_puzzle
from zlb.kernels.hashes.puzzles.chain import read_chain
from zlb.kernels.interface import KernelError, SamplingSearch


class HashKernel(Struct, frozen=True):
    """Finds integers by the digests of one hash function. Implements `SamplingKernel` and `WordKernel`."""

    name: str
    algorithm: Algorithm

    def validate(self, params: Mapping[str, object], ranges: Sequence[tuple[int, int]]) -> None:
        puzzle = self.puzzle(params)
        for start, stop in ranges:
            puzzle.require_fit(start, stop)

    def tests_per_hit(self, params: Mapping[str, object]) -> float:
        """See `Kernel.tests_per_hit`. It is 2^difficulty, 2^bits / (target + 1), or 2^bits for a given digest."""
        return self.puzzle(params).rule.tests_per_hit()

    def checker(self, params: Mapping[str, object]) -> Callable[[int], bytes | None]:
        return PuzzleChecker(self.puzzle(params))

    def sampler(self, params: Mapping[str, object]) -> Callable[[int], int]:
        return self.puzzle(params).sampler()

    def prepare(self, params: Mapping[str, object]) -> SamplingSearch:
        """Nothing is compiled before a search is long enough to gain from it."""
        puzzle = self.puzzle(params)
        # A client that only verifies hits needs none of the search.
        from zlb.kernels.hashes.searching.search import HashSearch

        return HashSearch(puzzle)

    def find_words(self, params: Mapping[str, object], words: Sequence[bytes]) -> list[tuple[int, bytes]]:
        return self.word_puzzle(params).find_words(words)

    def word_puzzle(self, params: Mapping[str, object]) -> Puzzle:
        """Like `puzzle`. Messages have the word between prefix and suffix, in place of an integer."""
        for name in ("encoding", "versions"):
            if name in params:
                raise KernelError(f"{name} applies only to integers; words are hashed unchanged")
        return self.puzzle(params)

    def puzzle(self, params: Mapping[str, object]) -> Puzzle:
        """Return the puzzle that `params` describe; raise KernelError if they are wrong."""
        return read_puzzle(self.name, params)


def _make_kernel(name: str) -> HashKernel:
    function, times = ("sha256", 2) if name == "sha256d" else (name, 1)
    return HashKernel(name, Algorithm(function, times, read_chain(name).digest_bits))


_KERNELS = {name_constant(name): _make_kernel(name) for name in HASHES}


def __getattr__(name: str) -> HashKernel:
    """Expose each hash of the registry as a constant, such as `SHA256`."""
    if name not in _KERNELS:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return _KERNELS[name]
