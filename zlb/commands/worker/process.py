"""Starts the process of a prepared command, and waits for its end.

After a timeout or a cancellation, the pool sends SIGINT only to the worker, if that has announced commands. The worker
then lets the command run its traps. Whatever is left of it afterwards is killed with the worker.
"""

import os
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from subprocess import PIPE
from typing import Any, NamedTuple

from zlb.calls.exchange.command_errors import KILLED_BY_SIGNAL, NOT_EXECUTABLE, CommandFailed, decline
from zlb.calls.exchange.messages import CLEAN_UP_S
from zlb.commands.item_extras import open_stdin
from zlb.commands.worker.capture import Output, OutputCapture, OutputTooLarge, StreamRules
from zlb.commands.worker.launch import CommandLaunch
from zlb.commands.worker.preparation import PreparedCommand
from zlb.commands.worker.stderr_language import to_english
from zlb.drivers.system.process_usage import list_processes, read_stat_fields
from zlb.workspace.directory.running_call import running

DRAIN_S = 0.1
"""How long to read from a killed command, whose children may keep its pipes open."""
POLL_S = 0.005
OPTIONLESS_BUILT_INS = frozenset(("echo", "true", "false"))
"""Their files on the path do the same as bash, unless they get an option."""


class ProcessEnding(NamedTuple):
    """How a command's process has ended."""

    failure: str
    """Empty after exit code 0."""
    exit_code: int | None
    """None if the worker has stopped it."""
    stdout: Output
    stderr: Output
    has_printed: bool = False
    stderr_ends: bytes = b""
    """See `OutputCapture` for these two. The latter has passed through `to_english`."""


def run_process(command: PreparedCommand, directory: str) -> ProcessEnding:
    """Without a `directory`, it runs in the worker's. Raise `CommandFailed` if it cannot start."""
    with open_stdin(command.call.extras.stdin) as stdin:
        try:
            process = _start(command, directory, stdin)
        except FileNotFoundError as error:
            raise decline(f"{error.filename}: command not found", is_unmet_need=False) from None
        except OSError as error:
            raise CommandFailed(f"cannot start it: {error.strerror}", NOT_EXECUTABLE, b"", b"") from None
        return _wait(process, command)


def _start(command: PreparedCommand, directory: str, stdin: int) -> subprocess.Popen[bytes]:
    """A plain command runs without a shell, which would double the cost of a short one."""
    launch = command.launch
    options: dict[str, Any] = {"stdin": stdin, "stdout": PIPE, "stderr": PIPE, "cwd": directory or None}
    options["umask"] = command.settings.umask
    options["env"] = _apply_variables(launch, directory or os.getcwd())
    arguments = _fill_words(command)
    if _can_skip_shell(launch, arguments):
        try:
            return subprocess.Popen(arguments, executable=launch.executable, **options)
        except OSError:  # a shell would run a script without `#!`, or say what is wrong
            if shutil.which(launch.shell) is None:
                raise
    name = os.path.basename(launch.shell)
    arguments = [name]
    if name == "bash":  # under sshd, it would read ~/.bashrc even for a script
        arguments.append("--norc")
    arguments += "-c", command.code.script, name, *command.values
    return subprocess.Popen(arguments, executable=launch.shell, **options)


def _fill_words(command: PreparedCommand) -> list[str]:
    """Each word is a list of texts, with a value between any two."""
    values = iter(command.values)
    arguments = []
    for argument, *after_values in command.code.words:
        for text in after_values:
            argument += next(values) + text
        arguments.append(argument)
    return arguments


def _can_skip_shell(launch: CommandLaunch, arguments: list[str]) -> bool:
    if not arguments:
        return False
    if sys.platform == "win32":
        program = shutil.which(arguments[0]) or ""
        if program.lower().endswith((".bat", ".cmd")):
            raise OSError(0, "batch files are not supported, because cmd would execute the item as code")
    if not os.path.isabs(launch.shell):  # none was found, so this is all there is
        return True
    if arguments[0] in OPTIONLESS_BUILT_INS and any(word.startswith("-") for word in arguments):
        return False
    return launch.executable is not None


def _apply_variables(launch: CommandLaunch, directory: str) -> dict[str, str] | None:
    """Return `env` for `Popen`. Additions change what children inherit instead, which is cheaper than passing it."""
    given = (launch.environment or os.environ).get("PWD", directory)
    if given != directory and _is_same_file(given, directory):
        directory = given
    if launch.environment is not None:
        return {**launch.environment, "PWD": directory}
    for name, value in launch.additions.items():
        os.putenv(name, value)  # `os.environ` keeps the machine's own
    os.putenv("PWD", directory)
    return None


def _is_same_file(first: str, second: str) -> bool:
    try:
        return os.path.samefile(first, second)
    except OSError:
        return False


def _wait(process: subprocess.Popen[bytes], command: PreparedCommand) -> ProcessEnding:
    settings = command.settings
    live_tag = command.tag if settings.is_live else None
    rules = StreamRules(settings.output_bytes_max, live_tag, settings.returns_output, command.originals)
    with OutputCapture(process, rules) as capture:
        try:
            capture.read(None)
            meter = running.batch.meter
            code = meter.wait(process) if meter else process.wait()
        except KeyboardInterrupt:  # after a timeout, the output so far may tell the user why it hung
            _let_clean_up(process, capture)
            process.kill()
            capture.read(DRAIN_S)
            return ProcessEnding("interrupted", None, *capture.finish())
        except OutputTooLarge as error:
            return ProcessEnding(str(error), None, *capture.cut())
        failure = f"exit code {code}" if code else ""
        if code < 0:
            failure = f"{KILLED_BY_SIGNAL} {-code} ({signal.strsignal(-code)})"
            code = 128 - code
        stdout, stderr = capture.finish()
        stderr_ends = capture.stderr_ends
        if stderr_ends:
            stderr_ends = to_english(stderr_ends, command.launch.view_variables())
        return ProcessEnding(failure, code, stdout, stderr, capture.has_printed, stderr_ends)


def _let_clean_up(process: subprocess.Popen[bytes], capture: OutputCapture) -> None:
    """Send SIGTERM to all processes of a command, and wait up to `CLEAN_UP_S` for their end."""
    if os.name == "nt":
        return
    left = list_processes(os.getpid())[0][1:]
    if not left and process.poll() is None:  # they cannot be listed here
        left = [process.pid]
    for pid in left:  # parents first, or a shell would go on with its next command
        with suppress(OSError):  # it has ended, or is another user's
            os.kill(pid, signal.SIGTERM)
    deadline = time.monotonic() + CLEAN_UP_S
    with suppress(OutputTooLarge):  # that is a reason to kill it at once
        while left and time.monotonic() < deadline:
            capture.read(POLL_S)
            time.sleep(POLL_S)
            process.poll()
            left = list(filter(_is_running, left))


def _is_running(pid: int) -> bool:
    """In a container, nobody may reap an orphan that has ended."""
    with suppress(OSError):
        return read_stat_fields(pid)[:1] != [b"Z"]
    try:
        os.kill(pid, 0)
    except OSError:
        return False
    return True
