"""Reads `.zlbignore` files, which have the syntax of `.gitignore`. Importing pathspec is slow, so this loads late."""

import os
import re
import unicodedata
from pathlib import Path
from typing import NamedTuple

from pathspec import GitIgnoreSpec

from zlb.core.limits import IGNORE_FILE_BYTES_MAX
from zlb.core.text_input import InputError, split_items
from zlb.drivers.input_files import read_chunks
from zlb.workspace.warned import warn_once

_BELOW_MATCH = "(?P<ps_d>/)"
"""The part of pathspec's expressions by which a pattern also matches all that is below a directory."""
_PITFALLS = {
    r"^\s": "a leading blank is part of the name",
    r"\s#": "a comment needs a line of its own",
    r"^!?(\.\.?|~)/": "a pattern starts in the directory of this file, as in /data",
    r"\w\\[\w*]": "directories are separated by /, and a backslash escapes a character",
    r"""^(["']).*\1$""": "quotes are part of the name",
}
"""Valid patterns that rarely match what their author means. The files would then be sent."""


class _Rule(NamedTuple):
    """One line of an ignore file."""

    expression: re.Pattern[str]
    ignores: bool
    """False after a `!`."""
    needs_directory: bool


class IgnoreFile:
    """The rules for the entries whose names begin with `prefix`. Raises `InputError`.

    As in git, a rule concerns only the entry that it matches. The scan does not enter an ignored directory.
    """

    def __init__(self, path: str, prefix: str) -> None:
        self._prefix = prefix
        self._rules: list[_Rule] = []
        lines = split_items(read_chunks(Path(path), IGNORE_FILE_BYTES_MAX), path)
        for number, line in enumerate(map(os.fsdecode, lines), 1):
            if not line.strip() or line.lstrip().startswith("#"):
                continue
            try:
                self._add_rule(line)
            except ValueError, re.error:
                raise InputError(path, f"{line!r} is not a valid pattern", number) from None
            if doubt := _find_doubt(line):
                warn_once(f"{path}: {doubt}", f"{path}: line {number}: {line!r} may match nothing: {doubt}")

    def _add_rule(self, line: str) -> None:
        text = unicodedata.normalize("NFC", re.sub(r"(?<!\\)\s+\Z", "", line))
        for pattern in GitIgnoreSpec.from_lines([text.removesuffix("/")]).patterns:
            if pattern.regex is None:
                raise ValueError(line)
            expression = re.compile(pattern.regex.pattern.replace(_BELOW_MATCH, "(?!)"), re.DOTALL)
            self._rules.append(_Rule(expression, bool(pattern.include), text.endswith("/")))

    def judge(self, name: str, is_directory: bool) -> bool | None:
        """Return whether an entry is ignored; None if no rule matches it."""
        name = unicodedata.normalize("NFC", name.removeprefix(self._prefix))
        for rule in reversed(self._rules):
            if (is_directory or not rule.needs_directory) and rule.expression.search(name):
                return rule.ignores
        return None


def _find_doubt(line: str) -> str:
    if not line.strip().isprintable():
        return "it has an invisible character, or is not UTF-8"
    return next((doubt for sign, doubt in _PITFALLS.items() if re.search(sign, line)), "")
