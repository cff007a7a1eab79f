"""The items of `zlb run`: lists after `:::`, lines of files and of stdin, and how they are combined."""

import csv
import logging
import math
import os
import re
import shlex
import string
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence, Sized
from functools import partial
from itertools import chain, islice, product
from queue import Empty, Queue
from typing import NamedTuple

from zlb.commands.line.placeholders import Item
from zlb.core import humanize
from zlb.core.text_input import InputError, split_items
from zlb.drivers.input_files import CHUNK_BYTES

SEPARATORS = ":::", ":::+", "::::", "::::+"
STDIN = "-"
PATIENCE_S = 0.5
"""Input that ends this soon is counted first, so that progress has a total. Else items start as they arrive."""
COUNTED_CHUNKS_MAX = 256
_BLANKS = " \t\r\n\xa0\x1a"

NumberedRows = Iterator[tuple[int, Item]]

log = logging.getLogger("zlb")


class ItemList(NamedTuple):
    """The `values` after `:::`, or the lines of the file at `path`."""

    values: tuple[str, ...] = ()
    path: str | None = None
    is_linked: bool = False
    """Whether it is paired with the list before it, as after `:::+`."""

    @property
    def name(self) -> str:
        if self.path is None:
            return "the list after ':::'"
        return "<stdin>" if self.path == STDIN else self.path


class ItemFormat(NamedTuple):
    """How lines become items."""

    delimiter: bytes = b""
    """What ends an item, if the input is exact bytes instead of lines of text."""
    column_separator: str | None = None
    has_header: bool = False
    skips_blanks: bool = False
    links_all: bool = False
    group_size: int = 1
    splits_words: bool = False
    """Whether the words of a line are its values, as with `xargs -L`."""
    may_be_words: bool = False
    """Whether the options are those with which xargs would split lines at blanks."""
    continues_lines: bool = False
    """Whether a line that ends with a blank goes on in the next, as with `-l`."""


def split_words(words: Sequence[str], paths: Sequence[str] = ()) -> tuple[list[str], list[ItemList]]:
    """Return the words of the command, and the lists: the `paths` of `-a` and those after the words, or stdin."""
    starts = [index for index, word in enumerate(words) if word in SEPARATORS]
    lists = [ItemList(path=path) for path in paths]
    for start, end in zip(starts, [*starts[1:], len(words)], strict=False):
        separator = words[start]
        values = tuple(words[start + 1 : end])
        is_linked = separator.endswith("+")
        if is_linked and not lists:
            raise ValueError(f"{separator} needs a list before it")
        if not separator.startswith("::::"):
            lists.append(ItemList(values, None, is_linked))
        elif values:
            lists += [ItemList((), path, is_linked) for path in values]
        else:
            raise ValueError(f"{separator} needs the name of a file")
    return list(words[: min(starts, default=len(words))]), lists or [ItemList(path=STDIN)]


def read_items(lists: Sequence[ItemList], form: ItemFormat) -> tuple[tuple[str, ...], Iterable[Item]]:
    """Return the names of the columns, and the items. Raise `InputError`, also while they are iterated.

    The items have a length and can be pickled, unless they are still arriving.
    """
    names: list[str] = []
    groups: list[list[list[Item]]] = []
    for source in lists:
        lines = _read_lines(source, form.delimiter)
        header, rows = _read_rows(iter(lines), source, form)
        names += header
        if len(lists) == 1 and not isinstance(lines, Sized):
            return tuple(names), _group(rows, form.group_size)
        if not (groups and (source.is_linked or form.links_all)):
            groups.append([])
        groups[-1].append(list(rows))
        if len(lists) > 1 and not groups[-1][-1]:
            log.warning("%s is empty, so no command runs", source.name)
    return tuple(names), ItemProduct([_link(group, form.links_all) for group in groups], form.group_size)


class ItemProduct:
    """Every combination of one row from each list, made when it is needed."""

    def __init__(self, lists: Sequence[Sequence[Item]], group_size: int) -> None:
        self._lists = lists
        self._group_size = group_size

    def __iter__(self) -> Iterator[Item]:
        rows = self._lists[0] if len(self._lists) == 1 else map(_join, product(*self._lists))
        return _group(iter(rows), self._group_size)

    def __len__(self) -> int:
        return (math.prod(map(len, self._lists)) + self._group_size - 1) // self._group_size


def _join(rows: Iterable[Item]) -> Item:
    return tuple(chain.from_iterable(rows))


def _group(rows: Iterator[Item], size: int) -> Iterator[Item]:
    return rows if size == 1 else iter(lambda: _join(islice(rows, size)), ())


def _link(lists: Sequence[list[Item]], repeats: bool) -> list[Item]:
    """Pair the rows of lists. As in GNU parallel, --link repeats the shorter ones and `:::+` cuts the longer."""
    sizes = list(map(len, lists))
    if len(lists) == 1 or not min(sizes):
        return min(lists, key=len)
    if min(sizes) != max(sizes):
        effect = "the shorter ones are repeated" if repeats else "the rest is left out"
        log.warning("linked lists have %s items, so %s", " and ".join(map(str, sizes)), effect)
    count = max(sizes) if repeats else min(sizes)
    return [_join(rows[index % len(rows)] for rows in lists) for index in range(count)]


def _read_rows(lines: Iterator[str], source: ItemList, form: ItemFormat) -> tuple[Item, Iterator[Item]]:
    """Return the header, if there is one, and the other rows."""
    if form.splits_words:
        return (), _split_like_xargs(lines, source.name)
    if form.continues_lines:
        lines = _join_continued(lines, form.skips_blanks)
    separator = form.column_separator
    if separator is None and form.has_header:
        separator, lines = _find_tabs(lines)
    rows: Iterator[Item]
    if separator is not None:
        rows = _split_columns(lines, separator, source.name)
    elif form.has_header and source.path:  # a tab is then reported, since the header may only be a title
        rows = (tuple(line.split("\t")) for line in lines)
    else:
        rows = zip(lines, strict=True)
    numbered: NumberedRows = enumerate(rows, 1)
    header: Item = ()
    if form.has_header:
        header = next((row for _, row in numbered if not _is_blank(row)), ())
        if not header:
            raise InputError(source.name, "it is empty, but --header needs a first line")
        if separator is not None and source.path and not form.skips_blanks:
            numbered = _skip_empty_rows(numbered, source.name)
    elif separator is not None:
        numbered = _warn_of_widths(numbered, source.name)
    elif form.may_be_words:
        numbered = _warn_of_words(numbered, source.name)
    return header, _check_rows(numbered, len(header), source.name, form.skips_blanks)


def _join_continued(lines: Iterator[str], skips_blanks: bool) -> Iterator[str]:
    joined = ""
    for line in lines:
        joined += line
        if skips_blanks and _is_blank((joined,)):
            joined = ""
        elif not joined.endswith(tuple(string.whitespace)):
            yield joined
            joined = ""
    if joined:
        yield joined


def _split_like_xargs(lines: Iterator[str], source: str) -> Iterator[Item]:
    """Blank lines do not count, and a line that ends with a blank goes on in the next."""
    words: list[str] = []
    for number, line in enumerate(lines, 1):
        lexer = shlex.shlex(line, posix=True)
        lexer.whitespace_split = True
        lexer.commenters = lexer.escapedquotes = ""
        try:
            words += lexer
        except ValueError:
            raise InputError(source, "it ends within quotes or after a backslash", number) from None
        if words and line[-1:].strip():
            yield tuple(words)
            words = []
    if words:
        yield tuple(words)


def _find_tabs(lines: Iterator[str]) -> tuple[str | None, Iterator[str]]:
    """Return the `--colsep` that a header with tabs implies, and all lines again."""
    read = []
    for line in lines:
        read.append(line)
        if line.strip(_BLANKS):
            break
    has_tabs = bool(read) and "\t" in read[-1]
    return r"\t" if has_tabs else None, chain(read, lines)


def _skip_empty_rows(rows: NumberedRows, source: str) -> NumberedRows:
    """A spreadsheet saves the rows that were cleared, too."""
    has_warned = False
    for number, row in rows:
        if not _is_blank(row):
            yield number, row
        elif not has_warned:
            log.warning("%s: empty rows are skipped, such as row %d", source, number)
            has_warned = True


def _warn_of_widths(rows: NumberedRows, source: str) -> NumberedRows:
    """Without a header, another width is the only sign of a separator within a value."""
    width = 0
    has_warned = False
    for number, row in rows:
        if len(row) != width and not (has_warned or _is_blank(row)):
            if width:
                text = (
                    "%s: row %d has %s, but those before it have %d: quote the values that contain --colsep"
                )
                log.warning(text, source, number, humanize.count(len(row), "column"), width)
                has_warned = True
            width = len(row)
        yield number, row


def _warn_of_words(rows: NumberedRows, source: str) -> NumberedRows:
    has_warned = False
    for number, row in rows:
        if not has_warned and re.search(r"""[ \t'"\\]""", row[0]):
            remedy = "to split it as xargs does, pipe it through xargs printf '%s\\n'"
            log.warning("%s: line %d is one item, with its blanks and quotes: %s", source, number, remedy)
            has_warned = True
        yield number, row


def _is_blank(row: Item) -> bool:
    return not "".join(row).strip(_BLANKS)


def _check_rows(rows: NumberedRows, width: int, source: str, skips: bool) -> Iterator[Item]:
    """`width` is that of the header, or 0."""
    has_warned = False
    for number, row in rows:
        if _is_blank(row):
            if skips:
                continue
            if not has_warned:
                log.warning("%s: item %d is blank, and runs too: pass -r to skip blank items", source, number)
                has_warned = True
            yield ("",) * width or row
        elif width and (len(row) < width or any(row[width:])):
            columns = humanize.count(len(row), "column")
            raise InputError(
                source, f"row {number} has {columns}, but the header has {width}: check --colsep"
            )
        else:
            yield row[:width] if width else row


def read_separator(text: str) -> str | Callable[[str], list[str]]:
    """Return the one character that `--colsep` stands for, or else what splits at it. Raise `ValueError`."""
    if text == r"\t":
        character = "\t"
    elif re.fullmatch(r"\\\W", text):
        character = text[1:]
    else:
        character = text
    if len(character) == 1 and character not in '"\r\n':
        return character
    try:
        pattern = re.compile(text if "[:" not in text else "(")
    except re.error:
        raise ValueError(f"--colsep needs a character or a Python regular expression, not {text!r}") from None
    if pattern.match(""):
        raise ValueError(f"--colsep must not match empty text, as {text!r} does")
    return pattern.split


def _split_columns(lines: Iterator[str], separator: str, source: str) -> Iterator[Item]:
    """With a separator of one character, fields may be quoted as in CSV. Blanks around a field do not count."""
    split = read_separator(separator)
    if not isinstance(split, str):
        yield from (tuple(field.strip(_BLANKS) for field in split(line)) for line in lines)
        return
    ended = (f"{line}\n" for line in lines)
    reader = csv.reader(ended, delimiter=split, skipinitialspace=split != " ", strict=True)
    remedy = f"to keep quotes as text, pass --colsep '[{separator}]'"
    first_line = 1  # of the row that is being read
    has_warned = False
    try:
        for fields in reader:
            if reader.line_num > first_line and not has_warned:
                text = "%s: a quote joins lines %d to %d into one row: %s"
                log.warning(text, source, first_line, reader.line_num, remedy)
                has_warned = True
            first_line = reader.line_num + 1
            if reader.line_num == 1 and (declared := re.fullmatch("sep=(.)", split.join(fields))):
                if declared[1] != split:  # the line with which Excel names the separator
                    raise InputError(source, f"it needs --colsep {declared[1]!r}", 1)
            else:
                yield tuple(field.strip(_BLANKS) for field in fields) or ("",)
    except csv.Error as error:
        raise InputError(source, f"a quoted field is malformed ({error}): {remedy}", first_line) from None


def _read_lines(source: ItemList, delimiter: bytes) -> Iterable[str]:
    if source.path is None:
        if delimiter:
            return [part for value in source.values for part in value.split(os.fsdecode(delimiter))]
        if any("\n" in value for value in source.values):
            log.warning("an item after ::: has several lines, and stays one item: pipe lines to stdin")
        return source.values
    try:
        descriptor = os.dup(0) if source.path == STDIN else os.open(source.path, os.O_RDONLY)
    except OSError as error:
        raise InputError(source.name, error.strerror or str(error)) from None
    return _read_stream(descriptor, source.name, delimiter)


def _read_stream(descriptor: int, name: str, delimiter: bytes) -> Iterable[str]:
    """Return the lines, or what a `delimiter` separates. A thread reads them, and closes the descriptor."""
    arrived: Queue[bytes | OSError] = Queue(COUNTED_CHUNKS_MAX)

    def read() -> None:
        try:
            with open(descriptor, "rb", buffering=0) as stream:
                for chunk in iter(partial(os.read, stream.fileno(), CHUNK_BYTES), b""):
                    arrived.put(chunk)
            arrived.put(b"")
        except OSError as error:
            arrived.put(error)

    def take(timeout: float | None = None) -> bytes:
        if isinstance(chunk := arrived.get(timeout=timeout), OSError):
            raise InputError(name, chunk.strerror or str(chunk))
        return chunk

    threading.Thread(target=read, name="zlb-items", daemon=True).start()
    early = list[bytes]()
    deadline = time.monotonic() + PATIENCE_S
    try:
        while len(early) < COUNTED_CHUNKS_MAX:
            if not (chunk := take(max(0, deadline - time.monotonic()))):
                return list(map(os.fsdecode, split_items(early, name, delimiter)))
            early.append(chunk)
    except Empty:
        pass
    return map(os.fsdecode, split_items(chain(early, iter(take, b"")), name, delimiter))
