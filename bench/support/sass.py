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
ATOMICS = "ATOMG", "ATOM", "RED", "REDG"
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


class Cycle(NamedTuple):
    """A path around a loop, and two facts of its whole kernel."""

    opcodes: list[str]
    registers: int
    has_spills: bool

    def count_each(self, integers: int) -> Counts:
        operations = [opcode.partition(".")[0] for opcode in self.opcodes]
        multiply = sum(operation in MULTIPLY_PIPE for operation in operations)
        multiply += sum(opcode.startswith(TWO_SLOTS) for opcode in self.opcodes)
        integer = sum(operation in INTEGER_PIPE for operation in operations)
        total = len(operations)
        return Counts(
            integer / integers, multiply / integers, total / integers, self.registers, self.has_spills
        )


class _Instruction(NamedTuple):
    opcode: str
    target: str
    """The label that it may branch to; empty if it is no branch."""
    continues: bool
    """Whether the next instruction may follow it."""


def count_loop(cubin: bytes, kernel: str, hashes: int, inner_passes: int = 1) -> Counts:
    """Count the shortest cycle that can hold the `hashes` of one iteration.

    With `inner_passes`, that cycle is a loop over rounds within the next longer one.
    """
    cycles = list_cycles(cubin, kernel)
    loop, *longer = (cycle for cycle in cycles if len(cycle.opcodes) >= LOOP_MIN * hashes)
    if inner_passes > 1:
        loop = loop._replace(opcodes=longer[0].opcodes + (inner_passes - 1) * loop.opcodes)
    return loop.count_each(hashes)


def list_cycles(cubin: bytes, kernel: str) -> list[Cycle]:
    """Return the shortest path around each loop that reports no hit, the shortest first."""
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
            continues = is_conditional or operation not in ("BRA", "EXIT", "RET")
            code.append(_Instruction(opcode, target, continues and operation not in ATOMICS))
    paths = [
        _find_path(code, labels, labels[instruction.target], at)
        for at, instruction in enumerate(code)
        if instruction.target and labels[instruction.target] < at
    ]
    registers = 1 + max(map(int, re.findall(r"\bR(\d+)", listing)))
    has_spills = any(instruction.opcode.startswith("STL") for instruction in code)
    return [Cycle(path, registers, has_spills) for path in sorted(filter(None, paths), key=len)]


def assemble(ptx: str, capability: int) -> bytes:
    """Return the cubin that a driver would make of this PTX."""
    with tempfile.TemporaryDirectory() as folder:
        source, cubin = Path(folder, "search.ptx"), Path(folder, "search.cubin")
        source.write_text(ptx)
        program = _find_program("ptxas", "nvidia-cuda-nvcc")
        subprocess.run([program, f"--gpu-name=sm_{capability}", source, "-o", cubin], check=True)
        return cubin.read_bytes()


def _find_program(name: str, package: str) -> Path | str:
    in_wheel = next(Path(sysconfig.get_path("purelib")).glob(f"nvidia/*/bin/{name}"), None)
    program = in_wheel or shutil.which(name)
    if program is None:
        raise click.UsageError(f"{name} was not found: install {package} from PyPI")
    return program


def _disassemble(cubin: bytes) -> str:
    program = _find_program("nvdisasm", "nvidia-cuda-nvdisasm")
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
