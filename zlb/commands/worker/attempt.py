"""The second step of a command: runs it, and watches for programs and paths that this machine lacks."""

import os
import shutil
import time
from contextlib import ExitStack

from zlb.calls.exchange.command_errors import CommandNotFound, decline
from zlb.commands.worker.preparation import PreparedCommand, Workplace
from zlb.commands.worker.process import ProcessEnding, run_process
from zlb.workspace.directory.running_call import make_directory


class CommandAttempt:
    """What was observed while a command ran. `verdict.py` decides what that means."""

    def __init__(self, ending: ProcessEnding) -> None:
        self.ending = ending
        self.duration_s = 0.0
        self.unmet_need: CommandNotFound | None = None
        """The error about a program or path that the command has turned out to lack here."""
        self.may_have_appended = False
        """To an outside file that the submitter shares."""
        self.has_changed_inputs = False
        """Whether it has changed or moved such a file that it names. Only known in a project."""
        self.has_stranded_files = False
        """See `PathAttempt`."""
        self.discarded: list[str] = []
        """The names that it has left in `Workplace.EMPTY`."""


def run(command: PreparedCommand) -> CommandAttempt:
    """Raise `CommandNotFound` if a need is known to be unmet before the start, or `CommandFailed` if that fails."""
    if command.workplace is not Workplace.EMPTY:
        return _run_in(command.call.directory, command)
    directory = _empty_directory.open()
    try:
        attempt = _run_in(directory, command)
    finally:
        discarded = _empty_directory.clear()
    attempt.discarded = discarded
    return attempt


def _run_in(directory: str, command: PreparedCommand) -> CommandAttempt:
    began = time.perf_counter()
    needs = command.call.needs
    programs = command.launch.programs
    paths = None
    with ExitStack() as watches:
        if programs:
            watches.enter_context(programs.watching(needs))
        if needs and needs.paths:
            from zlb.commands.worker.movable_paths import watch_for_moves
            from zlb.commands.worker.requirement_checks import provide_paths

            variables = command.launch.view_variables()
            is_live = command.settings.is_live
            paths = watches.enter_context(provide_paths(needs, variables, is_live, command.values))
            if command.workplace is Workplace.WORKERS:
                watch_for_moves(needs, command.values, variables)

        attempt = CommandAttempt(run_process(command, directory))

        if programs and (missed := programs.find_missed(attempt.ending.stderr_ends)):
            attempt.unmet_need = missed.make_error()
        if paths:
            paths.stderr = attempt.ending.stderr_ends
            attempt.may_have_appended = paths.may_append
            attempt.has_changed_inputs = paths.has_changed_inputs()
        try:
            watches.close()
        except CommandNotFound as error:
            attempt.unmet_need = attempt.unmet_need or decline(str(error))
            attempt.has_stranded_files = bool(paths and paths.has_stranded_files)
    attempt.duration_s = time.perf_counter() - began
    return attempt


class _EmptyDirectory:
    """The directory of commands without files. Making one for each would slow down short commands."""

    def __init__(self) -> None:
        self._path = ""

    def open(self) -> str:
        self._path = self._path or make_directory()
        return self._path

    def clear(self) -> list[str]:
        """Return the names that a command has left. The next one then gets a new directory."""
        try:
            names = os.listdir(self._path)
        except OSError:  # the command has removed it
            self._path = ""
            return []
        if names:
            shutil.rmtree(self._path, ignore_errors=True)
            self._path = ""
        return names


_empty_directory = _EmptyDirectory()
