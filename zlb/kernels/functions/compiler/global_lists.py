"""A global list in which the kernel stores, as in `BLOCK[3] = n`. Its items are fields, named by their indices.

They follow the rules of `stores.py`. `lift` gives a list with a private item the type of an `Instance`, so that nothing
takes it for a constant. Its length is a constant, because a change of that gives up.
"""

from collections.abc import Callable
from functools import partial

from zlb.kernels.functions.compiler import fields
from zlb.kernels.functions.compiler.flow import Flow
from zlb.kernels.functions.compiler.values import NONE, Instance, Value, make_int, read_constant

ITEMS_MAX = 256
"""Enough for a block as a list of bytes. Each loop over the list is unrolled."""


def is_stored(value: Value) -> bool:
    return isinstance(value.type, Instance) and value.type.kind is list


def measure(items: Value) -> int:
    whole = fields.find_global(items)
    assert whole is not None, "only a global list is an `Instance`"
    return len(whole)


def read(flow: Flow, items: Value, index: Value) -> Value:
    """The index counts from the start, and is valid."""
    paths = [partial(fields.read_item, flow, items, at) for at in range(measure(items))]
    if read_constant(index) is not None:
        return paths[index.bounds.lo]()
    return flow.switch(index.parts[0], "i64", paths)


def read_all(flow: Flow, items: Value) -> list[Value]:
    return [read(flow, items, make_int(at)) for at in range(measure(items))]


def iterate(flow: Flow, consume: Callable[[Value], None], items: Value) -> Value:
    """The loop is unrolled. Its body may store an item that is yet to come."""
    site = flow.site
    for at in range(measure(items)):
        flow.site = site
        consume(read(flow, items, make_int(at)))
    return NONE


def write(flow: Flow, items: Value, index: Value, item: Value) -> Value:
    """The index counts from the start, and is valid."""
    if read_constant(index) is None or measure(items) > ITEMS_MAX:
        flow.give_up("a change of a global list that is long, or at an index that varies")
    return fields.write(flow, items, str(index.bounds.lo), item)
