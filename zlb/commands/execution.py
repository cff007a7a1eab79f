"""`ShellCommand`, the function that `zlb run` maps over its items. A worker process calls it with each item's row:

    decode_row      released_forms.py        row -> CommandCall
    prepare         worker/preparation.py    -> PreparedCommand: what exactly this machine runs, and where
    run             worker/attempt.py        -> CommandAttempt: what was observed
    judge           worker/verdict.py        -> CommandResult
    encode_result   released_forms.py        -> the call's value

A step fails the item by raising `CommandFailed`. It declines the item by raising `CommandNotFound`: the attempt is then
discarded, and another machine gets the item without the loss of a retry.
"""

import os
from collections.abc import Sequence
from typing import Any

from zlb.calls.exchange.command_errors import CommandFailed, CommandNotFound, decline
from zlb.calls.program.common.snapshots import read_only_types
from zlb.commands.command_call import CommandCall, CommandCode
from zlb.commands.released_forms import decode_row, encode_result
from zlb.commands.settings import CommandSettings
from zlb.commands.variables import choose_additions
from zlb.commands.worker.attempt import run
from zlb.commands.worker.launch import CommandLaunch, Launcher
from zlb.commands.worker.preparation import prepare
from zlb.commands.worker.verdict import judge
from zlb.pickled_names import keep_name
from zlb.workspace.directory.running_call import running
from zlb.workspace.notices import notices


class ShellCommand:
    """What all items of a run have in common.

    `program` must be installed where it runs. Calls change only its cache, so workers need not check this object.
    """

    def __init__(
        self, text: str, code: CommandCode, program: str, settings: CommandSettings, submitter_path: str
    ) -> None:
        self.__qualname__ = text
        self._program = program
        self._code = code
        self._settings = settings
        self._submitter_path = submitter_path
        """The submitter's PATH, if some items may bring its environment."""
        self.program_needs: tuple[Any, ...] = ()
        """The fields of `ProgramNeeds`, if commands may run elsewhere."""
        self.git_remedy = ""
        """See `advise_on_git`. `submitter/running.py` sets these two."""
        self._launches: dict[str, CommandLaunch] = {}
        """By `CommandCall.directory`. All items with one directory bring the same environment."""

    def __reduce__(self) -> tuple[object, ...]:
        """Peers of other releases load this pickle, and detached jobs store it, so `state` is a format.

        To add a field, give it a new key in `state`, and read that with a default in `__setstate__`, as for "programs".
        The previous release ignores the key, so it must be safe to run without it. Do not extend `CommandCode` or
        `CommandSettings`: it passes all their fields to a constructor, which would raise `TypeError`.
        """
        state = {
            "code": tuple(self._code),
            "settings": self._settings._asdict(),
            "path": self._submitter_path,
            "programs": self.program_needs,
            "git": self.git_remedy,
        }
        return load_command, (self.__qualname__, self._program), state

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Raise `CommandNotFound` if no item could run here. They then go to other peers, and lose no attempt."""
        notices.are_for_commands = True
        self._code = CommandCode(*state["code"])
        self._settings = CommandSettings(**state["settings"])
        self._submitter_path = state.get("path", "")
        self.program_needs = state.get("programs", ())
        self.git_remedy = state.get("git", "")
        self._make_launcher().check_machine(self._submitter_path)

    def __call__(self, row: Sequence[Any]) -> tuple[Any, ...]:
        """The item's files are in the working directory by now."""
        notices.are_for_commands = True
        call = decode_row(row)
        if call.problem:
            raise CommandFailed(call.problem, None, b"", b"")
        try:
            command = prepare(call, self._code, self._settings, self._find_launch(call))
            attempt = run(command)
            result = judge(command, attempt, self.git_remedy)
        except CommandNotFound as error:
            raise decline(_complete_remedy(error, call, self._settings), error.is_unmet_need) from None
        return encode_result(result)

    def _find_launch(self, call: CommandCall) -> CommandLaunch:
        """Raise `CommandNotFound`."""
        if call.directory in self._launches:
            return self._launches[call.directory]
        if running.pool:
            running.pool.announce_commands()
        launch = self._make_launcher().make_launch(call.environment, call.directory)
        self._launches[call.directory] = launch
        return launch

    def _make_launcher(self) -> Launcher:
        return Launcher(self._settings, self._code.words, self._program, self.program_needs)


read_only_types.add(ShellCommand)


def _complete_remedy(error: CommandNotFound, call: CommandCall, settings: CommandSettings) -> str:
    """Return the error's text, with all the `--include` options that the item needs here."""
    if call.needs is None or not error.ends_with_includes:
        return str(error)
    from zlb.commands.worker.requirement_checks import add_path_advice

    variables = os.environ | choose_additions(settings)
    return add_path_advice(str(error), call.needs, variables)


class CommandIdentity:
    """The function of a run as its checkpoint knows it. The digest covers `__reduce__`, so that must not change."""

    def __init__(self, text: str, script: str, words: Sequence[Sequence[str]], program: str) -> None:
        self.__qualname__ = text
        self._arguments = text, script, words, program

    def __reduce__(self) -> tuple[object, ...]:
        return load_with_words, self._arguments


@keep_name
def load_command(text: str, program: str) -> ShellCommand:
    """Unpickle a command. The rest follows in `__setstate__`."""
    return ShellCommand(text, CommandCode("", ()), program, CommandSettings(), "")


@keep_name
def load_with_words(text: str, script: str, words: Sequence[Sequence[str]], program: str) -> ShellCommand:
    """The same, for stored jobs."""
    return load_command(text, program)
