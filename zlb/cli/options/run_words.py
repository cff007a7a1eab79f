"""Joins the words of `zlb run`'s command, and reports where GNU parallel and xargs would read them differently.

GNU parallel joins the words with blanks and gives the text to a shell, so `grep 'disk full'` loses its quotes. xargs
keeps each word, as `--quote` does. zlb follows GNU parallel, but it accepts the options of both, so a line that was
written for xargs must not change its meaning in silence.
"""

import logging
import os
import re
import shlex
from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

_SHELLS = frozenset(("sh", "bash", "dash", "ksh", "zsh"))
_PLACEHOLDER = r"\{(?:[\w/.#-]*|%)\}"
_PATH_WITH_PLACEHOLDERS = rf"[\w./-]*({_PLACEHOLDER}[\w./-]*)+"
_ARGUMENT = re.compile(r"(?<!\\)\$\{?[0-9@*]")
_FIRST_WORD_STANDS_ALONE = re.compile(r"\s*[^\s=;&|<>]+\s*\d?[;&|<>]")
"""A script such as `./step > log` works without its quotes too, because the outer shell does the rest."""

log = logging.getLogger("zlb")


class WordOptions(NamedTuple):
    """The options that bear on the quotes of a command."""

    placeholder: str
    quotes: bool
    has_short_q: bool
    may_be_xargs: bool
    """Whether the items are on stdin or in the file of `-a`, and `-P`, `-n`, `-l` or `-L` was typed."""
    has_replace: bool
    """The same for `-I`, which is a weaker sign, as lines for zlb have always had it."""
    has_max_lines: bool


def join_words(words: Sequence[str], options: WordOptions) -> str:
    """Return the command's text. Without words, the items are the commands. Raise `ValueError`."""
    if not (words or options.quotes or options.has_max_lines):
        return f"eval {options.placeholder}"
    text = " ".join(words)
    if not text.strip():  # such as an unset variable, which must not turn file names into commands
        raise ValueError("no command was given; for example: zlb run 'xz -k {}' ::: *.log")
    quoted_words = [_quote(word, options.placeholder) for word in words]
    if words[0] == options.placeholder or re.fullmatch(_PLACEHOLDER, words[0]):  # it could be code otherwise
        quoted_words[0] = f'"{words[0]}"'
    quoted = " ".join(quoted_words)
    if options.quotes:
        return quoted
    shell, script = _find_script(words)
    if _falls_apart(script):
        if options.may_be_xargs:
            log.warning("the script after %s keeps its quotes, as in xargs: pass --quote to say so", shell)
            return quoted
        if not _FIRST_WORD_STANDS_ALONE.match(script) or _ARGUMENT.search(script):
            raise ValueError(f"the script after {shell} would lose its quotes: pass --quote to keep them")
    if options.has_max_lines:
        raise ValueError(
            "-L has two meanings: pass --quote to split lines as xargs does, or write -N to keep them"
        )
    if len(words) > 1 and not _is_plain(words, options.placeholder):
        _report_quotes(words, options)
    return text


def has_loose_script(words: Sequence[str]) -> bool:
    """Return whether the command has an `sh -c SCRIPT` that works only with xargs."""
    return _falls_apart(_find_script(words)[1])


def _quote(word: str, placeholder: str) -> str:
    if word == placeholder or re.fullmatch(_PATH_WITH_PLACEHOLDERS, word):
        return word
    return shlex.quote(word)


def _is_plain(words: Sequence[str], placeholder: str) -> bool:
    """Return whether a shell reads the words alike with and without quotes."""
    filled = [re.sub(_PATH_WITH_PLACEHOLDERS, "x", word.replace(placeholder, "x")) for word in words]
    return all(re.fullmatch(r"[\w@%+=:,./^-]+", word) for word in filled)


def _find_script(words: Sequence[str]) -> tuple[str, str]:
    """Return words such as `sh -c`, and the word after them. Both are empty if there are none."""
    shell = ""
    for word, following in pairwise(words):
        if os.path.basename(word) in _SHELLS:
            shell = word
        elif shell and re.fullmatch(r"-[a-z]*c[a-z]*", word):
            return f"{shell} {word}", following
        elif not word.startswith("-") and word != "pipefail":
            shell = ""  # further options belong to a script file
    return "", ""


def _falls_apart(script: str) -> bool:
    """Return whether a shell would split or expand it. One that was quoted twice for GNU parallel stays whole."""
    if _ARGUMENT.search(script) and not script.startswith("'"):
        return True
    try:
        parts = shlex.split(script)
    except ValueError:  # its quote ends in a later word, or a comment has an apostrophe
        return not script.startswith(("'", '"'))
    return len(parts) > 1 and " " not in parts[0].partition("=")[0]


def _report_quotes(words: Sequence[str], options: WordOptions) -> None:
    """Refuse a phrase after the name of a program. Other quoted words, such as '>', are usually meant for the shell."""
    is_program = not re.search(r"\s", words[0])
    if options.has_short_q:
        text = "-q means --quiet here, but --quote in GNU parallel, which changes this command: write one of them"
    elif is_program and (options.may_be_xargs or options.has_replace):
        text = "unlike xargs, zlb drops this command's quotes: pass --quote, or write the command as one word"
    else:
        return
    expects_quoting = options.has_short_q or options.may_be_xargs
    if is_program and expects_quoting and any(map(_is_phrase, words[1:])):
        raise ValueError(text)
    log.warning("warning: %s", text)


def _is_phrase(word: str) -> bool:
    """A word with blanks is meant as one argument, unless it begins with a quote or an operator."""
    return bool(re.search(r"\s", word)) and not re.match(r"""\s*['"|&;<>]""", word)
