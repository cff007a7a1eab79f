"""Translates a kernel until its types no longer change, and puts a search loop around it."""

from __future__ import annotations

import ctypes
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from zlb.kernels.functions.compiler import division, floats, integers, operators
from zlb.kernels.functions.compiler.calls import Bodies, Calls
from zlb.kernels.functions.compiler.code import PathEnded, Place, Reason
from zlb.kernels.functions.compiler.constants import lift, load_variable
from zlb.kernels.functions.compiler.flow import UNROLLING, Findings, Flow
from zlb.kernels.functions.compiler.values import (
    WORD_MAX,
    Float,
    Int,
    Site,
    Untranslatable,
    Value,
    make_float,
    make_int,
)

PASSES_MAX = 100
"""Ordinary kernels need 3 to 20. The type of a tuple that is nested in a loop never stops growing."""
BLOCK = 256
"""The integers of a short kernel that are tested at once, so that LLVM can put them in vectors.

Other kernels test one at a time. With a long loop, an integer after the last hit that is wanted might never end.
"""
BLOCKED_COST_MAX = 2500
"""A short kernel's instructions when its loops are unrolled. LLVM needs about a second for so many."""
OPTIONAL_COST_MAX = 100
"""Those after its first branch. If there are more, it is faster to skip them for each integer."""


class Frame(ctypes.Structure):
    """The argument of the function `search`, which returns how many integers it has tested.

    It writes a record of two words for each integer whose result is not 0: the integer, and its result. A negative
    result stands for a reason to give up. It stops after the block that reaches `hits_max` or `records_max`.
    Before each block it stores the count so far in `progress`, for other threads.
    """

    _fields_ = tuple(
        (name, ctypes.c_int64)
        for name in (
            *("start", "count", "stop_flag", "results", "records", "records_max", "hits_max"),
            *("addresses", "arena", "arena_bytes", "record_count", "progress"),
        )
    )


SEARCH = """
define i64 @search(ptr %frame) "no-builtins" "prefer-vector-width"="512" "min-legal-vector-width"="512" {{
entry:
{fields}
  %flag.ptr = inttoptr i64 %stop_flag to ptr
  %results.ptr = inttoptr i64 %results to ptr
  %records.ptr = inttoptr i64 %records to ptr
  %addresses.ptr = inttoptr i64 %addresses to ptr
  %arena.ptr = inttoptr i64 %arena to ptr
  br label %next
next:
  %done = phi i64 [0, %entry], [%after, %test], [%after, %collected]
  %stored = phi i64 [0, %entry], [%stored, %test], [%stored.new, %collected]
  %hits = phi i64 [0, %entry], [%hits, %test], [%hits.new, %collected]
  %flag = load atomic i8, ptr %flag.ptr monotonic, align 1
  %is.wanted = icmp eq i8 %flag, 0
  %has.more = icmp ult i64 %done, %count
  %goes.on = and i1 %is.wanted, %has.more
  br i1 %goes.on, label %test, label %end
test:
  store atomic i64 %done, ptr %progress.at monotonic, align 8
  %left = sub nuw i64 %count, %done
  %size = {size}
  %first = add nuw nsw i64 %start, %done
  %after = add nuw i64 %done, %size
  %seen = call i64 @test_block(i64 %first, i64 %size, ptr %results.ptr,
    ptr %addresses.ptr, ptr %arena.ptr, i64 %arena_bytes)
  %is.quiet = icmp eq i64 %seen, 0
  br i1 %is.quiet, label %next, label %collect, !prof !{{!"branch_weights", i32 2000, i32 1}}
collect:
  %at = phi i64 [0, %test], [%at.new, %collect]
  %stored.old = phi i64 [%stored, %test], [%stored.new, %collect]
  %hits.old = phi i64 [%hits, %test], [%hits.new, %collect]
  %result.ptr = getelementptr i64, ptr %results.ptr, i64 %at
  %result = load i64, ptr %result.ptr
  %n = add i64 %first, %at
  %n.ptr = getelementptr [2 x i64], ptr %records.ptr, i64 %stored.old, i64 0
  %value.ptr = getelementptr [2 x i64], ptr %records.ptr, i64 %stored.old, i64 1
  store i64 %n, ptr %n.ptr
  store i64 %result, ptr %value.ptr
  %is.kept = icmp ne i64 %result, 0
  %kept = zext i1 %is.kept to i64
  %stored.new = add i64 %stored.old, %kept
  %is.hit = icmp sgt i64 %result, 0
  %hit = zext i1 %is.hit to i64
  %hits.new = add i64 %hits.old, %hit
  %at.new = add i64 %at, 1
  %is.last = icmp eq i64 %at.new, %size
  br i1 %is.last, label %collected, label %collect
collected:
  %is.full = icmp uge i64 %stored.new, %records_max
  %has.enough = icmp uge i64 %hits.new, %hits_max
  %stops = or i1 %is.full, %has.enough
  br i1 %stops, label %end, label %next
end:
  %tested = phi i64 [%done, %next], [%after, %collected]
  %written = phi i64 [%stored, %next], [%stored.new, %collected]
  store i64 %written, ptr %record_count.at
  ret i64 %tested
}}

define internal i64 @test_block(i64 %first, i64 %size, ptr noalias %results,
    ptr %addresses, ptr noalias %arena, i64 %arena_bytes) alwaysinline "no-builtins" {{
entry:
  br label %test
test:
  %at = phi i64 [0, %entry], [%at.new, %test]
  %seen.old = phi i64 [0, %entry], [%seen, %test]
  %n = add nuw nsw i64 %first, %at
  %result = call i64 @test(i64 %n, ptr %addresses, ptr %arena, i64 %arena_bytes)
  %result.ptr = getelementptr i64, ptr %results, i64 %at
  store i64 %result, ptr %result.ptr
  %seen = or i64 %seen.old, %result
  %at.new = add nuw i64 %at, 1
  %is.last = icmp eq i64 %at.new, %size
  br i1 %is.last, label %end, label %test
end:
  ret i64 %seen
}}

define internal i64 @test(i64 range(i64 0, -9223372036854775808) %n,
    ptr %addresses, ptr %arena, i64 %arena_bytes) alwaysinline "no-builtins" {{
entry:
  %used = alloca i64
  store i64 0, ptr %used
  br label %b0
{body}
}}
"""


class Program(NamedTuple):
    """A translated kernel."""

    text: str
    """An LLVM module, without `divide_pair`. It has all that the code depends on, so it keys the cache."""
    declarations: tuple[str, ...]
    reasons: tuple[Reason, ...]
    addresses: tuple[Any, ...]
    """See `Flow.addresses`."""
    used_widths: Mapping[Site, int]
    uses_arena: bool
    can_finish: bool
    """Whether any path reaches a result."""

    def format_module(self, is_x86: bool) -> str:
        if is_x86:
            return "\n".join([self.text, division.X86_PAIR_DIVISION, *self.declarations])
        declarations = dict.fromkeys([*self.declarations, *division.PORTABLE_DECLARATIONS])
        return "\n".join([self.text, division.PORTABLE_PAIR_DIVISION, *declarations])


class Translator:
    """Translates one kernel with given parameters, as often as its operations are widened."""

    def __init__(self, function: Callable[..., object], values: Sequence[Any], place: Place) -> None:
        self._function, self._values = function, values
        self._bodies = Bodies()
        self.place = place

    def translate(self, widths: Mapping[Site, int], variables: Collection[int] = ()) -> Program:
        """Raise `Untranslatable` if the kernel is too complex. `variables` are the places of parameters that vary."""
        findings = Findings(widths)
        for _ in range(PASSES_MAX):
            items = [kind.item for kind in findings.lists.values()]
            try:
                flow, can_finish = self._run_pass(findings, variables)
            except RecursionError:
                raise Untranslatable("such deeply nested code") from None
            if not flow.is_stale and items == [kind.item for kind in findings.lists.values()]:
                return _assemble(flow, can_finish)
        raise Untranslatable("variables whose types keep changing")

    def _run_pass(self, findings: Findings, variables: Collection[int]) -> tuple[Flow, bool]:
        flow = Flow(self.place, findings)
        name, can_finish = f"`{self._function.__name__}`", False
        with suppress(PathEnded):
            arguments = [Value(Int(0, WORD_MAX), ("%n",))]
            for at, value in enumerate(self._values):
                arguments.append(load_variable(flow, value) if at in variables else lift(flow, value))
            result = Calls(flow, self._bodies).call(name, arguments, {}, lift(flow, self._function))
            flow.do(f"ret i64 {flow.dispatch(partial(_convert_result, flow), result).parts[0]}")
            can_finish = True
        return flow, can_finish


def _convert_result(flow: Flow, result: Value) -> Value:
    """Return a hit's positive integer, or 0. `UserFunction.pack` decides about all other results."""
    what = "a result other than a number from 1 to 2**63"

    def convert_hit() -> Value:
        if isinstance(result.type, Int):
            return integers.require(flow, result, 0, WORD_MAX, what)
        if not isinstance(result.type, Float):
            flow.give_up_if("true", what)
        flow.give_up_if(floats.compare(flow, "lt", result, make_float(1.0)), what)
        return integers.assume(flow, floats.truncate(flow, result.parts[0]), 1, WORD_MAX)

    return flow.choose(operators.test(flow, result), convert_hit, lambda: make_int(0))


def _assemble(flow: Flow, can_finish: bool) -> Program:
    fields = []
    for at, (name, *_) in enumerate(Frame._fields_):
        fields.append(f"  %{name}.at = getelementptr i64, ptr %frame, i64 {at}")
        fields.append(f"  %{name} = load i64, ptr %{name}.at")
    optional_cost = 0 if flow.cost_at_branch is None else flow.cost - flow.cost_at_branch
    is_blocked = flow.cost <= BLOCKED_COST_MAX and optional_cost <= OPTIONAL_COST_MAX and not flow.uses_arena
    size = f"call i64 @llvm.umin.i64(i64 %left, i64 {BLOCK})" if is_blocked else "add i64 0, 1"
    body = flow.format_body()
    if not is_blocked:
        body = body.replace(f", !llvm.loop {UNROLLING}", "")
    text = SEARCH.format(fields="\n".join(fields), size=size, body=body)
    text += f'{UNROLLING} = distinct !{{{UNROLLING}, !{{!"llvm.loop.unroll.full"}}}}\n'
    declarations = tuple(flow.declarations | {"declare i64 @llvm.umin.i64(i64, i64)": None})
    reasons, addresses = tuple(flow.reasons), tuple(flow.addresses)
    return Program(
        text, declarations, reasons, addresses, flow.findings.used_widths, flow.uses_arena, can_finish
    )
