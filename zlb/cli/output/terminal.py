"""Keeps text from files and other nodes from controlling the terminal.

Escaping at each `echo` would depend on every author remembering it. Instead, `protect_standard_streams` filters stdout
and stderr for the whole process if they are terminals, and zlb's own colours and cursor movements opt out: through
`Styled`, `unfiltered` or `console.SafeConsole`. Pipes and files get the original bytes.
"""

import atexit
import codecs
import io
import sys
from typing import Any, TextIO, cast

import click

from zlb.core.humanize import escape_controls
from zlb.drivers.system.streams import prepare_output


class _EscapedBytes(io.BufferedIOBase):
    """The `buffer` of a filtered stream. A character may be split between two writes."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._decoder = codecs.getincrementaldecoder(stream.encoding)("backslashreplace")

    def writable(self) -> bool:
        return True

    def isatty(self) -> bool:
        return True

    def write(self, data: Any, /) -> int:
        self._stream.write(escape_controls(self._decoder.decode(data)))
        self._stream.flush()
        return len(data)

    def finish(self) -> None:
        """Show the bytes of an incomplete last character."""
        if rest := self._decoder.decode(b"", final=True):
            self._stream.write(rest)


class _EscapedText:
    def __init__(self, stream: TextIO) -> None:
        self.unfiltered = stream
        self.buffer = _EscapedBytes(stream)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.unfiltered, name)

    def write(self, text: str, /) -> int:
        self.unfiltered.write(escape_controls(text))
        return len(text)

    def writelines(self, lines: list[str], /) -> None:
        self.write("".join(lines))


def filtered(stream: TextIO) -> TextIO:
    """Wrap a terminal so that it shows control characters as text. Other streams are returned unchanged."""
    return cast("TextIO", _EscapedText(stream)) if stream.isatty() else stream


def unfiltered(stream: TextIO) -> TextIO:
    """Undo `filtered`. The caller must escape any foreign text that it writes."""
    return getattr(stream, "unfiltered", stream)


def protect_standard_streams() -> None:
    """Filter stdout and stderr, and write characters that their encoding lacks as escapes instead of failing."""
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if not isinstance(stream, io.TextIOWrapper):  # closed by the shell
            continue
        stream = prepare_output(stream)
        if stream.errors == "strict" or stream.isatty():
            stream.reconfigure(errors="backslashreplace")
        if stream.isatty():
            terminal = _EscapedText(stream)
            atexit.register(terminal.buffer.finish)
            setattr(sys, name, terminal)


class Styled(str):
    """A line whose only escape sequences are zlb's own colours, so that it may be written `unfiltered`."""

    __slots__ = ()


def highlight(before: str, word: str, after: str, color: str | None) -> Styled:
    """Return a line with one coloured word."""
    before, word, after = map(escape_controls, (before, word, after))
    return Styled(before + click.style(word, fg=color) + after)
