"""Runs one command of `zlb run` in a worker process.

Submitters of release 0.3.0 send a `ShellCommand` without settings, which runs in sh and in the worker's own directory.
Later ones add `CommandSettings`. Peers of 0.3.0 would ignore these, so they are given either a script with the same
meaning, or a pickle that they cannot load, which sends the call to another peer.
"""

from __future__ import annotations

import glob
import locale
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from subprocess import DEVNULL, PIPE
from typing import Any, NamedTuple

from zlb.calls.commands.capture import Output, OutputCapture, OutputTooLarge, StreamRules
from zlb.calls.worker import call_files
from zlb.calls.worker.command_errors import CommandFailed, CommandNotFound
from zlb.calls.worker.results import notices
from zlb.calls.worker.snapshots import read_only_types
from zlb.drivers.system.gpus import list_assigned_variables

NOT_EXECUTABLE, NOT_FOUND = 126, 127
"""The exit codes of a shell."""
DRAIN_S = 0.1
"""How long to read from a killed command, whose children may keep its pipes open."""
BASH = "sh" if sys.platform == "win32" else "bash"
"""On Windows, sh is Git's bash, while the name bash would start WSL."""
OPTIONLESS_BUILT_INS = frozenset(("echo", "true", "false"))
"""Their files on the path do the same as bash, unless they get an option."""
IMPLIED_VARIABLES = ("TZ", "LC_ALL", "LC_COLLATE")
"""They change what `date` or `sort` prints, so every command counts as naming them."""
DISCARDED = "use --return to fetch files, --workdir . to run here, or --workdir ... to discard them"

_IN_EMPTY_DIRECTORY = (
    'd=$(mktemp -d) && cd "$d" || exit; {run}; code=$?; cd /; rmdir "$d" 2>&- && exit $code; rm -rf "$d"; '
    f"echo 'zlb: its files were discarded: {DISCARDED}' >&2; exit $((code ? code : 1))"
)


class CommandCode(NamedTuple):
    """See `CommandTemplate` for the first two. With `words`, the shell can be skipped."""

    script: str
    words: Sequence[Sequence[str]]
    redirections: Sequence[tuple[str, bool]] = ()
    """The files that the shell opens for writing, and whether it appends. Value n is written as NUL, n, NUL."""


class CommandSettings(NamedTuple):
    """What all commands of a run have in common. The defaults are the rules of release 0.3.0."""

    shell: str = "sh"
    """Empty for bash."""
    named_variables: tuple[tuple[str, str | None], ...] = ()
    """The submitter's values, which a peer gets if it has none. A warning says if it has another."""
    machine_variables: tuple[tuple[str, str], ...] = ()
    """The same, but peers of 0.3.0 take them too, and only `IMPLIED_VARIABLES` cause the warning."""
    forced_variables: tuple[tuple[str, str], ...] = ()
    is_isolated: bool = False
    """Whether commands without files start in an empty directory."""
    keeps_files: bool = False
    """Whether a command fails if all files that it has written are discarded."""
    output_bytes_max: int = 0
    """For each stream. With 0 there is no limit, and all of it is returned as bytes."""
    is_timed: bool = False
    is_live: bool = False
    """Whether lines are printed as they come."""
    returns_output: bool = True
    umask: int = -1
    """With -1 it is the worker's."""
    language: str = ""
    """The submitter's LANG."""


class ItemSettings(NamedTuple):
    """The last argument of a call, if it differs from the others in one of these."""

    directory: str = ""
    code: CommandCode | None = None
    tag: bytes = b""
    """Begins each line that is printed live."""


NO_ITEM_SETTINGS = ItemSettings()


class ShellCommand:
    """A call returns the command's stdout and stderr, and with `is_timed` the seconds that it took.

    `program` must be installed where it runs. Calls must not change this object: workers do not check it.
    """

    def __init__(self, text: str, script: str, words: Sequence[Sequence[str]], program: str) -> None:
        self.__qualname__, self._program = text, program
        self._code = CommandCode(script, words)
        self._settings: CommandSettings | None = None
        self._variables: tuple[tuple[str, str], ...] = ()
        self._shell = "sh"
        self._executable = ""
        """The file of the first word, if that is fixed."""

    @classmethod
    def create(cls, text: str, code: CommandCode, program: str, settings: CommandSettings) -> ShellCommand:
        command = cls(text, code.script, code.words, program)
        command._code, command._settings = code, settings
        return command

    def __reduce__(self) -> tuple[object, ...]:
        text, code, settings = self.__qualname__, self._code, self._settings
        if settings is None:
            return _load, (text, code.script, code.words, self._program)
        state = {"code": tuple(code), "settings": settings._asdict()}
        if words := _translate_for_old_peers(code, settings):
            return _load, (text, "", words, self._program), state
        return _load_new, (text, self._program), state

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Prepare to run on this machine. Raise `CommandNotFound`."""
        code = self._code = CommandCode(*state["code"])
        settings = self._settings = CommandSettings(**state["settings"])
        variables = _choose_variables(settings)
        self._variables = tuple(variables.items())
        path = variables.get("PATH")
        if self._program:
            _find_program(self._program, path)
        shell = settings.shell or BASH
        self._shell = shutil.which(shell, path=path) or shell if code.words else _find_program(shell, path)
        if code.words and len(code.words[0]) == 1:
            name = code.words[0][0]
            self._executable = name if os.path.dirname(name) else shutil.which(name, path=path) or ""

    def __call__(self, arguments: Sequence[Any]) -> tuple[Any, ...]:
        if type(arguments[-1]) is ItemSettings:
            return self._run(arguments[-1], *arguments[:-1])
        return self._run(NO_ITEM_SETTINGS, *arguments)

    def _run(
        self,
        item: ItemSettings,
        values: Sequence[str],
        problem: str = "",
        returns: Sequence[str] = (),
        *files: object,
    ) -> tuple[Any, ...]:
        """An item with a `problem` fails without running. `files` are in the working directory by now."""
        notices.are_for_commands = True
        if problem:
            raise CommandFailed(problem, None, b"", b"")
        settings, code = self._settings or _OLD_RULES, item.code or self._code
        empty = _empty_directory.open() if settings.is_isolated and not item.directory else ""
        for target, appends in code.redirections if returns else ():
            call_files.note_opened(re.sub(r"\0(\d+)\0", lambda found: values[int(found[1])], target), appends)
        began = time.perf_counter()
        try:
            process = self._start(code, values, item.directory or empty)
            why, exit_code, *output = _wait(process, settings, item.tag)
        finally:
            discarded = _empty_directory.clear() if empty else []
        ending = (*output, time.perf_counter() - began) if settings.is_timed else tuple(output)
        if why := why or _check_files(returns, discarded, settings.keeps_files):
            raise CommandFailed(why, exit_code, *ending)
        return ending

    def _start(self, code: CommandCode, values: Sequence[str], directory: str) -> subprocess.Popen[bytes]:
        """A plain command runs without a shell, which would double the cost of a short one."""
        options: dict[str, Any] = {"stdin": DEVNULL, "stdout": PIPE, "stderr": PIPE, "cwd": directory or None}
        if self._settings is not None:
            self._set_variables(directory)
            options["umask"] = self._settings.umask
        try:
            if arguments := self._list_arguments(code, values):
                try:
                    return subprocess.Popen(arguments, executable=self._executable or None, **options)
                except OSError:  # a shell would run a script without `#!`, or say what is wrong
                    if shutil.which(self._shell) is None:
                        raise
            name = os.path.basename(self._shell)
            # Under sshd, bash would read ~/.bashrc even for a script.
            shell = [name, "--norc"] if name == "bash" else [name]
            return subprocess.Popen(
                [*shell, "-c", code.script, name, *values], executable=self._shell, **options
            )
        except FileNotFoundError as error:
            raise CommandNotFound(f"{error.filename}: command not found", NOT_FOUND, b"", b"") from None
        except OSError as error:
            raise CommandFailed(f"cannot start it: {error.strerror}", NOT_EXECUTABLE, b"", b"") from None

    def _set_variables(self, directory: str) -> None:
        """Change what children inherit, as that is cheaper than passing it. `os.environ` keeps the machine's own."""
        for name, value in self._variables:
            os.putenv(name, value)
        directory = directory or os.getcwd()
        given = os.environ.get("PWD", directory)
        os.putenv("PWD", given if given == directory or _is_same_file(given, directory) else directory)

    def _list_arguments(self, code: CommandCode, values: Sequence[str]) -> list[str]:
        """Return none if the command needs the shell."""
        left = iter(values)
        arguments = [first + "".join([next(left) + piece for piece in rest]) for first, *rest in code.words]
        if not arguments:
            return []
        if sys.platform == "win32" and (shutil.which(arguments[0]) or "").lower().endswith((".bat", ".cmd")):
            raise OSError(0, "batch files are not supported, because cmd would execute the item as code")
        if self._settings is None or not os.path.isabs(self._shell):  # without bash, this is all there is
            return arguments
        has_option = arguments[0] in OPTIONLESS_BUILT_INS and any(word[:1] == "-" for word in arguments)
        return [] if has_option or not self._executable else arguments


read_only_types.add(ShellCommand)
_OLD_RULES = CommandSettings()


def _is_same_file(first: str, second: str) -> bool:
    try:
        return os.path.samefile(first, second)
    except OSError:
        return False


def _wait(
    process: subprocess.Popen[bytes], settings: CommandSettings, tag: bytes
) -> tuple[str, int | None, Output, Output]:
    """Return why the command has failed, if it has, its exit code, stdout and stderr."""
    rules = StreamRules(settings.output_bytes_max, tag if settings.is_live else None, settings.returns_output)
    with OutputCapture(process, rules) as capture:
        try:
            capture.read(None)
            meter = call_files.running.meter
            code = meter.wait(process) if meter else process.wait()
        except KeyboardInterrupt:  # after a timeout, the output so far may tell the user why it hung
            process.kill()
            capture.read(DRAIN_S)
            return "interrupted", None, *capture.finish()
        except OutputTooLarge as error:
            return str(error), None, *capture.cut()
        if code < 0:
            return f"killed by signal {-code} ({signal.strsignal(-code)})", 128 - code, *capture.finish()
        return f"exit code {code}" if code else "", code, *capture.finish()


def _check_files(returns: Sequence[str], discarded: Sequence[str], keeps_files: bool) -> str:
    """Return why a command with exit code 0 has not succeeded."""
    for pattern in returns:
        if not any(glob.iglob(pattern, recursive=True, include_hidden=True)):
            return f"exit code 0, but it did not write {pattern}"
    if keeps_files and not returns and (lost := discarded or call_files.list_discarded()):
        return f"exit code 0, but the files that it wrote, such as {min(lost)}, were discarded: {DISCARDED}"
    return ""


class _EmptyDirectory:
    """One for all commands of a worker: making one for each would slow down short commands."""

    def __init__(self) -> None:
        self._path = ""

    def open(self) -> str:
        self._path = self._path or call_files.make_directory()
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


def _choose_variables(settings: CommandSettings) -> dict[str, str]:
    """Return the variables to set on this machine."""
    assigned = list_assigned_variables()
    implied = [pair for pair in settings.machine_variables if pair[0] in IMPLIED_VARIABLES]
    for name, value in (*settings.named_variables, *implied):
        if os.environ.get(name, value) != value and name not in assigned:
            shown = name.removeprefix("BASH_FUNC_").removesuffix("%%")
            remedy = f"pass --env {shown}{'=' if value is None else ''} to use yours"
            notices.add(f"{shown} has another value there, which commands use: {remedy}", f"variable {name}")
    offered = *settings.named_variables, *settings.machine_variables
    lacking = {
        name: value for name, value in offered if value is not None and name not in (*os.environ, *assigned)
    }
    return _choose_language(settings.language) | lacking | dict(settings.forced_variables)


def _choose_language(name: str) -> dict[str, str]:
    """Use the submitter's locale if it is installed. Otherwise this machine's is better than a fallback to ASCII."""
    if name in ("", os.environ.get("LANG")):
        return {}
    if sys.platform != "win32":  # whose commands have other locales than Python
        former = locale.setlocale(locale.LC_COLLATE)
        try:
            locale.setlocale(locale.LC_COLLATE, name)
        except locale.Error:
            remedy = "install it, or pass --env LANG=C.UTF-8"
            notices.add(f"the locale {name} is missing there, so sort and others may differ: {remedy}")
            return {}
        locale.setlocale(locale.LC_COLLATE, former)
    return {"LANG": name}


def _translate_for_old_peers(code: CommandCode, settings: CommandSettings) -> list[list[str]]:
    """Return `words` with which a peer of 0.3.0 does the same; none if it cannot."""
    sends_variables = settings.forced_variables or any(
        value is not None for _, value in settings.named_variables
    )
    # A command that is not isolated may append to a file that is returned.
    appends = not settings.is_isolated and any(appends for _, appends in code.redirections)
    if sends_variables or settings.is_live or appends:
        return []
    shell = shlex.quote(settings.shell or "bash")
    defaults = "".join(
        f'[ "${{{name}+set}}" ] || export {name}={shlex.quote(value)}; '
        for name, value in settings.machine_variables
    )
    if settings.umask >= 0:
        defaults += f"umask {settings.umask:03o}; "
    script = f'{defaults}{shell} -c {shlex.quote(code.script)} {shell} "$@"'
    if settings.is_isolated:
        check = (
            _IN_EMPTY_DIRECTORY if settings.keeps_files else _IN_EMPTY_DIRECTORY.replace("rmdir", "rm -rf")
        )
        script = check.replace("{run}", script)
    count = len(re.findall(r"zlb_\d+=", code.script.partition(";")[0]))
    return [["sh"], ["-c"], [script], ["sh"], *[["", ""]] * count]


def _find_program(name: str, path: str | None = None) -> str:
    if (found := shutil.which(name, path=path)) is None:
        raise CommandNotFound(f"{name}: command not found", NOT_FOUND, b"", b"")
    return os.path.abspath(found)


def _load(text: str, script: str, words: Sequence[Sequence[str]], program: str) -> ShellCommand:
    """Calls whose function does not load go to other peers, and lose no attempt."""
    for needed in filter(None, (program, "" if words else "sh")):
        _find_program(needed)
    return ShellCommand(text, script, words, program)


def _load_new(text: str, program: str) -> ShellCommand:
    """Release 0.3.0 lacks this name. The rest follows in `__setstate__`."""
    return ShellCommand(text, "", (), program)
