"""Describes a hash puzzle: which integers make a message, prefix + encoded integer + suffix, whose digest fits a rule?

This module reads the parameters of a puzzle and tests single integers with hashlib. `search` tests ranges, and is
imported only for that.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import compress

from msgspec import Struct
from msgspec.structs import replace

from zlb.kernels.hashes.bitcoin import Versions, read_versions
from zlb.kernels.hashes.puzzles.chain import Chain, read_chain
from zlb.kernels.hashes.puzzles.encoding import Encoding, read_encoding
from zlb.kernels.hashes.puzzles.matching import (
    MATCHES,
    DigestList,
    Rule,
    rule_for_bound,
    rule_for_difficulty,
    rule_for_digest,
    rule_for_list,
    rule_for_part,
    rule_for_target,
    suggest_fromhex,
)
from zlb.kernels.hashes.puzzles.ranking import DigestOrder
from zlb.kernels.interface import KernelError
from zlb.kernels.validation import check_names, check_range, is_between

AFFIX_BYTES_MAX = 64 * 1024
"""The longest prefix or suffix: a puzzle has to fit one message to a peer."""

GOALS = ("difficulty", "target", "at_least", "digest", "digests")
RANKED = "ranked"
"""The parameter that gives digests an order. The puzzle then needs no goal."""
_KEYS = frozenset({"prefix", "suffix", "encoding", "match", "times", "then", "versions", RANKED, *GOALS})


class Algorithm(Struct, frozen=True):
    """The hash of a kernel: the one called `function`, applied `times` times.

    Word searches pickle it for peers of other releases, so its module and fields must stay as they are.
    """

    function: str
    times: int
    digest_bits: int


class Puzzle(Struct, frozen=True):
    """The validated parameters of a puzzle."""

    chain: Chain
    prefix: bytes
    suffix: bytes
    encoding: Encoding
    rule: Rule | DigestList
    versions: Versions | None = None
    """If given, messages are block headers, and an integer stands for a version and a nonce."""
    order: DigestOrder | None = None
    """Set if the puzzle is `RANKED`."""

    @property
    def capacity(self) -> int:
        """One more than the largest integer that has a message."""
        return self.encoding.capacity * (self.versions.count if self.versions else 1)

    def narrow(self, floor: int) -> Rule | DigestList:
        """Return the rule for the hits whose score exceeds `floor`."""
        return self.rule if self.order is None else self.order.narrow(floor)

    def digests(self, numbers: Iterable[int]) -> list[bytes]:
        """Return the digests of the messages for integers in [0, capacity)."""
        if self.versions is None:
            rests = self.encoding.encode_all(numbers)
            if self.suffix:
                rests = [rest + self.suffix for rest in rests]
            return self.chain.digests(self.prefix, rests)
        encode = self.encoding.encode
        split = (self.versions.split(n) for n in numbers)
        headers = (self.versions.prefix(version) + encode(nonce) for version, nonce in split)
        return self.chain.digests(b"", headers)

    def check(self, n: int) -> bytes | None:
        """Return the digest if `n` is a hit, else None."""
        if not 0 <= n < self.capacity:
            return None
        (digest,) = self.digests((n,))
        return digest if self.rule.accepts(digest) else None

    def hash_words(self, words: Sequence[bytes]) -> list[bytes]:
        return self.chain.digests(
            self.prefix, [word + self.suffix for word in words] if self.suffix else words
        )

    def find_words(self, words: Sequence[bytes]) -> list[tuple[int, bytes]]:
        """Return the index and digest of each word that is a hit."""
        digests = self.hash_words(words)
        # This is ten times as fast as `accepts` for each.
        if self.rule.digest is not None and self.rule.digest not in digests:
            return []
        return list(compress(enumerate(digests), self.rule.accept_each(digests)))

    def sampler(self) -> Callable[[int], int]:
        """Return a function that computes the word of an integer's digest that patterns are compared with."""
        word_of = self.rule.word_test().word_of

        def sampled_word(n: int) -> int:
            self.require_fit(n, n + 1)
            (digest,) = self.digests((n,))
            return word_of(digest)

        return sampled_word

    def require_fit(self, start: int, stop: int) -> None:
        """Raise KernelError unless 0 <= start <= stop <= capacity."""
        check_range(start, stop)
        if start < 0 or stop > self.capacity:
            bits, what = self.capacity.bit_length() - 1, f'encoding "{self.encoding.name}"'
            end = f"2**{bits}" if self.capacity == 2**bits else str(self.capacity)
            raise KernelError(
                f"a range must lie between 0 and {end} for {'these versions' if self.versions else what}"
            )


class PuzzleChecker(Struct, frozen=True):
    """The checker of a hash kernel. Like any other, it is called with one integer; it also confirms whole reports."""

    puzzle: Puzzle

    def __call__(self, n: int) -> bytes | None:
        return self.puzzle.check(n)

    def confirm(self, numbers: Sequence[int], digests: list[bytes]) -> bool:
        """Return whether all of these ascending integers are hits, and have these digests."""
        if numbers and not (numbers[0] >= 0 and numbers[-1] < self.puzzle.capacity):
            return False
        return self.puzzle.digests(numbers) == digests and all(self.puzzle.rule.accept_each(digests))


def read_puzzle(name: str, params: object) -> Puzzle:
    """Return the puzzle that `params` describe for the hash `name`; raise KernelError if they are wrong."""
    params = check_names(params, _KEYS)
    encoding = read_encoding(params.get("encoding", "dec"))
    prefix, suffix = _affix(params, "prefix"), _affix(params, "suffix")
    chain = read_chain(name, params.get("times", 1), params.get("then"))
    order = _order(params, chain.digest_bits) if RANKED in params else None
    rule = _rule(params, chain.digest_bits) if order is None else order.rule
    versions = None
    if "versions" in params:
        if not (chain == read_chain("sha256d") and encoding.name == "u32le" and not suffix):
            raise KernelError('versions requires a block header: sha256d, encoding "u32le" and no suffix')
        versions = read_versions(prefix, params["versions"])
    return Puzzle(chain, prefix, suffix, encoding, rule, versions, order)


def _affix(params: Mapping[str, object], key: str) -> bytes:
    value = params.get(key, b"")
    if not isinstance(value, bytes):
        raise KernelError(f"{key} must be bytes, not {type(value).__name__}")
    if len(value) > AFFIX_BYTES_MAX:
        raise KernelError(f"{key} is {len(value)} bytes long; the limit is {AFFIX_BYTES_MAX}")
    return value


def _order(params: Mapping[str, object], bits: int) -> DigestOrder:
    if params[RANKED] is not True:
        raise KernelError(f"{RANKED} must be True")
    if params.keys() & {"digest", "digests"}:
        raise KernelError("digests that match a given one have no order, so none is the best")
    has_goal = any(goal in params for goal in GOALS)
    rule = _rule(params if has_goal else {**params, "difficulty": 0}, bits)
    assert isinstance(rule, Rule), "only digests make a list"
    match = str(params.get("match", "leading" if "at_least" in params else "trailing"))
    word, byteorder, *_ = rule_for_difficulty(match, 1, bits).word_test()
    return DigestOrder(replace(rule, tested=(word, byteorder)), counts_zeros=match == "trailing")


def _rule(params: Mapping[str, object], bits: int) -> Rule | DigestList:
    goals = [goal for goal in GOALS if goal in params]
    if len(goals) != 1:
        raise KernelError("give exactly one of difficulty, target, at_least, digest and digests")
    goal, value = goals[0], params[goals[0]]
    match = params.get("match", "trailing")
    if not isinstance(match, str) or match not in MATCHES:
        raise KernelError(f"match must be one of {', '.join(MATCHES)}")
    if "match" in params and goal in ("digest", "digests"):
        raise KernelError(f"match cannot be combined with {goal}")
    if "match" in params and goal == "at_least" and match != "bitcoin":
        raise KernelError(
            'match cannot be combined with at_least, except "bitcoin" for a little-endian digest'
        )
    if goal == "digests":
        return rule_for_list(value, bits)
    if goal == "difficulty":
        if not is_between(value, 0, bits):
            raise KernelError(f"difficulty must be an integer from 0 to {bits}")
        return rule_for_difficulty(match, value, bits)
    if goal == "digest" and isinstance(value, str):
        return rule_for_part(value, bits)
    if not isinstance(value, bytes) or len(value) != bits // 8:
        hint = suggest_fromhex(value, bits)
        raise KernelError(f"{goal} must be {bits // 8} bytes, most significant first{hint}")
    if goal == "target":
        return rule_for_target(match, value)
    return rule_for_digest(value) if goal == "digest" else rule_for_bound(value, match)
