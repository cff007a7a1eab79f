"""The interface of kernels: `Kernel` describes a kind of puzzle, `Search` finds its hits in a range of integers.

`docs/guides/writing-kernels.md` explains how to write one. llvmlite, numba and numpy are imported only to search: a
client can describe a puzzle and verify a hit without them.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import repeat
from typing import TYPE_CHECKING, NamedTuple, Protocol

if TYPE_CHECKING:
    import numpy as np
    import numpy.typing as npt


class KernelError(ValueError):
    """Raised for a puzzle or a range that the kernel cannot search. The text is one line for the user."""


class Hit(NamedTuple):
    """An integer `n` that solves the puzzle, and the `digest` that proves it.

    In a search of a mask or a word list, the hit also has its text as `word`. For a list, `n` is the line number.
    """

    n: int
    digest: bytes


def make_hits(pairs: Iterable[tuple[int, bytes]]) -> list[Hit]:
    """Return a `Hit` for each integer and digest. Calling the class for each takes three times as long."""
    return list(map(tuple.__new__, repeat(Hit), pairs))


class Pattern(NamedTuple):
    """Selects integers that a search reports besides the hits, its samples: those with `word & mask == value`.

    `word` is 32 bits of the integer's digest. The kernel chooses which, see `SamplingSearch.sampled_word`.
    """

    mask: int
    value: int


class Found(NamedTuple):
    """The result of a search. Every integer in [start, stopped_at) was tested; `hits` are all hits there, ascending.

    `samples[i]` are all integers there that match pattern i, ascending.
    """

    stopped_at: int
    hits: tuple[Hit, ...]
    samples: tuple[tuple[int, ...], ...] = ()


class Search(Protocol):
    """A puzzle that is ready to be searched. Several threads may call `search` at the same time."""

    def search(self, start: int, stop: int, stop_flag: "npt.NDArray[np.uint8]", hits_max: int) -> Found:
        """Test the integers of [start, stop) in ascending order, without holding the interpreter lock.

        It returns early in two cases: within 50 ms after `stop_flag[0]` became non-zero, and right after hit number
        `hits_max`, when `stopped_at` is that hit plus one. A search may have to compile, once on each machine; it
        then notices the flag only when that is done.

        `stop_flag` is a contiguous array of one element. Any thread may set it; the search only reads it.
        Raises KernelError if the range is reversed or does not fit the puzzle, or if `hits_max` is below 1.
        """
        ...


class SamplingSearch(Search, Protocol):
    """A search that also reports samples: the integers that match given patterns. They cost next to nothing."""

    def search(
        self,
        start: int,
        stop: int,
        stop_flag: "npt.NDArray[np.uint8]",
        hits_max: int,
        patterns: Sequence[Pattern] = (),
    ) -> Found:
        """See `Search.search`. `Found.samples` has one entry for each of `patterns`, at most `patterns_max`."""
        ...

    @property
    def patterns_max(self) -> int:
        """The greatest number of patterns in one search."""
        ...

    def sampled_word(self, digest: bytes) -> int:
        """Return the 32 bits of a digest that patterns are compared with."""
        ...


class Kernel(Protocol):
    """A kind of puzzle. `params` come from strangers: if they are wrong, methods raise KernelError and nothing else."""

    @property
    def name(self) -> str:
        """The name that users and jobs call it by, the same as that of its entry point."""
        ...

    def validate(self, params: Mapping[str, object], ranges: Sequence[tuple[int, int]]) -> None:
        """Raise KernelError unless `params` describe a puzzle for which each range [start, stop) can be searched."""
        ...

    def tests_per_hit(self, params: Mapping[str, object]) -> float:
        """Return how many integers have to be tested for a hit, on average."""
        ...

    def checker(self, params: Mapping[str, object]) -> Callable[[int], bytes | None]:
        """Return a function that verifies a hit: it returns the integer's digest, or None if it is no hit.

        Nodes verify with it what others found by `Search.search`. It needs no compiler and may be slow.
        """
        ...

    def prepare(self, params: Mapping[str, object]) -> Search:
        """Return a search for this puzzle. It may have to be compiled, which takes seconds, once on each machine."""
        ...


class WordKernel(Kernel, Protocol):
    """A kernel that can also test words, such as those of a list."""

    def find_words(self, params: Mapping[str, object], words: Sequence[bytes]) -> list[tuple[int, bytes]]:
        """Return the index of each word that is a hit, ascending, and its digest."""
        ...


class SamplingKernel(Kernel, Protocol):
    """A kernel whose searches report samples, and which can verify them."""

    def sampler(self, params: Mapping[str, object]) -> Callable[[int], int]:
        """Return a function that computes the word of an integer's digest that patterns are compared with.

        That function raises KernelError for an integer that the puzzle has no message for.
        """
        ...
