"""The exceptions that `zlb.Grid` raises.

They name `zlb` as their module, so that a peer of any release can unpickle them.
"""

from concurrent.futures import BrokenExecutor

from zlb.core.errors import ExitCode, ZlbError


class Unreachable(ZlbError, ConnectionError):
    """A `ConnectionError`: no peer or tracker answers. The message says which were asked."""

    __module__ = "zlb"

    def __init__(self, text: str) -> None:
        super().__init__(text, ExitCode.UNREACHABLE)


class Refused(ZlbError, PermissionError):
    """A `PermissionError`: no peer accepts your work, or a request has not started within its `queue_timeout`.

    The message says why (docs/guides/troubleshooting.md).
    """

    __module__ = "zlb"

    def __init__(self, text: str) -> None:
        super().__init__(text, ExitCode.FAILED)


class WorkerLost(ZlbError, BrokenExecutor):
    """A `BrokenExecutor`: a call's process died on every attempt, or the call lost too many machines.

    The grid remains usable.
    """

    __module__ = "zlb"

    def __init__(self, text: str) -> None:
        super().__init__(text, ExitCode.FAILED)


class JobFailed(ZlbError):
    """A job failed or does not exist, or a named task raised an exception. The text has the last reason.

    `reason` is the text without the name of a call that could not be run, and otherwise the whole text.
    If a task has raised an exception, `error_type` is the name of its class, such as "ValueError", and `error_message`
    is its text. Otherwise both are empty.
    """

    __module__ = "zlb"

    def __init__(self, text: str, reason: str = "") -> None:
        super().__init__(text, ExitCode.FAILED)
        self.reason = reason or text
        self.error_type = ""
        self.error_message = ""


class RemoteTraceback(Exception):
    """Where an exception was raised in another process: the cause of what `result()` raises here."""

    def __str__(self) -> str:
        return f'\n"""\n{self.args[0]}"""'


class InstallFailed(Exception):
    """The requirements cannot be installed on this machine."""
