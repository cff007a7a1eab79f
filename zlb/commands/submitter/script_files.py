"""The files that a command and its scripts refer to, so that a checkpoint notices an edit to one of them.

zlb cannot see what another program opens, so it reads the command as text. A file counts if the text has its name.
A module counts if it is in a line that imports, or follows `-m`. A build file counts if the text names its tool.
Each source file that counts is read in turn. Files are looked for in every directory that any of these texts names,
whether after `cd`, in `PYTHONPATH` or in code. A needless match only costs an `--if-changed`.

The search stays in the working directory. Of a script elsewhere, only its own directory is listed. Add no patterns:
`--project` sends and compares everything.
"""

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple

from zlb.calls.exchange.installed import is_installed
from zlb.calls.packing.own_modules import IMPORT_LINE
from zlb.commands.line.references import has_interpreter, read_script
from zlb.workspace.scripts import SCRIPT_SUFFIX

_COMMENT_LINE = re.compile(rb"(?m)^[ \t]*#.*")
_MODULE_OPTION = re.compile(rb"(?<!\S)-m +([\w.]+)")
_SOURCED = re.compile(
    r"(?m)(?:^|[;&|{(]|then)[ \t]*(?:source|\.) +"
    r"(?:(?>\$\([^)\n]*\)|[^\s;&|])*/)?"  # a directory, such as "$(dirname "$0")"/
    r"""["']?([\w.+-]+)"""
)
_NAME = re.compile(r"[\w.+-]+")
_ABSOLUTE_PATH = re.compile(r"(?<![\w./})])~?/\w[\w./+-]*")
_PARENTS = re.compile(r"(?<![\w.])\.\.(?:/\.\.)*(?![\w.])")
_REQUIRED = re.compile(r"""\b(?:require|require_relative|use|from|import)[ ("']+([\w./:-]+)""")
_MODULE_SUFFIXES = "js", "mjs", "cjs", "ts", "rb", "lua", "pm"
"""Those that imports omit, in languages other than Python."""
_BUILD_FILES = {
    "make": ("GNUmakefile", "makefile", "Makefile"),
    "snakemake": ("Snakefile", "snakefile", "workflow"),  # the last is a directory
    "just": ("justfile", "Justfile"),
    "rake": ("Rakefile",),
    "npm": ("package.json",),
}
"""What each tool reads by default."""
_FIRST_WORD_OF_STRING = re.compile(r"""["'](\w+)""")
_SOURCE_NAME = re.compile(rf".*\.(?:{SCRIPT_SUFFIX}|{'|'.join(_MODULE_SUFFIXES)}|php|mk|smk)")
_SETTINGS_NAME = re.compile(r".*\.(?:ya?ml|toml|json|ini|cfg|conf|env)")


class ScriptFiles(NamedTuple):
    """The real paths of the files that a command refers to."""

    sources: list[str]
    settings: list[str]
    """Configuration files. Unlike sources, the commands themselves may write them."""
    data: list[str]
    """Any other file whose name is in a source, such as a table. The commands may write these too."""


def find_script_files(command: str, scripts: Iterable[str], folders: list[str]) -> ScriptFiles:
    """Begin in `folders`, of which the first is the working directory. The `scripts` themselves are left out."""
    seen = set(map(os.path.realpath, scripts))
    search = _NameSearch(folders, set(map(os.path.dirname, seen)))
    search.read_text(os.fsencode(command))
    for path in seen:
        search.read_source(path)
    found = ScriptFiles([], [], [])
    while paths := set(map(os.path.realpath, search.list_files())) - seen:
        seen |= paths
        for path in sorted(paths):
            if _SETTINGS_NAME.fullmatch(path):
                found.settings.append(path)
            else:
                found.sources.append(path)
                search.read_source(path)
    found.data.extend(sorted(set(map(os.path.realpath, search.list_named_by_sources())) - seen))
    return found


class _NameSearch:
    """The names in the texts that were read so far, and the directories in which they may mean a file."""

    def __init__(self, folders: list[str], script_folders: set[str]) -> None:
        self._directory = os.path.realpath(folders[0])
        self._script_folders = script_folders
        self._entries: dict[str, set[str]] = {}
        """The listing of each directory, by its real path."""
        self._names: set[str] = set()
        self._source_names: set[str] = set()
        """Those of `_names` that are not only in the command line, whose own words `plan.py` looks at."""
        self._modules: set[str] = set()
        self._sourced: set[str] = set()
        """The files that a shell or a build tool reads as code, whatever their suffix."""
        for folder in folders:
            self._add_folder(folder)

    def _add_folder(self, folder: str) -> str:
        """Return its real path, or nothing if it is known already or is not a directory of the project."""
        folder = os.path.realpath(folder)
        is_inside = os.path.join(folder, "").startswith(os.path.join(self._directory, ""))
        if not (is_inside or folder in self._script_folders):
            return ""
        if folder not in self._entries and not is_installed(folder):
            with suppress(OSError):  # it is a file, or cannot be read
                self._entries[folder] = set(os.listdir(folder))
                return folder
        return ""

    def read_source(self, path: str) -> None:
        self._add_folder(os.path.dirname(path))
        self.read_text(read_script(path), os.path.dirname(path), is_python=path.endswith(".py"))

    def read_text(self, code: bytes, folder: str = "", is_python: bool = False) -> None:
        code = _COMMENT_LINE.sub(b"", code)
        imports = IMPORT_LINE.findall(_MODULE_OPTION.sub(rb"\nimport \1, __main__\n", code))
        modules = re.findall(r"\w+", b" ".join(imports).decode(errors="replace"))
        text = code.decode(errors="replace")
        words = _NAME.findall(text)
        self._names.update(words, modules, (f"{module}.py" for module in modules))
        if folder:
            self._source_names.update(words)
        self._modules.update(modules)
        self._sourced.update(_SOURCED.findall(text))
        if is_python:
            self._add_build_files(_FIRST_WORD_OF_STRING.findall(text))  # docstrings say "make" too
        else:
            self._add_build_files(words)
            self._add_required_modules(text)
        for path in map(os.path.expanduser, set(_ABSOLUTE_PATH.findall(text))):
            self._add_folder(os.path.dirname(path) if os.path.isfile(path) else path)
        for parents in set(_PARENTS.findall(text)):
            self._add_folder(os.path.join(self._directory, parents))
            self._add_folder(os.path.join(self._directory, folder, parents))

    def _add_build_files(self, words: list[str]) -> None:
        for tool in _BUILD_FILES.keys() & words:
            self._names.update(_BUILD_FILES[tool])
            self._sourced.update(_BUILD_FILES[tool])

    def _add_required_modules(self, text: str) -> None:
        for module in _REQUIRED.findall(text):
            parts = {*re.split("[./:]+", module), os.path.basename(module)}
            self._names.update(parts)
            self._modules.update(parts)
            self._names.update(f"{part}.{suffix}" for part in parts for suffix in _MODULE_SUFFIXES)

    def list_files(self) -> Iterator[str]:
        folders = list(self._entries)
        for folder in folders:
            names = self._entries[folder] & self._names
            if os.path.basename(folder) in self._modules:
                names.update(("__init__.py", "index.js", "index.ts", "init.lua"))
            for name in names:
                path = os.path.join(folder, name)
                if os.path.isfile(path):
                    if self._counts(name, path):
                        yield path
                elif added := self._add_folder(path):
                    folders.append(added)

    def list_named_by_sources(self) -> Iterator[str]:
        for folder, entries in self._entries.items():
            paths = (os.path.join(folder, name) for name in entries & self._source_names)
            yield from filter(os.path.isfile, paths)

    def _counts(self, name: str, path: str) -> bool:
        if name.endswith(".ts"):  # TypeScript, or a video
            return os.access(path, os.R_OK) and bool(read_script(path))
        if _SOURCE_NAME.fullmatch(name) or _SETTINGS_NAME.fullmatch(name) or name in self._sourced:
            return os.access(path, os.R_OK)
        return os.access(path, os.X_OK) and has_interpreter(path)
