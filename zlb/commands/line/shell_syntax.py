"""The one lexer for shell command lines. It finds quotes and words, and interprets nothing.

`_scan` cuts a line into spans, and tracks what is open around each. `list_quotes` and `list_tokens` are two views of
that. A mistake here splits an item into words, shows quotes or overlooks a path. It never runs an item.
"""

import re
from collections.abc import Iterator
from itertools import takewhile
from typing import NamedTuple

ARITHMETIC = "$(("
ESCAPES = "$'"
DOCUMENT = "<<"
QUOTED_DOCUMENT = "<<'"
COMMENT = "#"
QUOTES = ("'", '"', ESCAPES)
MARK = "\0"
"""Stands for a value while a command is analysed. No argument of a process can contain it."""

_SYNTAX = re.compile(r"\\.|\$\(\(|\$\(|\$'|\)\)|<<<|<<|[()'\"`#\n]", re.DOTALL)
_DELIMITER = re.compile(r"-?[ \t]*(['\"\\]?)([\w.-]+)['\"]?")
_TOKEN = re.compile(r"""([^\s|&;<>()`'"\\]+)|&?>>|&>|[<>]&|>\||\|\||\S|\n""")
_ARITHMETIC_COMMAND = re.compile(r"\(\((?:[^()]|\([^()]*\))*\)\)")
_QUOTED = "\1"
_QUOTING = "\2"
"""In the mask of a line, these replace each character within quotes, and the quotes and backslashes themselves."""

Levels = tuple[str, ...]
"""What is open, the innermost last: quotes, parentheses, a comment or a here-document. The first is empty."""


class ShellToken(NamedTuple):
    """A word or an operator."""

    source: str
    is_word: bool
    text: str
    """Without its quotes."""
    unquoted: str
    """Only its characters outside quotes, which the shell may expand."""


class _Span(NamedTuple):
    """Plain text or one piece of syntax, with what is open before and after it."""

    text: str
    before: Levels
    after: Levels


def list_quotes(marked: str) -> list[str]:
    """Return what is open at each `MARK`: a quote, `$((`, a here-document, or something else. Raise `ValueError`."""
    quotes = []
    levels: Levels = ("",)
    for text, _, levels in _scan(marked):
        if text == f"\\{MARK}" and DOCUMENT not in levels:
            raise ValueError("a backslash cannot quote a placeholder: choose another one with -I")
        in_command = takewhile(lambda level: level not in ("$(", "`"), reversed(levels))
        innermost = ARITHMETIC if ARITHMETIC in in_command else levels[-1]
        quotes += [innermost] * text.count(MARK)
    if levels[-1] in ("'", '"') and not re.search(r"#|<<", marked):
        raise ValueError(f"the command lacks a closing {levels[-1]}")
    return quotes


def list_tokens(line: str) -> Iterator[ShellToken]:
    """Leave out comments and arithmetic. A here-document counts as code, since it may be for an interpreter."""
    mask = "".join(map(_mask, _scan(line)))
    mask = _ARITHMETIC_COMMAND.sub(lambda found: " " * len(found[0]), mask)
    mask = mask.replace(" *)", "  )")  # the last branch of a `case` is not a glob
    for found in _TOKEN.finditer(mask):
        source = line[found.start() : found.end()]
        kept = [character for character, role in zip(source, found[0], strict=True) if role != _QUOTING]
        unquoted = found[0].replace(_QUOTED, "").replace(_QUOTING, "")
        yield ShellToken(source, bool(found[1]), "".join(kept), unquoted)


def _mask(span: _Span) -> str:
    """Return a text of the same length in which nothing that is quoted looks like syntax."""
    size = len(span.text)
    was_quoted = any(level in QUOTES for level in span.before)
    is_quoted = any(level in QUOTES for level in span.after)
    if was_quoted and is_quoted:
        return _QUOTED * size
    if was_quoted or is_quoted:
        return _QUOTING * size
    if COMMENT in span.before:
        return " " * size
    if size == 2 and span.text.startswith("\\"):
        return _QUOTING + _QUOTED
    return span.text


def _scan(line: str, levels: Levels = ("",)) -> Iterator[_Span]:
    """Yield spans that add up to the line."""
    position = 0
    delimiters: list[re.Match[str]] = []  # of the here-documents that begin with the next line
    while found := _SYNTAX.search(line, position):
        yield _Span(line[position : found.start()], levels, levels)
        position = found.start()
        is_code = levels[-1] not in QUOTES and ARITHMETIC not in levels and DOCUMENT not in levels
        if is_code and found[0] == COMMENT and line[:position][-1:] in " \t\n;&|":
            span = _Span(line[position:].partition("\n")[0], (*levels, COMMENT), levels)
        else:
            span = _follow(levels, found[0])
        yield span
        position += len(span.text)
        levels = span.after
        if is_code and span.text == DOCUMENT:
            delimiters += filter(None, [_DELIMITER.match(line, position)])
        while is_code and span.text == "\n" and delimiters:
            for part in _scan_document(line[position:], *delimiters.pop(0).groups()):
                yield part
                position += len(part.text)
    yield _Span(line[position:], levels, levels)


def _scan_document(rest: str, quote: str, delimiter: str) -> Iterator[_Span]:
    """Yield the here-document with which `rest` begins, including its last line."""
    last = re.search(rf"^\t*{re.escape(delimiter)}$|\Z", rest, re.MULTILINE)
    assert last is not None
    body = rest[: last.end()]
    if quote:
        yield _Span(body, ("", QUOTED_DOCUMENT), ("", QUOTED_DOCUMENT))
    else:
        yield from _scan(body, ("", DOCUMENT))


def _follow(levels: Levels, syntax: str) -> _Span:
    """Open or close a level. The span has as much of `syntax` as counts at this place."""
    inside = levels[-1]
    if inside in ("'", ESCAPES):
        if syntax == "'":
            return _Span(syntax, levels, levels[:-1])
        is_escape = inside == ESCAPES and syntax.startswith("\\")
        return _Span(syntax if is_escape else syntax[0], levels, levels)
    if (inside, syntax) in (('"', '"'), ("`", "`"), (ARITHMETIC, "))")):
        return _Span(syntax, levels, levels[:-1])
    if syntax.startswith(")"):
        return _Span(")", levels, levels[:-1] if inside in ("(", "$(") else levels)
    openers = [ARITHMETIC, "$(", "`"]
    if inside not in ('"', DOCUMENT):
        openers += "(", *QUOTES
    if syntax in openers:
        return _Span(syntax, levels, (*levels, syntax))
    return _Span(syntax, levels, levels)
