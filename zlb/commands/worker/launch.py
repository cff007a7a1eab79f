"""Finds the shell, the program and the variables with which this machine starts the commands of a run."""

import os
import shutil
import sys
from collections import ChainMap
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from zlb.calls.exchange.command_errors import decline
from zlb.calls.exchange.host_variables import is_at_home
from zlb.commands.command_call import NO_DIRECTORY
from zlb.commands.settings import CommandSettings
from zlb.commands.variables import (
    adopt_environment,
    choose_additions,
    name_function,
    report_differences,
    resolve_search_path,
)
from zlb.workspace.directory.running_call import running
from zlb.workspace.notices import notices, result_format

if TYPE_CHECKING:
    from zlb.commands.worker.missing_programs import ProgramWatch

BASH = "sh" if sys.platform == "win32" else "bash"
"""On Windows, sh is Git's bash, while the name bash would start WSL."""
FAILED_WITHOUT_PROJECT = (
    "a command has failed for want of a file or package: "
    "--project sends your directory and the packages of your virtual environment"
)


class CommandLaunch(NamedTuple):
    """What starting a command takes on this machine."""

    shell: str = "sh"
    executable: str | None = None
    """The file of the first word; None if that word varies, or is no program on the PATH."""
    additions: Mapping[str, str] = {}
    environment: Mapping[str, str] | None = None
    """Replaces the worker's variables. Otherwise `additions` are set on top of those."""
    programs: ProgramWatch | None = None
    """None on the submitter's machine."""

    def view_variables(self) -> Mapping[str, str]:
        """Return a view of the variables that the command sees. A copy would slow down short commands."""
        if self.environment is not None:
            return self.environment
        return ChainMap(dict(self.additions), os.environ)


class Launcher:
    """The search for a run's programs. See `ShellCommand` for the arguments. The methods raise `CommandNotFound`."""

    def __init__(
        self,
        settings: CommandSettings,
        words: Sequence[Sequence[str]],
        program: str,
        program_needs: tuple[Any, ...],
    ) -> None:
        self._settings = settings
        self._words = words
        self._program = program
        self._program_needs = program_needs

    def check_machine(self, submitter_path: str) -> None:
        """Raise if no item could run here, even one that brings the submitter's PATH."""
        path = resolve_search_path(os.environ | choose_additions(self._settings), NO_DIRECTORY)
        if submitter_path:
            path += os.pathsep + submitter_path
        watch = self._open_watch(path)
        if watch and (missing := watch.find_missing(self._list_certain(watch))):
            if running.project and missing.needs_include:
                return  # each item is declined instead, so that the remedy names its paths too
            raise decline(missing.message)
        self._find_programs(path)

    def make_launch(self, submitted: Mapping[str, str] | None, directory: str) -> CommandLaunch:
        """Return how to start the items whose `CommandCall` has this `environment` and `directory`."""
        settings = self._settings
        if submitted is None or is_at_home():
            additions = choose_additions(settings)
            report_differences(settings, os.environ)
            path = resolve_search_path(os.environ | additions, directory)
            if programs := self._watch_programs(path):
                additions |= programs.list_variables()
            return CommandLaunch(*self._find_programs(path), additions, programs=programs)
        environment = adopt_environment(settings, submitted)
        report_differences(settings, environment)
        path = resolve_search_path(environment, directory)
        if programs := self._watch_programs(path):
            environment |= programs.list_variables()
        return CommandLaunch(*self._find_programs(path), environment=environment, programs=programs)

    def _watch_programs(self, path: str) -> ProgramWatch | None:
        """Return `CommandLaunch.programs`. Raise if only the submitter has a program that each item needs."""
        watch = self._open_watch(path)
        if watch:
            watch.require(self._list_certain(watch))
        return watch

    def _open_watch(self, path: str) -> ProgramWatch | None:
        """Return a watch for the submitter's programs; None on its own machine, or if it has named none."""
        if not self._program_needs or is_at_home():
            return None
        from zlb.commands.worker.missing_programs import ProgramNeeds, ProgramWatch

        needs = ProgramNeeds(*self._program_needs[: len(ProgramNeeds._fields)])
        return ProgramWatch(needs, path)

    def _list_certain(self, watch: ProgramWatch) -> list[str]:
        """Return the programs that each item needs."""
        return [self._program, *watch.needs.certain]

    def _find_programs(self, path: str) -> tuple[str, str | None]:
        """Return `CommandLaunch.shell` and `CommandLaunch.executable`. Raise `CommandNotFound`."""
        if self._program and name_function(self._program) not in os.environ:
            find_program(self._program, path)
        words = self._words
        shell = self._settings.shell or BASH
        if not words:
            return find_program(shell, path), None
        shell = shutil.which(shell, path=path) or shell
        name, *after_values = words[0]
        if after_values:
            return shell, None
        if os.path.dirname(name):
            return shell, name
        return shell, shutil.which(name, path=path)


def _would_project_help() -> bool:
    """Return whether `--project` would bring the submitter's Python to this machine."""
    return not (running.project or is_at_home() or result_format.has_volunteers)


def find_program(name: str, path: str | None = None) -> str:
    if (found := shutil.which(name, path=path)) is None:
        if name.startswith("python") and _would_project_help():
            notices.add(FAILED_WITHOUT_PROJECT)
        raise decline(f"{name}: command not found", is_unmet_need=False)
    return os.path.abspath(found)
