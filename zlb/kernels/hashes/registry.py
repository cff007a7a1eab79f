"""The built-in hashes. Kernel names, `--algo`, `--like` and the help texts all derive from `HASHES`.

To add a hash, add a line here and a module in this package with a `HashFunction` under the upper-case name (`md5.py`
is the shortest example). If hashlib lacks the hash, the module also needs a function from message to digest under the
lower-case name. Modules are named as text because they import numpy, which only a search needs.
"""

from typing import NamedTuple


class HashEntry(NamedTuple):
    module: str
    digest_bits: int
    doubles: str = ""
    """The name of another hash, if this one applies it twice."""


HASHES = {
    "sha256": HashEntry("fips180", 256),
    "sha256d": HashEntry("fips180", 256, doubles="sha256"),
    "sha1": HashEntry("fips180", 160),
    "md5": HashEntry("md5", 128),
    "sha512": HashEntry("fips180", 512),
    "sha3_256": HashEntry("fips202", 256),
    "keccak256": HashEntry("fips202", 256),
    "blake2b": HashEntry("blake2b", 512),
    "hash160": HashEntry("ripemd160", 160),
}
