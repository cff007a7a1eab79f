"""Tells the submitter what this worker really has, so that it can compare: see `submitter/worker_reports.py`.

The comparison happens there because the submitter's values may be secrets, and even their digests stay at home. A
report is a notice with the words `REPORT_MARK`, the grid's address, and `name=digest` for each value. An environment
variable's name begins with `$`, and an imported file's with `@`.
"""

import os
import sys
from collections.abc import Callable, Iterable, Iterator
from types import FrameType
from typing import Any

from zlb.calls.exchange.host_variables import LABELS_VARIABLE
from zlb.calls.exchange.installed import is_installed
from zlb.calls.exchange.results import REPORT_MARK
from zlb.calls.program.common.module_variables import Variable, read_variable
from zlb.calls.program.common.source_reports import SourceReporter
from zlb.drivers.system.gpus import list_assigned_variables
from zlb.workspace.notices import notices, restore_text

REPORT_LENGTH_MAX = 400
"""Within `limits.TEXT_BYTES_MAX`, at which the notices of volunteers are cut."""
DEFAULTED_MARK = "!"
"""Precedes the digest of an environment variable that the worker has lacked, and that its code has then set."""
_PLUMBING = frozenset({"os", "collections.abc", "_collections_abc", __name__})


def digest_text(value: str | None) -> str:
    from hashlib import sha256  # most programs read no variable

    return sha256(ascii(value).encode()).hexdigest()[:16]


def digest_name(address: str, name: str) -> str:
    """With this, a worker can test whether the program has a variable, but cannot list them."""
    return digest_text(address + name)[:10]


def explain_unsent(names: list[str]) -> str:
    return (
        f"your code reads the environment variable {names[0]}, which your program has and its worker lacks: "
        f"to send it, pass env={names} to Grid, or env={dict.fromkeys(names)} if calls do not need it"
    )


class ValueReporter:
    """The sender of one worker's reports."""

    def __init__(self) -> None:
        self._address = ""
        self._environment: dict[str, str] = {}
        """As it was before any code of the program ran."""
        self._read: set[str | bytes] = set()
        self.unsent: frozenset[str] = frozenset()
        """See `Settings.unsent_variables`. It is empty on the program's own machine."""
        self._absent: set[str] = set()
        """The variables that the program's code has looked for in vain."""
        self._unreported: list[str] = []
        self._copying: tuple[object, int] | None = None
        """The instruction that last iterated over the environment. What it reads is a copy, not a setting."""

    def start(self, address: str) -> None:
        """Begin to report the environment variables that the program's own code reads."""
        if self._address or not address:
            return
        self._address, self._environment = address, dict(os.environ)
        self._read.update(list_assigned_variables(), [LABELS_VARIABLE])
        SourceReporter(self.send).install()
        kind: Any = type(os.environ)
        get_item = kind.__getitem__
        iterate = kind.__iter__

        def watch_item(environ: object, key: Any) -> object:
            if isinstance(key, str | bytes) and key not in self._read:
                self._note_read(key)
            return get_item(environ, key)

        def watch_iteration(environ: object) -> Iterator[object]:
            frame = _find_caller()
            self._copying = frame.f_code, frame.f_lasti
            return iterate(environ)  # type: ignore[no-any-return]

        kind.__getitem__, kind.__iter__ = watch_item, watch_iteration

    def _note_read(self, key: str | bytes) -> None:
        frame = _find_caller()
        path = frame.f_code.co_filename
        is_call = frame.f_code.co_name == "_call_each"  # `os.getenv` itself was submitted
        is_zlb = str(frame.f_globals.get("__name__")).startswith("zlb.") and not is_call
        if (
            is_zlb
            or (is_installed(path) and not is_call)
            or path.startswith("<frozen")
            or self._copying == (frame.f_code, frame.f_lasti)
        ):
            return
        name = os.fsdecode(key).upper() if sys.platform == "win32" else os.fsdecode(key)
        self._read |= {key, name}
        value = os.environ.get(name)
        if value != self._environment.get(name):  # it was set here
            return
        if value is None:
            self._absent.add(name)
        if name.split() == [name]:  # else it does not fit a report
            if not self._unreported:
                notices.before_next.append(self._report_read)
            self._unreported.append(name)

    def _report_read(self) -> None:
        """After `os.environ.setdefault`, the value that counts is the one which that has set."""
        lacking = self._list_lacking()
        while self._unreported:
            name = self._unreported.pop()
            value = os.environ.get(name)
            is_defaulted = name in self._absent and digest_name(self._address, name) in self.unsent
            if name not in lacking:
                self.send(
                    {f"${name}": DEFAULTED_MARK * is_defaulted + digest_text(value and restore_text(value))}
                )

    def note_given(self, names: Iterable[str]) -> None:
        """These variables have just got the program's values."""
        for name in names:
            if name in os.environ:
                self._environment[name] = os.environ[name]
            else:
                self._environment.pop(name, None)

    def _list_lacking(self) -> list[str]:
        absent = (name for name in self._absent if name not in os.environ)
        return sorted(name for name in absent if digest_name(self._address, name) in self.unsent)

    def explain_lacking(self) -> str:
        """Return why no result of this worker counts any more, if so. A module may have kept what it has read."""
        if not (self._absent and self.unsent and (names := self._list_lacking())):
            return ""
        return explain_unsent(names)

    def note_import(self, module: str, list_sent: Callable[[], dict[Variable, object]]) -> None:
        """Report the module's variables after this batch, except those that the initializer or a call has assigned.

        `list_sent` returns the values from the submitter, who must learn if one has replaced another of this import.
        """
        from zlb.calls.program.common.import_records import import_records
        from zlb.calls.program.common.module_digests import list_entries

        summaries = import_records.find(module) or {}
        values = {variable: read_variable(variable) for variable in summaries}

        def report() -> None:
            sent = list_sent()
            entries: dict[str, str] = {}
            for variable, summary in summaries.items():
                value = read_variable(variable)
                if value is values[variable] or (variable in sent and value is sent[variable]):
                    entries.update(list_entries(variable, summary))
            self.send(entries)

        notices.before_next.append(report)

    def send(self, digests: dict[str, str]) -> None:
        start = text = f"{REPORT_MARK} {self._address}"
        for name, digest in digests.items():
            if len(text) + len(name) > REPORT_LENGTH_MAX:
                notices.add(text)
                text = start
            text += f" {name}={digest}"
        if self._address and text != start:
            notices.add(text)


def _find_caller() -> FrameType:
    frame = sys._getframe(1)
    while frame.f_back and _is_plumbing(frame):
        frame = frame.f_back
    return frame


def _is_plumbing(frame: FrameType) -> bool:
    return frame.f_globals.get("__name__") in _PLUMBING or frame.f_code.co_qualname.startswith("expandvars")
