"""Runs one command of `zlb run` in a worker process."""

from __future__ import annotations

import glob
import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from subprocess import DEVNULL, PIPE
from typing import Any

NOT_EXECUTABLE, NOT_FOUND = 126, 127
"""The exit codes of a shell."""
DRAIN_S = 0.1
"""How long to read from a killed command, whose children may keep its pipes open."""


class CommandFailed(Exception):
    """The arguments: what went wrong, the exit code if there is one, stdout and stderr."""

    def __str__(self) -> str:
        return str(self.args[0])


class CommandNotFound(CommandFailed, ImportError):
    """As an `ImportError`, it makes the submitter try another peer."""


class ShellCommand:
    """See `CommandTemplate` for the arguments. A call returns the command's stdout and stderr."""

    def __init__(self, text: str, script: str, words: Sequence[Sequence[str]], program: str) -> None:
        self.__qualname__, self._script, self._words, self._program = text, script, words, program

    def __reduce__(self) -> tuple[object, ...]:
        return _load, (self.__qualname__, self._script, self._words, self._program)

    def __call__(self, arguments: Sequence[Any]) -> tuple[bytes, bytes]:
        return self._run(*arguments)

    def _run(
        self, values: Sequence[str], problem: str = "", returns: Sequence[str] = (), *files: object
    ) -> tuple[bytes, bytes]:
        """An item with a `problem` fails without running. `files` are in the working directory by now."""
        if problem:
            raise CommandFailed(problem, None, b"", b"")
        try:
            process = subprocess.Popen(self._list_arguments(values), stdin=DEVNULL, stdout=PIPE, stderr=PIPE)
        except FileNotFoundError as error:
            raise CommandNotFound(f"{error.filename}: command not found", NOT_FOUND, b"", b"") from None
        except OSError as error:
            raise CommandFailed(f"cannot start it: {error.strerror}", NOT_EXECUTABLE, b"", b"") from None
        output = _read_output(process)
        if code := process.returncode:
            kind = CommandNotFound if code == NOT_FOUND else CommandFailed
            why = f"exit code {code}" if code > 0 else f"killed by signal {-code} ({signal.strsignal(-code)})"
            raise kind(why, code if code > 0 else 128 - code, *output)
        for pattern in returns:
            if not any(glob.iglob(pattern, recursive=True, include_hidden=True)):
                raise CommandFailed(f"exit code 0, but it did not write {pattern}", 0, *output)
        return output

    def _list_arguments(self, values: Sequence[str]) -> list[str]:
        """A plain command runs without a shell, which would double the cost of a short one."""
        if not self._words:
            return ["sh", "-c", self._script, "sh", *values]
        left = iter(values)
        arguments = [first + "".join(next(left) + piece for piece in rest) for first, *rest in self._words]
        if sys.platform == "win32" and (shutil.which(arguments[0]) or "").lower().endswith((".bat", ".cmd")):
            raise OSError(0, "batch files are not supported, because cmd would execute the item as code")
        return arguments


def _read_output(process: subprocess.Popen[bytes]) -> tuple[bytes, bytes]:
    """Wait for a command. If a timeout interrupts that, its output so far may tell the user why it hung."""
    try:
        return process.communicate()
    except KeyboardInterrupt:
        process.kill()
    except BaseException:
        process.kill()
        raise
    try:
        output = process.communicate(timeout=DRAIN_S)
    except subprocess.TimeoutExpired as expired:
        output = expired.stdout or b"", expired.stderr or b""
    raise CommandFailed("interrupted", None, *output)


def _load(text: str, script: str, words: Sequence[Sequence[str]], program: str) -> ShellCommand:
    """Calls whose function does not load go to other peers, and lose no attempt."""
    for needed in (program, "" if words else "sh"):
        if needed and shutil.which(needed) is None:
            raise CommandNotFound(f"{needed}: command not found", NOT_FOUND, b"", b"")
    return ShellCommand(text, script, words, program)
