"""Runs the bootstrap program on hosts through the user's `ssh`, and exchanges messages with it.

The remote command line is a constant that every shell reads alike. Everything else travels over stdin, so it appears
in no process list and is never read as shell code.
"""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import IO, TypeVar

import msgspec

from zlb.core.errors import ExitCode, ZlbError
from zlb.hosts.destinations import check_destination
from zlb.hosts.dialogue import AnyHostMessage, HostFailure, HostMessage, SetupNote, SetupStep
from zlb.hosts.remote import bootstrap

REMOTE_COMMAND = "python3 -I -c 'import sys; s = sys.stdin.buffer; exec(s.read(int(s.readline())))'"
OPTIONS = "-T", "-oClearAllForwardings=yes", "-oRemoteCommand=none"
"""As with scp, the settings for interactive logins do not apply."""
TIMEOUTS_S = {"connecttimeout": 20, "serveraliveinterval": 20}
"""Unless the user has configured them. Without these, a host that is switched off would hold up the command."""
SSH_FAILED, COMMAND_NOT_FOUND = 255, 127

Expected = TypeVar("Expected", bound=HostMessage)


def require_ssh() -> None:
    if shutil.which("ssh") is None:
        raise ZlbError("ssh was not found: install the OpenSSH client", ExitCode.FAILED)


class SshSession:
    """A connection with one host. One thread at a time uses it, but any may `abort` it. Methods raise `ZlbError`."""

    def __init__(self, destination: str, on_remark: Callable[[SetupStep | SetupNote], None]) -> None:
        self._on_remark = on_remark
        settings = _read_settings(check_destination(destination))
        self.address = settings.get("hostname", "")
        """The name or address that ssh connects to."""
        timeouts = [
            f"-o{key}={value}" for key, value in TIMEOUTS_S.items() if settings.get(key) in ("none", "0")
        ]
        command = "ssh", *OPTIONS, *timeouts, "--", destination, REMOTE_COMMAND
        # A file, because ssh's ControlPersist keeps stderr open after the command.
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115
        pipe = subprocess.PIPE
        self._process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=self._errors)
        assert self._process.stdin is not None and self._process.stdout is not None
        self._input: IO[bytes] = self._process.stdin
        self._output: IO[bytes] = self._process.stdout
        program = Path(bootstrap.__file__).read_bytes()
        self._write(b"%d\n%s" % (len(program), program))

    def send(self, message: object) -> None:
        self._write(msgspec.json.encode(message) + b"\n")

    def receive(self, *kinds: type[Expected]) -> Expected:
        """Return the next message that is no remark. After a failure, first let the host restore its former state."""
        failures = []
        for line in self._output:
            message = _decode(line)
            if isinstance(message, SetupStep | SetupNote):
                self._on_remark(message)
            elif isinstance(message, HostFailure):
                failures.append(message.text)
            elif isinstance(message, kinds):
                return message
            elif message is not None:
                raise ZlbError(f"it sent an unexpected {type(message).__name__}", ExitCode.FAILED)
        if failures:
            raise ZlbError("; then ".join(dict.fromkeys(failures)), ExitCode.FAILED)
        raise self._explain_exit()

    def end_input(self) -> None:
        with suppress(OSError):  # ssh has exited
            self._input.close()

    def close(self) -> None:
        """Wait for the host's program, which undoes an unfinished change when its input ends."""
        self.end_input()
        with self._output, self._errors:
            self._output.read()
            self._process.wait()

    def abort(self) -> None:
        self._process.terminate()

    def _write(self, data: bytes) -> None:
        with suppress(OSError):  # ssh has exited, and `receive` says why
            self._input.write(data)
            self._input.flush()

    def _explain_exit(self) -> ZlbError:
        code = self._process.wait()
        self._errors.seek(0)
        lines = self._errors.read().decode(errors="replace").strip().splitlines()
        lines = lines or [f"ssh exited with code {code}"]
        if code == SSH_FAILED:
            return ZlbError(" ".join(lines[-2:]), ExitCode.UNREACHABLE)
        if code == COMMAND_NOT_FOUND or lines[-1].startswith("SyntaxError"):
            why = "it needs python3 (3.6 or later) on the PATH of ssh commands: install it with its package manager"
            return ZlbError(f"{why} ({lines[-1]})", ExitCode.FAILED)
        return ZlbError(f"the setup ended early: {lines[-1]}", ExitCode.FAILED)


def _read_settings(destination: str) -> dict[str, str]:
    """Return ssh's configuration for a host. If that is invalid, connecting reports it."""
    command = "ssh", "-G", "--", destination
    shown = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    lines = [line.partition(" ") for line in shown.stdout.decode(errors="replace").splitlines()]
    return {key: value for key, _, value in lines}


def _decode(line: bytes) -> HostMessage | None:
    _, mark, text = line.partition(bootstrap.MARK.encode())
    if not mark:
        return None
    try:
        message: HostMessage = msgspec.json.decode(text, type=AnyHostMessage)
    except msgspec.MsgspecError as error:
        raise ZlbError(f"its answer cannot be read: {error}", ExitCode.FAILED) from None
    return message
