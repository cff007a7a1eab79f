"""Gives each running call of a map a number that no other has, on any machine. Commands get it as `{%}`.

Only the process that schedules the map knows which numbers are free, and only when a call starts. By then its row is a
pickle, which a keeper does not load. So the row holds `SLOT_MARK`, whose digits are overwritten within the pickle.
"""

from collections.abc import Container
from itertools import count

from zlb.calls.packing.pickled_calls import PackedArguments
from zlb.store.blobs import intern

_MARK_FORMAT = b"zlb\0slot=%08d"
SLOT_MARK = _MARK_FORMAT % 0
"""Only its first occurrence counts. No path, variable or word of a command can contain it, because of its NUL."""


def choose_slot(taken: Container[int]) -> int:
    return next(slot for slot in count(1) if slot not in taken)


def write_slot(arguments: PackedArguments, slot: int) -> PackedArguments:
    return replace_mark(arguments, SLOT_MARK, _MARK_FORMAT % slot)


def replace_mark(arguments: PackedArguments, old: bytes, new: bytes) -> PackedArguments:
    """The two marks have the same length."""
    pickled = arguments.join().replace(old, new, 1)
    if arguments.head:
        return arguments._replace(head=(intern(memoryview(pickled)),), tail=b"")
    return arguments._replace(tail=pickled)
