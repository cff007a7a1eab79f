"""The instructions that the compiler emits, parsed for the passes that rewrite them."""

import re
from collections.abc import Callable, Sequence
from typing import NamedTuple

from zlb.kernels.functions.compiler.code import Block

CASTS = ("zext", "sext", "trunc", "bitcast", "sitofp", "uitofp", "fptosi")
BINARY = (
    *("add", "sub", "mul", "udiv", "sdiv", "urem", "srem", "shl", "lshr", "ashr", "and", "or", "xor"),
    *("fadd", "fsub", "fmul", "fdiv", "frem"),
)
TYPED = re.compile(r"\b(i\d+|double|ptr) (?!to\b)([%\w.-]+)")
CALL = re.compile(r"(void|\w+|\{.*?\}) ([@%][\w.]+)\((.*)\)")
Function = dict[str, list["Instruction"]]
"""The basic blocks by their labels, beginning with the entry."""


class NoLanes(Exception):
    """Raised for an instruction that has no vector form."""


class Operand(NamedTuple):
    """An LLVM type, and an SSA register or a literal."""

    kind: str
    token: str


class Instruction(NamedTuple):
    """One line of LLVM IR, without its flags and metadata."""

    name: str
    """Of its result; empty if it has none."""
    opcode: str
    kind: str
    """The LLVM type of its result."""
    operands: tuple[Operand, ...]
    detail: str = ""
    """A comparison's predicate, a callee, the index of `extractvalue`, or the item type of `getelementptr`."""
    labels: tuple[str, ...] = ()
    """A branch's targets, or the predecessor for each operand of a phi."""

    @property
    def registers(self) -> list[str]:
        """Those that it reads."""
        return [
            token for token in (self.detail, *(one.token for one in self.operands)) if token.startswith("%")
        ]

    def spell(self, tokens: Sequence[str], retype: Callable[[str], str] = str) -> str:
        """Return what follows the `=`, with other operands and types. It is neither a phi nor a branch."""
        typed = ", ".join(
            f"{retype(one.kind)} {token}" for one, token in zip(self.operands, tokens, strict=True)
        )
        match self.opcode:
            case "call":
                return f"call {retype(self.kind)} {self.detail}({typed})"
            case "getelementptr":
                return f"getelementptr {self.detail}, {typed}"
            case "extractvalue":
                return f"extractvalue {typed}, {self.detail}"
            case "load":
                return f"load {retype(self.kind)}, {typed}, align 1"
            case "store":
                return f"store {typed}, align 1"
            case "select" | "fneg":
                return f"{self.opcode} {typed}"
            case cast if cast in CASTS:
                return f"{cast} {typed} to {retype(self.kind)}"
        return f"{self.opcode} {self.detail} {retype(self.operands[0].kind)} {', '.join(tokens)}"


def read_function(blocks: Sequence[Block]) -> Function:
    return {block.label: list(map(_parse, block.lines)) for block in blocks}


def remove_dead(function: Function) -> Function:
    """Keep the instructions that have an effect, and those that compute their operands."""
    instructions = [one for block in function.values() for one in block]
    by_name = {one.name: one for one in instructions if one.name}
    waiting, used = [one for one in instructions if not one.name], set()
    while waiting:
        for register in waiting.pop().registers:
            if register in by_name and register not in used:
                used.add(register)
                waiting.append(by_name[register])
    return {
        label: [one for one in block if not one.name or one.name in used] for label, block in function.items()
    }


def _parse(line: str) -> Instruction:
    name, _, text = line.partition(" = ") if line.startswith("%") else ("", "", line)
    opcode, _, rest = text.partition(", !")[0].replace(" nuw nsw", "").partition(" ")
    operands = tuple(Operand(*pair) for pair in TYPED.findall(rest))
    words = rest.replace(",", "").split()
    match opcode:
        case "br":
            labels = tuple(re.findall(r"label %(\w+)", rest))
            return Instruction("", opcode, "void", operands, "unlikely" * ("!prof" in line), labels)
        case "phi":
            tokens, labels = zip(*re.findall(r"\[(\S+), %(\w+)\]", rest), strict=True)
            return Instruction(
                name, opcode, words[0], tuple(Operand(words[0], one) for one in tokens), "", labels
            )
        case "call" if call := CALL.match(rest):
            return Instruction(
                name, opcode, call[1], tuple(Operand(*one) for one in TYPED.findall(call[3])), call[2]
            )
        case "extractvalue":
            whole = rest[: rest.index("}") + 1]
            kind = whole[1:-1].split(", ")[int(words[-1])]
            return Instruction(name, opcode, kind, (Operand(whole, words[-2]),), words[-1])
        case "getelementptr":
            return Instruction(name, opcode, "ptr", operands, words[0])
        case "ret" | "store":
            return Instruction("", opcode, "void", operands)
        case "load" | "fneg":
            return Instruction(name, opcode, words[0], operands)
        case "select":
            return Instruction(name, opcode, operands[1].kind, operands)
        case "icmp" | "fcmp":
            return Instruction(name, opcode, "i1", (*operands, Operand(words[1], words[-1])), words[0])
    if opcode in CASTS:
        return Instruction(name, opcode, words[-1], operands)
    if opcode not in BINARY or len(words) != 3:  # a guess might be wrong code
        raise ValueError(f"the pass for lanes does not know `{text}`")
    return Instruction(name, opcode, words[0], (*operands, Operand(words[0], words[-1])))
