"""Notices in a worker that a command lacks a program which its submitter has.

A pipeline hides the exit code 127, and the line may go on to replace its input by an empty file. So bash gets a
`command_not_found_handle`, which its scripts inherit. That signals the worker and waits, and the worker kills the
command. Other shells, `xargs` and `env` have no such hook: their complaints are read from stderr afterwards.
"""

import os
import re
import shlex
import shutil
import signal
import sys
import zlib
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property
from typing import NamedTuple

from zlb.calls.exchange.command_errors import CommandNotFound, decline
from zlb.commands.requirements import BEFORE_REMEDY, ItemNeeds
from zlb.drivers.system.process_usage import list_processes
from zlb.workspace.directory.running_call import make_directory

HOOK_VARIABLE = "BASH_FUNC_command_not_found_handle%%"
_HOOK = """() {{
printf '%s: line %s: %s: command not found\\n' "$0" "${{BASH_LINENO[0]}}" "$1" >&2
if [[ -r {folder}/lacking && $(<{folder}/lacking) == *"/$1/"* ]]; then
    printf %s/ "$1" >>{folder}/missed && kill -URG {worker} && command -p sleep 10
fi
return 127
}}"""
"""SIGURG is harmless to a process that does not expect it."""
_COMPLAINT = re.compile(
    r"(?m)(?:\d|sh): ([\w.+-]+): (?:command )?not found$"
    r"|command not found: ([\w.+-]+)$"
    r"|(?:\b(?:env|xargs|nice|find): |failed to run command |time: cannot run )\W?([\w.+-]+)\W?: No such file"
    r"""|\b(?:timeout|nohup|stdbuf): .*['"`]([\w.+-]+)['"].*No such file"""  # in any language
)


class ProgramNeeds(NamedTuple):
    """What workers know about the programs of a run. It travels as a plain tuple."""

    home: tuple[tuple[str, bytes], ...] = ()
    """For each directory on the submitter's PATH: the end of a message about its programs, and their packed names."""
    certain: tuple[str, ...] = ()
    optional: tuple[str, ...] = ()
    """See `simple_commands.py` for these two."""


class MissingProgram(NamedTuple):
    """A program that the submitter has, and this machine lacks."""

    name: str
    advice: str
    """The end of the message. The submitter has worded it, and released ones send nothing else about the remedy."""

    @property
    def message(self) -> str:
        return f"{self.name}: command not found{self.advice}"

    @property
    def needs_include(self) -> bool:
        """Whether `--include` is a part of the remedy."""
        return "--include" in self.advice

    def make_error(self) -> CommandNotFound:
        """Return the error that declines an item."""
        error = decline(self.message)
        error.ends_with_includes = self.advice.startswith(f"{BEFORE_REMEDY}add --include")
        return error


def pack_names(names: Collection[str]) -> bytes:
    return zlib.compress(os.fsencode("/".join(sorted(names))), 1)


def list_names(folder: str) -> list[str]:
    try:
        return os.listdir(folder)
    except OSError:  # a shell skips it too
        return []


class ProgramWatch:
    """The submitter's programs that a search `path` of this machine lacks. Only the main thread may use it."""

    def __init__(self, needs: ProgramNeeds, path: str) -> None:
        self.needs = needs
        self._path = path
        self._advice: dict[str, str] = {}
        """By the name of each program that is missing."""
        present = {name for folder in path.split(os.pathsep) for name in list_names(folder)}
        for advice, packed in needs.home:
            names = set(os.fsdecode(zlib.decompress(packed)).split("/"))
            self._advice |= dict.fromkeys(names - present - {""}, advice)
        self._optional: Collection[str] | None = None
        """What the file `lacking` leaves out; None until that is written."""
        self._was_signalled = False

    def find_missing(self, names: Sequence[str]) -> MissingProgram | None:
        """Return the first of these programs that only the submitter has."""
        for name in names:
            if name in self._advice and not shutil.which(name, path=self._path):
                return MissingProgram(name, self._advice[name])
        return None

    def require(self, names: Sequence[str]) -> None:
        if missing := self.find_missing(names):
            raise missing.make_error()

    @cached_property
    def _folder(self) -> str:
        return make_directory()

    @property
    def _has_hook(self) -> bool:
        return bool(self._advice) and sys.platform != "win32"

    def list_variables(self) -> dict[str, str]:
        """Return what commands need in their environment."""
        if not self._has_hook:
            return {}
        return {HOOK_VARIABLE: _HOOK.format(folder=shlex.quote(self._folder), worker=os.getpid())}

    @contextmanager
    def watching(self, required: ItemNeeds | None) -> Iterator[None]:
        """Surround an item's command. Raise `CommandNotFound`."""
        optional = set(self.needs.optional)
        if required:
            self.require(required.programs)
            optional.update(required.optional_programs)
        self._was_signalled = False
        if sys.platform == "win32" or not self._has_hook:
            yield
        else:
            if optional != self._optional:
                self._optional = optional
                with open(os.path.join(self._folder, "lacking"), "wb") as file:
                    file.write(os.fsencode(f"/{'/'.join(self._advice.keys() - optional)}/"))
            former = signal.signal(signal.SIGURG, self._kill_command)
            try:
                yield
            finally:
                signal.signal(signal.SIGURG, former)

    def _kill_command(self, *_: object) -> None:
        """All are stopped first, or one would take the end of another for the end of its input."""
        if sys.platform != "win32" and os.path.exists(os.path.join(self._folder, "missed")):
            self._was_signalled = True
            stopped: set[int] = set()
            while found := set(list_processes(os.getpid())[0][1:]) - stopped:
                stopped |= found
                _signal_all(found, signal.SIGSTOP)
            _signal_all(stopped, signal.SIGKILL)

    def find_missed(self, stderr: bytes) -> MissingProgram | None:
        """Like `find_missing`, for the programs that the latest command has failed to start."""
        if self._was_signalled:
            report = os.path.join(self._folder, "missed")
            with open(report, "rb") as file:
                names = os.fsdecode(file.read()).split("/")
            os.unlink(report)
            return self.find_missing(names)
        if not (self._advice and (b"not found" in stderr or b"No such file" in stderr)):
            return None
        named = map("".join, _COMPLAINT.findall(stderr.decode(errors="replace")))
        return self.find_missing([name for name in named if name not in (self._optional or ())])


def _signal_all(processes: Collection[int], number: int) -> None:
    for pid in processes:
        with suppress(OSError):  # it has ended, or is another user's
            os.kill(pid, number)
