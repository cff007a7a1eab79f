"""Classifies the paths that items use, and words the options that change a path's class.

`PathKind` has the rows of the table in docs/reference/inputs.md#paths-outside-a-project. One row is missing, because
its answer differs between machines: a worker asks `sharing.py` first, and needs the last three kinds only for an
unshared path.
"""

import os
import shlex
import stat
from collections.abc import Iterable, Sequence
from enum import StrEnum
from functools import lru_cache
from typing import NamedTuple

from zlb.workspace import PEER_PATH_VARIABLE
from zlb.workspace.model_cache import (
    find_hub_beside_token,
    find_model_folder,
    is_login_token,
    list_shared_blobs,
)
from zlb.workspace.parts import ProjectParts
from zlb.workspace.places import ENVIRONMENT_MARKS
from zlb.workspace.project_paths import is_within
from zlb.workspace.sharing import TOKEN_PREFIX

SYSTEM_DIRECTORIES = (
    *("/bin", "/boot", "/dev", "/etc", "/lib", "/lib32", "/lib64", "/proc", "/sbin", "/sys", "/usr"),
    *("/nix", "/run/lock", "/run/systemd", "/run/user", "/snap", "/var/cache", "/var/run"),
    *("/Library", "/System", "/opt/homebrew", "/private/etc"),
)
"""Each machine is expected to have its own."""
SIBLINGS_MAX = 2
"""After this many directories with one parent, the remedy names that parent."""
_SYSTEM_PREFIXES = tuple(f"{directory}/" for directory in SYSTEM_DIRECTORIES)
_CACHED_MAX = 1024


class PathKind(StrEnum):
    """What a path is to an item. The first that applies counts. The values travel."""

    INCLUDED = "included"
    """It belongs to the project."""
    DECLARED = "declared"
    """Each machine has its own, by `--peer-path`."""
    EXEMPT = "exempt"
    """Each machine has its own: see `is_users_path`."""
    HIDDEN = "hidden"
    """A hidden entry of the home that only a script reads. The peer's will do, if the item leaves it unchanged."""
    EMPTY = "empty"
    """An empty directory. The peer's will do, if it is empty before and after the item."""
    DATA = "data"
    """A machine needs the user's own, or an equal replica."""


class PathClassifier:
    """The kinds of one run's paths, on the user's machine. It reads each directory's links and marks only once."""

    def __init__(self, parts: ProjectParts | None, peer_paths: Sequence[str]) -> None:
        self._parts = parts
        self._peer_paths = [*peer_paths, *map(os.path.realpath, peer_paths)]
        home = os.path.abspath(os.path.expanduser("~"))
        self._hidden_prefix = os.path.join(home, ".")
        caches = [os.path.join(home, ".cache"), os.path.join(home, "Library", "Caches")]
        if chosen := os.environ.get("XDG_CACHE_HOME"):
            caches.append(os.path.abspath(chosen))
        self._cache_prefixes = tuple(cache + os.sep for cache in caches)
        self._resolve_folder = lru_cache(_CACHED_MAX)(os.path.realpath)
        self._is_users = lru_cache(_CACHED_MAX)(is_users_path)
        self.resolve = lru_cache(_CACHED_MAX)(self._resolve)
        self.locate = lru_cache(_CACHED_MAX)(self._locate)
        self.stat_file = lru_cache(_CACHED_MAX)(_stat_plain_file)
        """One system call answers all questions about an input file. Clear this cache for each item."""

    def __reduce__(self) -> tuple[object, ...]:
        """Leave out the caches."""
        return PathClassifier, (self._parts, self._peer_paths)

    def classify(self, path: str, new_entry: str, is_read_by_script: bool) -> PathKind:
        """With a `new_entry`, the item means that name in `path`, which does not exist yet."""
        kind = self.locate(path)
        if kind is not PathKind.DATA:
            return kind
        if is_read_by_script and os.path.abspath(os.path.join(path, new_entry)).startswith(
            self._hidden_prefix
        ):
            return PathKind.HIDDEN
        if not (new_entry or self.stat_file(path)) and is_empty_directory(path):
            return PathKind.EMPTY
        return PathKind.DATA

    def _locate(self, path: str) -> PathKind:
        """Like `classify`, by the path's place alone: `DATA` stands for the last three kinds."""
        real = self.resolve(path)
        if self._parts and self._parts.name_of(real) is not None:
            return PathKind.INCLUDED
        if self.find_peer_path(path):
            return PathKind.DECLARED
        is_plain_file = real == path and (self.stat_file(path) or not os.path.isdir(path))
        if is_plain_file and self._is_users(os.path.dirname(path)):
            return PathKind.DATA
        if self._is_users(path):
            return PathKind.DATA
        return PathKind.EXEMPT

    def _resolve(self, path: str) -> str:
        """Like `os.path.realpath`."""
        folder, name = os.path.split(path)
        is_link = not self.stat_file(path) and os.path.islink(path)
        if is_link or name in ("", os.curdir, os.pardir):
            return os.path.realpath(path)
        return os.path.join(self._resolve_folder(folder), name)

    def find_peer_path(self, path: str) -> str:
        """Return the value of `--peer-path` that covers a path; nothing if none does."""
        for declared in self._peer_paths:
            if lies_in(os.path.abspath(path), declared) or lies_in(self.resolve(path), declared):
                return declared
        return ""

    def is_in_cache(self, path: str) -> bool:
        """Return whether a path lies in the user's cache directory."""
        return (os.path.abspath(path) + os.sep).startswith(self._cache_prefixes)


def _stat_plain_file(path: str) -> os.stat_result | None:
    """Return None unless it is a regular file, and no link."""
    try:
        status = os.lstat(path)
    except OSError, ValueError:
        return None
    return status if stat.S_ISREG(status.st_mode) else None


def lies_in(path: str, declared: str) -> bool:
    """Like `is_within`, but also for the root directory."""
    return is_within(path, declared.rstrip(os.sep))


def read_peer_paths(given: Iterable[str | os.PathLike[str]] | str | os.PathLike[str]) -> tuple[str, ...]:
    """Return these paths and those in `$ZLB_PEER_PATH` as absolute ones. Raise `TypeError` or `ValueError`."""
    if isinstance(given, str | os.PathLike):
        given = [given]
    try:
        texts = list(map(os.fsdecode, given))
    except TypeError:
        raise TypeError(f"peer_path must be a path or a list of paths, not {given!r:.40}") from None
    texts += filter(None, os.environ.get(PEER_PATH_VARIABLE, "").split(os.pathsep))
    for text in texts:
        if not text or "\0" in text:
            raise ValueError(f"a peer path must name a file or directory, not {text!r}")
    return tuple(dict.fromkeys(os.path.abspath(os.path.expanduser(text)) for text in texts))


def spell_peer_paths(paths: Sequence[str]) -> tuple[str, ...]:
    """Return `ManifestRules.peer_paths`. A path in the user's home also stands for that in a worker's."""
    home = os.path.abspath(os.path.expanduser("~"))
    in_home = ["~" + path.removeprefix(home) for path in paths if is_within(path, home)]
    return tuple(dict.fromkeys([*paths, *map(os.path.realpath, paths), *in_home]))


def is_peer_path(path: str, spellings: Sequence[str]) -> bool:
    """In a worker: return whether a path leads to one of `ManifestRules.peer_paths`."""
    declared = (os.path.realpath(os.path.expanduser(spelling)) for spelling in spellings)
    return any(lies_in(os.path.realpath(path), folder) for folder in declared)


def is_empty_directory(path: str) -> bool:
    try:
        with os.scandir(path) as entries:
            return all(entry.name.startswith(TOKEN_PREFIX) for entry in entries)
    except OSError:
        return False


def is_system_path(absolute: str) -> bool:
    """Return whether a normalized path lies in a system directory. This does not read the disk."""
    return f"{absolute}/".startswith(_SYSTEM_PREFIXES)


def is_temporary(path: str) -> bool:
    """Return whether a path is a temporary directory, or lies in one."""
    real = os.path.realpath(path)
    return any(is_within(real, directory) for directory in _list_temporary())


def is_scratch(path: str, root: str) -> bool:
    """Like `is_temporary`. But a user whose home or project lies in such a directory keeps results there too."""
    if not is_temporary(path):
        return False
    if not is_users_path(os.path.dirname(path)):
        return True
    own = os.path.dirname(root), os.path.expanduser("~")
    return not any(is_users_path(folder) and is_within(path, folder) for folder in own)


def is_users_path(path: str) -> bool:
    """Return whether a path may hold the user's data.

    `/` and `/tmp` themselves do not, nor does anything of the system or of a Python environment.
    """
    absolute = os.path.abspath(path)
    real = os.path.realpath(path)
    if is_system_path(absolute) or is_system_path(real):
        return False
    if real == os.path.dirname(real) or real in _list_temporary():
        return False
    return not is_in_environment(absolute)


def names_a_host(path: str) -> bool:
    """Test a path from a peer with this first: on Windows, even a `stat` would connect to that host."""
    return path.startswith((r"\\", "//"))


def lies_in_hidden_directory(directory: str, working_directory: str) -> bool:
    """Libraries keep their caches there. The parents of the working directory do not count. Both are absolute."""
    names = set(directory.split(os.sep)) - set(working_directory.split(os.sep))
    return any(name.startswith(".") for name in names)


def choose_include(path: str, root: str = os.curdir) -> str:
    """Return what to include so that items reach `path`, spelt like it. Return "" if nothing can be included.

    That is the nearest existing directory, so one option serves all files in it. If that directory holds much else, as
    the home does, it is the entry of it that leads to `path`, which may have to be created. A cached model
    is included whole, because its snapshots hold only links.
    """
    entry = ""
    directory = os.path.normpath(path)
    while not os.path.isdir(directory) and directory != entry:
        entry = directory
        directory = os.path.dirname(directory) or os.curdir
    if model := find_model_folder(directory):
        return model
    if _is_broad(directory):
        return entry
    holds_more = _holds_project(directory, root) or find_hub_beside_token(directory)
    if holds_more and entry and "*" not in entry and not is_login_token(entry):
        return entry
    return directory


def widen_include(include: str, earlier: Iterable[str], root: str = os.curdir) -> str:
    """Return the parent of a result of `choose_include` if several siblings were advised `earlier`; else itself."""
    parent = os.path.dirname(include)
    siblings = {other for other in earlier if os.path.dirname(other) == parent} - {include}
    if not parent or find_model_folder(include) or find_hub_beside_token(parent):
        return include
    if len(siblings) < SIBLINGS_MAX:
        return include
    if os.path.isdir(include) and _holds_project(parent, root):
        return include
    return choose_include(parent, root) or include


class IncludeAdvice(NamedTuple):
    """How to make an outside path a part of the project."""

    text: str
    options: str | None = None
    """The options of `zlb run`, if adding them is all that it takes."""


def advise_including(
    path: str,
    for_commands: bool,
    has_project: bool = True,
    earlier: Sequence[str] = (),
    root: str = os.curdir,
) -> str:
    """Return the end of a message about an outside path that is in no part of the project: the option to add."""
    return make_include_advice(path, for_commands, has_project, earlier, root).text


def make_include_advice(
    path: str,
    for_commands: bool,
    has_project: bool = True,
    earlier: Sequence[str] = (),
    root: str = os.curdir,
) -> IncludeAdvice:
    """Return the advice for an outside path that is in no part of the project.

    Python's option takes one list, so it repeats the `earlier` paths: those in force, and those already advised.
    """
    include = choose_include(path, root)
    if not include:
        return IncludeAdvice("use a directory inside the project instead")
    if hub := find_hub_beside_token(include):
        return IncludeAdvice(
            f"include only your model's folder in {hub}, so that your login token is not sent"
        )
    added = [include, *list_shared_blobs(include)]
    options = None
    if for_commands:
        options = " ".join(f"--include {shlex.quote(one)}" for one in added)
        if not has_project:
            options = f"--project {options}"
        advice = f"add {options}"
    else:
        kept = [other for other in earlier if not is_within(other, include)]
        blobs = [blob for other in kept for blob in list_shared_blobs(other)]
        includes = list(dict.fromkeys([*kept, *blobs, *added]))
        inherited = filter(None, os.environ.get("ZLB_INCLUDE", "").split(os.pathsep))
        paths = os.pathsep.join(dict.fromkeys([*inherited, *includes]))
        first = "" if os.path.realpath(root) == os.path.realpath(os.curdir) else f"{root!r}, "
        advice = f"pass project=zlb.Project({first}include={includes!r})"
        if has_project:
            advice += f", or set ZLB_INCLUDE={shlex.quote(paths)}"
    if not os.path.exists(include):
        return IncludeAdvice(f"create {include}, and {advice}")
    return IncludeAdvice(advice, options)


def advise_declaring(paths: Iterable[str], for_commands: bool) -> str:
    """Return the option which says that each machine has its own of these paths."""
    if for_commands:
        return "pass " + " ".join(f"--peer-path {shlex.quote(path)}" for path in paths)
    return f"pass peer_path={list(paths)!r} to zlb.Project"


def advise_on_own_path(root: str, has_includes: bool) -> str:
    """For an untranslated path of the project. Any include makes a portable copy translate those in modules."""
    advice = "this path does not lead to the project's copy there, so use a relative path"
    if has_includes:
        return advice
    return f"{advice}. If it comes from a module, it is enough to set ZLB_INCLUDE={shlex.quote(root)}"


def _list_temporary() -> set[str]:
    return _resolve_all("/tmp", "/var/tmp", *map(os.environ.get, ("TMPDIR", "TEMP", "TMP")))


@lru_cache(1)
def _resolve_all(*paths: str | None) -> set[str]:
    return {os.path.realpath(path) for path in paths if path}


def _holds_project(directory: str, root: str) -> bool:
    return is_within(os.path.realpath(root), os.path.realpath(directory))


def _is_broad(directory: str) -> bool:
    real = os.path.realpath(directory)
    home = os.path.realpath(os.path.expanduser("~"))
    return real == os.path.dirname(real) or is_within(home, real) or real in _list_temporary()


def is_in_environment(path: str) -> bool:
    if any(os.path.exists(os.path.join(path, mark)) for mark in ENVIRONMENT_MARKS):
        return True
    parent = os.path.dirname(path)
    return parent != path and is_in_environment(parent)
