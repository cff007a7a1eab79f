"""Reports the paths that calls without a project look for in vain on another machine. See `exchange/missed_paths.py`.

There, `open("data/a.csv")` raises an error. But `glob` and `os.walk` find nothing and `os.path.exists` says no, so the
call returns a result for no input. They rest on `os.scandir` and `os.stat`, which are wrapped here: an audit hook would
slow all calls, and `os.stat` has no event.
"""

import os
import sys
from collections.abc import Callable
from functools import update_wrapper
from types import FrameType
from typing import Any

from zlb.calls.exchange.installed import is_installed
from zlb.calls.exchange.missed_paths import format_missed
from zlb.core.limits import OUTSIDE_PATHS_MAX
from zlb.workspace.notices import notices

_QUESTIONS = frozenset(("exists", "is_dir", "is_file", "isdir", "isfile"))
_CALLING_FUNCTION = "_call_each"


class _Wrapper:
    """A function of `os` that tells `note` of missing paths. Like the original, it never becomes a method."""

    def __init__(self, original: Callable[..., Any], note: Callable[[str, FrameType], None]) -> None:
        update_wrapper(self, original)
        self._original = original
        self._note = note

    def __call__(self, *arguments: Any, **options: Any) -> Any:
        try:
            return self._original(*arguments, **options)
        except FileNotFoundError as error:
            if isinstance(error.filename, str | bytes | os.PathLike) and options.get("dir_fd") is None:
                self._note(os.fsdecode(error.filename), sys._getframe(1))
            raise

    def __reduce__(self) -> tuple[object, ...]:
        from pkgutil import resolve_name

        return resolve_name, (f"os:{self._original.__name__}",)


class Lookups:
    """The paths that the running batch has missed. A process has at most one, because its wrappers stay."""

    def __init__(self) -> None:
        self._missed: dict[str, str] = {}
        """As the calls have spelt them, by their absolute form."""
        for original, note in (os.scandir, self._note), (os.stat, self._note_question):
            wrapper = _Wrapper(original, note)
            setattr(os, original.__name__, wrapper)
            for functions in os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks:
                if original in functions:
                    functions.add(wrapper)

    def _note_question(self, path: str, frame: FrameType) -> None:
        """Asking for an absolute path is how a program finds out what a machine has. Libraries ask in passing."""
        caller = frame
        while caller.f_code.co_name in _QUESTIONS and caller.f_back:
            caller = caller.f_back
        code = caller.f_code
        is_library = is_installed(code.co_filename) or code.co_filename.startswith("<frozen")
        is_zlb = str(caller.f_globals.get("__name__")).startswith("zlb.")
        is_users = code.co_name == _CALLING_FUNCTION or not (is_library or is_zlb)
        if caller is not frame and is_users and not os.path.isabs(path):
            self._note(path, caller)

    def _note(self, path: str, frame: FrameType) -> None:
        if not path or len(self._missed) >= OUTSIDE_PATHS_MAX or not _is_in_call(frame):
            return
        if not self._missed:
            notices.before_next.append(self._report)
        self._missed[os.path.abspath(path)] = os.path.normpath(path)

    def _report(self) -> None:
        """A path that a call has created since then is the call's own."""
        missed = self._missed
        self._missed = {}
        home = os.path.join(os.path.expanduser("~"), "")
        paths = [path for absolute, path in missed.items() if not os.path.exists(absolute)]
        paths += [os.path.join("~", path.removeprefix(home)) for path in paths if path.startswith(home)]
        for path in paths:
            notices.add_report(format_missed(path))


def _is_in_call(frame: FrameType | None) -> bool:
    """An import does not count: its module may list the inputs for the program alone."""
    while frame and frame.f_code.co_name not in ("<module>", _CALLING_FUNCTION):
        frame = frame.f_back
    return frame is not None and frame.f_code.co_name == _CALLING_FUNCTION
