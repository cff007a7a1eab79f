"""Describes a hash puzzle: which integers make a message, prefix + encoded integer + suffix, whose digest fits a rule?

This module reads the parameters of a puzzle and tests single integers with hashlib. `search` tests ranges, and is
imported only for that.
"""

import hashlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from importlib import import_module
from types import ModuleType

from msgspec import Struct
from msgspec.structs import replace

from zlb.kernels.hashes.bitcoin import Versions, read_versions
from zlb.kernels.hashes.encoding import Encoding, read_encoding
from zlb.kernels.hashes.matching import (
    MATCHES,
    Rule,
    rule_for_bound,
    rule_for_difficulty,
    rule_for_digest,
    rule_for_part,
    rule_for_target,
)
from zlb.kernels.hashes.registry import HASHES
from zlb.kernels.interface import KernelError
from zlb.kernels.validation import check_names, check_range, is_between

AFFIX_BYTES_MAX = 64 * 1024
"""The longest prefix or suffix: a puzzle has to fit one message to a peer."""
LONG_PREFIX_BYTES = 512
"""From this length on, copying the state after the prefix is faster than hashing the prefix again."""

_GOALS = ("difficulty", "target", "at_least", "digest")
_KEYS = frozenset({"prefix", "suffix", "encoding", "match", "times", "versions", *_GOALS})

TIMES_MAX = 1000
"""The most hashes of hashes. A search reads its stop flag once in a batch of integers, which then takes 20 ms."""


class Algorithm(Struct, frozen=True):
    """A hash function that is applied `times` times: to the message, then to the digest.

    Word searches pickle it for peers of other releases, so its module and fields must stay as they are.
    """

    function: str
    times: int
    digest_bits: int

    @property
    def is_in_hashlib(self) -> bool:
        """Whether hashlib has the function. Ours in Python take a thousand times as long."""
        return hasattr(hashlib, self.function) or (
            self.function == "hash160" and "ripemd160" in hashlib.algorithms_available
        )

    def load_module(self) -> ModuleType:
        """Import zlb's own implementation of the function, and with it numpy."""
        return import_module(f"zlb.kernels.hashes.{HASHES[self.function].module}")

    def digests(self, prefix: bytes, rests: Iterable[bytes]) -> list[bytes]:
        """Return the digests of the messages `prefix` + rest."""
        function = getattr(hashlib, self.function, None)
        if function is None:
            hashed = getattr(self.load_module(), self.function)
            digests = [hashed(prefix + rest) for rest in rests]
            for _ in range(self.times - 1):
                digests = list(map(hashed, digests))
            return digests
        if len(prefix) < LONG_PREFIX_BYTES:
            digests = [function(prefix + rest).digest() for rest in rests]
        else:
            after_prefix, digests = function(prefix), []
            for rest in rests:
                message = after_prefix.copy()
                message.update(rest)
                digests.append(message.digest())
        for _ in range(self.times - 1):
            digests = [function(digest).digest() for digest in digests]
        return digests


class Puzzle(Struct, frozen=True):
    """The validated parameters of a puzzle."""

    algorithm: Algorithm
    prefix: bytes
    suffix: bytes
    encoding: Encoding
    rule: Rule
    versions: Versions | None = None
    """If given, messages are block headers, and an integer stands for a version and a nonce."""

    @property
    def capacity(self) -> int:
        """One more than the largest integer that has a message."""
        return self.encoding.capacity * (self.versions.count if self.versions else 1)

    def digests(self, numbers: Iterable[int]) -> list[bytes]:
        """Return the digests of the messages for integers in [0, capacity)."""
        encode, suffix = self.encoding.encode, self.suffix
        if self.versions is None:
            return self.algorithm.digests(self.prefix, (encode(n) + suffix for n in numbers))
        split = (self.versions.split(n) for n in numbers)
        headers = (self.versions.prefix(version) + encode(nonce) for version, nonce in split)
        return self.algorithm.digests(b"", headers)

    def check(self, n: int) -> bytes | None:
        """Return the digest if `n` is a hit, else None."""
        if not 0 <= n < self.capacity:
            return None
        (digest,) = self.digests((n,))
        return digest if self.rule.accepts(digest) else None

    def find_words(self, words: Sequence[bytes]) -> list[tuple[int, bytes]]:
        """Return the index and digest of each word that is a hit."""
        digests = self.algorithm.digests(
            self.prefix, [word + self.suffix for word in words] if self.suffix else words
        )
        # This is ten times as fast as `accepts` for each.
        if self.rule.digest is not None and self.rule.digest not in digests:
            return []
        return [(place, digest) for place, digest in enumerate(digests) if self.rule.accepts(digest)]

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


def read_puzzle(algorithm: Algorithm, params: object) -> Puzzle:
    """Return the puzzle that `params` describe; raise KernelError if they are wrong."""
    params = check_names(params, _KEYS)
    encoding = read_encoding(params.get("encoding", "dec"))
    prefix, suffix = _affix(params, "prefix"), _affix(params, "suffix")
    rule = _rule(params, algorithm.digest_bits)
    if "times" in params:
        algorithm = replace(algorithm, times=algorithm.times * _times(algorithm, params["times"]))
    versions = None
    if "versions" in params:
        if not (algorithm == Algorithm("sha256", 2, 256) and encoding.name == "u32le" and not suffix):
            raise KernelError('versions requires a block header: sha256d, encoding "u32le" and no suffix')
        versions = read_versions(prefix, params["versions"])
    return Puzzle(algorithm, prefix, suffix, encoding, rule, versions)


def _affix(params: Mapping[str, object], key: str) -> bytes:
    value = params.get(key, b"")
    if not isinstance(value, bytes):
        raise KernelError(f"{key} must be bytes, not {type(value).__name__}")
    if len(value) > AFFIX_BYTES_MAX:
        raise KernelError(f"{key} is {len(value)} bytes long; the limit is {AFFIX_BYTES_MAX}")
    return value


def _times(algorithm: Algorithm, times: object) -> int:
    if not is_between(times, 1, TIMES_MAX):
        raise KernelError(f"times must be an integer from 1 to {TIMES_MAX}")
    if algorithm.function == "hash160" and times > 1:
        raise KernelError("times is not supported for hash160")
    return times


def _rule(params: Mapping[str, object], bits: int) -> Rule:
    goals = [goal for goal in _GOALS if goal in params]
    if len(goals) != 1:
        raise KernelError("give exactly one of difficulty, target, at_least and digest")
    goal, value = goals[0], params[goals[0]]
    match = params.get("match", "trailing")
    if not isinstance(match, str) or match not in MATCHES:
        raise KernelError(f"match must be one of {', '.join(MATCHES)}")
    if "match" in params and goal in ("at_least", "digest"):
        raise KernelError(f"match cannot be combined with {goal}")
    if goal == "difficulty":
        if not is_between(value, 0, bits):
            raise KernelError(f"difficulty must be an integer from 0 to {bits}")
        return rule_for_difficulty(match, value, bits)
    if goal == "digest" and isinstance(value, str):
        return rule_for_part(value, bits)
    if not isinstance(value, bytes) or len(value) != bits // 8:
        raise KernelError(f"{goal} must be {bits // 8} bytes, most significant first")
    if goal == "target":
        return rule_for_target(match, value)
    return rule_for_digest(value) if goal == "digest" else rule_for_bound(value)
