"""Counts the instructions of a kernel's loop in a cubin, by the pipe that runs them. It needs NVIDIA's `nvdisasm`.

Since Volta, a multiprocessor starts 64 instructions a cycle on each of two pipes, so the larger count bounds the rate.
Two things are assumptions: that `IMAD.HI` and `IMAD.WIDE` take two slots, and that `VIADD` uses the multiply pipe.
"""

import heapq
import re
import shutil
import subprocess
import sysconfig
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import click

LOOP_MIN = 100
"""No hash takes fewer instructions. Shorter loops compare digests or convert digits."""
INTEGER_PIPE = "LOP3", "PLOP3", "SHF", "IADD3", "LEA", "PRMT", "ISETP", "SEL", "MOV", "IMNMX", "VIMNMX"
MULTIPLY_PIPE = "IMAD", "VIADD"
TWO_SLOTS = "IMAD.HI", "IMAD.WIDE"


class Counts(NamedTuple):
    """What a hash that is no hit takes."""

    integer: float
    multiply: float
    """Slots on each pipe."""
    instructions: float
    """Of all kinds. A multiprocessor starts at most 128 a cycle."""
    registers: int
    has_spills: bool

    @property
    def busier(self) -> float:
        return max(self.integer, self.multiply, self.instructions / 2)


class _Instruction(NamedTuple):
    opcode: str
    target: str
    """The label that it may branch to; empty if it is no branch."""
    continues: bool
    """Whether the next instruction may follow it."""


def count_loop(cubin: bytes, kernel: str, hashes: int, inner_passes: int = 1) -> Counts:
    """Count the shortest cycle that can hold the `hashes` of one iteration: a hit only adds to the path.

    With `inner_passes`, that cycle is a loop over rounds within the next longer one.
    """
    listing = _disassemble(cubin).partition(f"\n.text.{kernel}:")[2].partition("//-----")[0]
    labels: dict[str, int] = {}
    code: list[_Instruction] = []
    for line in listing.splitlines():
        if label := re.match(r"(\.L\w+):", line):
            labels[label[1]] = len(code)
        elif found := re.match(r"\s+/\*[0-9a-f]+\*/\s+(@\S+ )?((\w+)\S*)(.*)", line):
            predicate, opcode, operation, operands = found.groups()
            is_conditional = bool(predicate) or (operation == "BRA" and "," in operands)
            target = re.findall(r"\.L\w+", operands)[0] if operation == "BRA" else ""
            code.append(
                _Instruction(opcode, target, is_conditional or operation not in ("BRA", "EXIT", "RET"))
            )
    cycles = [
        _find_path(code, labels, labels[instruction.target], at)
        for at, instruction in enumerate(code)
        if instruction.target and labels[instruction.target] <= at
    ]
    loop, *longer = sorted((cycle for cycle in cycles if len(cycle) >= LOOP_MIN * hashes), key=len)
    if inner_passes > 1:
        loop = longer[0] + (inner_passes - 1) * loop
    operations = [opcode.partition(".")[0] for opcode in loop]
    multiply = sum(operation in MULTIPLY_PIPE for operation in operations)
    multiply += sum(opcode.startswith(TWO_SLOTS) for opcode in loop)
    return Counts(
        integer=sum(operation in INTEGER_PIPE for operation in operations) / hashes,
        multiply=multiply / hashes,
        instructions=len(loop) / hashes,
        registers=1 + max(map(int, re.findall(r"\bR(\d+)", listing))),
        has_spills=any(instruction.opcode.startswith("STL") for instruction in code),
    )


def _disassemble(cubin: bytes) -> str:
    in_wheel = next(Path(sysconfig.get_path("purelib")).glob("nvidia/*/bin/nvdisasm"), None)
    program = in_wheel or shutil.which("nvdisasm")
    if program is None:
        raise click.UsageError("nvdisasm was not found: install nvidia-cuda-nvdisasm from PyPI")
    with tempfile.NamedTemporaryFile(suffix=".cubin") as file:
        file.write(cubin)
        file.flush()
        return subprocess.check_output([program, "--print-code", file.name], text=True)


def _find_path(code: Sequence[_Instruction], labels: dict[str, int], start: int, end: int) -> list[str]:
    """Return the opcodes on the shortest path, both ends included; none if there is no path."""
    before: dict[int, int] = {}
    queue = [(1, start, -1)]
    while queue and end not in before:
        length, at, previous = heapq.heappop(queue)
        if at in before or at >= len(code):
            continue
        before[at] = previous
        if code[at].continues:
            heapq.heappush(queue, (length + 1, at + 1, at))
        if code[at].target:
            heapq.heappush(queue, (length + 1, labels[code[at].target], at))
    path = []
    at = end
    while at in before:
        path.append(code[at].opcode)
        at = before[at]
    return path
