"""Text with the placeholders of GNU parallel, such as `{}` and `{.}`. Those that zlb lacks are refused."""

import re
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

Item = tuple[str, ...]
"""The values for one command: one from each list, or the columns of a row."""

_NUMBERS = "{#}", "{%}"
_CUTS = r"/\.|//|/|\."
_PLUS_CUTS = r"/?\.{2,3}|%\.[\w.-]+"
"""Refused without --plus, as they are hardly ever meant as text."""
_AFFIX_CUTS = r"[%#][\w./ -]+"
_PERL = re.compile(r"(?<!\$)\{(-?\d+)?=.*?=\}", re.DOTALL)
_OTHER_PLUS = re.compile(
    r"(?<!\$)\{-?\d*(?:[+:%#/^][^{}]*|,,?\w*|choose_k|uniq|seq-1|slot(?:-1)?|host|sshlogin|a?h?grp)\}"
)


class PlaceholderSyntax(NamedTuple):
    """The options that decide what counts as a placeholder."""

    whole: str = "{}"
    """What stands for the whole item."""
    names: tuple[str, ...] = ()
    """Of the columns."""
    has_plus: bool = False
    literals: tuple[str, ...] = ()
    """Text that only looks like a placeholder: see `list_literals`."""

    def compile(self) -> re.Pattern[str]:
        columns = "|".join([r"-?[1-9][0-9]*", *map(re.escape, filter(None, self.names))])
        cuts = "|".join([_CUTS, _PLUS_CUTS, *[_AFFIX_CUTS] * self.has_plus])
        braces = rf"(?<!\$)\{{(?!\}})(?:#|%|(?P<column>{columns})?(?P<cut>{cuts})?)\}}"
        exceptions = "".join(f"(?!{re.escape(literal)})" for literal in self.literals)
        return re.compile(rf"{exceptions}{braces}|(?<!\$){re.escape(self.whole)}")


def list_literals(text: str, syntax: PlaceholderSyntax, width: int | None) -> tuple[str, ...]:
    """Return the braces that `-I` turns into plain text, such as the `{3}` of a regular expression.

    `{.}`, `{/}` and `{#}` stay placeholders, as in GNU parallel. So do the numbers of an item's several values.
    """
    literals = []
    if not syntax.has_plus:
        literals += re.findall(rf"\{{(?:{_PLUS_CUTS})\}}", text)
    if width is not None:
        is_renamed = width == 1 and syntax.whole != "{}"
        for number in re.findall(r"\{(-?[0-9]+)\}", text):
            if number not in syntax.names and (is_renamed or abs(int(number)) > width):
                literals.append(f"{{{number}}}")
    return tuple(literals)


class Field(NamedTuple):
    """A placeholder: its `source` from 0, or None for a number, and the characters that say how to cut it."""

    source: int | None
    cut: str = ""

    def read(self, item: Item, number: int, slot: int) -> str:
        if self.source is None:
            return str(slot if self == SLOT else number)
        value = item[self.source]
        cut = self.cut
        if not cut:
            return value
        if cut[0] in "%#":
            return value.removesuffix(cut[1:]) if cut[0] == "%" else value.removeprefix(cut[1:])
        if cut == "//":
            return re.sub(r"/*[^/]*/*\Z", "", value, count=1) or ("/" if value.startswith("/") else ".")
        value = value.rpartition("/")[2] if "/" in cut else value
        return re.sub(r"\.[^/.]*" * cut.count(".") + r"\Z", "", value)


SLOT = Field(None, "%")
"""`{%}`. Until an item starts, it is taken to be 1."""


class Template:
    """Text with placeholders, for items of `width` values. Raises `ValueError` for one that zlb does not have."""

    def __init__(self, text: str, syntax: PlaceholderSyntax, width: int) -> None:
        self.text = text
        self.fields: list[Field] = []
        self.pieces = [""]
        """The text before each field, and after the last."""
        self.needed_width = 0
        """If it exceeds `width`, the placeholders for the missing values stand for nothing."""
        pattern = syntax.compile()
        end = 0
        _refuse_unsupported(text, pattern.sub(" ", text), syntax)
        for found in pattern.finditer(text):
            self.pieces[-1] += text[end : found.start()]
            for index, field in enumerate(self._list_fields(found, syntax, width)):
                self.pieces[-1] += " " if index else ""
                self.fields.append(field)
                self.pieces.append("")
            end = found.end()
        self.pieces[-1] += text[end:]

    def _list_fields(self, found: re.Match[str], syntax: PlaceholderSyntax, width: int) -> Iterator[Field]:
        column = found["column"]
        cut = found["cut"] or ""
        if not (syntax.has_plus or re.fullmatch(f"{_CUTS}|", cut)):
            raise ValueError(f"{found[0]} needs --plus")
        if found[0] == "{#}":
            yield Field(None)
        elif found[0] == "{%}":
            yield SLOT
        elif column is None:
            yield from (Field(source, cut) for source in range(width))
        else:
            if syntax.names.count(column) > 1:
                raise ValueError(f"{found[0]} is ambiguous, because the header has that name twice")
            position = syntax.names.index(column) + 1 if column in syntax.names else int(column)
            self.needed_width = max(self.needed_width, abs(position))
            if abs(position) <= width:
                yield Field(position - 1 if position > 0 else width + position, cut)

    def read(self, item: Item, number: int, slot: int = 1) -> tuple[str, ...]:
        return tuple([field.read(item, number, slot) for field in self.fields])

    def join(self, values: Sequence[str]) -> str:
        return "".join(piece + value for piece, value in zip(self.pieces, (*values, ""), strict=True))

    def fill(self, item: Item, number: int, escape: Callable[[str], str] = str) -> str:
        return self.join(list(map(escape, self.read(item, number))))

    def fill_around_slots(self, item: Item, number: int) -> list[str]:
        """Return the text before each `{%}`, and after the last."""
        parts = [self.pieces[0]]
        for field, value, piece in zip(self.fields, self.read(item, number), self.pieces[1:], strict=True):
            if field == SLOT:
                parts.append(piece)
            else:
                parts[-1] += value + piece
        return parts


def _refuse_unsupported(text: str, rest: str, syntax: PlaceholderSyntax) -> None:
    """`rest` is the text without the placeholders that zlb has."""
    if found := _PERL.search(text):
        raise ValueError(
            f"{found[0]} is not supported, because it is Perl: use {{.}}, --plus with {{%SUFFIX}}, "
            "or bash as in 'f={}; echo \"${f/old/new}\"'"
        )
    if syntax.has_plus and (found := _OTHER_PLUS.search(rest)):
        raise ValueError(
            f"{found[0]} is not supported: --plus has {{..}}, {{...}}, {{/..}}, {{/...}}, {{%SUFFIX}} and "
            "{#PREFIX} with plain text. Use bash for more, as in 'f={}; echo \"${f/old/new}\"'"
        )


def refuse_values(text: str, syntax: PlaceholderSyntax) -> None:
    """Raise `ValueError` for a placeholder that GNU parallel, under --pipe, would replace by an empty string."""
    for found in syntax.compile().finditer(text):
        if found[0] not in _NUMBERS:
            remedy = "use {#} for the block's number, or pass -I @@ to keep {} and {1} as text"
            raise ValueError(f"{found[0]} has no value with --pipe, where the command reads stdin: {remedy}")


def check_groups(text: str, syntax: PlaceholderSyntax) -> None:
    """Raise `ValueError` where GNU parallel, under -N, would repeat the text around a placeholder for each value."""
    for found in syntax.compile().finditer(text):
        around = text[: found.start()][-1:] + text[found.end() :][:1]
        if not (found["column"] or found[0] in _NUMBERS) and around.strip():
            raise ValueError(f"with -N, {found[0]} must stand between blanks: use {{1}}, {{2}} and so on")
