"""The order of digests in a search for the best: see `kernels/ranking.py`."""

from msgspec import Struct
from msgspec.structs import replace

from zlb.kernels.hashes.puzzles.matching import Rule


class DigestOrder(Struct, frozen=True):
    """Prefers the digest that `rule` would accept with the lowest limit, or else that with more trailing zero bits."""

    rule: Rule
    counts_zeros: bool

    def score(self, digest: bytes) -> int:
        rule = self.rule
        number = int.from_bytes(digest, rule.byteorder) ^ rule.value
        if not self.counts_zeros:
            return 2**rule.bits - number
        number |= 1 << rule.bits
        return (number & -number).bit_length()

    def narrow(self, floor: int) -> Rule:
        """Return the rule for the hits with a higher score. If no digest has one, it accepts the best digest."""
        rule = self.rule
        if self.counts_zeros:
            return replace(rule, mask=rule.mask | 2 ** min(floor, rule.bits) - 1)
        return replace(rule, limit=min(rule.limit, max(2**rule.bits - floor - 1, 0)))
