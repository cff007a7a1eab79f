"""Runs one command of `zlb run` in a worker process.

Submitters of release 0.3.0 send a `ShellCommand` without settings, which runs in sh and in the worker's own directory.
Later ones add `CommandSettings`. Peers of 0.3.0 would ignore these, so they are given either a script with the same
meaning, or a pickle that they cannot load, which sends the call to another peer.
"""

from __future__ import annotations

import glob
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from subprocess import PIPE
from typing import TYPE_CHECKING, Any, NamedTuple

from zlb.calls.exchange.command_errors import KILLED_BY_SIGNAL, CommandFailed, CommandNotFound
from zlb.calls.exchange.host_variables import is_at_home
from zlb.calls.program.common.snapshots import read_only_types
from zlb.commands.item_extras import NO_EXTRAS, ItemExtras, open_stdin
from zlb.commands.old_peers import translate
from zlb.commands.settings import DISCARDED, CommandSettings
from zlb.commands.variables import (
    adopt_environment,
    choose_additions,
    report_differences,
    resolve_search_path,
)
from zlb.commands.worker.capture import Output, OutputCapture, OutputTooLarge, StreamRules
from zlb.commands.worker.clean_up import let_clean_up
from zlb.commands.worker.sent_paths import find_originals, make_absolute, needs_quotes
from zlb.pickled_names import keep_name
from zlb.workspace.directory import call_files
from zlb.workspace.file_patterns import ROOT
from zlb.workspace.notices import notices, report_discarded

if TYPE_CHECKING:
    from zlb.commands.requirements import Requirements
    from zlb.commands.worker.missing_programs import ProgramWatch
    from zlb.workspace.project_paths import ProjectPaths

NOT_EXECUTABLE, NOT_FOUND = 126, 127
"""The exit codes of a shell."""
DRAIN_S = 0.1
"""How long to read from a killed command, whose children may keep its pipes open."""
BASH = "sh" if sys.platform == "win32" else "bash"
"""On Windows, sh is Git's bash, while the name bash would start WSL."""
OPTIONLESS_BUILT_INS = frozenset(("echo", "true", "false"))
"""Their files on the path do the same as bash, unless they get an option."""
FAILED_WITHOUT_FILES = (
    "a command has failed in an empty directory: "
    "if it needs your files, pass --project or --workdir ., or name them in --send"
)
FAILED_WITHOUT_PROJECT = (
    "a command has failed for want of a file or package: "
    "--project sends your directory and the packages of your virtual environment"
)


@keep_name
class CommandCode(NamedTuple):
    """What a worker runs. See `CommandTemplate` for the first two fields. With `words`, the shell can be skipped."""

    script: str
    words: Sequence[Sequence[str]]
    redirections: Sequence[tuple[str, bool]] = ()
    """The files that the shell opens for writing, and whether it appends. Value n is written as NUL, n, NUL."""


@keep_name
class ItemSettings(NamedTuple):
    """The last argument of a call, if it differs from the others in one of these."""

    directory: str = ""
    code: CommandCode | None = None
    tag: bytes = b""
    """Begins each line that is printed live."""


NO_ITEM_SETTINGS = ItemSettings()


class CommandCall(NamedTuple):
    """One item, as the argument of `ShellCommand`.

    It travels as a row, which all releases since 0.3.0 understand: a plain tuple without its empty parts.
    """

    values: Sequence[str]
    problem: str = ""
    """Why it fails without running."""
    returns: Any = ()
    """The patterns of its outputs. In the submitter they are `OutputPatterns`."""
    files: Sequence[object] = ()
    settings: ItemSettings = NO_ITEM_SETTINGS
    environment: Any = None
    """The submitter's variables, which are `Shared` there. Only an item with a directory has them. It has no files,
    so they take that place in the row, where older peers ignore them."""
    extras: ItemExtras = NO_EXTRAS
    required: Requirements | None = None
    """An item with a problem has none, so they take that place in the row."""

    def to_row(self) -> tuple[Any, ...]:
        row: list[object] = [self.values, self.required or self.problem]
        if self.environment is not None:
            row += (), self.environment
        elif self.returns != ():
            row += self.returns, *self.files
        if self.settings != NO_ITEM_SETTINGS:
            row.append(self.settings)
        if self.extras is not NO_EXTRAS:
            row.append(self.extras)
        return tuple(row)

    def fill_slot(self) -> CommandCall:
        """Return the call with the value of `{%}`. Raise `CommandFailed`."""
        if not self.extras.slot_mark:
            return self
        settings = self.settings._replace(tag=self.extras.fill_tag())
        return self._replace(values=self.extras.fill_values(self.values), settings=settings)

    @classmethod
    def from_row(cls, row: Sequence[Any]) -> CommandCall:
        if type(row[-1]) is ItemExtras:
            return cls.from_row(row[:-1])._replace(extras=row[-1])
        if not isinstance(row[1], str):
            return cls.from_row((row[0], "", *row[2:]))._replace(required=row[1])
        settings = NO_ITEM_SETTINGS
        if type(row[-1]) is ItemSettings:
            *row, settings = row
        if len(row) == 2:
            return cls(row[0], row[1], settings=settings)
        values, problem, returns, *files = row
        if settings.directory:
            return cls(values, problem, settings=settings, environment=files[0])
        return cls(values, problem, returns, files, settings)


class _Launch(NamedTuple):
    """What starting a command takes on this machine."""

    shell: str = "sh"
    executable: str = ""
    """The file of the first word, if that is fixed."""
    additions: Mapping[str, str] = {}
    environment: Mapping[str, str] | None = None
    """Replaces the worker's variables. Otherwise `additions` are set on top of those."""
    programs: ProgramWatch | None = None
    """None on the submitter's machine."""


class _Ending(NamedTuple):
    """How a process has ended."""

    failure: str
    exit_code: int | None
    output: tuple[Output, Output]
    has_printed: bool = False
    stderr_ends: bytes = b""
    """See `OutputCapture`."""


class ShellCommand:
    """The function of `zlb run`. A call returns stdout and stderr, and with `is_timed` the seconds that it took.

    With `{%}`, it returns stdout, stderr, the seconds or None, and its slot.
    `program` must be installed where it runs. Calls change only its cache, so workers need not check this object.
    """

    def __init__(self, text: str, script: str, words: Sequence[Sequence[str]], program: str) -> None:
        self.__qualname__ = text
        self._program = program
        self._code = CommandCode(script, words)
        self._settings: CommandSettings | None = None
        self._submitter_path = ""
        """The submitter's PATH, if some items may bring its environment."""
        self.program_needs: tuple[Any, ...] = ()
        """The fields of `ProgramNeeds`, if commands may run on other machines."""
        self._launches: dict[str, _Launch] = {}
        """By `ItemSettings.directory`. All items with one directory bring the same environment."""

    @classmethod
    def create(
        cls, text: str, code: CommandCode, program: str, settings: CommandSettings, submitter_path: str
    ) -> ShellCommand:
        command = cls(text, code.script, code.words, program)
        command._code = code
        command._settings = settings
        command._submitter_path = submitter_path
        return command

    def __reduce__(self) -> tuple[object, ...]:
        text = self.__qualname__
        code = self._code
        settings = self._settings
        if settings is None:
            return load_command, (text, code.script, code.words, self._program)
        state = {"code": tuple(code), "settings": settings._asdict(), "path": self._submitter_path}
        if self.program_needs:
            state["programs"] = self.program_needs
        appends = any(appends for _, appends in code.redirections)
        if words := translate(code.script, appends, settings):
            return load_command, (text, "", words, self._program), state
        return load_new_command, (text, self._program), state

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Raise `CommandNotFound` if no item could run here. They then go to other peers, and lose no attempt."""
        self._code = CommandCode(*state["code"])
        self._settings = CommandSettings(**state["settings"])
        self._submitter_path = state.get("path", "")
        self.program_needs = state.get("programs", ())
        path = [resolve_search_path(os.environ | choose_additions(self._settings), "")]
        if self._submitter_path:
            path.append(self._submitter_path)
        try:
            self._watch_programs(os.pathsep.join(path))
        except CommandNotFound as error:
            if call_files.running.project and "--include" in str(error):
                return  # each item is declined instead, so that the remedy names its paths too
            raise
        self._find_programs(os.pathsep.join(path))

    def __call__(self, row: Sequence[Any]) -> tuple[Any, ...]:
        """The item's files are in the working directory by now."""
        notices.are_for_commands = True
        call = CommandCall.from_row(row).fill_slot()
        try:
            return self._call(call)
        except CommandNotFound as error:
            if not call.required:
                raise
            from zlb.commands.worker.requirement_checks import add_path_advice

            variables = os.environ | choose_additions(self._settings or _OLD_RULES)
            text = add_path_advice(str(error), call.required, variables)
            raise CommandNotFound(text, NOT_FOUND, b"", b"") from None

    def _call(self, call: CommandCall) -> tuple[Any, ...]:
        if call.problem:
            raise CommandFailed(call.problem, None, b"", b"")
        settings = self._settings or _OLD_RULES
        code = call.settings.code or self._code
        launch = self._find_launch(call)
        if call.required and call.required.variables:
            of_scripts = settings._replace(named_variables=call.required.variables)
            report_differences(of_scripts, os.environ)
            launch = launch._replace(additions={**choose_additions(of_scripts), **launch.additions})
        if project := call_files.running.project:
            if code.script.endswith(_EVALUATES_ITEM):
                from zlb.commands.copy_demands import adapt_line

                call = call._replace(values=[adapt_line(line, project) for line in call.values])
            if call.extras.stdin is not None:
                from zlb.workspace.directory.untranslated_data import check_block

                check_block(call.extras.stdin, project)
            code = _prepare_project(project, code, call.values)
            call_files.running.item_values = call.values
            call_files.running.item_script = code.script
        if call.returns or project:
            _note_redirections(code, call.values)
        is_isolated = settings.is_isolated and not call.settings.directory
        directory = _empty_directory.open() if is_isolated else call.settings.directory
        originals = dict(project.to_home.replacements) if project else {}
        # With --verify a command is not timed, and what it writes must not depend on the worker's directory.
        if settings.is_timed and not directory and os.path.isdir(ROOT):
            launch, code, call = _make_paths_absolute(launch, code, call)
            originals |= find_originals()
        began = time.perf_counter()
        try:
            ending = self._run(launch, code, call, directory, originals)
        finally:
            discarded = _empty_directory.clear() if is_isolated else []
        if project and ending.stderr_ends and settings.is_timed:
            from zlb.commands.worker.missed_paths import report_missed

            report_missed(ending.stderr_ends)
        result: tuple[object, ...] = ending.output
        duration_s = time.perf_counter() - began if settings.is_timed else None
        if call.extras.slot_mark:
            result += duration_s, call.extras.read_slot()
        elif settings.is_timed:
            result += (duration_s,)
        # With `keeps_files`, the user has not asked for the empty directory.
        if ending.exit_code and is_isolated and settings.keeps_files:
            notices.add(FAILED_WITHOUT_FILES)
        elif ending.exit_code and not project and _may_lack_project(ending.output[1]):
            notices.add(FAILED_WITHOUT_PROJECT)
        failure = ending.failure or _check_returns(call.returns)
        if settings.keeps_files and not (failure or call.returns):
            failure = _check_discarded(discarded or call_files.list_discarded(), ending.has_printed)
        if failure:
            raise CommandFailed(_add_advice(failure, ending.output[1]), ending.exit_code, *result)
        return result

    def _run(
        self,
        launch: _Launch,
        code: CommandCode,
        call: CommandCall,
        directory: str,
        originals: Mapping[str, str],
    ) -> _Ending:
        """Raise `CommandNotFound` if this machine lacks a path or a program, and the attempt can be discarded."""
        settings = self._settings or _OLD_RULES
        required = call.required
        attempt = None
        with ExitStack() as stack:
            if launch.programs:
                stack.enter_context(launch.programs.watching(required))
            if required and required.paths:
                from zlb.commands.worker.requirement_checks import provide_paths

                attempt = stack.enter_context(
                    provide_paths(required, launch.environment or {**os.environ, **launch.additions})
                )
            stdin = stack.enter_context(open_stdin(call.extras.stdin))
            process = self._start(launch, code, call.values, directory, stdin)
            ending = _wait(process, settings, call.settings.tag, originals)
            missed = launch.programs and launch.programs.explain_ending(ending.stderr_ends)
            if attempt:
                attempt.stderr = ending.stderr_ends
            try:
                stack.close()
            except CommandNotFound as error:
                missed = missed or str(error)
        if not missed or ending.exit_code is None:
            return ending
        if (
            call.settings.directory
            or (attempt and attempt.may_append)
            or (settings.is_live and ending.has_printed)
        ):
            return ending._replace(failure=missed, exit_code=NOT_FOUND)  # a repeat would do some things twice
        raise CommandNotFound(missed, NOT_FOUND, b"", b"")

    def _find_launch(self, call: CommandCall) -> _Launch:
        """Raise `CommandNotFound`."""
        directory = call.settings.directory
        if directory not in self._launches:
            call_files.running.announce_commands()
            self._launches[directory] = self._prepare_launch(call.environment, directory)
        return self._launches[directory]

    def _prepare_launch(self, submitted: Mapping[str, str] | None, directory: str) -> _Launch:
        settings = self._settings
        if settings is None:
            return _Launch()
        if submitted is None or is_at_home():
            additions = choose_additions(settings)
            report_differences(settings, os.environ)
            path = resolve_search_path(os.environ | additions, directory)
            if programs := self._watch_programs(path):
                additions |= programs.list_variables()
            return _Launch(*self._find_programs(path), additions, programs=programs)
        environment = adopt_environment(settings, submitted)
        report_differences(settings, environment)
        path = resolve_search_path(environment, directory)
        if programs := self._watch_programs(path):
            environment |= programs.list_variables()
        return _Launch(*self._find_programs(path), environment=environment, programs=programs)

    def _watch_programs(self, path: str) -> ProgramWatch | None:
        """Raise `CommandNotFound` if only the submitter has a program that each item needs."""
        if not self.program_needs or is_at_home():
            return None
        from zlb.commands.worker.missing_programs import ProgramNeeds, ProgramWatch

        needs = ProgramNeeds(*self.program_needs[: len(ProgramNeeds._fields)])
        watch = ProgramWatch(needs, path)
        watch.require([self._program, *needs.certain])
        return watch

    def _find_programs(self, path: str) -> tuple[str, str]:
        """Return `_Launch.shell` and `_Launch.executable`. Raise `CommandNotFound`."""
        assert self._settings is not None
        if self._program:
            _find_program(self._program, path)
        words = self._code.words
        shell = self._settings.shell or BASH
        if not words:
            return _find_program(shell, path), ""
        shell = shutil.which(shell, path=path) or shell
        name, *after_values = words[0]
        if after_values:
            return shell, ""
        if os.path.dirname(name):
            return shell, name
        return shell, shutil.which(name, path=path) or ""

    def _start(
        self, launch: _Launch, code: CommandCode, values: Sequence[str], directory: str, stdin: int
    ) -> subprocess.Popen[bytes]:
        """A plain command runs without a shell, which would double the cost of a short one."""
        options: dict[str, Any] = {"stdin": stdin, "stdout": PIPE, "stderr": PIPE, "cwd": directory or None}
        if self._settings is not None:
            options["env"] = _apply_variables(launch, directory or os.getcwd())
            options["umask"] = self._settings.umask
        try:
            if arguments := self._list_arguments(launch, code, values):
                try:
                    return subprocess.Popen(arguments, executable=launch.executable or None, **options)
                except OSError:  # a shell would run a script without `#!`, or say what is wrong
                    if shutil.which(launch.shell) is None:
                        raise
            name = os.path.basename(launch.shell)
            # Under sshd, bash would read ~/.bashrc even for a script.
            shell = [name, "--norc"] if name == "bash" else [name]
            return subprocess.Popen(
                [*shell, "-c", code.script, name, *values], executable=launch.shell, **options
            )
        except FileNotFoundError as error:
            raise CommandNotFound(f"{error.filename}: command not found", NOT_FOUND, b"", b"") from None
        except OSError as error:
            raise CommandFailed(f"cannot start it: {error.strerror}", NOT_EXECUTABLE, b"", b"") from None

    def _list_arguments(self, launch: _Launch, code: CommandCode, values: Sequence[str]) -> list[str]:
        """Return none if the command needs the shell."""
        left = iter(values)
        arguments = [first + "".join([next(left) + piece for piece in rest]) for first, *rest in code.words]
        if not arguments:
            return []
        if sys.platform == "win32" and (shutil.which(arguments[0]) or "").lower().endswith((".bat", ".cmd")):
            raise OSError(0, "batch files are not supported, because cmd would execute the item as code")
        if self._settings is None or not os.path.isabs(launch.shell):  # without bash, this is all there is
            return arguments
        has_option = arguments[0] in OPTIONLESS_BUILT_INS and any(word[:1] == "-" for word in arguments)
        return [] if has_option or not launch.executable else arguments


read_only_types.add(ShellCommand)
_OLD_RULES = CommandSettings()
_EVALUATES_ITEM = '; eval "${zlb_1}"'
"""Ends the script of a run whose items are commands."""


def _make_paths_absolute(
    launch: _Launch, code: CommandCode, call: CommandCall
) -> tuple[_Launch, CommandCode, CommandCall]:
    additions = {name: make_absolute(value) for name, value in launch.additions.items()}
    words = [list(map(make_absolute, word)) for word in code.words]
    return (
        launch._replace(executable=make_absolute(launch.executable), additions=additions),
        code._replace(script=make_absolute(code.script), words=words),
        call._replace(values=list(map(make_absolute, call.values))),
    )


def _prepare_project(project: ProjectPaths, code: CommandCode, values: Sequence[str]) -> CommandCode:
    """The paths were replaced when the command was loaded. Raise `CommandFailed`."""
    if unshare := call_files.running.unshare:
        for value in values:
            unshare(value, False)
    copies = project.to_home.replacements
    # In a mirror, a path ends with the user's own, which is quoted already.
    inserted = (here.removesuffix(home) for here, home in copies.items())
    if not code.words and any(path in code.script and needs_quotes(path) for path in inserted):
        why = "the path of the project's copy has special characters"
        raise CommandFailed(f"{why}: use relative paths, or set ZLB_STORE_DIR there", None, b"", b"")
    if not copies:
        return code
    # What follows a value, as in `{}/data`, does not begin a path.
    words = [
        [first, *(project.to_copy("_" + project.to_home(piece))[1:] for piece in rest)]
        for first, *rest in code.words
    ]
    return code._replace(words=words)


def _may_lack_project(stderr: Output) -> bool:
    if not isinstance(stderr, bytes):
        return False
    is_private = os.getcwd().startswith(os.path.realpath(call_files.running.work_path))
    return (is_private and b"No such file" in stderr) or (not is_at_home() and b"No module named" in stderr)


def _add_advice(failure: str, stderr: Output) -> str:
    explain = call_files.running.explain_failure
    if explain and isinstance(stderr, bytes) and (advice := explain(stderr.decode(errors="replace"))):
        return f"{failure} ({advice})"
    return failure


def _note_redirections(code: CommandCode, values: Sequence[str]) -> None:
    for target, appends in code.redirections:
        path = re.sub(r"\0(\d+)\0", lambda found: values[int(found[1])], target)
        call_files.note_opened(path, appends)


def _apply_variables(launch: _Launch, directory: str) -> dict[str, str] | None:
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


def _wait(
    process: subprocess.Popen[bytes], settings: CommandSettings, tag: bytes, originals: Mapping[str, str]
) -> _Ending:
    rules = StreamRules(
        settings.output_bytes_max, tag if settings.is_live else None, settings.returns_output, originals
    )
    with OutputCapture(process, rules) as capture:
        try:
            capture.read(None)
            meter = call_files.running.meter
            code = meter.wait(process) if meter else process.wait()
        except KeyboardInterrupt:  # after a timeout, the output so far may tell the user why it hung
            let_clean_up(process, capture)
            process.kill()
            capture.read(DRAIN_S)
            return _Ending("interrupted", None, capture.finish())
        except OutputTooLarge as error:
            return _Ending(str(error), None, capture.cut())
        failure = f"exit code {code}" if code else ""
        if code < 0:
            failure = f"{KILLED_BY_SIGNAL} {-code} ({signal.strsignal(-code)})"
            code = 128 - code
        return _Ending(failure, code, capture.finish(), capture.has_printed, capture.stderr_ends)


def _check_returns(returns: Sequence[str]) -> str:
    """Return why a command with exit code 0 has not succeeded."""
    for pattern in returns:
        if not any(glob.iglob(pattern, recursive=True, include_hidden=True)):
            return f"exit code 0, but it did not write {pattern}"
    return ""


def _check_discarded(names: Sequence[str], has_printed: bool) -> str:
    """Return why a command without `--return` has not succeeded. Beside a printed answer, files may be scratch."""
    if not names:
        return ""
    if has_printed:
        report_discarded(min(names))
        return ""
    return f"exit code 0, but the files that it wrote, such as {min(names)}, were discarded: {DISCARDED}"


class _EmptyDirectory:
    """The directory of commands without files. Making one for each would slow down short commands."""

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


def _find_program(name: str, path: str | None = None) -> str:
    if (found := shutil.which(name, path=path)) is None:
        if name.startswith("python") and not (call_files.running.project or is_at_home()):
            notices.add(FAILED_WITHOUT_PROJECT)
        raise CommandNotFound(f"{name}: command not found", NOT_FOUND, b"", b"")
    return os.path.abspath(found)


@keep_name
def load_command(text: str, script: str, words: Sequence[Sequence[str]], program: str) -> ShellCommand:
    """Unpickle a command. Only release 0.3.0 sends a `script` here. Otherwise `__setstate__` follows."""
    if script and program:
        _find_program(program)
    if not words:
        _find_program("sh")
    return ShellCommand(text, script, words, program)


@keep_name
def load_new_command(text: str, program: str) -> ShellCommand:
    """Unpickle a command that release 0.3.0 cannot run. The rest follows in `__setstate__`."""
    return ShellCommand(text, "", (), program)
