"""The files of `--send` and `--return`: which ones an item has, and at which path its command finds them."""

import glob
import os
import re
from collections.abc import Sequence

from zlb.commands.line.placeholders import Item, PlaceholderSyntax, Template
from zlb.workspace.file_patterns import ROOT
from zlb.workspace.inputs.input_files import File, open_placed
from zlb.workspace.places import check_destination, place_path
from zlb.workspace.project.definition import Project, find_parts

_WILDCARD = re.compile(r"[*?\[]")
_PATH_START = r"(?:(?<![\w./~$}\0-])|(?<=\s-\w))"
"""The start of a word, or of the value of an option such as `-I`."""


class Transfers:
    """Raises `ValueError` for all that is wrong whatever the item."""

    def __init__(
        self,
        sends: Sequence[str],
        returns: Sequence[str],
        syntax: PlaceholderSyntax,
        project: Project | None = None,
    ) -> None:
        self._root = project.root if project else ""
        self._parts = find_parts(project) if project else None
        self.returns, self._syntax = tuple(returns), syntax
        self.is_used = bool(sends or returns)
        if not all(sends) or not all(text and place_path(text) for text in returns):
            raise ValueError("--send and --return need the name of a file")
        pattern = syntax.compile()
        self.own_sends = [text for text in sends if pattern.search(text)]
        self.common = [
            file
            for text in sends
            if not pattern.search(text)
            for file in self._open(text, text, bool(project))
        ]
        try:
            for file in self.common:
                file.snapshot()
        except OSError as error:
            raise ValueError(f"cannot send {error.filename!r}: {error.strerror}") from None
        self.output_patterns = [self._place_output(pattern.sub("*", text)) for text in returns]
        """With a wildcard for each placeholder."""
        moved = [text for text in (*sends, *returns) if self._shorten(text).startswith("/")]
        self._prefixes = sorted({_cut_fixed_part(pattern.split(text)[0]) for text in moved} - {""})
        """Of the absolute paths, as far as they are the same for all items."""
        self._templates: dict[tuple[str, int], Template] = {}

    def find_template(self, text: str, width: int) -> Template:
        if (text, width) not in self._templates:
            self._templates[text, width] = Template(text, self._syntax, width)
        return self._templates[text, width]

    def list_files(self, item: Item, number: int) -> tuple[list[File], list[str]]:
        """Return the item's own input files, and the patterns of its outputs. Raise `ValueError`."""
        files, patterns = [], []
        for text in self.own_sends:
            # As on the command line, the whole item stands for each of its values.
            for part in zip(item) if text == self._syntax.whole else [item]:
                if (send := self.find_template(text, len(part))).needed_width <= len(part):
                    files += self._open(send.fill(part, number), send.fill(part, number, glob.escape), True)
        for text in self.returns:
            if (output := self.find_template(text, len(item))).needed_width <= len(item):
                pattern = output.fill(item, number, glob.escape)
                patterns.append(self._place_output(pattern))
        return files, patterns

    def _shorten(self, path: str) -> str:
        """A path in the project has its place in the copy, even if it is absolute."""
        name = self._parts.find_name(path) if self._parts else None
        return path if name is None else os.path.relpath(os.path.join(self._root, name))

    def _open(self, path: str, pattern: str, is_writable: bool) -> list[File]:
        """Compressors refuse a file that has other links, so an item's own files are writable copies."""
        paths = [path] if os.path.lexists(path) else sorted(glob.glob(pattern, recursive=True)) or [path]
        try:
            return [open_placed(self._shorten(found), is_writable) for found in paths]
        except OSError as error:
            raise ValueError(f"cannot send {error.filename or path!r}: {error.strerror}") from None

    def _place_output(self, pattern: str) -> str:
        if self._root:  # a value in the pattern is escaped, and the root's own name may have brackets
            pattern = pattern.replace(glob.escape(self._root), self._root, 1)
        if self._parts and self._parts.find_name(pattern) is None:
            from zlb.workspace.outside_paths import advise_including

            advice = advise_including(pattern, for_commands=True)
            raise ValueError(
                f"--return {pattern} is outside the project, and only its files come back: {advice}"
            )
        placed = place_path(self._shorten(pattern))
        check_destination(placed, os.getcwd())
        return placed

    def place_text(self, text: str) -> str:
        """Return a command line or a variable in which the absolute paths that travel lead to their copies."""
        home = os.path.expanduser("~")
        for prefix in self._prefixes:
            forms = [prefix]
            if f"{prefix}/".startswith(f"{home}/"):
                forms += [name + prefix.removeprefix(home) for name in ("~", "$HOME", "${HOME}")]
            found = re.compile(rf"{_PATH_START}(?:{'|'.join(map(re.escape, forms))})(?!\w)")
            text = found.sub(place_path(prefix).replace("\\", r"\\"), text)
        return text


def place_values(template: Template, values: Sequence[str], names: Sequence[str]) -> tuple[str, ...]:
    """Return the values with each absolute path replaced that leads to one of the files or patterns `names`."""
    placed = list(values)
    for index, value in enumerate(values):
        before = f" {template.pieces[index]}" if template.pieces[index] or not index else "\0"
        if os.path.isabs(value) and re.search(rf"{_PATH_START}\Z", before):
            path = place_path(value)
            starts = path, glob.escape(path)
            if any(name.startswith(starts) or path.startswith(f"{name}/") for name in names):
                placed[index] = path + "/" * value.endswith("/")
    return tuple(placed)


def is_moved(name: str) -> bool:
    """Return whether a command finds this file at another path than the user's."""
    return name.startswith(ROOT)


def _cut_fixed_part(start: str) -> str:
    """`start` is a path up to its first placeholder."""
    return _WILDCARD.split(start)[0].rstrip("/._-")
