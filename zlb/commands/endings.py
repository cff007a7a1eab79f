"""Reads how a command has ended from the value or the exception of its call."""

import re
from typing import TYPE_CHECKING, Any, NamedTuple

from zlb.calls.exchange.command_errors import CommandFailed
from zlb.commands.command_call import CommandResult
from zlb.commands.released_forms import decode_failure, decode_result
from zlb.core.grid_errors import JobFailed, WorkerLost
from zlb.core.limits import SECOND
from zlb.maps.journal import Ending
from zlb.maps.work_kind import ReadTail, WorkKind

if TYPE_CHECKING:
    from zlb.commands.worker.capture import Output


class CommandEnding(NamedTuple):
    """`error` is empty after a success."""

    error: str
    exit_code: int | None
    stdout: Output = b""
    stderr: Output = b""
    duration_s: float | None = None
    slot: int = 1
    """The value of `{%}`, if it has run with one."""


def _make_ending(error: str, exit_code: int | None, result: CommandResult) -> CommandEnding:
    return CommandEnding(error, exit_code, result.stdout, result.stderr, result.duration_s, result.slot or 1)


def read_ending(value: Any, error: BaseException | None) -> CommandEnding:
    if error is None:
        result = decode_result(value)
        if result is None:
            return CommandEnding("its result is not the output of a command", None)
        return _make_ending("", 0, result)
    if isinstance(error, CommandFailed):
        return _make_ending(*decode_failure(error))
    if isinstance(error, TimeoutError):
        result = CommandResult()
        if isinstance(error.__cause__, CommandFailed):
            _, _, result = decode_failure(error.__cause__)
        return _make_ending("killed by --timeout", None, result)
    return CommandEnding(str(error).partition("\n")[0] or type(error).__name__, None)


def read_command_ending(read_tail: ReadTail, value: Any, error: BaseException | None) -> Ending:
    """For the journal. `read_tail` returns the end of output that is too large to be in the value."""
    message, code, stdout, stderr, duration_s, _ = read_ending(value, error)
    cause = message
    if code == 0 and message:
        cause = "exit code 0, but its files are not as declared"
    elif isinstance(error, JobFailed):
        cause = error.reason
    elif isinstance(error, WorkerLost | MemoryError):
        cause = "out of memory" if isinstance(error, MemoryError) else "its worker was lost"
    if code is None:  # the text of a call's error names the command, and counts from 0
        message = re.sub(r"^call \d+ of ", "", message)
    return Ending(
        cause,
        message,
        stdout if isinstance(stdout, bytes) else read_tail(stdout),
        stderr if isinstance(stderr, bytes) else read_tail(stderr),
        code,
        int((duration_s or 0) * SECOND),
    )


COMMANDS = WorkKind(
    "commands",
    has_user_objects=False,
    is_always_a_job=True,
    logs_unread_failures=False,  # `zlb run` has its own report
    read_ending=read_command_ending,
)
