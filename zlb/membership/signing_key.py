"""The Ed25519 key (RFC 8032) with which a machine signs. It is created at first use; only its owner can read it.

The library is imported when a key is used, so that commands that need none do not wait for it.
"""

import base64
import hashlib
from pathlib import Path
from typing import TYPE_CHECKING

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.text_input import decode_pem
from zlb.drivers.secret_files import create_secret, read_secret

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

FILE = "key.pem"
FINGERPRINT_BYTES = 10
"""80 bits: 16 characters to compare by eye, and nobody finds a second key for them."""
FINGERPRINT_GROUP = 4


class Key:
    """A private key."""

    def __init__(self, private: Ed25519PrivateKey) -> None:
        self._private = private
        self.public = private.public_key().public_bytes_raw()
        """The public key, 32 bytes."""

    @property
    def fingerprint(self) -> str:
        """The public key in short, for people."""
        return fingerprint(self.public)

    def sign(self, data: bytes) -> bytes:
        """Return the signature of `data`, 64 bytes."""
        return self._private.sign(data)


def own_key(state_dir: Path, name: str = FILE) -> Key:
    """Return this machine's key; create it if there is none. Raises `ZlbError` if it cannot be used.

    However many processes ask first, they get the same.
    """
    path = state_dir / name
    return Key(_parse_key(path, create_secret(path, _make)))


def known_key(state_dir: Path, name: str = FILE) -> Key | None:
    """Return this machine's key; None if there is none. Raises `ZlbError` if it cannot be used."""
    text = read_secret(state_dir / name)
    return None if text is None else Key(_parse_key(state_dir / name, text))


def is_signed(public: bytes, signature: bytes, data: bytes) -> bool:
    """Return whether the owner of the key `public` has signed exactly `data`."""
    from cryptography.exceptions import InvalidSignature
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

    try:
        Ed25519PublicKey.from_public_bytes(public).verify(signature, data)
    except InvalidSignature, ValueError:
        return False
    return True


def fingerprint(public: bytes) -> str:
    """Return 80 bits of a public key's SHA-256 in base 32, as `abcd-efgh-ijkl-mnop`."""
    short = base64.b32encode(hashlib.sha256(public).digest()[:FINGERPRINT_BYTES]).decode().lower()
    return "-".join(short[at : at + FINGERPRINT_GROUP] for at in range(0, len(short), FINGERPRINT_GROUP))


def _parse_key(path: Path, text: bytes) -> Ed25519PrivateKey:
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    try:
        private = load_pem_private_key(decode_pem([text], str(path)), None)
    except ValueError, TypeError, UnsupportedAlgorithm:
        why = "damaged or not a key; restore it from a backup, or rename it to get a new key"
        raise ZlbError(f"key {path}: {why}", ExitCode.USAGE) from None
    if not isinstance(private, Ed25519PrivateKey):
        raise ZlbError(f"key {path}: not an Ed25519 key", ExitCode.USAGE)
    return private


def _make() -> bytes:
    """Draw a key; return it as PEM."""
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

    private = Ed25519PrivateKey.generate()
    return private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
