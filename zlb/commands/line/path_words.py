"""Lists the words of a command line that may be paths, with what the line says about each. It reads no files."""

import os
import re
from collections.abc import Iterator, Sequence, Set
from enum import Enum, auto
from typing import NamedTuple

from zlb.calls.exchange.host_variables import MACHINE_VARIABLE
from zlb.commands.line.references import INTERPRETER
from zlb.commands.line.shell_syntax import ShellToken
from zlb.commands.line.simple_commands import WRITING, SimpleCommand, list_optional_programs, split_commands
from zlb.workspace.scripts import SCRIPT_NAME, is_script

UNKNOWN = "\0?\0"
"""Stands for text that only the shell can compute."""
_EXPANSION = re.compile(r"\$(\w+)|\$\{(\w+)\}|\$\{[^{}]*\}|\$$|\{[^{}\s]*(?:,|\.\.)[^{}\s]*\}")
_TILDE = re.compile(r"""(?<![^\s=:'"])~([\w.-]*)(?=/)""")
_PATH_STRING = re.compile(r"""["']((?:~|\.\.)?/[^"'\n]+)["']""")
_ASSIGNED = re.compile(r"(?:^|[\s;(])(\w+)=|\bfor +(\w+)")
_PATH_VARIABLES = "HOME", "USER", "LOGNAME", "TMPDIR"
"""Those variables of a machine from which users build paths."""
_SHELLS = frozenset(("sh", "bash", "dash", "ksh", "zsh"))
_PRINTING = frozenset(("echo", "printf", "basename", "dirname"))
_MARKING = frozenset(("touch", "test", "[", "[["))
_NOT_FOLLOWING = frozenset(("du", "file", "find", "mv", "readlink", "rm", "rsync", "stat", "tar"))


class WordRole(Enum):
    """What a command does with a word."""

    PROGRAM = auto()
    ARGUMENT = auto()
    OUTPUT = auto()
    """The target of a redirection or of `tee`."""
    NEW_DIRECTORY = auto()
    """An argument of `mkdir`."""


class PathWord(NamedTuple):
    """A word without its quotes. Value n is written as NUL, n, NUL, and a variable as NUL, its name, NUL."""

    text: str
    role: WordRole
    directories: tuple[str, ...]
    """The arguments of the `cd` commands before it."""
    is_followed: bool = True
    """Whether its program would treat a link like the link's target."""
    is_removed: bool = False
    is_code: bool = False
    """Whether it may be a script that is run or sourced."""
    is_marker: bool = False
    """Whether its program neither reads nor writes its contents."""
    is_replaced: bool = False
    """Whether it is an argument that its program overwrites or deletes."""

    @property
    def is_written(self) -> bool:
        return self.role is WordRole.OUTPUT or self.is_replaced


def list_path_words(line: str, variables: Set[str], directories: tuple[str, ...] = ()) -> Iterator[PathWord]:
    """`variables` are the names of those that are set when the line starts."""
    known = variables - {name for names in _ASSIGNED.findall(line) for name in names}
    optional = list_optional_programs(line)
    outer: list[tuple[str, ...]] = []  # the directories at each open parenthesis
    for command in split_commands(line):
        program = os.path.basename(command.program)
        for operator, token in command.redirections:
            role = WordRole.OUTPUT if operator in WRITING else WordRole.ARGUMENT
            yield PathWord(_mark(token, known), role, directories)
        for token in command.prefix:
            yield PathWord(_mark(token, known), WordRole.ARGUMENT, directories, is_code=_names_script(token))
        if command.words and command.program not in optional:
            yield PathWord(_mark(command.words[0], known), WordRole.PROGRAM, directories, is_code=True)
        yield from _list_arguments(command, program, known, directories)
        if program in ("cd", "pushd") and command.words[1:] and command.words[-1].text != "-":
            directories += (_mark(command.words[-1], known),)
        elif program in ("cd", "popd"):
            directories = directories[:-1]
        if command.end == "(":
            outer.append(directories)
        elif command.end == ")" and outer:
            directories = outer.pop()


def split_at_unknown(text: str) -> list[str]:
    """Unlike `text.split(UNKNOWN)`, this leaves a question mark between two other marks, as in `$A?$B`."""
    parts = [""]
    for piece in re.split("(\0[^\0]*\0)", text):
        if piece == UNKNOWN:
            parts.append("")
        else:
            parts[-1] += piece
    return parts


def is_shell_script(name: str, code: str) -> bool:
    """Take a file that a command runs or sources."""
    is_sourced = not (is_script(name, os.fsencode(code[:2])) or name.endswith((".js", ".lua", ".php")))
    return is_sourced or name.endswith((".sh", ".bash")) or bool(re.match(r"#!.*\b(ba|da|k|z)?sh\b", code))


def list_script_words(name: str, code: str, variables: Set[str]) -> Iterator[PathWord]:
    """In other languages than the shell's, these are the strings that begin like an outside path."""
    if is_shell_script(name, code):
        yield from list_path_words(code, variables)
        return
    code = re.sub(r"(?m)^\s*#.*", "", code)
    for text in _PATH_STRING.findall(code):
        yield PathWord(re.sub("^~", "\0HOME\0", text), WordRole.ARGUMENT, ())
    for text in filter(SCRIPT_NAME.fullmatch, re.findall(r"[\w./+-]+", code)):
        yield PathWord(text, WordRole.ARGUMENT, (), is_code=True)


def _names_script(token: ShellToken) -> bool:
    """With a placeholder, as in `wc {}.py`, it is the item's data."""
    return "\0" not in token.text and bool(SCRIPT_NAME.fullmatch(token.text))


def _list_arguments(
    command: SimpleCommand, program: str, known: Set[str], directories: tuple[str, ...]
) -> Iterator[PathWord]:
    role = {"tee": WordRole.OUTPUT, "mkdir": WordRole.NEW_DIRECTORY}.get(program, WordRole.ARGUMENT)
    arguments = command.words[1:]
    has_option = any(token.text.startswith("-") for token in arguments)
    follows = not (program in _NOT_FOLLOWING or (program in ("cp", "ls") and has_option))
    before = ""
    for token in arguments:
        if program == "eval" or (program in _SHELLS and before == "-c"):
            yield from list_path_words(token.text, known, directories)
        elif program == "ln" and token is not arguments[-1]:  # a target is relative to its link
            folder = os.path.dirname(_mark(arguments[-1], known))
            yield PathWord(_mark(token, known), role, (*directories, folder))
        elif not _is_text(token, program, command.end):
            is_destination = program in ("cp", "mv", "rsync") and token is arguments[-1]
            is_code = _names_script(token) or bool(token is arguments[0] and INTERPRETER.fullmatch(program))
            yield PathWord(
                _mark(token, known),
                role,
                directories,
                is_followed=follows or is_destination,
                is_removed=program == "rm",
                is_code=is_code,
                is_marker=program in _MARKING,
                is_replaced=program in ("rm", "mv") or (is_destination and _ends_with_operands(arguments)),
            )
        if before == "-C" and program in ("make", "git"):
            directories += (_mark(token, known),)
        before = token.text


def _ends_with_operands(arguments: Sequence[ShellToken]) -> bool:
    """Return whether the last two words are a source and its destination, unlike in `cp -t DIR FILE`."""
    options = [token.text for token in arguments if token.text.startswith("-")]
    if len(arguments) < 2 or arguments[-2].text in options:
        return False
    return not any(re.match(r"-\w*t$|--target", option) for option in options)


def _is_text(token: ShellToken, program: str, end: str) -> bool:
    """Return whether an argument is known not to be opened on the machine that runs the command."""
    if program in _PRINTING:
        is_expanded = re.search(r"[*?]", token.unquoted) or re.search(r"\$\(|`", token.text)
        return end != "|" and not is_expanded
    if token.text == "..":  # in quotes it is an expression of grep or jq
        return token.source != ".."
    return program == "ssh" or (program in ("scp", "rsync") and ":" in token.text)


def _mark(token: ShellToken, known: Set[str]) -> str:
    def mark_variable(found: re.Match[str]) -> str:
        name = found[1] or found[2] or ""
        if name == "PWD":
            return os.curdir
        if name in known and (name in _PATH_VARIABLES or not MACHINE_VARIABLE.fullmatch(name)):
            return f"\0{name}\0"
        return UNKNOWN

    def mark_home(found: re.Match[str]) -> str:
        return os.path.expanduser(found[0]) if found[1] else "\0HOME\0"

    text = "~/" if token.source == "~" else token.text
    return _TILDE.sub(mark_home, _EXPANSION.sub(mark_variable, text))
