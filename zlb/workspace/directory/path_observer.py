"""In a worker: observes which paths outside the project Python calls use. See `path_facts.py`.

Audit events announce what a call is about to open, list, create or pass to a program, and the observer then looks at
that path itself. `os.stat`, on which `exists` and `glob` rest, has no event, so it is wrapped. The hooks run in any
thread of the call. For a path in the copy, the system or the Python environment, they only compare prefixes.

Compiled code raises no events. So the paths that a call mentions or probes are looked at before and after it.
"""

import errno
import os
import stat
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import lru_cache, update_wrapper
from importlib.machinery import EXTENSION_SUFFIXES
from itertools import islice
from types import FrameType, ModuleType
from typing import Any, Literal

from zlb.core.limits import OUTSIDE_PATHS_MAX, OUTSIDE_READS_MAX
from zlb.drivers.system.directories import list_own_directories
from zlb.workspace.directory.call_files import Writing
from zlb.workspace.directory.mentions import (
    list_paths_in_error,
    list_programs,
    list_texts,
    list_words,
    may_lead_outside,
)
from zlb.workspace.directory.project_copy import ProjectCopy
from zlb.workspace.directory.running_call import running
from zlb.workspace.model_cache import find_model_folder
from zlb.workspace.moved_in.watch import Naming
from zlb.workspace.outside_paths import SYSTEM_DIRECTORIES, advise_on_own_path, is_peer_path, is_temporary
from zlb.workspace.path_facts import Access, PathFact, summarize_contents
from zlb.workspace.project_paths import is_within

Use = Literal["probe", "find", "read", "update", "replace", "pass", "expand"]
"""A probe depends only on whether the path exists. Only `replace` does not depend on what was there.

`find` is a probe that has found a file. `pass` gives the path to a program, which may update it. `expand` is all
that polars does in Python before it reads or writes a partitioned table.
"""

_PATH_EVENTS: dict[str, tuple[Use | None, ...]] = {
    "os.chdir": ("probe",),
    "os.link": ("probe", "replace"),
    "os.listdir": ("read",),
    "os.remove": ("probe",),
    "os.rename": ("probe", "replace"),
    "os.rmdir": ("probe",),
    "os.scandir": ("read",),
    "os.symlink": (None, "replace"),
    "os.truncate": ("update",),
    "sqlite3.connect": ("update",),
}
"""How each audit event uses its first arguments."""
_TEMPORARY_EVENTS = "tempfile.mkstemp", "tempfile.mkdtemp"
_EVENTS = frozenset(
    (*_PATH_EVENTS, *_TEMPORARY_EVENTS, "open", "os.mkdir", "os.system", "shutil.rmtree", "subprocess.Popen")
)
_SEARCHING_MODULES = "importlib", "_frozen_importlib", "zipimport", "linecache", "inspect", "pkgutil"
_SEARCHING_FUNCTIONS = frozenset(("realpath", "resolve", "which"))
"""These parts of the standard library try paths that need not exist."""
_QUESTIONS = frozenset(("exists", "getsize", "is_file", "isfile"))
_OWN_MODULES = (
    "zlb.workspace.",
    "zlb.store.",
    "zlb.drivers.",
    "zlb.calls.program.",
    "zlb.calls.worker.",
    "zlb.workflows.",
)
_CALLING_FUNCTION = "_call_each"
"""What this function of the worker calls is the user's, as in `map(os.listdir, paths)`."""
_OWN_PACKAGES = frozenset(("zlb", "msgspec", *sys.stdlib_module_names))

_stat = os.stat
_lstat = os.lstat
_access = os.access


class PathObserver:
    """The outside paths that the running batch has used. A process has at most one, because its hooks stay."""

    def __init__(self, project: ProjectCopy, scratch: str, is_same_machine: bool) -> None:
        self._project = project
        self._scratch = scratch + os.sep
        self._is_same_machine = is_same_machine
        own = project.files.path, sys.prefix, sys.base_prefix, *running.kept_paths
        self._ignored = tuple(path + os.sep for path in (*own, *SYSTEM_DIRECTORIES))
        self._is_in_copy = lru_cache(project.paths.contains)
        self._temporary: set[str] = set()
        """What calls have made with `tempfile`."""
        self._missed: dict[str, PathFact] = {}
        self._read: dict[str, PathFact] = {}
        self._written: dict[str, int | None] = {}
        """The paths that may have been written, each with its `_find_version` before that."""
        self._mentioned: dict[str, int | None] = {}
        """The same for those that the batch has only mentioned."""
        self._found: dict[str, int] = {}
        """The files that probes have found and the paths that polars has expanded, each with its time then, or 0."""
        self._lacking: dict[str, PathFact] = {}
        """The facts of all other kinds."""
        self._have_calls_ended = False
        """Since the facts were last taken. Otherwise they are those of imports."""
        self._tried_programs: set[str] = set()
        """Those that libraries have not found. They often do without, so these count only if a call fails."""
        self._tried_models: set[str] = set()
        """The same for the paths that they have tried in cached models, which they download if they can."""

    def install(self) -> None:
        def audit(event: str, arguments: tuple[Any, ...]) -> None:  # a bound method is much slower as a hook
            if event in _EVENTS and running.call.is_followed:
                self._on_event(event, arguments)

        sys.addaudithook(audit)
        running.observer = self
        abilities = os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks, os.supports_effective_ids
        for name in ("stat", "lstat", "access"):
            original = getattr(os, name)
            probe = _ObservedFunction(original, self._note)
            setattr(os, name, probe)
            for functions in abilities:
                if original in functions:
                    functions.add(probe)
        self._observe_expansions()

    def _observe_expansions(self) -> None:
        original = os.path.expanduser

        def expanduser(path: Any) -> Any:
            expanded = original(path)
            caller = sys._getframe().f_back
            if caller and _name_module(caller).startswith("polars."):
                self._note(expanded, "expand")
            return expanded

        os.path.expanduser = update_wrapper(expanduser, original)

    def note_created(self, path: str) -> None:
        """Take an outside path that a survey of the copy has found, whatever has written it."""
        self._written[path] = None

    def note_mentioned(self, values: Iterable[object]) -> None:
        """Take values that may be paths, such as the arguments of calls that are about to start."""
        for text in filter(may_lead_outside, list_texts(values)):
            with suppress(OSError, ValueError):  # it is no path
                path = os.path.abspath(os.path.expanduser(text))
                if self._is_outside(path):
                    self._mentioned.setdefault(path, _find_version(path))

    def note_error(self, error: BaseException) -> None:
        self.note_mentioned(list_paths_in_error(error))

    def end_calls(self, has_failed: bool) -> None:
        """Turn what the batch has mentioned into facts. Successful calls of pure Python were observed completely."""
        self._have_calls_ended = True
        mentioned, self._mentioned = self._mentioned, {}
        tried, self._tried_programs = self._tried_programs, set()
        for name in sorted(tried) if has_failed else ():
            self._note_lacking("program", name)
        models, self._tried_models = self._tried_models, set()
        for path in sorted(models) if has_failed else ():
            if _find_version(path) is None and self._is_reported(path):
                self._note_missed(path)
        for path, before in mentioned.items():
            if is_peer_path(path, self._project.rules.peer_paths):
                continue
            if _find_version(path) is not None:
                if before is None or not os.path.isdir(path):
                    self._written.setdefault(path, before)
            elif before is None and (has_failed or _has_compiled_package(len(sys.modules))):
                self._note_lacking("mentioned", path)

    def refuse_missed_files(self) -> None:
        """Raise `OSError` if the calls have gone without a file of the project, having looked for the original."""
        for path in list(self._missed):
            copied = self._project.paths.to_copy(path)
            if copied != path and os.path.isfile(copied) and copied not in running.call.opened:
                advice = advise_on_own_path(self._project.rules.root, bool(self._project.rules.spellings))
                text = f"a call has missed a file of the project ({advice})"
                raise FileNotFoundError(errno.ENOENT, text, path)

    def take_facts(self) -> list[PathFact]:
        """Return what was observed since the last time."""
        is_of_import = not self._have_calls_ended
        self._have_calls_ended = False
        self._note_compiled_writes()
        if not (self._missed or self._read or self._written or self._lacking or self._temporary):
            return []
        missed, self._missed = self._missed, {}
        read, self._read = self._read, {}
        written, self._written = self._written, {}
        lacking, self._lacking = self._lacking, {}
        if len(self._temporary) > OUTSIDE_PATHS_MAX:
            self._temporary = set(list(filter(_find_version, list(self._temporary)))[:OUTSIDE_PATHS_MAX])
        changes = islice(self._list_changes(written), OUTSIDE_PATHS_MAX)
        facts = *changes, *missed.values(), *read.values(), *lacking.values()
        return [fact._replace(is_of_import=is_of_import) for fact in facts]

    def _note_compiled_writes(self) -> None:
        """Libraries such as polars probe a path in Python, and then write it unobserved."""
        found, self._found = self._found, {}
        for path, before in (found | dict.fromkeys(self._missed)).items():
            with suppress(OSError):  # it does not exist
                if _stat(path).st_mtime_ns != before:
                    self._written.setdefault(path, None)

    def _list_changes(self, written: dict[str, int | None]) -> Iterator[PathFact]:
        for path, version in list(written.items()):
            with suppress(OSError):  # the call has removed it again, or could not write it
                status = _stat(path)
                if status.st_ctime_ns != version:
                    size = 0 if os.path.isdir(path) else status.st_size
                    yield self._describe("written", path, size, status.st_mtime_ns)

    def _on_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event == "open":
            self._note(arguments[0], _classify_flags(arguments[2]))
        elif event in _TEMPORARY_EVENTS:
            self._temporary.add(os.path.abspath(os.fsdecode(arguments[0])))
        elif event == "os.mkdir":
            if _find_version(arguments[0]) is None:
                self._note(arguments[0], "update")
        elif event == "os.system":
            self._note_command("sh", ["sh", "-c", arguments[0]], None, None)
        elif event == "subprocess.Popen":
            self._note_command(*arguments)
        elif event == "shutil.rmtree":
            self._watch_for_move(arguments[0], Naming.POSSIBLE)
        else:
            if event == "os.rename":  # `shutil.move` tries that first
                self._watch_for_move(arguments[0], Naming.COMMON, destination=arguments[1])
            elif event == "os.remove":
                self._watch_for_move(arguments[0], Naming.POSSIBLE)
            for path, use in zip(arguments, _PATH_EVENTS[event], strict=False):
                if use:
                    self._note(path, use)

    def _watch_for_move(self, given: Any, naming: Naming, destination: Any = None) -> None:
        """The call is about to rename or remove a path, or pass it to a program. See `workspace/moved_in/`."""
        if running.batch.directory is None:
            return
        watch = running.batch.directory.moves
        with suppress(OSError, TypeError, ValueError):  # the call's own attempt fails too
            path = os.path.abspath(os.fsdecode(given))
            if not self._is_outside(path):
                return
            if destination is not None:
                destination = os.path.abspath(os.fsdecode(destination))
                if self._is_outside(destination):
                    watch.add_destination(destination)
                    if destination != path:  # it stays outside, as when a library updates its cache
                        naming = Naming.POSSIBLE
            if path in self._written and self._written[path] is None:  # the call has made it itself
                return
            if self._mentioned.get(path):
                naming = Naming.OWN
            elif destination is None and self._has_used(path):  # the call's files may have its contents
                naming = Naming.SCRATCH if self._may_be_scratch(path, watch.began_ns) else Naming.COMMON
            watch.is_seen_by_submitter = self._is_same_machine
            watch.add(path, naming)

    def _has_used(self, top: str) -> bool:
        """Return whether the batch may have read this path or one below it, or has got one as an argument."""
        if len(self._read) >= OUTSIDE_READS_MAX:  # further reads were not noted
            return True
        return self._was_given(top) or any(is_within(path, top) for path in list(self._read))

    def _was_given(self, top: str) -> bool:
        return any(version and is_within(path, top) for path, version in list(self._mentioned.items()))

    def _may_be_scratch(self, path: str, began_ns: int) -> bool:
        """Compiled code creates files unobserved. An input that has arrived during the call looks the same."""
        return _lstat(path).st_mtime_ns >= began_ns and is_temporary(path) and not self._was_given(path)

    def _note_command(self, program: Any, command: Any, directory: Any, environment: Any) -> None:
        """What a program does is not seen, so its arguments are looked at before it starts and after the batch."""
        self._note(directory, "probe")
        arguments = command if isinstance(command, list) else [command]
        with suppress(TypeError, ValueError):  # starting the program fails too
            arguments = list(map(os.fsdecode, arguments[:OUTSIDE_PATHS_MAX]))
            for argument in arguments:
                for word in filter(may_lead_outside, list_words(argument)):
                    path = os.path.join(os.fsdecode(directory or ""), os.path.expanduser(word))
                    self._watch_for_move(path, Naming.COMMON, destination=path)
                    self._note(path, "pass")
            if os.name == "posix":
                self._note_programs([os.fsdecode(program), *arguments[1:]], environment)

    def _note_programs(self, arguments: list[str], environment: Any) -> None:
        folders = os.get_exec_path(environment)
        for name in list_programs(arguments):
            if any(_access(os.path.join(folder, name), os.X_OK) for folder in folders):
                continue
            if _is_library(_list_callers()[-1]):
                self._tried_programs.add(name)
            else:
                self._note_lacking("program", name)

    def _note(self, given: Any, use: Use) -> None:
        if not running.call.is_followed:
            return
        try:
            path = os.path.abspath(os.fsdecode(given))
            if not (path + os.sep).startswith(self._ignored):
                self._note_outside(path, use)
            elif use == "probe" and _is_question_of_program():
                running.call.note(path, Writing.UNKNOWN, is_written=False)
        except OSError, TypeError, ValueError:  # it is a descriptor, or the call's own attempt fails too
            return

    def _note_outside(self, path: str, use: Use) -> None:
        is_write = use in ("update", "replace", "pass")
        if path in self._written:
            return
        if use in ("probe", "read") and (path in self._read or len(self._missed) >= OUTSIDE_PATHS_MAX):
            return
        if use == "read" and len(self._read) >= OUTSIDE_READS_MAX and _find_version(path):
            return
        if use in ("find", "expand") and (path in self._found or len(self._found) >= OUTSIDE_PATHS_MAX):
            return
        folder = os.path.dirname(path)
        path = self._find_meant_path(path)
        if not path or not self._is_reported(path):
            return
        parent = os.path.dirname(path)
        version = _find_version(path)
        if use == "expand":
            self._found[path] = _stat(path).st_mtime_ns if version else 0
            return
        if is_write:
            self._written.setdefault(path, None if use == "replace" else version)
        if version is None:
            if use != "replace":
                self._note_missed(path)
            if use == "pass":
                self._note_lacking("mentioned", path)
            elif is_write and _find_version(parent) is None:
                self._note_missed(parent)
            if use in ("update", "replace") and _find_version(folder) and not _access(folder, os.W_OK):
                self._note_lacking("refused", path)
        elif use == "find":
            self._found[path] = _stat(path).st_mtime_ns
        elif use == "read":
            contents = summarize_contents(path, _stat(path))
            self._read[path] = self._describe("read", path, contents, time.time_ns())

    def _note_missed(self, path: str) -> None:
        if path not in self._missed and len(self._missed) < OUTSIDE_PATHS_MAX:
            self._missed[path] = self._describe("missed", path, 0, time.time_ns())

    def _note_lacking(self, access: Access, path: str) -> None:
        if path not in self._lacking and len(self._lacking) < OUTSIDE_PATHS_MAX:
            self._lacking[path] = self._describe(access, path, 0, time.time_ns())

    def _is_reported(self, path: str) -> bool:
        if not self._is_outside(path):
            return False
        if not (is_peer_path(path, self._project.rules.peer_paths) or self._belongs_to_zlb(path)):
            return True
        return self._project.parts.name_of(path) is not None  # the project may lie in a peer path

    def _belongs_to_zlb(self, path: str) -> bool:
        """The private parents of the copy may lie in zlb's cache too, but stand for the user's directories."""
        find_original = self._project.find_original
        return is_peer_path(find_original(path), list(map(find_original, list_own_directories())))

    def _is_outside(self, path: str) -> bool:
        if (path + os.sep).startswith(self._ignored) or self._is_in_copy(os.path.dirname(path)):
            return False
        if self._is_temporary(path) or self._is_in_copy(path):
            return False
        return not self._project.find_original(path).startswith(self._scratch)

    def _find_meant_path(self, path: str) -> str:
        """Return the path that the caller of the standard library wants, or "" if it is not the program's concern."""
        *standard, caller = _list_callers()
        for frame in standard:
            function = frame.f_code.co_name
            if function in _SEARCHING_FUNCTIONS or _name_module(frame).startswith(_SEARCHING_MODULES):
                return ""
            if function == "makedirs" and frame.f_globals is vars(os):  # it begins with the parents
                path = os.path.abspath(os.fsdecode(frame.f_locals["name"]))
        if caller.f_code.co_name == _CALLING_FUNCTION:
            return path
        if _name_module(caller).startswith(_OWN_MODULES):
            return ""
        if _is_library(caller) and self._is_cache(path):
            if find_model_folder(path) and len(self._tried_models) < OUTSIDE_PATHS_MAX:
                self._tried_models.add(path)
            return ""
        return path

    def _is_cache(self, path: str) -> bool:
        """Return whether a path is named like a library's cache or settings, apart from the project's parents."""
        if os.path.basename(path) == ".env":  # the user's own, although a library reads it
            return False
        names = set(self._project.find_original(path).split(os.sep))
        names -= set(self._project.rules.root.split(os.sep))
        return any(name.startswith(".") or "cache" in name.lower() for name in names)

    def _is_temporary(self, path: str) -> bool:
        return bool(self._temporary) and not self._temporary.isdisjoint((path, *_list_parents(path)))

    def _describe(self, access: Access, path: str, contents: int, time_ns: int) -> PathFact:
        depth, inode = _find_nearest_directory(path)
        original = self._project.find_original(path)
        home = self._project.find_original(os.path.expanduser("~"))
        return PathFact(access, original, contents, time_ns, depth, inode, home, self._is_same_machine)


class _ObservedFunction:
    """A function of `os` that tells `note` of failures and files. Like the original, it never becomes a method."""

    def __init__(self, original: Callable[..., Any], note: Callable[[Any, Use], None]) -> None:
        update_wrapper(self, original)
        self._original = original
        self._note = note

    def __call__(self, path: Any, *arguments: Any, **options: Any) -> Any:
        try:
            result = self._original(path, *arguments, **options)
        except OSError:
            self._note(path, "probe")
            raise
        if result is False:
            self._note(path, "probe")
        elif self._original is _stat and stat.S_ISREG(result.st_mode):
            self._note(path, "find")
        return result

    def __reduce__(self) -> tuple[object, ...]:
        from pkgutil import resolve_name

        return resolve_name, (f"os:{self._original.__name__}",)


def _classify_flags(flags: int) -> Use:
    if flags & (os.O_TRUNC | os.O_EXCL):
        return "replace"
    return "update" if flags & (os.O_WRONLY | os.O_RDWR) else "read"


def _list_callers() -> list[FrameType]:
    """Return the frames of the standard library that have led to this module, and then that of their caller."""
    frame = sys._getframe()
    while frame.f_back and frame.f_globals is globals():
        frame = frame.f_back
    frames = [frame]
    while frame.f_back and _name_module(frame).partition(".")[0] in sys.stdlib_module_names:
        frame = frame.f_back
        frames.append(frame)
    return frames


def _is_question_of_program() -> bool:
    """Return whether the user's own code asks if a path exists. Functions such as `shutil.copy` do so in passing."""
    *standard, caller = _list_callers()
    if _is_library(caller) or _name_module(caller).startswith(_OWN_MODULES):
        return False
    return bool(standard) and standard[-1].f_code.co_name in _QUESTIONS


def _is_library(frame: FrameType) -> bool:
    return f"-packages{os.sep}" in frame.f_code.co_filename and frame.f_code.co_name != _CALLING_FUNCTION


@lru_cache(1)
def _has_compiled_package(module_count: int) -> bool:
    """Return whether the program has imported an extension module. The argument only renews the cache."""
    return any(
        str(vars(module).get("__file__")).endswith(tuple(EXTENSION_SUFFIXES))
        for name, module in list(sys.modules.items())
        if type(module) is ModuleType and name.partition(".")[0] not in _OWN_PACKAGES
    )


def _name_module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _find_version(path: str) -> int | None:
    """Return a number that each write changes, or None if the path cannot be reached."""
    try:
        return _stat(path).st_ctime_ns
    except OSError:
        return None


def _list_parents(path: str) -> Iterator[str]:
    while (parent := os.path.dirname(path)) != path:
        yield parent
        path = parent


def _find_nearest_directory(path: str) -> tuple[int, int]:
    """Return the `depth` and `inode` of a `PathFact`."""
    for depth, parent in enumerate(_list_parents(path), 1):
        with suppress(OSError):
            return depth, _stat(parent).st_ino
    return 0, 0
