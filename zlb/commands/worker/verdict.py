"""The last step of a command: decides whether an attempt has succeeded, has failed, or is repeated elsewhere."""

import glob
import os
import re
from collections.abc import Sequence
from copy import copy

from zlb.calls.exchange.command_errors import NOT_FOUND, USED_UP
from zlb.calls.exchange.host_variables import is_at_home
from zlb.commands.command_call import CommandResult
from zlb.commands.released_forms import encode_failure
from zlb.commands.settings import DISCARDED
from zlb.commands.worker.attempt import CommandAttempt
from zlb.commands.worker.capture import Output
from zlb.commands.worker.launch import FAILED_WITHOUT_PROJECT
from zlb.commands.worker.preparation import PreparedCommand, Workplace
from zlb.workspace.directory.running_call import list_discarded, running
from zlb.workspace.notices import notices, report_discarded, result_format

FAILED_WITHOUT_FILES = (
    "a command has failed in an empty directory: if it needs your files, {}name them in --send"
)
_NO_REPOSITORY = re.compile(rb"(?im)not a git repository|\) ?: \.git$|GIT_DISCOVERY_ACROSS_FILESYSTEM")
"""Git's complaint. Its translations keep one of the last two parts."""


def judge(command: PreparedCommand, attempt: CommandAttempt, git_remedy: str) -> CommandResult:
    """Return the result of a success. Raise `CommandNotFound` to pass the item on, and else `CommandFailed`."""
    ending = attempt.ending
    failure = ending.failure
    exit_code = ending.exit_code
    was_stopped = exit_code is None
    if attempt.unmet_need and not was_stopped:
        is_used_up = attempt.has_stranded_files or _has_consumed_inputs(attempt)
        if _can_repeat(command, attempt) and not is_used_up:
            raise copy(attempt.unmet_need)  # the original would form a reference cycle with the attempt
        failure = f"{USED_UP}: {attempt.unmet_need}" if is_used_up else str(attempt.unmet_need)
        exit_code = NOT_FOUND

    if ending.stderr_ends:
        _report_missed_paths(command, attempt)
    if git_remedy and _NO_REPOSITORY.search(ending.stderr_ends):
        failure = f"{failure or 'exit code 0'}, and Git did not find your repository: pass {git_remedy}"
    if exit_code:
        _suggest_sending_files(command, ending.stderr_ends)
    if not failure:
        failure = _check_files(command, attempt)

    duration_s = attempt.duration_s if command.settings.is_timed else None
    result = CommandResult(ending.stdout, ending.stderr, duration_s, command.slot)
    if failure:
        raise encode_failure(_add_advice(failure, ending.stderr), exit_code, result)
    return result


def _can_repeat(command: PreparedCommand, attempt: CommandAttempt) -> bool:
    """Return False if the user would see some effect twice."""
    if command.workplace is Workplace.SUBMITTERS:
        return False
    if attempt.may_have_appended or attempt.has_stranded_files:
        return False
    return not (command.settings.is_live and attempt.ending.has_printed)


def _has_consumed_inputs(attempt: CommandAttempt) -> bool:
    """A file that was only moved into the private directory is put back, so the next attempt finds it."""
    if not attempt.has_changed_inputs or running.batch.directory is None:
        return False
    from zlb.workspace.moved_in.spares import has_consumed_inputs

    with running.call.unfollowed():
        return has_consumed_inputs(running.batch.directory.moves)


def _report_missed_paths(command: PreparedCommand, attempt: CommandAttempt) -> None:
    if running.project and not command.settings.may_be_verified:
        from zlb.commands.worker.missed_paths import report_missed

        may_move = _can_repeat(command, attempt) and not attempt.has_changed_inputs
        report_missed(attempt.ending.stderr_ends, may_move)


def _suggest_sending_files(command: PreparedCommand, stderr: bytes) -> None:
    # With `keeps_files`, the user has not asked for the empty directory.
    if command.workplace is Workplace.EMPTY and command.settings.keeps_files:
        other_remedies = "" if result_format.has_volunteers else "pass --project or --workdir ., or "
        notices.add(FAILED_WITHOUT_FILES.format(other_remedies))
    elif _may_lack_project(stderr):
        notices.add(FAILED_WITHOUT_PROJECT)


def _may_lack_project(stderr: bytes) -> bool:
    if running.project or result_format.has_volunteers:
        return False
    if b"No module named" in stderr and not is_at_home():
        return True
    is_private = os.getcwd().startswith(os.path.realpath(running.work_path))
    return is_private and b"No such file" in stderr


def _check_files(command: PreparedCommand, attempt: CommandAttempt) -> str:
    """Return why a command with exit code 0 has not succeeded; nothing if it has."""
    if command.call.returns:
        return _check_returns(command.call.returns)
    if command.settings.keeps_files:
        discarded = attempt.discarded or list_discarded()
        return _check_discarded(discarded, attempt.ending.has_printed)
    return ""


def _check_returns(returns: Sequence[str]) -> str:
    for pattern in returns:
        if not any(glob.iglob(pattern, recursive=True, include_hidden=True)):
            return f"exit code 0, but it did not write {pattern}"
    return ""


def _check_discarded(names: Sequence[str], has_printed: bool) -> str:
    """Return why a command without `--return` has not succeeded."""
    if not names:
        return ""
    if has_printed and not result_format.refuses_discarding:
        report_discarded(min(names))
        return ""
    return f"exit code 0, but the files that it wrote, such as {min(names)}, were discarded: {DISCARDED}"


def _add_advice(failure: str, stderr: Output) -> str:
    if running.copy is None or not isinstance(stderr, bytes):
        return failure
    if advice := running.copy.explain_failure(stderr.decode(errors="replace")):
        return f"{failure} ({advice})"
    return failure
