"""The keys under which release 0.3.0 has stored the results of commands in a checkpoint."""

from zlb.commands.command_call import CommandCall
from zlb.commands.released_forms import Row, encode_row


def encode_old_key(call: CommandCall) -> tuple[Row]:
    """That release knew only these fields."""
    old_call = CommandCall(call.values, call.problem, call.returns, call.files)
    return (encode_row(old_call),)
