"""Adds to an item the files that its command names, and that it would otherwise lack.

A pipeline such as `cat a.csv | wc -l` succeeds without its file. So the user's file is sent with the item if `--send`
has left it out, the project ignores it, or it was written after the project's snapshot. A file that may be a secret is
not sent unasked, and its item fails instead. For paths outside a project, see `requirements.py`.
"""

import glob
import os
import shlex
from collections.abc import Iterable, Iterator
from functools import cached_property, lru_cache
from pathlib import Path
from typing import TYPE_CHECKING

from zlb.commands.command_call import CommandCall
from zlb.commands.line.placeholders import Item
from zlb.commands.line.references import list_line_inputs, list_patterns, mark_values
from zlb.commands.submitter.plan import CommandPlan
from zlb.workspace.file_patterns import matches
from zlb.workspace.inputs.input_files import File, OutputPatterns
from zlb.workspace.places import place_path
from zlb.workspace.warned import warn_once

if TYPE_CHECKING:
    from zlb.workspace.project.named_paths import NamedPaths


class NamedFile(File):
    """A file that is sent because a command names it. It may be an old output, so a checkpoint only watches it."""


class NamedFiles:
    """The additions for the items of one run that has a project, `--send` or `--return`.

    With `is_streamed`, items arrive during the run, and may name files that were written after the project's scan.
    """

    def __init__(self, plan: CommandPlan, has_volunteers: bool, is_streamed: bool) -> None:
        self._plan = plan
        self._has_volunteers = has_volunteers
        self._is_streamed = is_streamed

    def complete(self, item: Item, number: int, call: CommandCall) -> CommandCall:
        """Return the call with these files, or with a problem. A project must have been scanned by now."""
        if self._plan.project:
            paths = self._list_omitted(item, number, self._plan.project.named)
        else:
            paths = self._list_unsent(item, number, call)
        added = []
        for path in self._drop_sent(dict.fromkeys(paths), call.files):
            if self._has_volunteers or _is_hidden(path):
                whom = "volunteers get nothing unasked" if self._has_volunteers else "it is hidden"
                remedy = f"add --send {shlex.quote(path)}"
                return call._replace(
                    problem=f"the command names {path}, which is not sent, because {whom}: {remedy}"
                )
            try:
                added.append(_open(path))
            except (OSError, ValueError) as error:
                return call._replace(problem=f"the command names {path}, which cannot be sent: {error}")
        if not added:
            return call
        returns = OutputPatterns(()) if call.returns == () else call.returns
        return call._replace(files=[*call.files, *added], returns=returns)

    def list_common(self) -> list[str]:
        """Without a project: return the paths that all items name, and that no common `--send` brings."""
        return [*self._drop_sent(self._plan.common_inputs), *self._common_matches]

    def list_matches(self) -> list[str]:
        """Without a project: return the files that the wildcards of all items match, except outputs."""
        return self._drop_outputs(self._common_matches)

    def list_own_matches(self, item: Item, number: int, call: CommandCall) -> list[str] | None:
        """Like `list_matches`, for the wildcards of one item. Return None if it has none."""
        wildcards = _select_wildcards(item, self._list_undeclared(item, number, call))
        if not wildcards:
            return None
        return self._drop_outputs(
            self._drop_sent(self._expand_own(item, number, call, wildcards), call.files)
        )

    def list_own(self, item: Item, number: int, call: CommandCall) -> list[str]:
        """Without a project: return the paths that only this item names, and that it neither sends nor returns."""
        others = self._list_undeclared(item, number, call)  # usually none, which saves system calls
        if wildcards := _select_wildcards(item, others):
            others += self._expand_own(item, number, call, wildcards)
        patterns = call.returns.patterns if call.returns else ()
        inputs = (path for path in others if not matches(place_path(path), patterns))
        return list(self._drop_sent(inputs, call.files))

    def _list_undeclared(self, item: Item, number: int, call: CommandCall) -> list[str]:
        patterns = call.returns.patterns if call.returns else ()
        declared = {*patterns, *(file.name for file in call.files if isinstance(file, File))}
        return [word for word in self._list_words(item, number) if word not in declared]

    def _expand_own(self, item: Item, number: int, call: CommandCall, wildcards: list[str]) -> Iterator[str]:
        line = self._plan.find_line(item, call.values) or self._plan.show(item, number)
        return _expand_relative(wildcards, line)

    def _drop_outputs(self, paths: Iterable[str]) -> list[str]:
        outputs = self._plan.transfers.output_patterns
        return sorted(path for path in paths if not matches(place_path(path), outputs))

    @cached_property
    def _common_matches(self) -> list[str]:
        """The files that wildcards matched when the run began, unless a common `--send` brings them."""
        line = mark_values(self._plan.command)
        return list(self._drop_sent(_expand_relative(self._plan.common_inputs, line)))

    def _drop_sent(self, paths: Iterable[str], own: Iterable[object] = ()) -> Iterator[str]:
        sent = [file for file in (*own, *self._plan.transfers.common) if isinstance(file, File)]
        return (path for path in paths if not any(self._brings(file, path) for file in sent))

    def _brings(self, file: File, path: str) -> bool:
        """A directory for volunteers lacks some of its entries."""
        if not file.includes(path):
            return False
        return not self._has_volunteers or place_path(path) in _list_public(file)

    def _list_words(self, item: Item, number: int) -> list[str]:
        """Return those that may be files which only this item reads."""
        if line := self._plan.find_line(item, self._plan.find_template(item).read(item, number)):
            return list_line_inputs(line)
        return self._plan.list_own_inputs(item, number)

    def _list_omitted(self, item: Item, number: int, named: NamedPaths) -> Iterator[str]:
        """Yield paths from the working directory that the project's snapshot lacks."""
        if not (named.has_ignored or self._is_streamed):
            return
        own = self._list_words(item, number)
        paths = named.list_late(own) if self._is_streamed else []
        if named.has_ignored:
            words = *self._plan.common_inputs, *own
            paths += named.list_ignored(filter(os.path.isfile, words))
            paths += named.list_ignored(value for value in item if value in own and os.path.isdir(value))
            paths += named.list_ignored(_expand(word for word in words if word not in item), is_wildcard=True)
        yield from map(os.path.relpath, paths)

    def _list_unsent(self, item: Item, number: int, call: CommandCall) -> Iterator[str]:
        """An existing output is not sent, and an absolute path is a requirement."""
        patterns = call.returns.patterns if call.returns else ()
        common = *self._plan.common_inputs, *self._common_matches, *self._script_files
        for word in *common, *self.list_own(item, number, call):
            if not os.path.isabs(word) and os.path.isfile(word) and not matches(place_path(word), patterns):
                yield os.path.normpath(word)

    @cached_property
    def _script_files(self) -> list[str]:
        """Those that the command's scripts seem to use. That is a guess, so a possible secret only causes a warning."""
        found = self._plan.script_files
        names = []
        for name in map(os.path.relpath, found.sources + found.settings):
            if name.startswith(os.pardir + os.sep):
                continue  # it belongs to a tool on the path, which peers need anyway
            if name in self._plan.common_inputs or not (self._has_volunteers or _is_hidden(name)):
                names.append(name)
            else:
                text = f"a script seems to use {name}, which is not sent: if it does, add --send {shlex.quote(name)}"
                warn_once("unsent file of a script", text)
        return names


def advise_on_git(plan: CommandPlan) -> str:
    """Return the options that give items the repository which a local shell finds; nothing if they lack none."""
    around = (folder / ".git" for folder in Path(plan.directory, ".git").parents)
    nearest = next(filter(os.path.exists, around), None)
    if nearest and not plan.project:
        is_sent = any(file.includes(str(nearest)) for file in plan.transfers.common)
        return "" if is_sent else shlex.join(["--send", os.path.relpath(nearest)])
    if nearest and plan.project and not nearest.is_relative_to(plan.project.root):
        return shlex.join(
            [f"--project={os.path.relpath(nearest.parent)}", "--include", os.path.relpath(nearest)]
        )
    omitted = plan.project.named.list_repositories() if plan.project else []
    return shlex.join(["--include", os.path.relpath(omitted[0])]) if omitted else ""


def drop_named(call: CommandCall) -> CommandCall:
    """Return the call as it was before `NamedFiles.complete`."""
    files = [file for file in call.files if not isinstance(file, NamedFile)]
    if len(files) == len(call.files):
        return call
    returns = call.returns if files or call.returns.patterns else ()
    return call._replace(files=files, returns=returns)


@lru_cache(16)
def _list_public(file: File) -> set[str]:
    try:
        return {name for name, _ in file.snapshot().for_volunteers().signature}
    except OSError:  # sending it fails too, and says why
        return {file.name}


def _open(path: str) -> NamedFile:
    file = NamedFile(path, writable=True)
    file.name = place_path(path)
    return file


def _select_wildcards(item: Item, words: Iterable[str]) -> list[str]:
    return [word for word in words if word not in item and glob.has_magic(word)]


def _expand(words: Iterable[str]) -> Iterator[str]:
    for word in filter(glob.has_magic, words):
        yield from filter(os.path.isfile, sorted(glob.iglob(word)))


def _expand_relative(words: Iterable[str], line: str) -> Iterator[str]:
    """A quoted wildcard counts only if it has a directory, as in `'refs/*.txt'`."""
    patterns = list_patterns(line)
    relative = (word for word in words if not os.path.isabs(word) and "\0" not in word)
    return _expand(word for word in relative if word in patterns or os.path.dirname(os.path.normpath(word)))


def _is_hidden(path: str) -> bool:
    return any(name.startswith(".") and name not in (os.curdir, os.pardir) for name in path.split(os.sep))
