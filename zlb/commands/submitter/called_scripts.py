"""Finds and reads the scripts of a project that an item runs or sources, directly or through other scripts."""

import os
import re
import shutil
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import NamedTuple

from zlb.commands.line.path_words import UNKNOWN, PathWord, WordRole, list_script_words
from zlb.commands.line.references import list_script_variables, read_script
from zlb.commands.requirements import expand
from zlb.commands.variables import resolve_search_path
from zlb.workspace.outside_paths import is_in_environment
from zlb.workspace.parts import ProjectParts
from zlb.workspace.scripts import SCRIPT_BYTES_READ, is_script

CACHED_MAX = 1024
APPENDING = re.compile(r">>|\btee +--?a")
_DIRNAME = re.compile(r"\$\(dirname [^()]*\)|`dirname [^`]*`")


class CalledScript(NamedTuple):
    """What the text of a script says."""

    words: list[PathWord]
    calls: list[str]
    """The paths of further scripts."""
    variables: dict[str, str]
    appends: bool
    is_translatable: bool
    """See `translated_scripts.py`."""


class ScriptReader:
    """The scripts of one run, by their absolute paths."""

    def __init__(self, parts: ProjectParts, variables: Mapping[str, str]) -> None:
        self._parts = parts
        self._variables = variables
        self.read = lru_cache(CACHED_MAX)(self._read)
        self._find = lru_cache(CACHED_MAX)(self._find_file)

    def list_called(self, words: Iterable[PathWord], known: Iterable[str]) -> list[str]:
        """Begin with the words of a command, and with the scripts that it is `known` to run."""
        paths = list(dict.fromkeys([*known, *self._list_named(words)]))
        for path in paths:
            paths += [called for called in self.read(path).calls if called not in paths]
        return paths

    def _list_named(self, words: Iterable[PathWord]) -> list[str]:
        found = (self._find(word) for word in words if word.is_code)
        return list(dict.fromkeys(filter(None, found)))

    def _find_file(self, word: PathWord) -> str:
        text = expand(re.sub(r"^\w+=", "", word.text), self._variables)
        if word.role is WordRole.PROGRAM and "/" not in text and "\0" not in text:
            text = shutil.which(text, path=resolve_search_path(self._variables, "")) or ""
        folders = [expand(folder, self._variables) for folder in word.directories if UNKNOWN not in folder]
        path = os.path.abspath(os.path.join(*folders, text))
        is_sent = os.path.isfile(path) and self._parts.contains(path) and not is_in_environment(path)
        return path if is_sent else ""

    def _read(self, path: str) -> CalledScript:
        try:
            code = read_script(path)
            variables = list_script_variables(path)
        except OSError:  # an earlier item has removed it, or the shell cannot read it either
            return CalledScript([], [], {}, False, False)
        text = _DIRNAME.sub("${0%/*}", os.fsdecode(code))
        words = [_anchor(word, path) for word in list_script_words(path, text, self._variables.keys())]
        is_translatable = is_script(path, code) and len(code) < SCRIPT_BYTES_READ
        appends = bool(APPENDING.search(text))
        return CalledScript(words, self._list_named(words), variables, appends, is_translatable)


def _anchor(word: PathWord, script: str) -> PathWord:
    """Take `$HERE/../lib.sh` to begin in the script's own directory, if that leads to a file."""
    if not word.text.startswith(f"{UNKNOWN}/"):
        return word
    path = os.path.dirname(script) + word.text.removeprefix(UNKNOWN)
    if not os.path.isfile(path):
        return word
    relative = os.path.relpath(path)
    return word._replace(text=relative if "/" in relative else f"./{relative}", directories=())
