"""Finds out what this machine has at one outside path of an item, and afterwards what the command has done there."""

import glob
import os
import stat
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from enum import Enum, auto
from fnmatch import fnmatchcase
from functools import lru_cache

from zlb.commands.path_evidence import ListedEntry, digest_entries, list_entries
from zlb.commands.requirements import PRESENT, RequiredPath, expand
from zlb.commands.worker.outside_links import find_original_directory, link_outside, locate
from zlb.drivers.system.directory_marks import is_directory_marked, mark_directory
from zlb.workspace.directory.running_call import running
from zlb.workspace.outside_paths import PathKind, is_empty_directory
from zlb.workspace.project_paths import is_within
from zlb.workspace.sharing import Evidence, Sharing, counts_as_shared, judge_sharing

POLL_S = 0.05
_digest = lru_cache(64)(digest_entries)
"""The entries include the change times."""
Verdicts = dict[tuple[str, tuple[object, ...]], bool]
"""Whether each directory of one attempt is shared, by its path and evidence. An input and its output often have one."""


def _is_shared_directory(directory: str, fields: tuple[object, ...]) -> bool:
    evidence = Evidence.from_fields(fields)
    if evidence.is_read_only:  # no item can have changed it
        return judge_sharing(directory, evidence) is Sharing.SHARED
    return counts_as_shared(directory, evidence)


class PathStanding(Enum):
    """What this machine has at a required path."""

    SHARED = auto()
    """The user's own."""
    ACCEPTED = auto()
    """Something of its own that the command may use freely: a program, or a directory that the user lacks."""
    REPLICA = auto()
    """An equal copy, or a file that the user lacks. The command must leave it unchanged."""
    EMPTY = auto()
    """A directory that is empty like the user's. The command must leave it so."""
    UNMET = auto()
    """Nothing that will do. `PathCheck.problem` says why."""
    BORROWED = auto()
    """The same, but it is a cache, and the item would fail otherwise."""


class PathCheck:
    """One required path during one attempt. Without `compare`, it counts as shared, as on the user's machine."""

    def __init__(
        self, required: RequiredPath, variables: Mapping[str, str], values: Sequence[str] = ()
    ) -> None:
        self.required = required
        self.standing = PathStanding.SHARED
        self.problem = ""
        self.is_equal = False
        """Whether it is a `REPLICA` of something that the user has."""
        self._variables = variables
        self._values = values
        self._typed = expand(required.spelling, variables)
        self._start = find_original_directory(self._typed)
        """Where a relative path begins, unless that is the working directory."""
        self.path = locate(self._typed, self._start)
        self._watched = ""
        """A pattern for what the command must not change."""
        self._before: tuple[ListedEntry, ...] = ()
        """Its entries before the command."""
        self._folder_ns = 0
        """The change time of the directory, if a replica is a file."""

    def reject(self, problem: str) -> None:
        self.standing = PathStanding.UNMET
        self.problem = f"{self.required.shown_pattern or self.required.shown} {problem}"

    # -- before the command

    def compare(self, verdicts: Verdicts) -> None:
        """Set `standing`."""
        required = self.required
        try:
            if self._is_in_overlay():
                self.standing = PathStanding.ACCEPTED
            elif required.level != PRESENT and self._is_shared(verdicts):
                self.standing = PathStanding.SHARED
            elif required.kind == PathKind.DECLARED:
                self.standing = PathStanding.ACCEPTED
            elif not os.path.exists(self.path):
                self.reject("is missing")
            elif required.level == PRESENT:
                self.standing = PathStanding.ACCEPTED
            else:
                self._compare_own()
        except OSError as error:
            self.reject(f"cannot be read ({error.strerror})")

    def _is_in_overlay(self) -> bool:
        """A script may name the project by its absolute path."""
        project = running.project
        return bool(self.required.script and project and project.contains(self.path))

    def _is_shared(self, verdicts: Verdicts) -> bool:
        question = self._find_directory(), self.required.evidence or self.required.identity
        if question not in verdicts:
            verdicts[question] = _is_shared_directory(*question)
        return verdicts[question]

    def _find_directory(self) -> str:
        """Return the one that the evidence describes."""
        path = self.path
        if self.required.is_directory:
            return path
        with suppress(OSError, ValueError):  # an earlier item may have deleted the file
            mode = os.lstat(path).st_mode
            if stat.S_ISLNK(mode):
                path = os.path.realpath(path)
                mode = os.stat(path).st_mode
            if stat.S_ISDIR(mode):
                return path
        return os.path.dirname(path) or os.curdir

    def _compare_own(self) -> None:
        required = self.required
        substitute = locate(expand(required.substitute, self._variables), self._start)
        if required.script and "*" in substitute:
            substitute = self._find_items_file(substitute)
        if os.path.isfile(substitute):  # it may be the output of an earlier run
            self.standing = PathStanding.REPLICA
            self._watch(glob.escape(substitute))
        elif self._has_match(substitute):
            self.standing = PathStanding.ACCEPTED
        elif required.digest:
            self._compare_replica()
        elif required.kind == PathKind.EMPTY and self._is_vacant():
            self.standing = PathStanding.EMPTY
        else:
            self.reject("is not shared")

    def _find_items_file(self, pattern: str) -> str:
        """Return the file that a script means by `~/results/$1.txt`; the pattern itself if there is none."""
        for value in self._values:
            name = os.path.basename(value)
            for text in (value, name, os.path.splitext(name)[0]):
                if os.path.isfile(path := pattern.replace("*", text)):
                    return path
        return pattern

    def _has_match(self, substitute: str) -> bool:
        """An input may be a pattern, or an index that is named by the common start of its files."""
        if os.path.lexists(substitute):
            return True
        is_destination = self.required.written and self.required.is_followed
        if is_destination or not substitute:
            return False
        return any(map(glob.glob, (f"{glob.escape(substitute)}.*", substitute)))

    def _compare_replica(self) -> None:
        self._watch(self._locate_pattern(self.required.pattern))
        if _digest(self._before, self.required.read_bytes) != self.required.digest:
            self.reject("differs from yours")
            return
        self.standing = PathStanding.REPLICA
        self.is_equal = True
        if os.path.isfile(self.path):
            self._folder_ns = os.stat(os.path.dirname(os.path.abspath(self.path))).st_ctime_ns

    def _is_vacant(self) -> bool:
        """Other slots may be using the directory, which was then empty when the first of them began.

        One may begin or end at any moment, so the mark is read both before and after the entries.
        """
        return (
            is_directory_marked(self.path) or is_empty_directory(self.path) or is_directory_marked(self.path)
        )

    def _locate_pattern(self, pattern: str) -> str:
        return locate(expand(pattern, self._variables, glob.escape), glob.escape(self._start))

    def _watch(self, pattern: str) -> None:
        self._watched = pattern
        self._before = list_entries(pattern)

    def list_named(self) -> list[str]:
        """Return the first of the existing entries that the command names, or that lie below those."""
        if not self.required.pattern:
            return []
        return [entry.path for entry in list_entries(self._locate_pattern(self.required.pattern))]

    def list_overwritten(self) -> list[str]:
        """Return the files that exist here, and that the command's text writes to or deletes."""
        if not self.required.written or self._is_in_overlay():
            return []
        entries = list_entries(self._locate_pattern(self.required.written))
        return [entry.path for entry in entries if os.path.isfile(entry.path)]

    def link(self, held: ExitStack) -> None:
        """Let the command reach the path, for as long as `held` is open."""
        if not self._start or self.standing is PathStanding.UNMET:
            return
        if problem := link_outside(self.required, self._typed, self._start, held):
            self.reject(problem)

    def begin(self, held: ExitStack) -> None:
        """Note the state just before the command. Close `held` when that has ended."""
        if self.standing is PathStanding.EMPTY:
            held.enter_context(mark_directory(self.path))
            self._watch(glob.escape(self.path))
        elif self.standing is PathStanding.UNMET:
            has_workers_files = any(map(self._contains, (os.getcwd(), running.work_path)))
            self._watch("" if has_workers_files else os.path.normpath(self._name_meant()))

    def list_watched(self) -> tuple[ListedEntry, ...]:
        """Return what the command must not change, by paths that outlast the links of a portable copy."""
        if self.standing is PathStanding.UNMET and self._start:  # it has no link, so it cannot reach them
            return ()
        return self._before

    def _name_meant(self) -> str:
        """Return a pattern for what the command means, as it reaches that."""
        if self.required.pattern:
            return expand(self.required.pattern, self._variables, glob.escape)
        return os.path.join(glob.escape(self._typed), self.required.new_entry)

    def _contains(self, path: str) -> bool:
        return fnmatchcase(f"{path}/", f"{os.path.abspath(self._name_meant())}/*")

    # -- after the command

    def covers(self, path: str) -> bool:
        """Return whether an absolute path is the named one, lies in it, or leads to it."""
        return self._contains(path) or is_within(os.path.abspath(self._name_meant()), path)

    def has_changed(self) -> bool:
        """For `REPLICA` and `UNMET`."""
        return list_entries(self._watched) != self._before or self._has_new_sibling()

    def _has_new_sibling(self) -> bool:
        """Programs put an output beside their input, such as `a.bam.bai` beside `a.bam`."""
        path = os.path.abspath(self.path)
        if not self._folder_ns or os.stat(os.path.dirname(path)).st_ctime_ns == self._folder_ns:
            return False
        siblings = list_entries(glob.escape(os.path.splitext(path)[0]) + "*")
        return any(entry.path != path and entry.changed_ns > self._folder_ns for entry in siblings)

    def list_left(self) -> list[str]:
        """Return the new and changed entries."""
        return sorted(entry.path for entry in set(list_entries(self._watched)) - set(self._before))

    def has_leftovers(self) -> bool:
        """For `EMPTY`. A new entry may belong to the command in another slot, so wait until it goes or those end."""
        if not os.path.isdir(self.path):
            return True
        new = self.list_left()
        while any(map(os.path.lexists, new)):
            if not is_directory_marked(self.path):
                return any(map(os.path.lexists, new))
            time.sleep(POLL_S)
        return False
