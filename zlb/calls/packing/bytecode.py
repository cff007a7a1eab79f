"""Walks compiled code."""

import dis
from collections.abc import Iterator
from types import CodeType


def list_blocks(code: CodeType) -> Iterator[list[dis.Instruction]]:
    """Yield the instructions of the code, and of each function, class and comprehension in it."""
    yield [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from list_blocks(constant)


def list_names(code: CodeType) -> tuple[str, ...]:
    """Return the globals and attributes that the code and its nested code name, each once."""
    names = code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            names += list_names(constant)
    return tuple(dict.fromkeys(names))
