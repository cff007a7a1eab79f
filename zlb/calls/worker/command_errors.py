"""The exceptions of `zlb run`'s commands, which the encoders of results know too."""

PICKLED_MODULE = "zlb.calls.commands.execution"
"""Where release 0.3.0 looks for them."""
KILLED_BY_SIGNAL = "killed by signal"
"""Begins the text of such a failure in every release. Nothing else tells it from `exit 137`."""


class CommandFailed(Exception):
    """The arguments: what went wrong, the exit code if there is one, stdout, stderr, and perhaps its seconds."""

    __module__ = PICKLED_MODULE

    def __str__(self) -> str:
        return str(self.args[0])


class CommandNotFound(CommandFailed, ImportError):
    """As an `ImportError`, it makes the submitter try another peer. So it is raised only if nothing has run."""

    __module__ = PICKLED_MODULE
