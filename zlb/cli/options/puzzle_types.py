"""What options about a hash puzzle take: bytes, digests or parts of one, and ways to write integers."""

import os
import re
from collections.abc import Callable
from pathlib import Path

import click
from click.shell_completion import CompletionItem

from zlb.cli.options.types import TextType
from zlb.core.limits import PARAMS_BYTES_MAX
from zlb.core.range_syntax import parse_integer
from zlb.core.text_input import InputError, list_suspect_bytes
from zlb.drivers.input_files import read_chunks
from zlb.kernels.hashes.bitcoin import VERSIONS_MAX
from zlb.kernels.hashes.puzzles.chain import read_steps
from zlb.kernels.hashes.puzzles.encoding import ENCODINGS, read_encoding
from zlb.kernels.hashes.puzzles.masks import MASK_MARK, decode_escapes

_HEX = re.compile(r"[0-9a-fA-F]*")
_AMBIGUOUS_HEX = re.compile(r"0[xX]([0-9a-fA-F]{2})*")
_MISSPELLED_HEX = re.compile(r"(?!hex:)(0X|(?i:hex:))")
_ESCAPE = re.compile(r"\\(x[0-9a-fA-F]{2}|[nrt0])")
_PART = re.compile(r"[?*.…]|^bits:")
_WITH_COLON = re.compile(r"[0-9a-fA-F]+:")
_HEX_MARK = re.compile(r"^(0[xX]|hex:)")


class HexType(TextType[bytes]):
    """Bytes as hexadecimal digits, `length` of them if that is given; `hex:` or `0x` may stand before."""

    name = "hex"

    def __init__(self, length: int | None = None) -> None:
        self.length = length

    def parse(self, text: str) -> bytes:
        found = hex_bytes(_HEX_MARK.sub("", text))
        if self.length is not None and len(found) != self.length:
            wanted = f"{2 * self.length} hex digits ({self.length} bytes)"
            raise ValueError(f"expected {wanted}, got {2 * len(found)}")
        return found


class BoundType(HexType):
    """The first digits of a bound. There may be an odd number of them."""

    def parse(self, text: str) -> bytes:
        return super().parse(text + "0" * (len(text) % 2))


class DigestType(TextType[bytes | str]):
    """A whole digest in hexadecimal, or part of one: `e7b0...`, `...ffff`, `??1313...`, `bits:0000001...`."""

    name = "hex"

    def parse(self, text: str) -> bytes | str:
        """The bytes of a whole digest; a part of one as it was written, which the kernel reads."""
        text = _HEX_MARK.sub("", text)
        if _PART.search(text):
            return text
        if _WITH_COLON.match(text):
            raise ValueError(
                "give the digest without the colon and what follows; a salt is a --prefix or --suffix"
            )
        if len(text) % 2 and _HEX.fullmatch(text):
            hint = f"to match a prefix, write {text[:16]}..."
            raise ValueError(f"an odd number of hex digits ({len(text)}); {hint}")
        return HexType().parse(text)


class BytesType(TextType[bytes]):
    """Bytes as text, as `hex:` and hex digits, or as `@` and the name of a file; `text:` has any text as it is."""

    name = "text"

    def parse(self, text: str) -> bytes:
        """The bytes; text as the terminal sent it."""
        if text.startswith("@"):
            return _read_content(text[1:])
        if _AMBIGUOUS_HEX.fullmatch(text):
            raise ValueError(f"write hex:{text[2:]} for these bytes, or text:{text} for this text")
        if found := _MISSPELLED_HEX.match(text):
            warn(f"{found[0]}... is read as text: write hex:... for bytes, or text:{found[0]}... for text")
        elif text.endswith("\r") and not text.startswith(("text:", "hex:")):
            warn(f"the carriage return at the end of {text[-20:]!a} is part of the text")
        elif (found := _ESCAPE.search(text)) and not text.startswith(("text:", "hex:")):
            warn(
                f"{found[0]} is read as text, with its backslash: write hex:... for bytes, or text:... for text"
            )
        return _parse_literal(text, os.fsencode)


def parse_json_bytes(text: str) -> bytes:
    """Return the bytes that a JSON string stands for: UTF-8 text, `text:...` or `hex:...`.

    `@FILE` is refused, so that a task file cannot send other files to the grid.
    """
    if text.startswith("@") or _MISSPELLED_HEX.match(text):
        raise ValueError(f"{text[:18]!a} is ambiguous: write hex:... for bytes, or text:... for text")
    return _parse_literal(text, str.encode)


def _parse_literal(text: str, encode: Callable[[str], bytes]) -> bytes:
    if text.startswith("0x"):
        # Bytes to some people, and text to others: two searches that never find the same.
        hint = f"hex:{text[2:18]} means bytes, text:{text[:18]} these characters"
        raise ValueError(f"{text[:18]!a} is ambiguous: {hint}")
    if not text.startswith("hex:"):
        return encode(text.removeprefix("text:"))
    try:
        return hex_bytes(text.removeprefix("hex:"))
    except ValueError as error:
        raise ValueError(f"{error} (hex: starts hexadecimal)") from None


def _read_content(name: str) -> bytes:
    try:
        content = b"".join(read_chunks(Path(name), PARAMS_BYTES_MAX))
    except ValueError as error:
        why = error.cause if isinstance(error, InputError) else "not a valid file name"
        if name == "-":
            why += "; for standard input, write @/dev/stdin"
        raise ValueError(f"file {name!r}: {why} (text:@... is text)") from None
    if not content:
        warn(f"file {name!r} is empty")
    if suspects := list_suspect_bytes(content):
        warn(f"file {name!r} is used byte for byte, including {' and '.join(suspects)}")
    return content


def warn(text: str) -> None:
    ctx = click.get_current_context(silent=True)
    if ctx is None or not ctx.resilient_parsing:  # shell completion parses options too
        click.echo(f"warning: {text}", err=True)


class EncodingType(TextType[str]):
    """How an integer becomes bytes, see `zlb.kernels.hashes.puzzles.encoding`."""

    name = "name"

    def parse(self, text: str) -> str:
        if text.startswith(MASK_MARK):
            text = decode_escapes(text)
        return read_encoding(text).name

    def shell_complete(
        self, ctx: click.Context, param: click.Parameter, incomplete: str
    ) -> list[CompletionItem]:
        """Those that have a name."""
        return [CompletionItem(name) for name in ENCODINGS if name.startswith(incomplete)]


class MaskType(TextType[str]):
    """A set of characters for each position, see `zlb.kernels.hashes.puzzles.masks`."""

    name = "mask"

    def parse(self, text: str) -> str:
        read_encoding(MASK_MARK + decode_escapes(text))
        return text


class StepsType(TextType[str]):
    """What is applied to the first digest, see `zlb.kernels.hashes.puzzles.chain`."""

    name = "steps"

    def parse(self, text: str) -> str:
        read_steps(text)
        return text


class VersionsType(TextType[int]):
    """How many versions of a block header are tried: a power of two, as far as BIP 320 goes."""

    name = "n"

    def parse(self, text: str) -> int:
        count = parse_integer(text)
        if not 1 <= count <= VERSIONS_MAX or count & (count - 1):
            raise ValueError(f"{text!r} is not a power of two from 1 to {VERSIONS_MAX}")
        return count


def hex_bytes(digits: str) -> bytes:
    """Return the bytes. Raise `ValueError` with one line about what is wrong."""
    good = _HEX.match(digits)
    assert good is not None
    if good.end() < len(digits):
        raise ValueError(f"{digits[good.end()]!a} (digit {good.end() + 1}) is not hexadecimal")
    if len(digits) % 2:
        raise ValueError(f"an odd number of hex digits ({len(digits)})")
    return bytes.fromhex(digits)
