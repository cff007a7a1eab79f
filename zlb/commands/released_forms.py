"""Converts a `CommandCall` and a `CommandResult` to and from the tuples that travel and are stored.

Peers of other releases read these tuples, detached jobs store them, and a row is the key in older checkpoints. So
the same call must always give the same row. No other module knows their positions.

A row has these parts, of which the last three are left out if they are empty:

    values
    problem, or `ItemNeeds`                  an item with a problem needs nothing
    returns, *files   or   (), environment   an item in the submitter's directory has no files
    `ItemSettings`
    `ItemExtras`

`gzip {}` on the item `a` has the row `(["a"], "")`. For something new, append a part with a class of its own, only to
the rows that use it. Peers that lack the class cannot unpickle those, and pass them on.

A result is `(stdout, stderr)`, `(stdout, stderr, seconds)` or `(stdout, stderr, seconds or None, slot)`. The arguments
of `CommandFailed` are its text, the exit code, and then the parts of a result.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

from zlb.calls.exchange.command_errors import CommandFailed
from zlb.commands.command_call import CommandCall, CommandCode, CommandResult
from zlb.commands.item_extras import NO_EXTRAS, ItemExtras
from zlb.pickled_names import keep_name

Row = tuple[Any, ...]
_PLAUSIBLE_MAX = 1e9
"""For the seconds and the slot of a result, which may come from a volunteer."""


@keep_name
class ItemSettings(NamedTuple):
    """The part of a row with these fields of `CommandCall`. Other releases refuse any further one."""

    directory: str = ""
    code: CommandCode | None = None
    tag: bytes = b""


_NO_SETTINGS = ItemSettings()


def encode_row(call: CommandCall) -> Row:
    row: list[object] = [call.values]
    if call.needs is None:
        row.append(call.problem)
    else:
        row.append(call.needs)

    if call.environment is not None:
        row += (), call.environment
    elif call.returns != ():
        row += call.returns, *call.files

    settings = ItemSettings(call.directory, call.code, call.tag)
    if settings != _NO_SETTINGS:
        row.append(settings)
    if call.extras is not NO_EXTRAS:
        row.append(call.extras)
    return tuple(row)


def decode_row(row: Sequence[Any]) -> CommandCall:
    parts = list(row)
    fields: dict[str, Any] = {}
    if type(parts[-1]) is ItemExtras:
        fields["extras"] = parts.pop()
    if type(parts[-1]) is ItemSettings:
        fields |= parts.pop()._asdict()

    values, problem_or_needs, *rest = parts
    if isinstance(problem_or_needs, str):
        fields["problem"] = problem_or_needs
    else:
        fields["needs"] = problem_or_needs

    match rest:
        case [_, environment] if fields.get("directory"):
            fields["environment"] = environment
        case [returns, *files]:
            fields["returns"] = returns
            fields["files"] = files
    return CommandCall(values, **fields)


def encode_result(result: CommandResult) -> tuple[Any, ...]:
    if result.slot is not None:
        return result.stdout, result.stderr, result.duration_s, result.slot
    if result.duration_s is not None:
        return result.stdout, result.stderr, result.duration_s
    return result.stdout, result.stderr


def decode_result(value: Any) -> CommandResult | None:
    """Return None for what no worker would have returned."""
    match value:
        case bytes() | str(), bytes() | str():
            is_plausible = True
        case bytes() | str(), bytes() | str(), float(seconds):
            is_plausible = 0 <= seconds < _PLAUSIBLE_MAX
        case bytes() | str(), bytes() | str(), None, int(slot):
            is_plausible = 0 < slot < _PLAUSIBLE_MAX
        case bytes() | str(), bytes() | str(), float(seconds), int(slot):
            is_plausible = 0 <= seconds < _PLAUSIBLE_MAX and 0 < slot < _PLAUSIBLE_MAX
        case _:
            is_plausible = False
    if not is_plausible:
        return None
    return CommandResult(*value)


def encode_failure(text: str, exit_code: int | None, result: CommandResult) -> CommandFailed:
    return CommandFailed(text, exit_code, *encode_result(result))


def decode_failure(error: CommandFailed) -> tuple[str, int | None, CommandResult]:
    text, exit_code, *result = error.args
    return text, exit_code, CommandResult(*result)
