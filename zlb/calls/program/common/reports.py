"""Tells the submitter what this worker really has, so that it can compare: see `submitter/worker_reports.py`.

The comparison happens there because the submitter's values may be secrets, and even their digests stay at home. A
report is a notice with the words `REPORT_MARK`, the grid's address, and `name=digest` for each value. An environment
variable's name begins with `$`, and an imported file's with `@`.
"""

from __future__ import annotations

import os
import pickle
import sys
from collections.abc import Callable, Iterator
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
RANDOM_MARK = "~"
"""`~module=digest/process` is the state of a library's global random generator after an import."""
_PLUMBING = frozenset({"os", "collections.abc", "_collections_abc", __name__})


def digest_text(value: str | None) -> str:
    from hashlib import sha256  # most programs read no variable

    return sha256(ascii(value).encode()).hexdigest()[:16]


class ValueReporter:
    """The sender of one worker's reports."""

    def __init__(self) -> None:
        self._address = ""
        self._environment: dict[str, str] = {}
        """As it was before any code of the program ran."""
        self._process = os.urandom(4).hex()
        self._read: set[str | bytes] = set()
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
        is_zlb = str(frame.f_globals.get("__name__")).startswith("zlb.")
        if (
            is_zlb
            or is_installed(path)
            or path.startswith("<frozen")
            or self._copying == (frame.f_code, frame.f_lasti)
        ):
            return
        name = os.fsdecode(key).upper() if sys.platform == "win32" else os.fsdecode(key)
        self._read |= {key, name}
        value = os.environ.get(name)
        was_set_here = value != self._environment.get(name)
        fits_report = name.split() == [name]
        if fits_report and not was_set_here:
            self.send({f"${name}": digest_text(value and restore_text(value))})

    def note_import(self, module: str, list_sent: Callable[[], dict[Variable, object]]) -> None:
        """Report the module's variables after this batch, except those that the initializer or a call has assigned.

        `list_sent` returns the values from the submitter, who must learn if one has replaced another of this import.
        """
        from zlb.calls.program.common.import_records import import_records
        from zlb.calls.program.common.module_digests import list_entries

        self._report_random_states()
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

    def _report_random_states(self) -> None:
        """Two workers have the same only if an import has seeded the generator."""
        for module, method in (("random", "getstate"), ("numpy.random", "get_state")):
            if read_state := getattr(sys.modules.get(module), method, None):
                digest = digest_text(pickle.dumps(read_state()).hex())
                self.send({RANDOM_MARK + module: f"{digest}/{self._process}"})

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
    while frame.f_back and frame.f_globals.get("__name__") in _PLUMBING:
        frame = frame.f_back
    return frame
