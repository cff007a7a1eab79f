"""The built-in hashes. Kernel names, `--algo`, `--like` and the help texts all derive from `HASHES`.

To add a hash, add a line to `FUNCTIONS` and a module in this package with a `HashFunction` under the upper-case name
(`md5.py` is the shortest example). Modules are named as text because they import numpy, which only a search needs.
"""

from typing import NamedTuple


class FunctionEntry(NamedTuple):
    module: str
    digest_bits: int


SHORT_BLAKE2B = {f"blake2b-{bits}": FunctionEntry("blake2b", bits) for bits in (64, 128, 160, 224, 256, 384)}

FUNCTIONS = {
    "sha256": FunctionEntry("fips180", 256),
    "sha1": FunctionEntry("fips180", 160),
    "md5": FunctionEntry("md5", 128),
    "sha512": FunctionEntry("fips180", 512),
    "sha3_256": FunctionEntry("fips202", 256),
    "keccak256": FunctionEntry("fips202", 256),
    "blake2b": FunctionEntry("blake2b", 512),
    **SHORT_BLAKE2B,
    "ripemd160": FunctionEntry("ripemd160", 160),
}

CHAINS: dict[str, tuple[str, ...]] = {
    **{name: (name,) for name in FUNCTIONS},
    "sha256d": ("sha256", "sha256"),
    "hash160": ("sha256", "ripemd160"),
}
"""The functions that each name applies, in order."""

HASHES = tuple(name for name in CHAINS if name != "ripemd160")
"""The names that are kernels. A kernel `ripemd160` would displace a user's own kernel of that name."""


def _simplify(name: str) -> str:
    return "".join(letter for letter in name.lower() if letter not in "-_ ")


_OTHER_NAMES = {"blake2b-512": "blake2b", "sha2-256": "sha256", "sha2-512": "sha512", "rmd160": "ripemd160"}
_SPELLINGS = {_simplify(name): _OTHER_NAMES.get(name, name) for name in (*CHAINS, *_OTHER_NAMES)}


def find_hash(spelling: str) -> str:
    """Return the key of `CHAINS` that a name such as `SHA-1` stands for; "" if there is none."""
    return _SPELLINGS.get(_simplify(spelling), "")


def name_constant(name: str) -> str:
    """Return what a module calls the function or kernel of this name."""
    return name.upper().replace("-", "_")


def name_chain(functions: tuple[str, ...]) -> str:
    """Return what messages and files call these functions, applied in order."""
    return next((name for name, known in CHAINS.items() if known == functions), "+".join(functions))
