"""Walks compiled code."""

from __future__ import annotations

import dis
from collections.abc import Iterator
from types import CodeType


def list_blocks(code: CodeType) -> Iterator[list[dis.Instruction]]:
    """Yield the instructions of the code, and of each function, class and comprehension in it."""
    yield [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from list_blocks(constant)
