"""Generators that are kept, for example in a variable, and asked for one item at a time.

Most generators are consumed where they are made, and their body is translated around the consumer's. A kept one is an
`Instance` instead. `generators.py` translates its body anew wherever the next item is wanted.
"""

from collections.abc import Callable
from contextlib import suppress

from zlb.kernels.functions.compiler import library
from zlb.kernels.functions.compiler.code import PathEnded
from zlb.kernels.functions.compiler.flow import Flow, Label
from zlb.kernels.functions.compiler.registry import translates
from zlb.kernels.functions.compiler.values import Generator, Instance, KeptGenerator, Value, make_int


def is_kept(value: Value) -> bool:
    return isinstance(value.type, Instance) and issubclass(value.type.kind, KeptGenerator)


@translates(library.is_iterator)
def is_iterator(flow: Flow, value: Value, /) -> Value:
    return make_int(isinstance(value.type, Generator) or is_kept(value), bool)


@translates(library.keep)
def keep(flow: Flow, value: Value, /) -> Value:
    """Return a generator as a kept one, and any other value as it is."""
    if not isinstance(value.type, Generator):
        return value
    if value.type.keep is None:
        flow.give_up("an iterator of this kind that is not consumed where it is made")
    return value.type.keep()


def advance(flow: Flow, exhausted: Label, generator: Value) -> Value:
    """Return the next item of a kept generator, or jump to `exhausted`."""
    resume = flow.resumers.get(generator.expect(Instance).site)
    if resume is None:
        flow.give_up("a generator from an earlier iteration of a loop")
    return resume(generator, exhausted)


def iterate(flow: Flow, consume: Callable[[Value], None], generator: Value) -> Value:
    """The first iteration stands before the loop, so that a consumer that wants one item needs no loop."""
    end, site = flow.add_label(), flow.site
    with suppress(PathEnded):
        consume(advance(flow, end, generator))
        flow.site = site
        flow.repeat(lambda count: consume(advance(flow, end, generator)))
    return flow.arrive(end)
