"""Finds the paths and programs that a Python call mentions: in its arguments, its commands and its exceptions."""

import os
import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from pathlib import PurePath

from zlb.core.limits import OUTSIDE_PATHS_MAX

_WORD = r""""([^"]*)"|'([^']*)'|([^\s<>=;|&()'"]+)"""
_PATH_IN_MESSAGE = r"""(?<![\w/:.])(?:'([./][^']*)'|"([./][^"]*)"|([./][^\s'",:;)\]]*\w))"""
_INERT = r"""\\.|"(?:\\.|[^"\\])*"|'[^']*'|(?<!\S)#[^\n]*|[<>]&"""
"""Escapes, quotes, comments and redirections, in which a separator begins no command."""
_UNCERTAIN = r"PATH=|<<|\(\)|(?:^|[;&|(\n])\s*(?:if|case|which|command|type|source|\.|module|conda)\s"
"""From here on, a line may look for programs elsewhere, or do without them."""
_PROGRAM = r"(?:^|[;&|(`\n])\s*(?:(?:\w+=\S*|do|time|exec|nohup)\s+)*(\w[\w.+-]*)(?![^\s;&|)`<>])"
_SHELLS = "sh", "bash", "dash", "zsh"
_BUILT_INS = "cd", "read", "ulimit", "umask", "wait"
"""Some systems also have files of these names."""


def may_lead_outside(text: str) -> bool:
    return os.path.isabs(text) or text.startswith((os.pardir, "~/"))


def list_texts(values: Iterable[object]) -> Iterator[str]:
    """Yield the strings and paths among the first values, also in plain containers. This runs no code of theirs."""
    queue = list(islice(values, OUTSIDE_PATHS_MAX))
    for value in queue:
        room = OUTSIDE_PATHS_MAX - len(queue)
        if type(value) is str or (type(value).__module__ == PurePath.__module__):
            yield str(value)
        elif type(value) is dict:
            queue += islice(value.values(), room)
        elif type(value) is tuple or type(value) is list:
            queue += value[:room]


def list_words(argument: str) -> list[str]:
    """Return a program's argument, and its words in case it is a command line."""
    words = map("".join, re.findall(_WORD, argument))
    return list(dict.fromkeys((argument, *words)))


def list_paths_in_error(error: BaseException) -> Iterator[str]:
    for text in list_texts(error.args):
        yield from map("".join, re.findall(_PATH_IN_MESSAGE, text))


def list_programs(arguments: Sequence[str]) -> list[str]:
    """Return the names that a process needs to find in `PATH`. `pigz a || gzip a` does not need the first."""
    match arguments:
        case [shell, "-c", line, *_] if os.path.basename(shell) in _SHELLS:
            line = re.sub(_INERT, "?", line, flags=re.DOTALL)
            line = re.split(_UNCERTAIN, line)[0]
            line = re.sub(r"(?<![^;&|\n])[^;&|\n]*\|\|(?!\s*(?:true|echo|exit)\b)", ";", line)
            return [name for name in re.findall(_PROGRAM, line) if name not in _BUILT_INS]
    return [name for name in arguments[:1] if not os.path.dirname(name)]
