"""The exceptions of `zlb run`'s commands, which the encoders of results know too."""

from collections.abc import Sequence

from zlb.pickled_names import keep_name

KILLED_BY_SIGNAL = "killed by signal"
"""Begins the text of such a failure in every release. Nothing else tells it from `exit 137`."""
USED_UP = "not repeated, because it has used up its input"
"""Begins the text of a failure whose machine is to blame, but whose next attempt could succeed with a wrong result."""
NOT_EXECUTABLE, NOT_FOUND = 126, 127
"""The exit codes of a shell."""
FIRST_ROUND, LAST_ROUND = b"zlb\0round=1", b"zlb\0round=2"
"""If all machines decline a row that has the first mark, its map offers it to them again with the second. A keeper does
not load rows, so the mark is replaced within the pickle."""


@keep_name
class CommandFailed(Exception):
    """The arguments: what went wrong, the exit code or None, stdout, stderr, and perhaps its seconds and slot."""

    def __str__(self) -> str:
        return str(self.args[0])


@keep_name
class CommandNotFound(CommandFailed, ImportError):
    """This machine lacks a program or a path. The worker discards the attempt, and the submitter tries another peer."""

    is_unmet_need = False
    """Whether the submitter is known to have it."""
    ends_with_includes = False
    """Whether it is about a program, and advises adding `--include` options. Only its own process knows that."""


def fail_success(reason: str, result: Sequence[object]) -> CommandFailed:
    """Return the error of a command that has exited with 0, and does not count. `result` is the value of its call."""
    return CommandFailed(f"exit code 0, but {reason}", 0, *result)


def decline(reason: str, is_unmet_need: bool = True) -> CommandNotFound:
    """Return the error with which a machine passes an item on."""
    error = CommandNotFound(reason, NOT_FOUND, b"", b"")
    error.is_unmet_need = is_unmet_need
    return error
