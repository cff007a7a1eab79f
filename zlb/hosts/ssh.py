"""Runs the bootstrap program on hosts through the user's `ssh`, and exchanges messages with it.

The remote command line is a constant that every shell reads alike. Everything else travels over stdin, so it appears
in no process list and is never read as shell code: nothing is sent before Python has greeted.
"""

import inspect
import os
import shutil
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO

import msgspec

from zlb.core.errors import ExitCode, ZlbError
from zlb.drivers import pip_settings
from zlb.hosts.destinations import check_destination
from zlb.hosts.dialogue import AnyHostMessage, HostFailure, HostMessage, SetupNote, SetupStep
from zlb.hosts.remote import bootstrap, installer, machine, owner_line
from zlb.membership.ssh_tunnel import COMMAND_OPTIONS, GREET, skip_to_greeting
from zlb.software.conda import explicit

REMOTE_COMMAND = f"python3 -I -c '{GREET}; s = sys.stdin.buffer; exec(s.read(int(s.readline())))'; exit"
"""Because of `exit`, the shell stays Python's parent, and `login_shell` can read its initial environment."""
SENT_MODULES = pip_settings, explicit, owner_line, machine, installer, bootstrap
"""Each imports only earlier ones."""
LOADER = """
import sys, types
for name, source in %a:
    module = sys.modules[name] = types.ModuleType(name)
    exec(compile(source, name, "exec"), vars(module))
module.main()
"""
GREETING_S, GREETING_WITH_PROMPTS_S = 60, 150
"""How long a login may take. By default sshd waits 120 s for a password."""
POLL_S = 0.5
NO_COMMANDS = (
    "If a start-up file there runs another shell, as with exec zsh, let it do so only in interactive shells. "
    "If ssh itself hangs, end its master connection with ssh -O exit HOST"
)
TIMEOUTS_S = {"connecttimeout": 20, "serveraliveinterval": 20}
"""Unless the user has configured them. Without these, a host that is switched off would hold up the command."""
SSH_FAILED, COMMAND_NOT_FOUND = 255, 127


def require_ssh() -> None:
    if shutil.which("ssh") is None:
        raise ZlbError("ssh was not found: install the OpenSSH client", ExitCode.FAILED)


def has_terminal() -> bool:
    return os.isatty(0) or os.isatty(2)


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
        command = "ssh", *COMMAND_OPTIONS, *timeouts, "--", destination, REMOTE_COMMAND
        # A file, because ssh's ControlPersist keeps stderr open after the command.
        self._errors = tempfile.TemporaryFile("a+b")  # noqa: SIM115
        pipe = subprocess.PIPE
        self._process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=self._errors)
        assert self._process.stdin is not None and self._process.stdout is not None
        self._input: IO[bytes] = self._process.stdin
        self._output: IO[bytes] = self._process.stdout

    def start_bootstrap(self) -> None:
        """Wait for the login, and send the program. Meanwhile show what ssh says, such as a banner."""
        greeted = threading.Event()

        def read_greeting() -> None:
            # Unbuffered, because `close` would wait for the lock of a buffer.
            with open(os.dup(self._output.fileno()), "rb", buffering=0) as output:
                if skip_to_greeting(output):
                    greeted.set()

        reader = threading.Thread(target=read_greeting, name="greeting", daemon=True)
        reader.start()
        patience_s = GREETING_WITH_PROMPTS_S if has_terminal() else GREETING_S
        deadline = time.monotonic() + patience_s
        shown = 0
        while not greeted.is_set():
            if time.monotonic() > deadline:
                self.abort()
                raise ZlbError(f"python3 did not start within {patience_s} s. {NO_COMMANDS}", ExitCode.FAILED)
            reader.join(POLL_S)
            if not reader.is_alive() and not greeted.is_set():
                raise self._explain_exit()
            for line in self._read_errors()[shown:]:
                self._on_remark(SetupStep(line))
                shown += 1
        sources = [(module.__name__, inspect.getsource(module)) for module in SENT_MODULES]
        program = (LOADER % (sources,)).encode()
        self._write(b"%d\n%s" % (len(program), program))

    def send_files(self, paths: Sequence[Path]) -> None:
        self.send([(path.name, path.stat().st_size) for path in paths])
        for path in paths:
            with path.open("rb") as file:
                while chunk := file.read(owner_line.CHUNK_BYTES):
                    self._write(chunk)

    def send(self, message: object) -> None:
        self._write(msgspec.json.encode(message) + b"\n")

    def receive[Expected: HostMessage](self, *kinds: type[Expected]) -> Expected:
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

    def _read_errors(self) -> list[str]:
        self._errors.seek(0)
        return [line for line in self._errors.read().decode(errors="replace").splitlines() if line.strip()]

    def _explain_exit(self) -> ZlbError:
        code = self._process.wait()
        lines = self._read_errors() or [f"ssh exited with code {code}"]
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
    _, mark, text = line.partition(owner_line.MARK.encode())
    if not mark:
        return None
    try:
        message: HostMessage = msgspec.json.decode(text, type=AnyHostMessage)
    except msgspec.MsgspecError as error:
        raise ZlbError(f"its answer cannot be read: {error}", ExitCode.FAILED) from None
    return message
