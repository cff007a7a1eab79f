"""Validates Bitcoin addresses (Base58Check, BIP 173, BIP 350), so that peers need no library to check their payout.

The miner builds addresses and coinbases with btclib, and so each implementation checks the other.
"""

from typing import NamedTuple

from zlb.core.limits import ADDRESS_CHARACTERS_MAX
from zlb.protocols.mining.headers import hash256

POOL = "pool"
"""Stands in for the chain when mining for a pool, which does not name its network."""

_BASE58 = "123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz"
_BECH32 = "qpzry9x8gf2tvdw0s3jn54khce6mua7l"
_BECH32_GENERATOR = (0x3B6A57B2, 0x26508E6D, 0x1EA119FA, 0x3D4233DD, 0x2A1462B3)
_BECH32M_RESIDUE = 0x2BC830A3
_MAIN, _TEST, _REGTEST = ("main",), ("test", "testnet4", "signet"), ("regtest",)
_SEGWIT_CHAINS = {"bc": _MAIN, "tb": _TEST, "bcrt": _REGTEST}
_SPENDABLE_PROGRAMS = ((0, 20), (0, 32), (1, 32))
"""Witness version and length of P2WPKH, P2WSH and P2TR. Anyone could spend a payout to a later version."""
_P2PKH, _P2SH = b"\x76\xa9\x14%b\x88\xac", b"\xa9\x14%b\x87"
_BASE58_TYPES = {
    0x00: (_P2PKH, _MAIN),
    0x05: (_P2SH, _MAIN),
    0x6F: (_P2PKH, _TEST + _REGTEST),
    0xC4: (_P2SH, _TEST + _REGTEST),
}


class PayoutAddress(NamedTuple):
    text: str
    """The canonical spelling."""
    script: bytes
    chains: tuple[str, ...]
    """The networks that use it, as `getblockchaininfo` names them."""


def parse_address(text: str, chain: str = POOL) -> PayoutAddress:
    """Raise `ValueError` unless `text` is a standard address on `chain`.

    The error does not repeat invalid text, which may be a private key that was pasted by mistake.
    """
    try:
        if len(text) > ADDRESS_CHARACTERS_MAX or not text.isascii():
            raise ValueError("it is too long or has invalid characters")
        is_segwit = text.lower().rpartition("1")[0] in _SEGWIT_CHAINS
        address = _parse_segwit(text) if is_segwit else _parse_base58(text)
    except ValueError as error:
        raise ValueError(f"not a valid Bitcoin address: {error}") from None
    if chain != POOL and chain not in address.chains:
        raise ValueError(f"{text} is an address for the {'/'.join(address.chains)} network, not for {chain}")
    return address


def _read_digits(text: str, alphabet: str) -> int:
    number = 0
    for character in text:
        if character not in alphabet:
            raise ValueError(f"it contains {character!r}")
        number = number * len(alphabet) + alphabet.index(character)
    return number


def _parse_base58(text: str) -> PayoutAddress:
    number = _read_digits(text, _BASE58)
    data = bytes(len(text) - len(text.lstrip("1"))) + number.to_bytes((number.bit_length() + 7) // 8)
    if hash256(data[:-4])[:4] != data[-4:]:
        raise ValueError("the checksum is wrong")
    if len(data) != 25 or data[0] not in _BASE58_TYPES:
        raise ValueError("its type is unknown")
    script, chains = _BASE58_TYPES[data[0]]
    return PayoutAddress(text, script % data[1:-4], chains)


def _parse_segwit(text: str) -> PayoutAddress:
    if text not in (text.lower(), text.upper()):
        raise ValueError("it mixes upper and lower case")
    prefix, _, data = text.lower().rpartition("1")
    digits = [_read_digits(character, _BECH32) for character in data]
    if len(digits) < 7 or _bech32_residue(prefix.encode(), digits) != (_BECH32M_RESIDUE if digits[0] else 1):
        raise ValueError("the checksum is wrong")
    version, number = digits[0], _read_digits(data[1:-6], _BECH32)
    length, padding = divmod(5 * len(data[1:-6]), 8)
    if (version, length) not in _SPENDABLE_PROGRAMS or padding > 4 or number % (1 << padding):
        raise ValueError("its type is unknown")
    script = bytes([version and 0x50 + version, length]) + (number >> padding).to_bytes(length)
    return PayoutAddress(text.lower(), script, _SEGWIT_CHAINS[prefix])


def _bech32_residue(prefix: bytes, digits: list[int]) -> int:
    residue = 1
    for digit in (*(byte >> 5 for byte in prefix), 0, *(byte & 31 for byte in prefix), *digits):
        overflow, residue = divmod(residue << 5 | digit, 1 << 30)
        for bit, term in enumerate(_BECH32_GENERATOR):
            residue ^= term * (overflow >> bit & 1)
    return residue
