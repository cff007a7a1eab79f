"""`--range @FILE`: the ranges that would not fit a command line."""

from collections.abc import Iterable
from pathlib import Path

import click

from zlb.cli.options.types import TextType, point_out
from zlb.core.ids import Span
from zlb.core.range_syntax import RangeError, is_signed_range, parse_range, parse_signed_range
from zlb.core.text_input import InputError, decode_lines
from zlb.drivers.input_files import read_chunks

FILE_BYTES_MAX = 16 << 20


class RangesType(TextType[tuple[Span | range, ...]]):
    """`A:B`, `A:+N` or `:B` (see `zlb.core.range_syntax`), or `@FILE` with one of these in each line.

    One with a sign or a step is a `range`.
    """

    name = "spec"

    def parse(self, text: str) -> tuple[Span | range, ...]:
        if not text.startswith("@"):
            return (_parse_one(text),)
        path = Path(text[1:]).expanduser()
        spans = []
        for number, line in enumerate(decode_lines(read_chunks(path, FILE_BYTES_MAX), str(path)), 1):
            try:
                spans += [_parse_one(line)] if line and not line.startswith("#") else []
            except RangeError as error:
                raise InputError(str(path), point_out(error), number) from None
        if not spans:  # the default range would be searched instead
            raise InputError(str(path), "it has no range")
        return tuple(spans)


def _parse_one(text: str) -> Span | range:
    return parse_signed_range(text) if is_signed_range(text) else parse_range(text)


def join_ranges(
    ctx: click.Context, param: click.Parameter, given: Iterable[Iterable[Span | range]]
) -> tuple[Span | range, ...]:
    return tuple(span for spans in given for span in spans)
