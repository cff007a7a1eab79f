"""Reads masks in hashcat's notation, such as `?u?l?l-?d?d`, which give each position its own set of bytes."""

import re
import string
from collections.abc import Mapping

from zlb.kernels.interface import KernelError

MASK_MARK = "mask:"
"""Begins an encoding that is a mask."""
TEXT_MAX = 1024
"""Characters of a mask, with its custom sets."""

_FOR_FILES = "for a file of masks (.hcmask), run one search for each line, with that line as the mask"
_SYMBOLS = " " + string.punctuation
_SETS = {
    "?l": string.ascii_lowercase.encode(),
    "?u": string.ascii_uppercase.encode(),
    "?d": string.digits.encode(),
    "?h": b"0123456789abcdef",
    "?H": b"0123456789ABCDEF",
    "?s": _SYMBOLS.encode(),
    "?a": (string.ascii_lowercase + string.ascii_uppercase + string.digits + _SYMBOLS).encode(),
    "?b": bytes(range(256)),
    "??": b"?",
}
_CUSTOM = ("?1", "?2", "?3", "?4")
_BYTE = re.compile(r"\?x([0-9a-fA-F]{2})")
"""How a job spells the byte that users write as `\\xNN`. In a job, that is four characters, so stored jobs
keep their meaning. Older nodes refuse this spelling, instead of searching other candidates."""
_TOKEN = re.compile(r"\?x[0-9a-fA-F]{2}|\??.", re.DOTALL)
_SET_OR_ESCAPE = re.compile(r"\?.|\\(x[0-9a-fA-F]{2})", re.DOTALL)
_SEPARATOR = re.compile(r"(?<!\\),")


def decode_escapes(text: str) -> str:
    """Return a user's mask as a job has it. This reverses `spell_mask`, so a stored search is found again."""
    decoded = _SET_OR_ESCAPE.sub(lambda found: f"?{found[1].lower()}" if found[1] else found[0], text)
    return re.sub(r"(\?\?)|\?x5c(?=x[0-9a-fA-F]{2})", lambda found: found[1] or "\\", decoded)


def spell_mask(text: str) -> str:
    """Return a job's mask as a user writes it."""
    escaped = re.sub(r"\\(?=x[0-9a-fA-F]{2})", "?x5c", text)
    return _TOKEN.sub(lambda found: "\\" + found[0][1:] if _BYTE.match(found[0]) else found[0], escaped)


def spell_candidate(candidate: bytes) -> str:
    """Return a mask's candidate as users see it. `?b` may need hex digits."""
    text = candidate.decode(errors="surrogateescape")
    return text if text.isprintable() and not text.startswith("$HEX[") else f"$HEX[{candidate.hex()}]"


def read_mask(text: str) -> list[bytes]:
    """Return the set of each byte of a candidate, from left to right. Raise KernelError for an invalid mask.

    A mask with `?1` to `?4` begins with their definitions, like a line of an .hcmask file: `?l?d,?1?1?1`. In any other
    mask a comma is an ordinary character.
    """
    if "\n" in text.strip():
        raise KernelError(f"a mask has only one line; {_FOR_FILES}")
    if len(text) > TEXT_MAX:
        raise KernelError(f"a mask has at most {TEXT_MAX} characters, not {len(text)}")
    known = dict(_SETS)
    used = set(_TOKEN.findall(text))
    if not used.isdisjoint(_CUSTOM):
        *definitions, text = (part.replace("\\,", ",") for part in _SEPARATOR.split(text))
        for number, definition in enumerate(definitions, 1):
            name = f"?{number}"
            if name not in used or name not in _CUSTOM:
                raise KernelError(
                    f"the mask defines a set {number} that it does not use; write \\, for a comma"
                )
            if not definition or not definition.isascii():
                raise KernelError(f"the set {name} must consist of one or more ASCII characters")
            known[name] = bytes(dict.fromkeys(b"".join(_read_sets(definition, known))))
    sets = _read_sets(text, known)
    if all(len(choices) == 1 for choices in sets):
        raise KernelError(f"a mask needs at least one set, such as ?l or ?d; {_FOR_FILES}")
    return sets


def describe_foreign_mask(text: str) -> str:
    """Return a hint if a valid mask seems to contain a regular expression, a range or an unused set; else nothing."""
    literals = re.sub(r"\?x..|\?.", " ", text)
    if found := re.search(r"\\[nrt0]", literals):
        return f"{found[0]} has no special meaning in a mask: write a byte as \\xNN"
    if found := re.search(r"\[\S+\]|\{\d+(,\d+)?\}|\\[dw]|(a-[b-z]|A-[B-Z]|[01]-[2-9])(?=.*,)", literals):
        return f"{found[0]} has no special meaning in a mask: write a set for each position, as in abc,?1?1?d"
    *definitions, rest = _SEPARATOR.split(text)
    if definitions and rest and set(_TOKEN.findall(text)).isdisjoint(_CUSTOM):
        unused = text.removesuffix(rest)
        return f"the mask uses none of ?1 to ?4, so {unused} is part of it and defines no custom set"
    return ""


def _read_sets(text: str, known: Mapping[str, bytes]) -> list[bytes]:
    sets = []
    for token in _TOKEN.findall(text):
        if token in known:
            sets.append(known[token])
        elif byte := _BYTE.match(token):
            sets.append(bytes.fromhex(byte[1]))
        elif token in _CUSTOM:
            raise KernelError(f"the mask does not define {token}; put custom sets first, as in ?l?d,?1?1?1")
        elif token.startswith("?"):
            raise KernelError(f"unknown set {token!a} in the mask; choose from {' '.join(_SETS)}")
        elif not token.isprintable():
            raise KernelError(
                f"a mask cannot contain the character {token!a}: write each of its bytes as \\xNN"
            )
        else:
            sets += [bytes([byte]) for byte in token.encode()]
    return sets
