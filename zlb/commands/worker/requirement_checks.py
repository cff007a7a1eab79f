"""Checks the outside paths of an item in its worker, and lets `../raw` lead out of a portable copy."""

from __future__ import annotations

import glob
import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from fnmatch import fnmatchcase
from functools import lru_cache, partial

from zlb.calls.exchange.command_errors import CommandNotFound, decline
from zlb.calls.exchange.host_variables import is_at_home
from zlb.commands.path_evidence import ListedEntry, digest_entries, is_identical, list_entries
from zlb.commands.requirements import BEFORE_REMEDY, PRESENT, SHARED, ItemNeeds, RequiredPath, expand
from zlb.commands.worker.missed_paths import list_missed
from zlb.workspace.directory.running_call import running
from zlb.workspace.file_patterns import PARENTS_MAX
from zlb.workspace.notices import DISCARDED_TOPIC, notices
from zlb.workspace.project_paths import is_within

_digest = lru_cache(64)(digest_entries)
"""The entries include the change times."""
_UNREACHABLE = "cannot be reached from the project's copy"


class PathAttempt:
    """What `provide_paths` and its caller tell each other about one attempt."""

    def __init__(self, may_append: bool) -> None:
        self.may_append = may_append
        """Whether it may append to a file of the submitter's."""
        self.stderr = b""
        """The caller sets it when the command has ended."""


@contextmanager
def provide_paths(required: ItemNeeds, variables: Mapping[str, str]) -> Iterator[PathAttempt]:
    """Surround the item's command. Raise `CommandNotFound`, also afterwards if it has used what is not the user's."""
    with ExitStack() as links:
        checks = [_PathCheck(path, variables, required.advice) for path in required.paths]
        if not is_at_home():
            for check in checks:
                check.run(check.compare)
        for check in checks:
            check.run(partial(check.link, links))
        unmet = {check: check.list_written() for check in checks if check.problem}
        running.call.may_lose_output |= bool(unmet)
        attempt = PathAttempt(required.appends and any(check.is_shared_output for check in checks))
        yield attempt
        missed = list_missed(attempt.stderr) if unmet else []
        for check, before in unmet.items():
            if any(map(check.covers, missed)) or check.list_written() != before:
                raise decline(check.problem)
    for check in checks:
        check.conclude()


def add_path_advice(error: str, required: ItemNeeds, variables: Mapping[str, str]) -> str:
    """Extend the remedy for a missing program by that for the item's paths, if this machine lacks those too."""
    adding = f"{BEFORE_REMEDY}add"
    if f"command not found{adding} --include" not in error or not required.advice.startswith(adding):
        return error
    try:
        for path in required.paths:
            _PathCheck(path, variables, "").compare()
    except CommandNotFound:
        return error + required.advice.removeprefix(adding)
    return error


class _PathCheck:
    """One required path on this machine. The methods raise `CommandNotFound`."""

    def __init__(self, required: RequiredPath, variables: Mapping[str, str], advice: str) -> None:
        self._required = required
        self._advice = advice
        self._typed = expand(required.spelling, variables)
        self._start = _find_original_directory(self._typed)
        """Where a relative path begins, unless that is the working directory."""
        self._path = self._locate(self._typed, self._start)
        self._pattern = self._locate(
            expand(required.pattern, variables, glob.escape), glob.escape(self._start)
        )
        self._substitute = self._locate(expand(required.substitute, variables), self._start)
        self._replica: tuple[ListedEntry, ...] = ()
        self._folder_ns = 0
        """The change time of the directory, if the replica is a file."""
        self._named = expand(required.pattern, variables, glob.escape) or os.path.join(
            glob.escape(self._typed), required.new_entry
        )
        """A pattern for what the command means, as it reaches that."""
        self.problem = ""
        """Why this machine does not qualify, for a path that only a script names."""

    @property
    def is_shared_output(self) -> bool:
        return self._required.level == SHARED and not self.problem

    def run(self, step: Callable[[], None]) -> None:
        """For a path that only a script names, the first failing step only sets `problem`."""
        if self.problem:
            return
        try:
            step()
        except CommandNotFound as error:
            if not self._required.script:
                raise
            self.problem = str(error)

    def covers(self, path: str) -> bool:
        """Return whether an absolute path is the named one, lies in it, or leads to it."""
        return self._contains(path) or is_within(os.path.abspath(self._named), path)

    def _contains(self, path: str) -> bool:
        return fnmatchcase(f"{path}/", f"{os.path.abspath(self._named)}/*")

    def list_written(self) -> tuple[ListedEntry, ...]:
        """Return what differs after a write. A directory with the worker's own files changes anyway."""
        if any(map(self._contains, (os.getcwd(), running.work_path))):
            return ()
        return list_entries(os.path.normpath(self._named))

    def conclude(self) -> None:
        if self.problem:
            text = f"{self._required.script} names an outside path: {self.problem}"
            notices.add(text, f"{DISCARDED_TOPIC}: script")
        elif self._replica and (list_entries(self._pattern) != self._replica or self._has_new_sibling()):
            raise self._refuse("is not shared, and the command has changed that machine's own")

    @staticmethod
    def _locate(path: str, start: str) -> str:
        """This machine need not have the project's own directory, so the `..` are resolved as text."""
        if not (start and path):
            return path
        return os.path.normpath(os.path.join(start, path)) + "/" * path.endswith("/")

    def _refuse(self, problem: str) -> CommandNotFound:
        shown = self._required.shown_pattern or self._required.shown
        return decline(f"{shown} {problem}{self._advice}")

    def compare(self) -> None:
        required = self._required
        project = running.project
        if required.script and project and project.contains(self._path):  # in an overlay
            return
        if not os.path.exists(self._path):
            raise self._refuse("is missing")
        try:
            if required.level == PRESENT or self._is_shared():
                return
            if self._has_substitute():
                if os.path.isfile(self._substitute):  # it may be the output of an earlier run
                    self._pattern = glob.escape(self._substitute)
                    self._replica = list_entries(self._pattern)
                return
            if not required.digest:
                raise self._refuse("is not shared")
            self._replica = list_entries(self._pattern)
            if os.path.isfile(self._path):
                self._folder_ns = os.stat(os.path.dirname(os.path.abspath(self._path))).st_ctime_ns
            if _digest(self._replica, required.read_bytes) != required.digest:
                raise self._refuse("differs from yours")
        except OSError as error:
            raise self._refuse(f"cannot be read ({error.strerror})") from None

    def _is_shared(self) -> bool:
        real = os.path.realpath(self._path)
        return is_identical(real if os.path.isdir(real) else os.path.dirname(real), self._required.identity)

    def _has_substitute(self) -> bool:
        if not self._substitute:
            return False
        patterns = glob.escape(self._substitute), f"{glob.escape(self._substitute)}.*", self._substitute
        return any(map(glob.glob, patterns))

    def _has_new_sibling(self) -> bool:
        """Programs put an output beside their input, such as `a.bam.bai` beside `a.bam`."""
        path = os.path.abspath(self._path)
        if not self._folder_ns or os.stat(os.path.dirname(path)).st_ctime_ns == self._folder_ns:
            return False
        siblings = list_entries(glob.escape(os.path.splitext(path)[0]) + "*")
        return any(entry.path != path and entry.changed_ns > self._folder_ns for entry in siblings)

    def link(self, links: ExitStack) -> None:
        """Put links among the private parents of a portable copy, for as long as `links` is open."""
        project = running.project
        if not (self._start and project):
            return
        required = self._required
        climbed = os.path.relpath(self._typed, project.copy).split(os.sep).count(os.pardir)
        if climbed > min(PARENTS_MAX, project.root.count("/")):
            raise self._refuse(_UNREACHABLE)
        target = os.path.normpath(os.path.join(self._typed, required.output))
        folder = target
        name = ""
        while not _is_private_directory(folder):
            folder, name = os.path.split(folder)
        is_link_itself = os.path.join(folder, name) == target and not self._typed.endswith("/")
        if required.pattern and (not name or (is_link_itself and not required.is_followed)):
            raise self._refuse(_UNREACHABLE)
        if not name:  # what the command creates there is reported as a change outside the project
            return
        original = self._locate(folder, self._start)
        try:
            # Programs look for an index beside a file, and a pattern has further matches.
            for entry in {name, *os.listdir(original)} - set(os.listdir(folder)):
                link = os.path.abspath(os.path.join(folder, entry))
                os.symlink(os.path.join(original, entry), link)
                links.callback(_remove_link, link)
        except OSError as error:
            raise self._refuse(f"{_UNREACHABLE} ({error.strerror})") from None


def _find_original_directory(path: str) -> str:
    """Return the submitter's working directory if a path leaves a portable copy by `..`; otherwise nothing."""
    project = running.project
    if project is None or os.path.isabs(path) or project.copy == os.path.realpath(project.root):
        return ""
    if os.path.relpath(path, project.copy).split(os.sep)[0] != os.pardir:
        return ""
    return os.path.normpath(os.path.join(project.root, os.path.relpath(os.curdir, project.copy)))


def _is_private_directory(path: str) -> bool:
    return os.path.isdir(path) and os.path.realpath(path) == os.path.abspath(path)


def _remove_link(path: str) -> None:
    with suppress(OSError):  # the command has replaced or removed it
        os.readlink(path)
        os.unlink(path)
