"""Validates file names from other machines, and names temporary files."""

import errno
import os
import re
import sys
import unicodedata
from hashlib import blake2b
from pathlib import PurePath

_WINDOWS_UNSAFE = re.compile(
    r'[\x00-\x1f<>:"\\|?*]'  # includes drive letters and alternate data streams
    r"|[. ]\Z"  # Windows strips these, which yields another name
    r"|\A(CON|PRN|AUX|NUL|CONIN\$|CONOUT\$|(COM|LPT)[0-9¹²³]) *(\.|\Z)",
    re.IGNORECASE,
)


def check_name(name: bytes, siblings: set[str] | None = None, *, windows: bool = os.name == "nt") -> None:
    """Raise `OSError` unless `name` denotes an entry of its own, directly inside a directory.

    For a case-insensitive directory, pass the same `siblings` set with each of its names.
    """
    if name in (b"", b".", b"..") or b"/" in name or b"\0" in name:
        raise OSError(errno.EINVAL, "not a valid file name", name)
    if windows:
        text = name.decode(errors="replace")
        if text.encode() != name or _WINDOWS_UNSAFE.search(text):
            raise OSError(errno.EINVAL, "not a valid file name on Windows", name)
    if siblings is not None:
        folded = unicodedata.normalize("NFD", name.decode(errors="surrogateescape")).casefold()
        if folded in siblings:
            raise OSError(errno.EEXIST, "collides with another name: the target is case-insensitive", name)
        siblings.add(folded)


def decode_name(name: bytes) -> str:
    """Like `os.fsdecode`, but also accepts invalid UTF-8 on Windows."""
    return name.decode(sys.getfilesystemencoding(), "surrogateescape")


def encode_name(name: str | bytes | os.PathLike[str] | os.PathLike[bytes]) -> bytes:
    """The inverse of `decode_name`. The parts of a `Path` are joined by slashes on every system."""
    text = name.as_posix() if isinstance(name, PurePath) else os.fspath(name)
    return text if isinstance(text, bytes) else text.encode(sys.getfilesystemencoding(), "surrogateescape")


def partial_name(key: str | None = None) -> bytes:
    """Return a name for an incomplete file: random, or derived from `key` so that a retry finds it."""
    token = os.urandom(8) if key is None else blake2b(os.fsencode(key), digest_size=8).digest()
    return b".zlb-%b.part" % token.hex().encode()
