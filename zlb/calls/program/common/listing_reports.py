"""Notices that a call without a project has searched a directory which only the submitter has.

On a peer, `open("/data/a.csv")` raises an error if that machine lacks `/data`. But `glob` and `os.walk` swallow the
error and find nothing, so the call returns a result for no input. All of them use `os.scandir`. The worker reports each
directory that is missing there, and `WorkerReports` refuses the results if the user has it.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from functools import update_wrapper
from types import FrameType
from typing import Any

from zlb.core.limits import OUTSIDE_PATHS_MAX
from zlb.workspace.notices import notices

LISTING_MARK = "?"
"""A report's entry is this, and the path in hexadecimal."""


class ObservedScandir:
    """Takes the place of `os.scandir`. An audit hook would slow all calls. Unlike a function, this is never bound."""

    def __init__(self, send: Callable[[dict[str, str]], None]) -> None:
        self._original = os.scandir
        update_wrapper(self, self._original)
        self._send = send
        self._missed: dict[str, str] = {}
        """The paths as the running batch has spelt them, by their absolute form."""

    def install(self) -> None:
        if self._original in os.supports_fd:
            os.supports_fd.add(self)
        setattr(os, self._original.__name__, self)

    def __call__(self, path: Any = None) -> Any:
        try:
            return self._original(path)
        except FileNotFoundError as error:
            if isinstance(error.filename, str | bytes | os.PathLike) and _is_in_call(sys._getframe()):
                self._note(os.fsdecode(error.filename))
            raise

    def _note(self, path: str) -> None:
        if not self._missed:
            notices.before_next.append(self._report)
        if len(self._missed) < OUTSIDE_PATHS_MAX:
            self._missed[os.path.abspath(path)] = os.path.normpath(path)

    def _report(self) -> None:
        """A directory that a call has created since then is the call's own."""
        missed = self._missed
        self._missed = {}
        home = os.path.join(os.path.expanduser("~"), "")
        paths = [path for absolute, path in missed.items() if not os.path.exists(absolute)]
        paths += [os.path.join("~", path.removeprefix(home)) for path in paths if path.startswith(home)]
        self._send({LISTING_MARK + os.fsencode(path).hex(): "" for path in paths})


def _is_in_call(frame: FrameType | None) -> bool:
    """An import does not count: its module may list the inputs for the program alone."""
    while frame and frame.f_code.co_name not in ("<module>", "_call_each"):
        frame = frame.f_back
    return frame is not None and frame.f_code.co_name == "_call_each"


def explain_missed_listing(entry: str, where: str) -> str:
    """In the submitter: return why the calls that report this have a wrong result; nothing if it may be right."""
    from zlb.core.humanize import shorten
    from zlb.workspace.outside_paths import is_empty_directory, is_users_path, lies_in_hidden_directory

    try:
        path = os.path.expanduser(os.fsdecode(bytes.fromhex(entry.removeprefix(LISTING_MARK))))
    except ValueError:  # a peer has made it up
        return ""
    if path.startswith((r"\\", "//")):  # on Windows, a `stat` would connect there
        return ""
    if not os.path.isdir(path) or not is_users_path(path) or is_empty_directory(path):
        return ""
    if lies_in_hidden_directory(os.path.abspath(path), os.getcwd()):
        return ""
    remedy = "pass project=True to Grid, or send the directory as a zlb.File"
    return f"a call on {shorten(where)} has searched {path}, which exists here but not there: {remedy}"
