"""`ShellCommand`, the function that `zlb run` maps over its items. A worker process calls it with each item's row:

    decode_row      released_forms.py        row -> CommandCall
    prepare         worker/preparation.py    -> PreparedCommand: what exactly this machine runs, and where
    run             worker/attempt.py        -> CommandAttempt: what was observed
    judge           worker/verdict.py        -> CommandResult
    encode_result   released_forms.py        -> the call's value

A step fails the item by raising `CommandFailed`. It declines the item by raising `CommandNotFound`: the attempt is then
discarded, and another machine gets the item without the loss of a retry.

Submitters of release 0.3.0 send a `ShellCommand` without settings, which runs in sh and in the worker's own directory.
Later ones add `CommandSettings`. Peers of 0.3.0 would ignore these, so they are given either a script with the same
meaning, or a pickle that they cannot load, which sends the call to another peer.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Any

from zlb.calls.exchange.command_errors import CommandFailed, CommandNotFound, decline
from zlb.calls.program.common.snapshots import read_only_types
from zlb.commands.command_call import CommandCall, CommandCode
from zlb.commands.old_peers import translate
from zlb.commands.released_forms import decode_row, encode_result
from zlb.commands.settings import CommandSettings
from zlb.commands.variables import choose_additions
from zlb.commands.worker.attempt import run
from zlb.commands.worker.launch import CommandLaunch, Launcher, find_program
from zlb.commands.worker.preparation import prepare
from zlb.commands.worker.verdict import judge
from zlb.pickled_names import keep_name
from zlb.workspace.directory.running_call import running
from zlb.workspace.notices import notices

_OLD_RULES = CommandSettings()


class ShellCommand:
    """What all items of a run have in common.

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
        """The fields of `ProgramNeeds`. `submitter/running.py` sets them after `create` if commands may run
        elsewhere."""
        self._launches: dict[str, CommandLaunch] = {}
        """By `CommandCall.directory`. All items with one directory bring the same environment."""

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
        """Peers of other releases load this pickle, and detached jobs store it, so `state` is a format.

        To add a field, give it a new key in `state`, and read that with a default in `__setstate__`, as for "programs".
        Older peers ignore the key, so it must be safe to run without it. Do not extend `CommandCode` or
        `CommandSettings`: older peers pass all their fields to a constructor, which would raise `TypeError`.
        """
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
        notices.are_for_commands = True
        self._code = CommandCode(*state["code"])
        self._settings = CommandSettings(**state["settings"])
        self._submitter_path = state.get("path", "")
        self.program_needs = state.get("programs", ())
        self._make_launcher(self._settings).check_machine(self._submitter_path)

    def __call__(self, row: Sequence[Any]) -> tuple[Any, ...]:
        """The item's files are in the working directory by now."""
        notices.are_for_commands = True
        call = decode_row(row)
        if call.problem:
            raise CommandFailed(call.problem, None, b"", b"")
        settings = self._settings or _OLD_RULES
        try:
            command = prepare(call, self._code, settings, self._find_launch(call))
            attempt = run(command)
            result = judge(command, attempt)
        except CommandNotFound as error:
            raise decline(_complete_remedy(error, call, settings), error.is_unmet_need) from None
        return encode_result(result)

    def _find_launch(self, call: CommandCall) -> CommandLaunch:
        """Raise `CommandNotFound`."""
        if call.directory in self._launches:
            return self._launches[call.directory]
        if running.pool:
            running.pool.announce_commands()
        if self._settings is None:
            launch = CommandLaunch(sets_variables=False)
        else:
            launch = self._make_launcher(self._settings).make_launch(call.environment, call.directory)
        self._launches[call.directory] = launch
        return launch

    def _make_launcher(self, settings: CommandSettings) -> Launcher:
        return Launcher(settings, self._code.words, self._program, self.program_needs)


read_only_types.add(ShellCommand)


def _complete_remedy(error: CommandNotFound, call: CommandCall, settings: CommandSettings) -> str:
    """Return the error's text, with all the `--include` options that the item needs here."""
    if call.needs is None or not error.ends_with_includes:
        return str(error)
    from zlb.commands.worker.requirement_checks import add_path_advice

    variables = os.environ | choose_additions(settings)
    return add_path_advice(str(error), call.needs, variables)


@keep_name
def load_command(text: str, script: str, words: Sequence[Sequence[str]], program: str) -> ShellCommand:
    """Unpickle a command. Only release 0.3.0 sends a `script` here. Otherwise `__setstate__` follows."""
    if script and program:
        find_program(program)
    if not words:
        find_program("sh")
    return ShellCommand(text, script, words, program)


@keep_name
def load_new_command(text: str, program: str) -> ShellCommand:
    """Unpickle a command that release 0.3.0 cannot run. The rest follows in `__setstate__`."""
    return ShellCommand(text, "", (), program)
