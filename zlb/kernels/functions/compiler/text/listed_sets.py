"""Sets that change, or whose members do not fit a `SmallSet`. Each is an object with the list of its members.

A set begins as a `SmallSet`, which needs no memory. If one does not suffice, the code gives up as if a text had
outgrown its room, and the next code has listed sets at the sites of all small ones. Neither kind can be iterated.
"""

from zlb.kernels.functions.compiler import fields
from zlb.kernels.functions.compiler.code import TRUE, Cause
from zlb.kernels.functions.compiler.flow import ROOM_MIN, Flow
from zlb.kernels.functions.compiler.registry import translates
from zlb.kernels.functions.compiler.text import library
from zlb.kernels.functions.compiler.values import Instance, SmallSet, Value, make_int

FIELD = "members"


def is_listed(value: Value) -> bool:
    return isinstance(value.type, Instance) and value.type.kind is set


def outgrow_if(flow: Flow, condition: str, what: str) -> None:
    """Give up, and ask for listed sets if there are small ones."""
    cause = Cause.LENGTH if flow.small_sets else Cause.UNSUPPORTED
    flow.give_up_if(condition, what, cause, frozenset(flow.small_sets))


@translates(library.is_small_enough)
def is_small_enough(flow: Flow, /) -> Value:
    is_small = flow.find_room() == ROOM_MIN
    if is_small:
        flow.small_sets.add(flow.site)
    return make_int(is_small, bool)


@translates(library.new_listed_set)
def create(flow: Flow, members: Value, /) -> Value:
    made = fields.create(flow, set)
    fields.write(flow, made, FIELD, members)
    return made


@translates(library.list_members)
def list_members(flow: Flow, members: Value, /) -> Value:
    if isinstance(members.type, SmallSet):
        outgrow_if(flow, TRUE, "a change of this set")
    if not is_listed(members):
        flow.give_up("a change of a set that the kernel has not made")
    return fields.require_present(flow, fields.read(flow, members, FIELD))


@translates(library.is_listed_set)
def _is_listed_set(flow: Flow, value: Value, /) -> Value:
    return make_int(is_listed(value), bool)
