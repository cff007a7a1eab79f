"""What a command line refers to on this machine: paths, scripts and variables.

The line is only split into words, so this is a guess, and it fails both ways. More patterns would not end that: these
stay as they are because released commands depend on them. `directory_choice.py` announces the conclusion.
"""

import glob
import os
import re
import shutil
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from zlb.calls.exchange.host_variables import MACHINE_VARIABLE
from zlb.commands.line.placeholders import Item
from zlb.commands.line.shell_syntax import list_tokens
from zlb.commands.line.template import CommandTemplate
from zlb.commands.variables import name_function, resolve_search_path
from zlb.workspace.scripts import SCRIPT_BYTES_READ, SCRIPT_NAME

DIRECTORY_PROGRAMS = frozenset(
    ("ack", "ag", "du", "fd", "find", "git", "ls", "make", "pwd", "realpath", "rg", "rgrep", "tree")
)
"""They use the working directory without naming it."""
SYSTEM_FOLDERS = ("/usr/", "/bin/", "/sbin/")
TEMPORARY_FOLDERS = ("/tmp/", "/var/tmp/")

_WILDCARD = re.compile(r"[*?]|\[.+\]|\{.*(,|\.\.).*\}")
_FRAGMENT = re.compile(r"""[^\s=,:@'"()<>|;&`\\]+""")
_VALUE = re.compile(r"\0(\d+)\0")
_VARIABLE = re.compile(r"\$(?:(\w+)|\{(\w+)\})(/?)")
_EXPANSION = re.compile(r"\$?\{[^{}]*\}|\$\w+")
_COMPUTED_PART = re.compile(r"\$\(.*\)|`.*`|\$\{.*?\}")
"""A slash in it does not end a directory."""
_EVALUATOR = re.compile(r"eval|-c")
_SHELL = re.compile(r"(?:.*/)?(?:ba|da|k|z)?sh")
_CONDITIONS = frozenset(("&", "&&", "||", "if", "case"))
_SYSTEM_PATH = re.compile(r"/+(?:(?:dev|proc|sys)(?:/.*)?)?")
INSTALLED = re.compile(r"/(.*/)?s?bin(/[^/]*)?")
_ABSOLUTE_PATH = re.compile(r"""(?:^|^-\w|[\s=,@'"(<>])(/[\w.][^\s,:'"()<>|;&`]*)""")
_PATTERN_PROGRAM = re.compile(r"sed|[gm]?awk|perl")
"""Their `/x/` is no path."""
INTERPRETER = re.compile(r"(?:ba|da|k|z)?sh|source|\.|(?:python|perl|ruby|php|lua)[\d.]*|Rscript|node|julia")
_BEFORE_COMMAND = re.compile(r"[\n;&|(`!{]?|\|\||do|then|else|elif|if|while|until|time|exec")
_PREFIX = re.compile(r"\w+=.*|env|nice|nohup|command", re.DOTALL)
"""If this takes the place of a command, so does the next word."""
_RECURSIVE = re.compile(r"-[A-Za-z]*[rR][A-Za-z]*|--(?:dereference-)?recursive")
_IMPORT = re.compile(r"\b(?:import|from) +(\w+)")
_COMPUTED_SUFFIX = re.compile(r"\)([\w./-]*\w)")
"""As in `$(basename {} .gz).txt`."""
_READ_VARIABLE = re.compile(rb"""(?m)(?:\$ENV\{|\$[{(]?|env\.|["']|^(?=\w+ *[?+]=))([A-Za-z_]\w*)""")
"""As in `$NAME`, `os.environ["NAME"]`, `$ENV{NAME}` or `process.env.NAME`, and a Makefile's `$(NAME)` or `NAME ?=`."""


class _Word(NamedTuple):
    """A word of a command line, with its role there."""

    text: str
    """Without its quotes. Value n is written as NUL, n, NUL."""
    is_pattern: bool
    after: str
    """The word or operator before it."""
    is_command: bool = False
    program: str = ""
    """The command whose argument it is."""

    @property
    def is_redirected(self) -> bool:
        return self.after in (">", ">>", "&>", "&>>", ">|")

    @property
    def is_written(self) -> bool:
        is_of_tee = self.program == "tee" and self.after not in ("<", "<<<", ">&")
        return self.is_redirected or (is_of_tee and not self.text.startswith("-"))


def mark_values(template: CommandTemplate) -> str:
    return template.join([f"\0{index}\0" for index in range(len(template.fields))])


def _unify_values(line: str, template: CommandTemplate) -> str:
    """Give equal placeholders the same mark, so that equal words can be recognised."""
    return fill_word(line, [f"\0{template.fields.index(field)}\0" for field in template.fields])


def _list_words(line: str) -> Iterator[_Word]:
    after = program = ""
    is_command = False
    for token in list_tokens(line):
        if token.is_word:
            is_pattern = bool(_WILDCARD.search(token.unquoted))
            follows_prefix = is_command and _PREFIX.fullmatch(after)
            is_command = bool(follows_prefix or _BEFORE_COMMAND.fullmatch(after))
            yield _Word(_expand(token.text), is_pattern, after, is_command, "" if is_command else program)
            if is_command:
                program = token.text
        after = token.source


def _list_candidates(line: str) -> Iterator[_Word]:
    """A path may also follow an option, as in `--in=a.txt` or `-Idir`, or be in the code for an interpreter."""
    for suffix in _COMPUTED_SUFFIX.findall(line):
        yield _Word(f"*{suffix}", True, " ")
    for word in _list_words(line):
        for path in _list_implied_paths(word):
            yield _Word(path, False, " ")
        for part in sorted({word.text, re.sub(r"^-\w", "", word.text), *_FRAGMENT.findall(word.text)}):
            # `$name.txt` or a quoted `*.txt` may mean files, while `$name` or `'*'` alone would match anything.
            is_specific = re.search(r"[*$]", part) and re.search(
                r"\w", _EXPANSION.sub("", _VALUE.sub("", part))
            )
            whole = word if part == word.text else _Word(part, False, " ")
            yield whole._replace(is_pattern=word.is_pattern or bool(is_specific))


def _list_outputs(line: str) -> list[str]:
    """Return the words to which output is redirected, also in the script of `sh -c`.

    A file that the command removes again is scratch. With `mkdir`, `/out/{}/log` counts as a file of `/out`.
    """
    outputs: list[str] = []
    makes_directories = False
    for word in _list_words(line):
        makes_directories |= word.program == "mkdir"
        if word.is_written:
            outputs.append(word.text)
        elif word.program == "rm":
            outputs = [output for output in outputs if output != word.text]
        elif _EVALUATOR.fullmatch(word.after):
            outputs += _list_outputs(word.text)
    if makes_directories:
        outputs += [output.partition("\0")[0] for output in outputs]
    return outputs


def _list_implied_paths(word: _Word) -> Iterator[str]:
    """Yield what a program finds in the working directory because of this word."""
    is_recursive_grep = word.program.endswith("grep") and _RECURSIVE.fullmatch(word.text)
    if is_recursive_grep or (word.is_command and word.text in DIRECTORY_PROGRAMS):
        yield "."
    modules = _IMPORT.findall(word.text) if word.after == "-c" else []
    if word.after == "-m" and "python" in word.program:
        modules = [word.text.partition(".")[0]]
    for module in modules:
        yield from (module, f"{module}.py")


def fill_word(word: str, values: Sequence[str]) -> str:
    """A word may have other marks between NULs too. The text between two marks is none, as in `${a}1${b}`."""
    pieces = word.split("\0")
    for place in range(1, len(pieces), 2):
        mark = pieces[place]
        pieces[place] = values[int(mark)] if mark.isdecimal() else f"\0{mark}\0"
    return "".join(pieces)


def list_inputs(template: CommandTemplate) -> list[str]:
    """Return the words that may be files which a command reads, for `fill_word`."""
    return list_line_inputs(mark_values(template))


def list_line_inputs(line: str) -> list[str]:
    words = list(_list_candidates(line))
    written = {word.text for word in words if word.is_written}
    inputs = (word.text for word in words if "/" in word.text or not word.is_command)
    return [text for text in dict.fromkeys(inputs) if text and text not in written]


def list_patterns(line: str) -> set[str]:
    """Return the wildcards that a shell expands. A quoted one, as in `grep '[a-z]*'`, is for its program."""
    return {word.text for word in _list_nested_words(line) if word.is_pattern}


def _expand(word: str) -> str:
    """Insert the variables that may hold a path. Each machine may have its own `$HOME` and `$TMPDIR`."""

    def read(found: re.Match[str]) -> str:
        name = found[1] or found[2]
        slash = found[3]
        if name == "PWD":
            return f".{slash}"
        is_own = MACHINE_VARIABLE.fullmatch(name) and not (name == "HOME" and slash)
        return found[0] if is_own or name not in os.environ else os.environ[name] + slash

    return _VARIABLE.sub(read, os.path.expanduser(word) if word.startswith("~/") else word)


def _expand_inner(word: str) -> str:
    """`/scratch/$USER/out` may be a directory here, while `$TMPDIR/out` is each machine's own."""
    return os.path.expandvars(word) if word.startswith("/") else word


class PathFinder:
    """A search for the paths that a command names, and that exist in `directory` or whose own directory does.

    An absolute path outside `directory` must exist itself, because each machine has a `/tmp` or `/data` of its own.
    With `takes_any_ancestor` it need not: that finds all that a peer must share besides `directory`.
    `functions` is the code of the exported functions that the command calls. An absolute path that `is_peer_path`
    is never found.
    """

    def __init__(
        self,
        template: CommandTemplate,
        directory: str,
        functions: str = "",
        takes_any_ancestor: bool = False,
        is_peer_path: Callable[[str], object] = lambda path: False,
    ) -> None:
        self._directory = directory
        self._is_peer_path = is_peer_path
        self._takes_any_ancestor = takes_any_ancestor
        line = _unify_values(f"{mark_values(template)}\n{functions}", template)
        self._words = list(_list_words(line))
        self._outputs = [_COMPUTED_PART.sub("?", _expand_inner(word)) for word in _list_outputs(line)]
        candidates = list(_list_candidates(line))
        self._varying = [word for word in candidates if "\0" in word.text]
        self._fixed = self._resolve_all([word for word in candidates if "\0" not in word.text], ())
        """What the command names whatever the item."""
        self._runs_items = any(_EVALUATOR.fullmatch(word.after) for word in self._varying)

    def find(self, item: Item, values: Sequence[str]) -> list[str]:
        found = self._fixed + self._resolve_all(self._varying, values)
        for value in item:
            found += self._find_nearest(value)
            if self._runs_items:
                found += self._resolve_all(_list_candidates(value), ())
        return found

    def find_output_folders(self, item: Item, values: Sequence[str]) -> list[str]:
        """Return the absolute directories here into which the command redirects output."""
        folders = map(os.path.dirname, self._list_absolute_outputs(item, values))
        return [folder for folder in folders if os.path.isdir(folder) and not _SYSTEM_PATH.fullmatch(folder)]

    def writes_only_temporary(self, item: Item, values: Sequence[str]) -> bool:
        """Return whether all that the command needs here are temporary directories to redirect output into."""
        folders = self.find_output_folders(item, values)
        if not folders or not all(map(self._is_temporary, folders)):
            return False
        # The log of an earlier run exists here. It counts as an input only if another word names it too.
        return not Counter(self.find(item, values)) - Counter(self._list_absolute_outputs(item, values))

    def _list_absolute_outputs(self, item: Item, values: Sequence[str]) -> list[str]:
        outputs = [fill_word(word, values) for word in self._outputs]
        if self._runs_items:
            outputs += (output for value in item for output in _list_outputs(value))
        return [path for path in outputs if os.path.isabs(path) and not self._is_peer_path(path)]

    def _is_temporary(self, folder: str) -> bool:
        prefix = os.path.join(os.path.normpath(folder), "")
        return prefix.startswith(TEMPORARY_FOLDERS) and not self._is_inside(prefix)

    def list_absolute(self, values: Sequence[str]) -> list[str]:
        """Return the absolute paths in a command, except those of devices and installed programs."""
        paths: list[str] = []
        for word in self._words:
            found = _ABSOLUTE_PATH.findall(fill_word(word.text, values))
            if found and _PATTERN_PROGRAM.fullmatch(word.program) and not word.is_written:
                found = [path for path in found if os.path.isdir("/" + path.split("/")[1])]
            paths += (
                path for path in found if not (_SYSTEM_PATH.fullmatch(path) or INSTALLED.fullmatch(path))
            )
        return [path for path in dict.fromkeys(paths) if not self._is_peer_path(path)]

    def _resolve_all(self, words: Iterable[_Word], values: Sequence[str]) -> list[str]:
        return [path for word in words for path in self._resolve(word, values)]

    def _resolve(self, word: _Word, values: Sequence[str]) -> list[str]:
        path = fill_word(word.text, values)
        if found := self._find_nearest(path):
            return found
        if word.is_pattern:
            pattern = _EXPANSION.sub("*", word.text)
            pattern = _VALUE.sub(lambda found: glob.escape(values[int(found[1])]), pattern)
            if match := next(glob.iglob(pattern, root_dir=self._directory), ""):
                return self._find_nearest(match)
        is_relative = path and not path.startswith(("/", "$"))
        return [path] if word.is_written and is_relative else []

    def _find_nearest(self, path: str) -> list[str]:
        """Return the path, or its nearest ancestor that exists. Devices and installed programs are left out."""
        if os.path.isabs(path) and self._is_peer_path(path):
            return []
        nearest = path
        while nearest and not os.path.lexists(os.path.join(self._directory, nearest)):
            nearest = nearest.rpartition("/")[0]
        if not nearest or _SYSTEM_PATH.fullmatch(nearest):
            return []
        if not os.path.isabs(nearest) or self._is_inside(nearest):
            return [nearest]
        if INSTALLED.fullmatch(nearest) or not (nearest == path or self._takes_any_ancestor):
            return []
        return [nearest]

    def _is_inside(self, path: str) -> bool:
        """The user may know the working directory by a name that has links."""
        inside = self._directory + os.sep
        return path.startswith(inside) or (os.path.realpath(path) + os.sep).startswith(inside)


def list_redirections(code: str) -> list[tuple[str, bool]]:
    """See `CommandCode.redirections`.

    A file is left out if the code may or may not overwrite it, as in `[ -s f ] || echo head > f; echo row >> f`. That
    holds if it has first looked at the file, or if all items append to the file after a condition.
    """
    redirections: list[tuple[str, bool]] = []
    written = set()
    consulted: set[str] = set()
    doubtful = set()
    conditional: set[str] = set()
    has_condition = False
    tee_appends = False
    for word in _list_nested_words(code):
        has_condition |= word.after in _CONDITIONS
        if word.is_command:
            tee_appends = False
        elif word.is_written:
            appends = word.after.endswith(">>") if word.is_redirected else tee_appends
            redirections.append((word.text, appends))
            written.add(word.text)
            if word.text in (conditional if appends else consulted):
                doubtful.add(word.text)
            if has_condition and not appends and "\0" not in word.text:
                conditional.add(word.text)
        elif word.text in ("-a", "--append"):
            tee_appends = True
        elif word.program != "rm" and word.text not in written:
            consulted.add(word.text)
    return [redirection for redirection in dict.fromkeys(redirections) if redirection[0] not in doubtful]


def _list_nested_words(code: str) -> Iterator[_Word]:
    """Like `_list_words`, with those in the script of `sh -c`."""
    for word in _list_words(code):
        if word.after == "-c" and _SHELL.fullmatch(word.program):
            yield from _list_nested_words(word.text)
        else:
            yield word


def find_script_on_path(name: str, directory: str) -> str:
    """Return nothing if the program is missing or compiled."""
    path = shutil.which(name, path=resolve_search_path(os.environ, directory))
    return path if path and has_interpreter(path) else ""


def runs_a_value(template: CommandTemplate) -> bool:
    """Return whether a placeholder is the script of an interpreter, as in `python {}`."""
    words = _list_words(mark_values(template))
    return any("\0" in word.text and INTERPRETER.fullmatch(os.path.basename(word.after)) for word in words)


def join_programs(line: str) -> str:
    """Return the words of a line that name a program or a module of `-m`."""
    words = (word for word in _list_words(line) if word.is_command or word.after == "-m")
    return " ".join(word.text if word.is_command else f"-m {word.text}" for word in words)


def list_scripts(
    line: str, directory: str, find_program: Callable[[str, str], str] = find_script_on_path
) -> dict[str, str]:
    """Return the user's own programs that a command runs: the path of each, by the word that names it."""
    scripts = {}
    for word in _list_words(line):
        if "\0" in word.text or word.is_written:
            continue
        path = os.path.join(directory, word.text)
        if word.is_command and "/" not in word.text:
            path = find_program(word.text, directory)
            is_program = bool(path)
        else:
            is_run = INTERPRETER.fullmatch(os.path.basename(word.after)) or SCRIPT_NAME.fullmatch(path)
            is_program = bool(is_run) or ("/" in word.text and os.access(path, os.X_OK))
        is_installed = path.startswith(SYSTEM_FOLDERS) and not path.startswith(directory)
        if is_program and os.path.isfile(path) and os.access(path, os.R_OK) and not is_installed:
            scripts[word.text] = path
    return scripts


def has_interpreter(path: str) -> bool:
    if not os.access(path, os.R_OK):
        return False
    with open(path, "rb") as file:
        return file.read(2) == b"#!"


def join_read_words(template: CommandTemplate) -> str:
    """Return a command's words with its variables inserted, and without the files that it writes."""
    return " ".join(word.text for word in _list_words(mark_values(template)) if not word.is_written)


def read_script(path: str) -> bytes:
    """Return the start of a script, and nothing of a compiled program."""
    with open(path, "rb") as file:
        code = file.read(SCRIPT_BYTES_READ)
    return b"" if b"\0" in code else code


def list_script_variables(path: str) -> dict[str, str]:
    """Return the exported variables that a script appears to read, except those that describe a machine."""
    names = {name.decode() for name in _READ_VARIABLE.findall(read_script(path))} - {"_"}
    exported = sorted(name for name in names if name in os.environ)
    return {name: os.environ[name] for name in exported if not MACHINE_VARIABLE.fullmatch(name)}


def list_variables(text: str) -> dict[str, str | None]:
    """Return the variables and exported functions that a command names, or these do. None: it is not exported here."""
    variables: dict[str, str | None] = {}
    texts = [text]
    for code in texts:
        variables |= {name: os.environ.get(name) for name in re.findall(r"\$\{?[#!]?([A-Za-z_]\w*)", code)}
        for word in re.findall(r"[A-Za-z_][\w-]*\w|[A-Za-z]\w*", code):
            variables |= {name: os.environ[name] for name in word.split("-") if name in os.environ}
            if (function := name_function(word)) in os.environ and function not in variables:
                variables[function] = os.environ[function]
                texts.append(os.environ[function])
    variables.pop("_", None)
    return variables
