"""A command line with placeholders, as a script for the shell.

Quoting an item and pasting it into the command line is not enough: inside quotes of the template, as in `echo "{}"`,
the added quotes end those instead, and `$(…)` in a file name would run. So an item never becomes part of a shell
script. The script refers to a variable, in the form that suits the quotes around it, and the item is its value.
"""

import os
import re
import shlex
import shutil
from collections.abc import Sequence
from functools import cached_property

from zlb.commands.line.placeholders import PlaceholderSyntax, Template
from zlb.commands.line.shell_syntax import (
    ARITHMETIC,
    DOCUMENT,
    ESCAPES,
    MARK,
    QUOTED_DOCUMENT,
    list_quotes,
    list_tokens,
)
from zlb.commands.variables import name_function

SHELL_SYNTAX = re.compile(r"[|&;<>()$`\\*?\[\]{}~#!\n]|^\s*\w+=")
POSIX_WORDS = frozenset(
    ". : alias case cd command eval exec exit export for getopts hash if read readonly return set shift times trap "  # noqa: SIM905
    "type ulimit umask unalias unset until wait while".split()
)
"""Keywords and built-in commands, which no file on the path stands for."""
BASH_WORDS = POSIX_WORDS.union(
    "bg bind break builtin caller compgen complete compopt continue coproc declare dirs disown enable fc fg function "  # noqa: SIM905
    "help history jobs let local logout mapfile popd pushd readarray select shopt source suspend time typeset".split()
)

_REFERENCES = {"'": "'\"${}\"'", ESCAPES: "'\"${}\"$'", '"': "${}", ARITHMETIC: "${}", DOCUMENT: "${}"}
_BRACE_RANGE = re.compile(r"\{(?=[^{}]*\0)[\w\0-]+\.\.[\w\0.-]+\}")
_EVALUATES = re.compile(
    r"\(\(|\$\[|\w\[|\$\{!|\$\{\w+:[^-=?+]|\[\[.*\s-(?:eq|ne|lt|le|gt|ge)\s|(?:\[|test|printf|!|&&|\|\|)\s+-v\s"
    r"|\b(?:let|declare|typeset|local|read|unset)\s",
    re.DOTALL,
)
"""Syntax with which bash may take a value for an arithmetic expression or the name of a variable."""
_SUBSCRIPT_WITH_CODE = re.compile(r"\w\[.*[$`].*\]", re.DOTALL)


class CommandTemplate(Template):
    """A command line. Without a placeholder, the item is appended, unless it `is_piped`.

    Checkpoints know a command by its `text`, `script`, `words` and `program`, so these must not change.
    """

    def __init__(self, text: str, syntax: PlaceholderSyntax, width: int, is_piped: bool = False) -> None:
        if not (is_piped or syntax.compile().search(text)):
            text = f"{text} {syntax.whole}"
        super().__init__(text, syntax, width)
        self._marked = self.join(MARK * len(self.fields))
        self._quotes = list_quotes(self._marked)
        self.begins_with_value = bool(re.match(rf"{MARK}(?![^\s;&|<>])", self._marked))
        self._evaluates = bool(_EVALUATES.search(self._marked))
        if QUOTED_DOCUMENT in self._quotes:
            raise ValueError("a placeholder cannot be in a here-document whose delimiter is quoted")
        for found in _BRACE_RANGE.finditer(self._marked):
            if self._quotes[self._marked.count(MARK, 0, found.start())] not in _REFERENCES:
                raise ValueError("bash expands a range in braces before it sees the item: use $(seq 1 {})")

    @cached_property
    def script(self) -> str:
        """For `bash -c`, with the values as its arguments."""
        names = [f"zlb_{number}" for number in range(1, len(self.fields) + 1)]
        references = [
            _REFERENCES.get(quote, '"${}"').replace("{}", f"{{{name}}}")
            for name, quote in zip(names, self._quotes, strict=True)
        ]
        assignments = " ".join(f"{name}=${{{number}}}" for number, name in enumerate(names, 1))
        return f"{assignments or ':'}; set --; {self.join(references)}"

    @property
    def evaluating_script(self) -> str:
        """Replaces `script` if `is_code`. The other values stay data."""
        start, first, rest = self.script.partition('"${zlb_1}"')
        return f"{start}eval {first}{rest and shlex.quote(rest)}"

    def is_code(self, values: Sequence[str]) -> bool:
        """Return whether the first word is a value that only a shell can run, as in `{} ::: 'echo a'`."""
        if not (self.begins_with_value and (first := values[0])):
            return False
        if first in BASH_WORDS or name_function(first) in os.environ:
            return True
        return shlex.quote(first) != first and not shutil.which(first)

    @property
    def words(self) -> list[list[str]]:
        """The arguments, each as the pieces between its values; none if the command has shell syntax."""
        words = [] if SHELL_SYNTAX.search(self._marked) else shlex.split(self._marked)
        return [] if words and words[0] in POSIX_WORDS else [word.split(MARK) for word in words]

    @property
    def program(self) -> str:
        """The first word, if it plainly names a program that a machine must have installed."""
        found = re.match(r"\s*(/[\w./+-]+|\w[\w.+-]*) +[^ (]", self._marked)
        return found[1] if found and found[1] not in POSIX_WORDS else ""

    @property
    def has_fallback(self) -> bool:
        """Whether it says itself what happens if a program fails, or is missing."""
        return any(token.source == "||" for token in list_tokens(self._marked))

    def find_problem(self, values: Sequence[str]) -> str:
        """bash evaluates a variable in arithmetic as an expression, in which a subscript can run commands."""
        if not self._evaluates:
            return ""
        for value, quote in zip(values, self._quotes, strict=True):
            if quote == ARITHMETIC and not re.fullmatch(r"-?[0-9]+", value):
                return f"{value!r} is not an integer, and is used in $((…))"
            if _SUBSCRIPT_WITH_CODE.search(value):
                return f"bash could run {value!r} as code, because the command has arithmetic or arrays"
        return ""

    def show(self, values: Sequence[str]) -> str:
        """Return a command line that does the same if it is typed into a shell."""
        quoted = list(map(_quote, values, self._quotes, strict=False))
        if self.is_code(values):
            quoted[0] = values[0]
        return self.join(quoted)


def _quote(value: str, around: str) -> str:
    if around == "'":
        return value.replace("'", "'\\''")
    special = {'"': r'[$`"\\]', DOCUMENT: r"[$`\\]", ESCAPES: r"['\\]"}.get(around)
    return re.sub(special, r"\\\g<0>", value) if special else shlex.quote(value)
