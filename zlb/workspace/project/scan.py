"""Lists what a project has now, and what is left out of it. Only the ignore files are read."""

import os
import stat
import sys
from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from enum import StrEnum
from typing import TYPE_CHECKING

from zlb.core import humanize, limits
from zlb.drivers.system.directories import cache_directory, default_state_dir
from zlb.drivers.system.fresh_status import fresh_stat
from zlb.store import place, scratch
from zlb.workspace.inputs.checkpoint_files import has_checkpoint_header, is_checkpoint
from zlb.workspace.parts import name_from
from zlb.workspace.places import ENVIRONMENT_MARKS, IGNORE_FILE, VERSION_CONTROL
from zlb.workspace.project.definition import Project, ProjectError, find_parts, list_included
from zlb.workspace.project.spellings import trace_links

if TYPE_CHECKING:
    from zlb.workspace.project.ignore_files import IgnoreFile

PYTHON_CACHES = frozenset(("__pycache__", ".mypy_cache", ".pytest_cache", ".ruff_cache"))
LARGEST_NAMED = 3
_OWN_PREFIXES = ".zlb-", scratch.PREFIX, place.PREFIX


class Omission(StrEnum):
    """Why an entry is left out, in the words of `--dry-run`. What a user would least expect comes first."""

    UNREADABLE = "not readable"
    SPECIAL = "a socket, pipe or device"
    HOME = "your home directory"
    IGNORED = "ignored"
    ENVIRONMENT = "a virtual environment"
    VERSION_CONTROL = "version control"
    OUTPUT = "this program's output"
    CACHE = "a cache of Python"
    OWN = "zlb's own"


UNSEEN = Omission.CACHE, Omission.OWN
"""These come and go as programs run, so not even an empty directory stands for them."""


class ProjectScan:
    """One pass over a project, in which entries may vanish. Raises `ZlbError`.

    `own_paths` are further files and directories of zlb's. `watch` is given each directory's path, and the prefix of
    the names in it, before that is listed.
    """

    def __init__(
        self, project: Project, own_paths: Iterable[str] = (), watch: Callable[[str, str], None] | None = None
    ) -> None:
        self.root = project.root
        self.parts = find_parts(project)
        self._included = {name_from(self.root, path) for path in list_included(project).values()} - {""}
        """The scan starts anew at each of these, so no rule from above leaves one out."""
        self.files: dict[str, os.stat_result] = {}
        self.directories: dict[str, os.stat_result] = {}
        """With those whose contents are left out."""
        self.links: dict[str, str] = {}
        self.omitted: dict[str, Omission] = {}
        """All four are by the name from the root, with slashes."""
        self._ignore = project.ignore
        self._watch = watch
        self._user = -1
        if sys.platform != "win32":
            self._user = os.geteuid()
        self._by_identity = _identify_omitted(own_paths)
        self._unlisted: deque[tuple[str, Sequence[IgnoreFile]]] = deque([("", ())])
        """Breadth first, so that a scan which stops at the limit has seen a part of each large directory."""
        for name in sorted(self._included):
            self._add_included(name)
        while self._unlisted:
            self._list(*self._unlisted.popleft())
        self.size = sum(status.st_size for status in self.files.values())
        if self.size > limits.PROJECT_BYTES_MAX:
            raise self._explain_size()

    def add_ways(self, paths: Iterable[str]) -> None:
        """Add the links through which these absolute paths, and the project's own links, lead into a part."""
        seen: set[str] = set()
        own = filter(self.parts.contains, map(self.parts.locate, self.links))
        for path in (*paths, *own):
            with suppress(FileNotFoundError):  # it has vanished
                for link in trace_links(path, seen):
                    name = name_from(self.root, link)
                    self.links[name] = os.readlink(link)
                    self.omitted.pop(name, None)

    def is_omitted(self, name: str) -> bool:
        """Return whether a change to this entry, which may be new, certainly leaves the project as it is."""
        if not self.parts.has(name):  # it lies beside an included file
            return True
        folder, _, last = name.rpartition("/")
        if name in self.omitted and name not in self.directories and last != IGNORE_FILE:
            return self.omitted[name] in (Omission.IGNORED, Omission.OUTPUT, *UNSEEN)
        return _judge_name(os.path.join(self.root, folder), last) in UNSEEN

    def lies_in_omitted(self, name: str) -> bool:
        """Return whether the scan has left out this entry, or a directory above it."""
        return bool(self.find_omitted(name))

    def find_omitted(self, name: str) -> str:
        """Return the left-out entry that is this one, or has it; nothing if there is none."""
        while name and name not in self.omitted:
            if name in self._included:
                return ""
            name = name.rpartition("/")[0]
        return name

    def _add_included(self, name: str) -> None:
        folder, child = os.path.split(self.parts.locate(name))
        if self._watch and os.access(folder, os.R_OK):
            self._watch(folder, name.removesuffix(child))
        with suppress(FileNotFoundError, NotADirectoryError):  # it was deleted after the program began
            self._add(os.path.join(folder, ""), child, name, ())

    def _list(self, directory: str, rules: Sequence[IgnoreFile]) -> None:
        prefix = directory and f"{directory}/"
        folder = os.path.join(self.parts.locate(directory), "")
        if self._watch and os.access(folder, os.R_OK):
            self._watch(folder, prefix)
        children = self._read_directory(directory, folder)
        if directory and directory not in self._included and not ENVIRONMENT_MARKS.isdisjoint(children):
            self.omitted[directory] = Omission.ENVIRONMENT
            return
        if IGNORE_FILE in children:
            from zlb.workspace.project.ignore_files import IgnoreFile

            rules = IgnoreFile(folder + IGNORE_FILE, prefix), *rules
        for child in children:
            if prefix + child in self._included:
                continue
            try:
                self._add(folder, child, prefix + child, rules)
            except FileNotFoundError, NotADirectoryError:  # it has vanished
                continue
            except PermissionError:
                self.omitted[prefix + child] = Omission.UNREADABLE
            if max(len(self.files) + len(self.links), len(self.directories)) > limits.PROJECT_FILES_MAX:
                raise self._explain_count()

    def _read_directory(self, directory: str, folder: str) -> list[str]:
        try:
            return os.listdir(folder)
        except OSError as error:
            if not directory:
                raise ProjectError(f"the project {self.root} cannot be read: {error.strerror}") from None
            if isinstance(error, FileNotFoundError | NotADirectoryError):
                del self.directories[directory]
            else:
                self.omitted[directory] = Omission.UNREADABLE
            return []

    def _add(self, folder: str, child: str, name: str, rules: Sequence[IgnoreFile]) -> None:
        path = folder + child
        status = fresh_stat(path, follow_symlinks=False, is_listed=name not in self._included)
        is_directory = stat.S_ISDIR(status.st_mode)
        omission = self._by_identity.get((status.st_dev, status.st_ino))
        if name not in self._included:
            omission = _judge_name(folder, child) or omission
            if not omission and self._is_ignored(name, is_directory, rules):
                omission = Omission.IGNORED
            if not omission and has_checkpoint_header(path, status):
                omission = Omission.OWN
        if is_directory and omission not in UNSEEN:
            self.directories[name] = status
        if omission:
            self.omitted[name] = omission
        elif is_directory:
            self._unlisted.append((name, rules))
        elif stat.S_ISLNK(status.st_mode):
            self.links[name] = os.readlink(path)
        elif not stat.S_ISREG(status.st_mode):
            self.omitted[name] = Omission.SPECIAL
        elif (status.st_uid == self._user and status.st_mode & stat.S_IRUSR) or os.access(path, os.R_OK):
            self.files[name] = status
        else:
            self.omitted[name] = Omission.UNREADABLE

    def _is_ignored(self, name: str, is_directory: bool, rules: Sequence[IgnoreFile]) -> bool:
        """`rules` begins with the nearest file, which overrides the others."""
        if self._ignore and self._ignore(name + "/" * is_directory):
            return True
        for file in rules:
            if (verdict := file.judge(name, is_directory)) is not None:
                return verdict
        return False

    def _explain_size(self) -> ProjectError:
        sizes: Counter[str] = Counter()
        for name, status in self.files.items():
            sizes[self._cut_to_top(name)] += status.st_size
        largest = [f"{name} ({humanize.size(size)})" for name, size in sizes.most_common(LARGEST_NAMED)]
        return self._refuse(
            f"{humanize.size(self.size)}, more than {humanize.size(limits.PROJECT_BYTES_MAX)}", largest
        )

    def _explain_count(self) -> ProjectError:
        names = *self.files, *self.links, *self.directories
        counts = Counter(self._cut_to_top(name) if "/" in name else "./" for name in names)
        largest = [f"{name} (at least {count:,})" for name, count in counts.most_common(LARGEST_NAMED)]
        return self._refuse(f"more than {limits.PROJECT_FILES_MAX:,} files", largest)

    def _refuse(self, excess: str, largest: Sequence[str]) -> ProjectError:
        cause = f"the project {self.root} has {excess}. Largest: {', '.join(largest)}"
        remedy = f"List such data in {IGNORE_FILE}, and give each item its part with --send or zlb.File"
        return ProjectError(humanize.text(f"{cause}. {remedy}"))

    def _cut_to_top(self, name: str) -> str:
        """Return the entry of its part that a name lies in."""
        _, rest = self.parts.split(name) or ("", name)
        return name.removesuffix(rest.partition("/")[2])


def _judge_name(folder: str, child: str) -> Omission | None:
    if child in VERSION_CONTROL:
        return Omission.VERSION_CONTROL
    if child in PYTHON_CACHES:
        return Omission.CACHE
    if child.startswith(_OWN_PREFIXES) or is_checkpoint(folder, child):
        return Omission.OWN
    return None


def _identify_omitted(own_paths: Iterable[str]) -> dict[tuple[int, int], Omission]:
    """Return the entries that are known by their device and inode. The state directory has this machine's keys."""
    places: dict[int | str, Omission] = {1: Omission.OUTPUT, 2: Omission.OUTPUT}
    places[os.path.expanduser("~")] = Omission.HOME
    for path in (str(default_state_dir()), str(cache_directory()), *own_paths):
        places[path] = Omission.OWN
    found = {}
    for path_or_descriptor, omission in places.items():
        with suppress(OSError):  # it need not exist
            status = os.stat(path_or_descriptor)
            if status.st_ino:  # some file systems of Windows have none
                found[status.st_dev, status.st_ino] = omission
    return found
