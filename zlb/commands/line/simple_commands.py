"""Divides a command line into simple commands, and says which of their programs it cannot do without."""

import re
from collections.abc import Collection, Iterator
from itertools import pairwise
from typing import NamedTuple

from zlb.commands.line.shell_syntax import ShellToken, list_tokens
from zlb.commands.line.template import BASH_WORDS

WRITING = frozenset((">", ">>", "&>", "&>>", ">|"))
BUILT_INS = frozenset(("echo", "true", "false", "kill", "printf", "pwd", "test", "["))
"""bash has its own, although files of these names exist. None of them affects which programs run later."""
_SEPARATORS = frozenset(("\n", ";", "&", "|", "||", "(", ")", "`"))
_BEFORE_PROGRAM = re.compile(r"\w+=.*|[!{]|do|then|else|elif|if|while|until|time|exec", re.DOTALL)
_PLAIN_NAME = re.compile(r"\w[\w.+-]*")


class SimpleCommand(NamedTuple):
    """A program with its arguments, or the empty place between two operators."""

    prefix: list[ShellToken]
    """Keywords and assignments."""
    words: list[ShellToken]
    redirections: list[tuple[str, ShellToken]]
    """Each operator with its target."""
    end: str = ""
    """The operator after it. `&&` is `&`, followed by an empty command."""

    @property
    def program(self) -> str:
        return self.words[0].text if self.words else ""


def split_commands(line: str) -> Iterator[SimpleCommand]:
    command = SimpleCommand([], [], [])
    operator = ""
    for token in list_tokens(line):
        if token.source in _SEPARATORS:
            yield command._replace(end=token.source)
            command = SimpleCommand([], [], [])
        elif not token.is_word:
            operator += token.source
            continue
        elif operator:
            command.redirections.append((operator, token))
        elif not command.words and _BEFORE_PROGRAM.fullmatch(token.source):
            command.prefix.append(token)
        else:
            command.words.append(token)
        operator = ""
    yield command


def list_certain_programs(line: str, functions: Collection[str]) -> list[str]:
    """Return the programs that each successful run of a line looks up in the `PATH` with which it has started.

    The search ends at anything that may branch or change `PATH`, such as one of the exported `functions`.
    """
    commands = list(split_commands(line))
    if any(command.end == "||" for command in commands):
        return []
    is_sequence = any(command.end in (";", "\n") for command in commands)
    programs = []
    for command in commands:
        name = command.program
        if command.prefix or name in BASH_WORDS or name in functions or command.end in ("(", "`"):
            break
        if _PLAIN_NAME.fullmatch(name) and name not in BUILT_INS:
            programs.append(name)
        has_document = any(operator == "<<" for operator, _ in command.redirections)
        if has_document or (command.end == "&" and is_sequence):
            break
    return programs


def list_optional_programs(line: str) -> set[str]:
    """Return the programs for which a line names a substitute, such as `pigz` in `pigz a || gzip a`."""
    return {
        command.program
        for command, following in pairwise(split_commands(line))
        if command.end == "||" and following.words and following.program not in BUILT_INS | BASH_WORDS
    }
