"""The hashes of a puzzle: the first stage hashes the message, and each further one the digest of the stage before it.

    sha256d                      sha256, sha256
    hash160                      sha256, ripemd160
    md5 with times=100           md5, md5 repeated 98 times, md5
    md5 with then="hex,sha1"     md5, sha1 of the hex text

This module computes chains with `libraries`. `chain_code` emits them, for CPUs and devices alike.
"""

from binascii import hexlify
from collections.abc import Iterable
from functools import cache
from importlib import import_module
from typing import TYPE_CHECKING

from msgspec import Struct

from zlb.kernels.hashes.functions.libraries import find_in_cryptodome, find_in_hashlib
from zlb.kernels.hashes.functions.registry import CHAINS, FUNCTIONS, find_hash, name_chain, name_constant
from zlb.kernels.interface import KernelError
from zlb.kernels.validation import is_between

if TYPE_CHECKING:
    from zlb.kernels.hashes.functions.hash_function import HashFunction

HEX = "hex"
"""The step of the parameter `then` that turns a digest into lower-case hex text."""
TIMES_MAX = 1000
"""The most hashes of hashes. A search reads its stop flag once in a batch of integers, which then takes 20 ms."""
THEN_MAX = 7
"""The most hashes in `then`. Each adds its own code to the loop, and up to two seconds of compilation."""
LONG_PREFIX_BYTES = 512
"""From this length on, copying the state after the prefix is faster than hashing the prefix again."""


class Stage(Struct, frozen=True):
    """One hash of a chain. `name` is a key of `FUNCTIONS`."""

    name: str
    reads_hex: bool = False
    """Whether it hashes the hex text of the previous digest instead of its bytes."""
    is_repeated: bool = False
    """Whether it is applied `Chain.repeats` times. The previous stage then has the same function."""

    @property
    def function(self) -> HashFunction:
        """zlb's own implementation. The first use imports its module."""
        return _load_function(self.name)

    def digests(self, prefix: bytes, rests: Iterable[bytes]) -> list[bytes]:
        """Apply the function once to each message `prefix` + rest."""
        new = find_in_hashlib(self.name) or find_in_cryptodome(self.name)
        if new is None:
            return [self.function.digest(prefix + rest) for rest in rests]
        if len(prefix) < LONG_PREFIX_BYTES or not hasattr(new(b""), "copy"):
            return [new(prefix + rest).digest() for rest in rests]
        after_prefix = new(prefix)
        digests = []
        for rest in rests:
            message = after_prefix.copy()
            message.update(rest)
            digests.append(message.digest())
        return digests


class Chain(Struct, frozen=True):
    """The stages of a puzzle. Compiled code depends on `stages` alone, and gets `repeats` as an argument."""

    stages: tuple[Stage, ...]
    repeats: int = 0

    @property
    def digest_bits(self) -> int:
        return FUNCTIONS[self.stages[-1].name].digest_bits

    @property
    def hash_count(self) -> int:
        """How many hashes one candidate takes."""
        return self.repeats + sum(not stage.is_repeated for stage in self.stages)

    @property
    def name(self) -> str:
        """Its different functions, for messages."""
        return name_chain(tuple(dict.fromkeys(stage.name for stage in self.stages)))

    @property
    def is_only_sha256(self) -> bool:
        """Whether SHA-256 instructions and the numba kernel can compute it."""
        return all(stage.name == "sha256" for stage in self.stages)

    @property
    def is_in_hashlib(self) -> bool:
        """Whether hashlib has all functions. PyCryptodome takes ten times as long, and our Python a thousand times."""
        return all(find_in_hashlib(stage.name) for stage in self.stages)

    def digests(self, prefix: bytes, rests: Iterable[bytes]) -> list[bytes]:
        """Return the last digest for each message `prefix` + rest."""
        digests = self.stages[0].digests(prefix, rests)
        for stage in self.stages[1:]:
            for _ in range(self.repeats if stage.is_repeated else 1):
                digests = stage.digests(b"", map(hexlify, digests) if stage.reads_hex else digests)
        return digests


def read_chain(name: str, times: object = 1, then: object = None) -> Chain:
    """Return the chain that applies the hash `name` so many `times`, and `then` steps such as "hex,sha1".

    Raise KernelError for invalid parameters.
    """
    if not is_between(times, 1, TIMES_MAX):
        raise KernelError(f"times must be an integer from 1 to {TIMES_MAX}")
    if times > 1 and len(set(CHAINS[name])) > 1:
        raise KernelError(f"times is not supported for {name}")
    names = CHAINS[name] * times
    repeats = max(0, len(names) - 2)
    stages = [Stage(function) for function in names[:2]]
    if repeats:  # the last hash stays a stage of its own, because a test needs only part of it
        stages.insert(1, Stage(names[0], is_repeated=True))
    if then is not None:
        stages += read_steps(then)
    return Chain(tuple(stages), repeats)


def read_steps(text: object) -> list[Stage]:
    """Return the stages that the parameter `then` describes."""
    if not isinstance(text, str):
        raise KernelError(f'then must be a string such as "hex,sha1", not {type(text).__name__}')
    stages = []
    steps = (step.strip() for step in text.split(","))
    for step in steps:
        reads_hex = step == HEX
        name = next(steps, HEX) if reads_hex else step
        if name == HEX:
            raise KernelError(f'{HEX} must be followed by a hash, as in "hex,sha1"')
        if name not in CHAINS:
            meant = find_hash(name)
            remedy = f"write {meant}" if meant else f"choose from {HEX}, {', '.join(CHAINS)}"
            raise KernelError(f"unknown step {name[:20]!a}; {remedy}")
        first, *others = CHAINS[name]
        stages += [Stage(first, reads_hex), *map(Stage, others)]
    if len(stages) > THEN_MAX:
        raise KernelError(f"at most {THEN_MAX} hashes can follow the first, not {len(stages)}")
    return stages


@cache
def _load_function(name: str) -> HashFunction:
    module = import_module(f"zlb.kernels.hashes.functions.{FUNCTIONS[name].module}")
    function: HashFunction = getattr(module, name_constant(name))
    return function
