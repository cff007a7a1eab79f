"""Finds the salt whose CREATE2 address (EIP-1014) has the most zero bytes. Ethereum charges less gas for those.

zlb submit --algo examples/create2_zeros.py --range :1G --best
python examples/create2_zeros.py COUNT    the plain loop over so many salts

It needs PyCryptodome: pip install pycryptodomex
"""

import sys

from Cryptodome.Hash import keccak

import zlb


def keccak256(data: bytes) -> bytes:
    return keccak.new(data=data, digest_bits=256).digest()


DEPLOYER = bytes.fromhex("4e59b44847b379578588920cA78FbF26c0B4956C")
CODE_HASH = keccak256(bytes.fromhex("600a600c600039600a6000f3602a60005260206000f3"))


def compute_address(salt: int) -> bytes:
    return keccak256(b"\xff" + DEPLOYER + salt.to_bytes(32) + CODE_HASH)[12:]


@zlb.kernel
def zero_bytes(salt: int) -> int:
    return compute_address(salt).count(0)


if __name__ == "__main__":
    best = max(range(int(sys.argv[1])), key=zero_bytes)
    print(best, zero_bytes(best), f"0x{compute_address(best).hex()}")
