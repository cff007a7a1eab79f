"""The exceptions that `zlb.Grid` raises.

They name `zlb` as their module, so that a peer of any release can unpickle them.
"""

from __future__ import annotations

from concurrent.futures import BrokenExecutor

from zlb.core.errors import ExitCode, ZlbError


class Unreachable(ZlbError, ConnectionError):
    """No peer or tracker answers; the text says which were asked."""

    __module__ = "zlb"

    def __init__(self, text: str) -> None:
        super().__init__(text, ExitCode.UNREACHABLE)


class Refused(ZlbError, PermissionError):
    """The peers that answer do not do that for us; the text says what would change it."""

    __module__ = "zlb"

    def __init__(self, text: str) -> None:
        super().__init__(text, ExitCode.FAILED)


class WorkerLost(ZlbError, BrokenExecutor):
    """The processes that ran a call died with it, as often as it may be retried. The grid goes on."""

    __module__ = "zlb"

    def __init__(self, text: str) -> None:
        super().__init__(text, ExitCode.FAILED)


class JobFailed(ZlbError):
    """No peer could do the job, or part of it; the text has the last reason.

    `reason` is the text without the name of a call that could not be run, and otherwise the whole text.
    """

    __module__ = "zlb"

    def __init__(self, text: str, reason: str = "") -> None:
        super().__init__(text, ExitCode.FAILED)
        self.reason = reason or text


class RemoteTraceback(Exception):
    """Where an exception was raised in another process: the cause of what `result()` raises here."""

    def __str__(self) -> str:
        return f'\n"""\n{self.args[0]}"""'
