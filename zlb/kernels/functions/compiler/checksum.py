"""Makes code for browsers prove its work, and lets native code check a GPU's.

An integer's *trace* is the sum of what decides its result: the operands of the comparisons behind each branch, the
indices of the tables that it reads, and a word of each digest. A range's *checksum* is the sum of `trace ^ n`, without
the integers that are given up. It is the same on every target, so native code can repeat a part of a browser's slice.
It does depend on the plan.

A GPU may err, but does not cheat, and each instruction counts. So its checksum is the plain sum of the traces, and
those have only comparisons. What is left of the budget stands for all comparisons within long loops.

A value that LLVM may treat as poison would differ between targets, and get an honest browser banned. So a comparison
counts only if its result is certainly used: not in an arm of `select`, and not if it was moved before its branch.
"""

import re
from typing import NamedTuple

from zlb.kernels.functions.compiler.budget import LEFT
from zlb.kernels.functions.compiler.flow import Flow
from zlb.kernels.functions.compiler.plans import Plan

TRACE = "%trace"
REGISTER = re.compile(r"%v\d+")
DECISION = re.compile(r"(?:br i1|ret i64) (%v\d+)(?!.*!prof)")
"""A branch that gives up is marked as unlikely, and decides nothing."""
PASSES_TRUTH = re.compile(r"(?:(?:and|or|xor|zext) i1|icmp|phi|call i1 @llvm\.expect).*|select i1 \S+")
"""Matches the operands through which a truth value may reach an instruction's result."""
COMPARISON = re.compile(r"[if]cmp \w+ (i\d+|double) (\S+), (\S+)")
LOAD = re.compile(r"load \w+, ptr (%v\d+)")
INDEX = re.compile(r"getelementptr \w+, ptr \S+, (i\d+) (%v\d+)")
FIRST_WORD = re.compile(r"extractvalue \{(i\d+),.*\} (%v\d+), 0")


class Sum(NamedTuple):
    """What the templates of `module.py` insert to add up the traces of a block."""

    begin: str = ""
    argument: str = ""
    add: str = ""
    end: str = ""


def add_trace(flow: Flow) -> None:
    lines = [line for block in flow.blocks for line in block.lines]
    definitions = dict(line.split(" = ", 1) for line in lines if line.startswith("%"))
    deciding = _find_deciding(lines, definitions)
    has_long_loops = flow.budget is not None and bool(flow.budget.metered)
    untraced = _list_untraced(flow)
    for block in flow.blocks:
        old, block.lines, flow.block = block.lines, [], block
        added: set[str] = set()
        for line in old:
            if has_long_loops and line.startswith("ret ") and not line.startswith("ret i64 -"):
                _add(flow, "i32", flow.emit(f"load i32, ptr {LEFT}"))
            block.lines.append(line)
            if line in flow.speculated or line.partition(" ")[0] in untraced:
                continue
            for kind, operand in _list_traced(flow, line, definitions, deciding):
                is_truth = definitions.get(operand, "").startswith("zext i1 ")
                if REGISTER.fullmatch(operand) and not is_truth and operand not in added:
                    added.add(operand)
                    _add(flow, kind, operand)


def write_sum(plan: Plan, lanes: int) -> Sum:
    if not plan.has_checksum:
        return Sum()
    words, mask = ("i64", "i1") if lanes == 1 else (f"<{lanes} x i64>", f"<{lanes} x i1>")
    reset = f"store {words} zeroinitializer, ptr {TRACE}"
    begin = [
        f"{TRACE} = alloca {words}",
        f"%sum = alloca {words}",
        f"store {words} zeroinitializer, ptr %sum",
        reset,
    ]
    add = [
        f"%traced = load {words}, ptr {TRACE}",
        f"%mixed = xor {words} %traced, {'%n' if plan.target.proves_work else '0'}",
        f"%is.done = icmp sge {words} %result, zeroinitializer",
        f"%counts = select {mask} {'true' if lanes == 1 else '%active'}, {mask} %is.done, {mask} zeroinitializer",
        f"%term = select {mask} %counts, {words} %mixed, {words} zeroinitializer",
        f"%sum.old = load {words}, ptr %sum",
        f"%sum.new = add {words} %sum.old, %term",
        f"store {words} %sum.new, ptr %sum",
        reset,
    ]
    total = "add i64 %sum.new, 0"
    if lanes > 1:
        total = f"call i64 @llvm.vector.reduce.add.v{lanes}i64({words} %sum.new)"
    end = [
        f"%total = {total}",
        "%checksum.old = load i64, ptr %checksum",
        "%checksum.new = add i64 %checksum.old, %total",
        "store i64 %checksum.new, ptr %checksum",
    ]
    return Sum(_indent(begin), f", ptr {TRACE}", _indent(add), _indent(end))


def _list_untraced(flow: Flow) -> set[str]:
    """Return the registers that a GPU leaves out: those of long loops, and the test of a result that is 0 anyway."""
    if flow.budget is None:
        return set()
    spans = [*flow.budget.metered, range(flow.size_at_result + 1, flow.size + 1)]
    return {f"%v{number}" for span in spans for number in span}


def _indent(lines: list[str]) -> str:
    return "".join(f"\n  {line}" for line in lines)


def _find_deciding(lines: list[str], definitions: dict[str, str]) -> set[str]:
    """Return the registers from which the condition of a branch, or the result, is made by logic alone."""
    waiting = [found[1] for found in map(DECISION.match, lines) if found]
    deciding: set[str] = set()
    while waiting:
        register = waiting.pop()
        if register not in deciding:
            deciding.add(register)
            if found := PASSES_TRUTH.match(definitions.get(register, "")):
                waiting += REGISTER.findall(found[0])
    return deciding


def _list_traced(
    flow: Flow, line: str, definitions: dict[str, str], deciding: set[str]
) -> list[tuple[str, str]]:
    """Return the types and operands that an instruction adds to the trace."""
    name, _, text = line.partition(" = ")
    if name in deciding and (found := COMPARISON.match(text)):
        return [(found[1], found[2]), (found[1], found[3])]
    if not flow.findings.plan.target.proves_work:
        return []
    if found := FIRST_WORD.fullmatch(text):
        is_digest = any(f" {routine}(" in definitions[found[2]] for routine in flow.routines.values())
        return [(found[1], name)] if is_digest else []
    if (found := LOAD.match(text)) and (index := INDEX.match(definitions[found[1]])):
        return [(index[1], index[2])]
    return []


def _add(flow: Flow, kind: str, operand: str) -> None:
    if kind == "double":  # the bits of a NaN differ between CPUs
        is_number = flow.emit(f"fcmp oeq double {operand}, {operand}")
        word = flow.select(is_number, "i64", flow.emit(f"bitcast double {operand} to i64"), "0")
    elif kind == "i64":
        word = operand
    else:
        word = flow.emit(f"{'zext' if int(kind[1:]) < 64 else 'trunc'} {kind} {operand} to i64")
    total = flow.emit(f"add i64 {flow.emit(f'load i64, ptr {TRACE}')}, {word}")
    flow.do(f"store i64 {total}, ptr {TRACE}")
