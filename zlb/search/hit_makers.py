"""Gives the hits of a `Job` the word or the tuple that their integer stands for."""

from typing import TYPE_CHECKING, cast

from zlb.core.work import Hit
from zlb.kernels.candidates import RangeTuples
from zlb.search.request import DEFAULT_ENCODING, SearchRequest

if TYPE_CHECKING:
    from zlb.kernels.hashes.kernel import HashKernel
    from zlb.search.job import HitMaker


class TupleHit(Hit):
    """A hit among several ranges. It has the kernel's integers as `args`, as which it prints; `n` is their index."""

    args: tuple[int, ...]

    def __new__(cls, n: int, digest: bytes, args: tuple[int, ...] = ()) -> TupleHit:
        hit = super().__new__(cls, n, digest)
        hit.args = args
        return hit

    @property
    def word(self) -> str:
        return str(self.args)

    def __str__(self) -> str:
        return self.word

    def __repr__(self) -> str:
        return f"TupleHit(n={self.n}, digest={self.digest!r}, args={self.args})"


def choose_hit_maker(request: SearchRequest) -> HitMaker:
    """A plain `Hit` is the fastest to make, and has its decimal integer as `word`."""
    candidates = request.candidates
    if isinstance(candidates, RangeTuples):
        return lambda n, digest: TupleHit(n, digest, candidates.list_arguments(n))
    if candidates is None and request.encoding in (None, DEFAULT_ENCODING):
        return Hit
    from zlb.search.word_search import EncodedHit, WordHit

    if candidates is not None:
        return lambda n, digest: WordHit(n, digest, candidates.spell(n))
    puzzle = cast("HashKernel", request.kernel).puzzle(request.params)
    encoding = puzzle.encoding
    kind = WordHit if encoding.places else EncodedHit

    def make_hit(n: int, digest: bytes) -> Hit:
        hashed = n if puzzle.versions is None else puzzle.versions.split(n)[1]
        return kind(n, digest, encoding.spell(hashed) or encoding.spell_number(hashed))

    return make_hit
