"""How GNU parallel spells options and their values, where click or the rest of zlb would read them differently."""

import os
import re
from collections.abc import Container, Sequence

from zlb.cli.options import types
from zlb.core.limits import PIPE_BLOCK_BYTES_MAX

_ALIASES = {
    "arg-file": "argfile",
    "block": "block-size blocksize",
    "dry-run": "dr",
    "joblog": "jl",
    "keep-order": "keeporder",
    "line-buffer": "line-buffered linebuffer linebuffered",
    "max-args": "maxargs",
    "max-procs": "maxprocs",
    "max-replace-args": "maxreplaceargs",
    "no-run-if-empty": "norunifempty",
    "pipe": "spreadstdin",
    "tagstring": "tag-string",
    "will-cite": "willcite nn nonotice",
    "workdir": "work-dir",
}
"""Further names of long options, which would clutter the help."""
_USUAL_NAMES = {alias: name for name, aliases in _ALIASES.items() for alias in aliases.split()}
_LINE_COUNT = re.compile(r"-[0kqrtuv]*l|--max-?lines")
_ESCAPES = {b"t": b"\t", b"n": b"\n", b"r": b"\r"}


def resolve_alias(name: str) -> str:
    return _USUAL_NAMES.get(name, name)


def complete_line_counts(arguments: Sequence[str], valued_options: Container[str]) -> list[str]:
    """Give `-l` the value 1, unless a number follows it. This also changes the words of the command, as in `wc -l`."""
    completed: list[str] = []
    for word, following in zip(arguments, [*arguments[1:], ""], strict=False):
        is_value = bool(completed) and completed[-1] in valued_options
        if is_value or following.strip().isdigit() or not _LINE_COUNT.fullmatch(word):
            completed.append(word)
        else:
            completed.append(f"{word}=1" if word.startswith("--") else f"{word}1")
    return completed


def complete_project(arguments: Sequence[str]) -> list[str]:
    """Give each `--project` a value, unless the path of a directory follows it. A plain name is a program."""
    completed = list(arguments)
    for index, word in enumerate(arguments):
        if word == "--project" and not any(map(_is_directory, arguments[index + 1 : index + 2])):
            completed[index] = "--project=."
    return completed


def _is_directory(word: str) -> bool:
    is_path = os.sep in word or word in (os.curdir, os.pardir)
    return is_path and os.path.isdir(word)


def read_escapes(text: str) -> bytes:
    r"""Replace `\t`, `\n`, `\r`, and octal escapes with one or three digits."""

    def read(found: re.Match[bytes]) -> bytes:
        return _ESCAPES.get(found[1]) or bytes([int(found[1], 8)])

    return re.sub(rb"\\([tnr]|[0-3][0-7]{2}|[0-7])", read, os.fsencode(text))


class DelimiterType(types.TextType[bytes]):
    """The value of `-d`."""

    name = "text"

    def parse(self, text: str) -> bytes:
        if not text:
            raise ValueError("it must not be empty: for NUL, pass -0")
        if re.fullmatch(r"\\([abfv\\]|x[0-9a-fA-F]+)", text):
            raise ValueError(
                rf"{text} is an escape in xargs, but not in GNU parallel: write it in octal, like \054"
            )
        return read_escapes(text)


class BlockSizeType(types.TextType[int]):
    """The value of `--block`. Unlike elsewhere in zlb, a capital letter means a power of 1024."""

    name = "size"

    def parse(self, text: str) -> int:
        found = re.fullmatch(r"([0-9]*\.?[0-9]+)([kmgt]i?)?", text, re.IGNORECASE | re.ASCII)
        if not found:
            raise ValueError(f"{text!r} is not a size such as 500k or 10M")
        size = float(found[1])
        if unit := found[2]:
            base = 1000 if unit in ("k", "m", "g", "t") else 1024
            size *= base ** ("kmgt".index(unit[0].lower()) + 1)
        if not 1 <= size <= PIPE_BLOCK_BYTES_MAX:
            raise ValueError(f"the size must be between 1 and {PIPE_BLOCK_BYTES_MAX >> 30}G, not {text}")
        return int(size)
