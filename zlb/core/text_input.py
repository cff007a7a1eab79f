"""Decodes the text files that users save and paste, whichever editor, shell or mail program they came through.

There are two kinds. In structured text (tasks, server lists, certificates, PEM) the encoding, line ends, surrounding
blanks and mail quoting mean nothing, and `decode_lines` removes them. Words and prefixes are hashed, so every byte
counts: they are kept as they are, except for `$HEX[…]`, and
the user is warned about bytes that were probably not intended.

Input arrives in chunks, so that a binary or oversized file is refused before the rest of it is read.
"""

import codecs
import io
import re
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import suppress
from itertools import chain

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.limits import BLANK_LINES_MAX, LINE_BYTES_MAX

Warn = Callable[[str], None]

SNIFF_BYTES = 4096
"""The encoding is detected from this many bytes. The first chunk must have them, unless it is the only one."""

_WIDE_BOMS = {  # UTF-32 first: its little-endian mark begins with that of UTF-16
    codecs.BOM_UTF32_LE: "UTF-32LE",
    codecs.BOM_UTF32_BE: "UTF-32BE",
    codecs.BOM_UTF16_LE: "UTF-16LE",
    codecs.BOM_UTF16_BE: "UTF-16BE",
}
_BLANKS = " \t\n\v\f\x1a\xa0\u200b\ufeff"
"""Includes the DOS end-of-file mark, and the byte order marks that `cat` leaves between two files."""
_CONTROL = re.compile(rb"[\x00-\x08\x0e-\x19\x1c-\x1f]")
_SUSPECT_IN_WORDS = {
    "trailing blank": (b" \n", b"\t\n", b"\xc2\xa0\n"),
    "leading blank": (b"\n ", b"\n\t"),
    "mail quoting ('>')": (b"\n>",),
    "carriage return": (b"\r",),
    "byte order mark": (codecs.BOM_UTF8,),
    "zero byte": (b"\0",),
    "DOS end-of-file mark": (b"\x1a\n",),
}
_COMBINING = re.compile(rb"\xcc[\x80-\xbf]")
_DECOMPOSED = "an accent is a separate character (Unicode NFD), which hashes differently from a typed one"
HEX_WORD_START = b"\n$HEX["
_HEX_WORD = re.compile(rb"^\$HEX\[((?:[0-9a-fA-F]{2})*)\]$", re.MULTILINE)
_NOT_UTF8 = "not UTF-8 (Latin-1?); words are searched with the bytes they have"
_WORD_WARNINGS: dict[str, tuple[bytes, ...]] = {
    **{
        f"the {name} is part of the word, here and in any later line": patterns
        for name, patterns in _SUSPECT_IN_WORDS.items()
    },
    "a blank line is searched as the empty word": (b"\n\n",),
}
WORD_PATTERNS = (*chain.from_iterable(_WORD_WARNINGS.values()), HEX_WORD_START)
"""What `SuspectWords` and `decode_hex_words` look for. A leading LF stands for the start of a line."""
_CODE_FENCE = re.compile(r"```\w*")
_PEM_BOUNDARY = re.compile(r"(-----(?:BEGIN|END) [A-Z0-9 ]+-----)")
_NOT_BASE64 = re.compile(r"[^A-Za-z0-9+/=\s]")


class InputError(ZlbError, ValueError):
    """Input cannot be used. The message names its source, the line if there is one, and the cause."""

    def __init__(self, source: str, cause: str, line: int | None = None) -> None:
        self.cause = cause if line is None else f"line {line}: {cause}"
        super().__init__(f"{source}: {self.cause}", ExitCode.USAGE)


def decode_lines(
    chunks: Iterable[bytes],
    source: str,
    *,
    lines_max: int | None = None,
    line_bytes_max: int = LINE_BYTES_MAX,
    warn: Warn | None = None,
) -> Iterator[str]:
    """Yield each line without surrounding blanks and mail quoting. Blank lines are yielded too, to keep the numbering.

    Lines are yielded as they arrive, so a caller can refuse an endless stream at its first invalid line. With
    `lines_max` they are counted first, so no time is spent parsing input that is too long.
    `warn` is called for the first line whose characters may not be the intended ones.
    """
    blocks = _split_blocks(chunks, source, lines_max, line_bytes_max)
    lines = chain.from_iterable(map(io.BytesIO, blocks if lines_max is None else list(blocks)))
    last_filled = 0
    for number, line in enumerate(lines, 1):
        if len(line.removesuffix(b"\n")) > line_bytes_max:
            raise _line_too_long(source, line_bytes_max, number)
        try:
            text = line.decode()
        except UnicodeDecodeError:
            text = _decode_legacy(line)
            if warn is not None:
                warn(f"{source}: line {number}: not UTF-8; read as Latin-1 (Windows-1252)")
                warn = None
        if warn is not None and _COMBINING.search(line):
            warn(f"{source}: line {number}: {_DECOMPOSED}")
            warn = None
        text = text.rstrip(_BLANKS).lstrip(_BLANKS + ">")
        if text and not _CODE_FENCE.fullmatch(text):
            last_filled = number
            yield text
        elif lines_max is None and number - last_filled > BLANK_LINES_MAX:
            raise InputError(
                source, f"more than the limit of {BLANK_LINES_MAX:,} blank lines in a row", number
            )
        else:
            yield ""


def split_items(chunks: Iterable[bytes], source: str, delimiter: bytes = b"") -> Iterator[bytes]:
    """Yield lines as they arrive, with their blanks, as file names need. With a `delimiter`, split only at that."""
    unfinished, separator = b"", delimiter or b"\n"
    for chunk in chunks if delimiter else _split_blocks(chunks, source, None, LINE_BYTES_MAX):
        *items, unfinished = (unfinished + chunk).split(separator)
        if len(unfinished) > LINE_BYTES_MAX:
            raise InputError(source, f"an item is longer than the limit of {LINE_BYTES_MAX:,} bytes")
        yield from items
    if unfinished:
        yield unfinished


def _split_blocks(
    chunks: Iterable[bytes], source: str, lines_max: int | None, line_bytes_max: int
) -> Iterator[bytes]:
    """Yield blocks of whole lines with LF line ends. Only the last line may lack one."""
    newlines = io.IncrementalNewlineDecoder(None, translate=True)
    complete_lines, unfinished = 0, bytearray()
    for chunk in _transcode(chunks, source):
        chunk = newlines.decode(chunk.decode("latin-1")).encode("latin-1")
        complete_lines += chunk.count(b"\n")
        if lines_max is not None and complete_lines >= lines_max:
            excess = chunk.split(b"\n")[lines_max - complete_lines - 1 :]
            # Blank lines may follow the last permitted line, but not endlessly.
            if b"".join(excess).strip() or complete_lines > 2 * lines_max:
                raise InputError(source, f"more than the limit of {lines_max:,} lines: split it")
        if end := chunk.rfind(b"\n") + 1:
            yield b"".join((unfinished, chunk[:end]))
            unfinished.clear()
        unfinished += chunk[end:]
        if len(unfinished) > line_bytes_max:
            raise _line_too_long(source, line_bytes_max, complete_lines + 1)
    yield bytes(unfinished)


def _line_too_long(source: str, bytes_max: int, line: int) -> InputError:
    return InputError(source, f"longer than the limit of {bytes_max:,} bytes per line", line)


def decode_pem(chunks: Iterable[bytes], source: str) -> bytes:
    """Return the PEM blocks in the form that OpenSSL expects, without the text around them."""
    clean: list[str] = []
    block_start: int | None = None
    unterminated = "this PEM block has no END line: copy all of it"
    for number, line in enumerate(decode_lines(chunks, source), 1):
        for part in _PEM_BOUNDARY.split(line):  # a paste or `cat` may have joined lines
            if part.startswith("-----BEGIN "):
                if block_start is not None:
                    raise InputError(source, unterminated, block_start)
                block_start = number
                clean.append(part)
            elif block_start is None:
                continue
            elif part.startswith("-----END "):
                block_start = None
                clean.append(part)
            elif part.startswith("Proc-Type:"):
                raise InputError(source, "the key is protected by a password", number)
            elif wrong := _NOT_BASE64.search(part):
                raise InputError(source, f"{wrong[0]!a} is not valid in a PEM block", number)
            else:
                clean += part.split()
    if block_start is not None:
        raise InputError(source, unterminated, block_start)
    return "".join(f"{line}\n" for line in clean).encode()


def decode_words(chunks: Iterable[bytes], source: str) -> Iterator[bytes]:
    """Yield a word list in blocks of whole lines, each of which ends with LF.

    CR ends lines only in a list that has no other line ends. So nothing is yielded until a byte has followed an LF.
    """
    unfinished: list[bytes] = []
    is_first = True
    for chunk in _transcode(chunks, source):
        if end := chunk.rfind(b"\n", 0, -1) + 1:
            yield _replace_crlf(b"".join([*unfinished, memoryview(chunk)[:end]]))
            unfinished.clear()
            is_first = False
        if chunk:
            unfinished.append(chunk[end:])
    if not unfinished:
        return
    if not unfinished[-1].endswith(b"\n"):
        unfinished.append(b"\n")
    last = b"".join(unfinished)
    unfinished.clear()
    last = _replace_crlf(last)
    if is_first and last.find(b"\n") == len(last) - 1:
        last = last.replace(b"\r", b"\n")
    yield last


def decode_hex_words(lines: bytes, source: str, lines_before: int = 0) -> bytes:
    """Replace each line `$HEX[…]` with its bytes. As for hashcat, any other line that begins so is an ordinary word."""

    def decode(found: re.Match[bytes]) -> bytes:
        word = bytes.fromhex(found[1].decode())
        if b"\n" in word:
            cause = "a word cannot contain a line feed (0a): remove the line, and test that word by itself"
            raise InputError(source, cause, lines_before + lines.count(b"\n", 0, found.start()) + 1)
        return word

    return _HEX_WORD.sub(decode, lines) if b"$HEX[" in lines else lines


def spell_word(word: bytes) -> str:
    """Return the text that a word list reads as these bytes."""
    if not _HEX_WORD.fullmatch(word):
        with suppress(UnicodeDecodeError):
            return word.decode()
    return f"$HEX[{word.hex()}]"


def spell_words(words: list[bytes]) -> list[str]:
    """Like `spell_word` for each, and much faster if none needs hex digits."""
    if b"$HEX[" not in b"".join(words):
        with suppress(UnicodeDecodeError):
            return list(map(bytes.decode, words))
    return list(map(spell_word, words))


def _replace_crlf(text: bytes) -> bytes:
    return text.replace(b"\r\n", b"\n") if b"\r" in text else text  # a single byte is ruled out much faster


class SuspectWords:
    """The first line with each kind of suspect byte, in a word list whose blocks are checked in order."""

    def __init__(self, source: str) -> None:
        self._source = source
        self._is_empty = True
        self._lines: dict[str, int] = {}
        """By warning."""

    def check(self, block: bytes, lines_before: int = 0, present: Container[bytes] = WORD_PATTERNS) -> None:
        """It is much faster if the caller knows which of `WORD_PATTERNS` are `present` in the block."""
        if block:
            self._is_empty = False
        found: dict[str, int | None] = {}
        for warning, patterns in _WORD_WARNINGS.items():
            if warning not in self._lines:
                lines = (_find_line(block, pattern, pattern in present) for pattern in patterns)
                found[warning] = min(filter(None, lines), default=None)
        if _NOT_UTF8 not in self._lines and not block.isascii():
            found[_NOT_UTF8] = _find_non_utf8_line(block)
        if _DECOMPOSED not in self._lines and b"\xcc" in block and (accent := _COMBINING.search(block)):
            found[_DECOMPOSED] = block.count(b"\n", 0, accent.start()) + 1
        self._lines |= {warning: lines_before + line for warning, line in found.items() if line}

    def report(self, warn: Warn) -> None:
        for warning in (*_WORD_WARNINGS, _NOT_UTF8, _DECOMPOSED):
            if warning in self._lines:
                warn(f"{self._source}: line {self._lines[warning]}: {warning}")
        if self._is_empty:
            warn(f"{self._source}: the list is empty")


def list_suspect_bytes(content: bytes) -> list[str]:
    """Name what an editor or `echo` may have added to a file whose exact bytes are used. Binary data has none."""
    if encoding := _detect_wide_encoding(content):
        return [f"its {encoding} encoding"]
    if _CONTROL.search(content):
        return []
    text = content.rstrip(b"\r\n")
    checks = {
        "the byte order mark": content.startswith(codecs.BOM_UTF8),
        "the mail quoting ('>')": text.startswith(b"> "),
        "the leading blank": text[:1].isspace(),
        "characters that are not UTF-8": _find_non_utf8_line(text) is not None,
        "decomposed accents (Unicode NFD)": _COMBINING.search(text) is not None,
        "carriage returns": b"\r" in text,
        "the trailing blank": text.endswith((b" ", b"\t", b"\xc2\xa0")),
        "the DOS end-of-file mark": text.endswith(b"\x1a"),
        "the final line end": text != content,
    }
    return [name for name, is_present in checks.items() if is_present]


def _transcode(chunks: Iterable[bytes], source: str) -> Iterator[bytes]:
    """Drop the byte order mark and convert UTF-16 and UTF-32 to UTF-8. Other text is passed on unchanged."""
    chunks = filter(None, chunks)
    first = next(chunks, b"")
    encoding = _detect_wide_encoding(first)
    if encoding is None:
        if (zero := first.find(b"\0", 0, SNIFF_BYTES)) >= 0:
            cause = "not plain text (it has a zero byte): unpack it, or save it as UTF-8"
            raise InputError(source, cause, first.count(b"\n", 0, zero) + 1)
        yield first.removeprefix(codecs.BOM_UTF8)
        yield from chunks
        return
    decoder, line = codecs.getincrementaldecoder(encoding)(), 1
    try:
        for chunk in chain([first.removeprefix("\ufeff".encode(encoding))], chunks, [b""]):
            text = decoder.decode(chunk, final=not chunk)
            line += text.count("\n")
            yield text.encode()
    except UnicodeDecodeError as error:
        line += error.object[: error.start].decode(encoding).count("\n")
        raise InputError(source, f"not valid {encoding} ({error.reason}): save it as UTF-8", line) from None


def _detect_wide_encoding(content: bytes) -> str | None:
    for bom, encoding in _WIDE_BOMS.items():
        if content.startswith(bom):
            return encoding
    # Without a mark, UTF-16 shows as mostly printable characters that alternate with zero bytes.
    even, odd = content[0:SNIFF_BYTES:2], content[1:SNIFF_BYTES:2]
    for low, high, encoding in ((even, odd, "UTF-16LE"), (odd, even, "UTF-16BE")):
        narrow = bytes(byte for byte, upper in zip(low, high, strict=False) if not upper)
        if len(narrow) > max(1, len(high) // 2) and not _CONTROL.search(narrow):
            return encoding
    return None


def _decode_legacy(line: bytes) -> str:
    try:
        return line.decode("cp1252")
    except UnicodeDecodeError:  # five bytes are undefined there
        return line.decode("latin-1")


def _find_line(content: bytes, pattern: bytes, may_be_inside: bool) -> int | None:
    """Return the number of the first line with `pattern`, in which a leading LF stands for the start of a line."""
    if (b"\n" + content[: len(pattern)]).startswith(pattern):
        return 1
    if not may_be_inside:
        return None
    if pattern.strip(b"\n")[:1] not in content:  # a single byte is ruled out many times faster
        return None
    offset = content.find(pattern)
    return None if offset < 0 else content.count(b"\n", 0, offset + 1) + 1


def _find_non_utf8_line(content: bytes) -> int | None:
    start = 0
    while start < len(content):  # piecewise, as decoded text takes up to four times the memory
        stop = content.find(b"\n", start + LINE_BYTES_MAX) + 1 or len(content)
        try:
            content[start:stop].decode()
        except UnicodeDecodeError as error:
            return content.count(b"\n", 0, start + error.start) + 1
        start = stop
    return None
