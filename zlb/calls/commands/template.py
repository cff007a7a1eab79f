"""Command lines and file names with the placeholders of GNU parallel, such as `{}` and `{.}`.

Quoting an item and pasting it into the command line is not enough: inside quotes of the template, as in `echo "{}"`,
the added quotes end those instead, and `$(…)` in a file name would run. So an item never becomes part of a shell
script. The script refers to a variable, in the form that suits the quotes around it, and the item is its value.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

PLACEHOLDER = re.compile(r"(?<!\$)\{(?:#|%|([1-9][0-9]*)?(/\.|//|/|\.)?)\}")
SHELL_SYNTAX = re.compile(r"[|&;<>()$`\\*?\[\]{}~#!\n]|^\s*\w+=")
SHELL_WORDS = frozenset(
    [
        ".",
        ":",
        "alias",
        "case",
        "cd",
        "command",
        "eval",
        "exec",
        "exit",
        "export",
        "for",
        "getopts",
        "hash",
        "if",
        "read",
        "readonly",
        "return",
        "set",
        "shift",
        "times",
        "trap",
        "type",
        "ulimit",
        "umask",
        "unalias",
        "unset",
        "until",
        "wait",
        "while",
    ]
)
"""Keywords and built-in commands, which no file on the path stands for."""
ARITHMETIC = "$(("
_OPENERS = re.compile(r"\\.|\$\(\(|\$\(|\)\)|[()'\"`]", re.DOTALL)
_MARK = "\0"
"""Stands for a value while a command is split into words. No argument of a process can contain it."""

Item = tuple[str, ...]
"""One value from each source of input."""


class Field(NamedTuple):
    """A placeholder: its `source` from 0, or None for the job number, and the characters that say how to cut it."""

    source: int | None
    cut: str = ""

    def read(self, item: Item, number: int) -> str:
        if self.source is None:
            return str(number)
        value = item[self.source]
        if self.cut == "//":
            return re.sub(r"/*[^/]*/*\Z", "", value, count=1) or ("/" if value.startswith("/") else ".")
        value = value.rpartition("/")[2] if "/" in self.cut else value
        return re.sub(r"\.[^/.]*\Z", "", value) if "." in self.cut else value


class Template:
    """Text with placeholders, for items of `sources` values. Raises `ValueError` for one that it cannot fill."""

    def __init__(self, text: str, sources: int) -> None:
        self.text = text
        self.fields: list[Field] = []
        self.pieces = [""]
        """The text before each field, and after the last."""
        end = 0
        for found in PLACEHOLDER.finditer(text):
            self.pieces[-1] += text[end : found.start()]
            for index, field in enumerate(_read_placeholder(found, sources)):
                self.pieces[-1] += " " if index else ""
                self.fields.append(field)
                self.pieces.append("")
            end = found.end()
        self.pieces[-1] += text[end:]

    def read(self, item: Item, number: int) -> tuple[str, ...]:
        return tuple(field.read(item, number) for field in self.fields)

    def join(self, values: Sequence[str]) -> str:
        return "".join(piece + value for piece, value in zip(self.pieces, (*values, ""), strict=True))

    def fill(self, item: Item, number: int, escape: Callable[[str], str] = str) -> str:
        return self.join(list(map(escape, self.read(item, number))))


def _read_placeholder(found: re.Match[str], sources: int) -> list[Field]:
    if found[0] == "{%}":
        raise ValueError("{%} is not supported, because slots are spread over machines: use {#}")
    if found[0] == "{#}":
        return [Field(None)]
    if found[1] and int(found[1]) > sources:
        raise ValueError(f"{found[0]} needs {found[1]} lists of items, each after ':::'")
    return [Field(source, found[2] or "") for source in ([int(found[1]) - 1] if found[1] else range(sources))]


class CommandTemplate(Template):
    """A command line. Without a placeholder, the item is appended."""

    def __init__(self, text: str, sources: int) -> None:
        super().__init__(text if PLACEHOLDER.search(text) else f"{text} {{}}", sources)
        self._quotes = list(_list_quotes(self.pieces))

    @property
    def script(self) -> str:
        """For `sh -c`, with the values as its arguments."""
        names = [f"zlb_{number}" for number in range(1, len(self.fields) + 1)]
        forms = {"'": "'\"${}\"'", '"': "${}", ARITHMETIC: "${}"}
        references = [
            forms.get(quote, '"${}"').replace("{}", f"{{{name}}}")
            for name, quote in zip(names, self._quotes, strict=True)
        ]
        assignments = " ".join(f"{name}=${{{number}}}" for number, name in enumerate(names, 1))
        return f"{assignments}; set --; {self.join(references)}"

    @property
    def words(self) -> list[list[str]]:
        """The arguments, each as the pieces between its values; none if the command needs a shell."""
        marked = self.join(_MARK * len(self.fields))
        words = [] if SHELL_SYNTAX.search(marked) else shlex.split(marked)
        return [] if words and words[0] in SHELL_WORDS else [word.split(_MARK) for word in words]

    @property
    def program(self) -> str:
        """The first word, if it plainly names a program that a machine must have installed."""
        found = re.match(r"\s*(/[\w./+-]+|\w[\w.+-]*) +[^ (]", self.join(_MARK * len(self.fields)))
        return found[1] if found and found[1] not in SHELL_WORDS else ""

    def find_problem(self, values: Sequence[str]) -> str:
        """Some shells evaluate a variable inside `$((…))` as an expression, which can run commands."""
        for value, quote in zip(values, self._quotes, strict=True):
            if quote == ARITHMETIC and not re.fullmatch(r"-?[0-9]+", value):
                return f"{value!r} is not an integer, and is used in $((…))"
        return ""

    def show(self, values: Sequence[str]) -> str:
        """Return a command line that does the same if it is typed into a shell."""
        return self.join(list(map(_quote, values, self._quotes)))


def _quote(value: str, around: str) -> str:
    if around == "'":
        return value.replace("'", "'\\''")
    return re.sub(r'[$`"\\]', r"\\\g<0>", value) if around == '"' else shlex.quote(value)


def _list_quotes(pieces: Sequence[str]) -> Iterator[str]:
    """Yield what is open at the end of each piece but the last: a quote, `$((`, or something else.

    A mistake here, in a here-document for example, splits an item into words or shows quotes. It never runs the item.
    """
    opened = [""]
    for number, piece in enumerate(pieces, 1):
        position = 0
        while found := _OPENERS.search(piece, position):
            position = found.start() + _follow(opened, found[0])
        if number < len(pieces):
            yield ARITHMETIC if ARITHMETIC in opened else opened[-1]
    if opened[-1] in ("'", '"') and not re.search(r"#|<<", "".join(pieces)):
        raise ValueError(f"the command lacks a closing {opened[-1]}")


def _follow(opened: list[str], token: str) -> int:
    """Open or close a level. Return how many characters of the token were used."""
    inside = opened[-1]
    if inside == "'":
        if token == "'":
            opened.pop()
        return 1
    if (token == inside and token in '"`') or (token, inside) == ("))", ARITHMETIC):
        opened.pop()
    elif token.startswith(")"):
        if inside in ("(", "$("):
            opened.pop()
        return 1
    elif not token.startswith("\\") and (inside != '"' or token not in "'("):
        opened.append(token)
    return len(token)
