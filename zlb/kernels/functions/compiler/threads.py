"""Puts the threads of a GPU around a translated kernel.

The integers are cut into *rows* of 1,000 or 1,024, and each thread tests some consecutive *columns* of one row. So
within a thread only `%n.low` varies. Whatever depends on `%n.high` alone moves before its loop: the leading digits of
`str(n)`, and the first rounds of their hash.

A thread reports only which integers have a result other than 0. The host then computes those results with the same IR
as native code, its *twin*. One *sampled* thread of each launch also reports its checksum, for the twin to repeat.
"""

import re
from typing import NamedTuple

from zlb.kernels.devices.interface import KERNEL_NAME, RECORDS_MAX
from zlb.kernels.functions.compiler import division, opaque
from zlb.kernels.functions.compiler.budget import BUDGET, ROLLED_METADATA
from zlb.kernels.functions.compiler.flow import UNROLLING, Flow
from zlb.kernels.functions.compiler.memory import WORD_LOOPS
from zlb.kernels.functions.compiler.module import name_floor
from zlb.kernels.functions.compiler.routines import Routine

CHECKSUM_MARK = 1 << 63
"""Set in the record that has the sampled thread's checksum. No integer is so large."""
THREAD_BUDGET = 4 * BUDGET
"""A thread whose integers have spent so much together ends its launch, which the host then repeats in halves."""
UNROLLED_WORK_MAX, UNROLLED_COLUMNS = 300, 4
"""The loop over the columns of a cheaper kernel is unrolled. Its own three instructions would be noticed."""

ENTRY = """
define ptx_kernel void @{name}(ptr %found, {table_parameters}ptr noalias %arenas,
    i64 %start, i64 %stop, i64 %origin, i32 %columns, i32 %sampled, i64 %floor) "no-builtins" {{
entry:
  %addresses = alloca [{table_count} x ptr]{table_stores}
  %budget = alloca i32
  %trace = alloca i64
  %group = call i32 @llvm.nvvm.read.ptx.sreg.ctaid.x()
  %group.size = call i32 @llvm.nvvm.read.ptx.sreg.ntid.x()
  %member = call i32 @llvm.nvvm.read.ptx.sreg.tid.x()
  %before = mul i32 %group, %group.size
  %thread = add i32 %before, %member
  %thread.wide = zext i32 %thread to i64
  %columns.wide = zext i32 %columns to i64
  %offset = mul i64 %thread.wide, %columns.wide
  %own.start = add i64 %origin, %offset
  %own.stop = add i64 %own.start, %columns.wide
  %first = call i64 @llvm.umax.i64(i64 %own.start, i64 %start)
  %end = call i64 @llvm.umin.i64(i64 %own.stop, i64 %stop)
  %has.work = icmp ult i64 %first, %end
  %reported = load volatile i64, ptr %found
  %has.room = icmp ule i64 %reported, {records_max}
  %is.needed = and i1 %has.work, %has.room
  br i1 %is.needed, label %begin, label %return
begin:
  %arena.offset = mul i64 %thread.wide, {arena_bytes}
  %arena = getelementptr i8, ptr %arenas, i64 %arena.offset
  %n.high = udiv i64 %first, {row_size}
  %row = mul nuw nsw i64 %n.high, {row_size}
  %first.offset = sub i64 %first, %row
  %end.offset = sub i64 %end, %row
  %low.first = trunc i64 %first.offset to i32
  %low.end = trunc i64 %end.offset to i32
  br label %test
test:
  %column = phi i32 [%low.first, %begin], [%low.next, %next]
  %sum = phi i32 [0, %begin], [%sum.next, %next]
  %spent = phi i32 [0, %begin], [%spent.next, %next]
  %n.low = call i32 @opaque(i32 %column)
  %is.in.row = icmp ult i32 %n.low, {row_size}
  call void @llvm.assume(i1 %is.in.row)
  %low.wide = zext i32 %n.low to i64
  %n = {join} i64 %row, %low.wide
  store i32 {budget}, ptr %budget
  store i64 0, ptr %trace
  %result = call i64 @test(i64 %n, i64 %n.high, i32 %n.low, ptr %budget,
    ptr %addresses, ptr %arena, i64 {arena_bytes}, ptr %trace, ptr %found)
  %is.quiet = icmp ule i64 %result, {floor}
  br i1 %is.quiet, label %count, label %report, !prof !{{!"branch_weights", i32 2000, i32 1}}
report:
  call void @record(ptr %found, i64 %n)
  br label %count
count:
  %traced = load i64, ptr %trace
  %term = trunc i64 %traced to i32
  %sum.next = add i32 %sum, %term
  %left = load i32, ptr %budget
  %used = sub i32 {budget}, %left
  %spent.next = add i32 %spent, %used
  %is.late = icmp ugt i32 %spent.next, {thread_budget}
  br i1 %is.late, label %abandon, label %next, !prof !{{!"branch_weights", i32 1, i32 2000}}
next:
  %low.next = add nuw nsw i32 %column, 1
  %goes.on = icmp ult i32 %low.next, %low.end
  br i1 %goes.on, label %test, label %done, !llvm.loop !1
abandon:
  %overflowed = atomicrmw add ptr %found, i64 {overflow} monotonic
  br label %return
done:
  %is.sampled = icmp eq i32 %thread, %sampled
  br i1 %is.sampled, label %prove, label %return
prove:
  %sum.wide = zext i32 %sum.next to i64
  %marked = or i64 %sum.wide, {checksum_mark}
  call void @record(ptr %found, i64 %marked)
  br label %return
return:
  ret void
}}
!1 = distinct !{{!1, !{{{unrolling}}}}}

define internal void @record(ptr %found, i64 %word) alwaysinline {{
  %at = atomicrmw add ptr %found, i64 1 monotonic
  %fits = icmp ult i64 %at, {records_max}
  br i1 %fits, label %write, label %return
write:
  %place = getelementptr [1 x i64], ptr %found, i64 1, i64 %at
  store i64 %word, ptr %place
  br label %return
return:
  ret void
}}

define internal i64 @test(i64 range(i64 0, -9223372036854775808) %n, i64 %n.high, i32 %n.low, ptr %budget,
    ptr %addresses, ptr %arena, i64 %arena_bytes, ptr %trace, ptr %found) alwaysinline "no-builtins" {{
entry:
  %used = alloca i64
  store i64 0, ptr %used
  br label %b0
{body}
give.up: ; The twin finds the reason. Returning it would keep registers busy in each loop.
  call void @record(ptr %found, i64 %n)
  store i64 0, ptr %trace
  ret i64 0
}}
"""
TABLE_STORE = """
  %address.{at} = getelementptr ptr, ptr %addresses, i64 {at}
  store ptr %table.{at}, ptr %address.{at}"""


class ThreadModule(NamedTuple):
    """A kernel as LLVM IR for a GPU."""

    text: str
    routines: tuple[tuple[Routine, str], ...]
    """Those that `text` declares, with their names."""
    row_size: int
    arena_bytes: int
    """For each thread; 0 if it needs none."""
    work: int
    """The estimated instructions for one integer."""


def assemble_threads(flow: Flow, arena_bytes: int) -> ThreadModule:
    assert flow.budget is not None, "the target runs threads"
    tables = range(len(flow.addresses))
    arena_bytes = arena_bytes if flow.uses_arena else 0
    work = BUDGET if flow.budget.is_spent else flow.budget.estimate()
    unrolling = '!"llvm.loop.unroll.disable"'
    if work <= UNROLLED_WORK_MAX:
        unrolling = f'!"llvm.loop.unroll.count", i32 {UNROLLED_COLUMNS}'
    body = flow.format_body().replace(f", !llvm.loop {UNROLLING}", "")
    entry = ENTRY.format(
        name=KERNEL_NAME,
        floor=name_floor(flow),
        table_parameters="".join(f"ptr noalias readonly %table.{at}, " for at in tables),
        table_count=len(tables),
        table_stores="".join(TABLE_STORE.format(at=at) for at in tables),
        records_max=RECORDS_MAX,
        overflow=RECORDS_MAX + 1,
        arena_bytes=arena_bytes,
        row_size=flow.row_size,
        join="or disjoint" if flow.row_size.bit_count() == 1 else "add nuw nsw",
        budget=BUDGET,
        thread_budget=THREAD_BUDGET,
        checksum_mark=CHECKSUM_MARK,
        unrolling=unrolling,
        body=re.sub(r"ret i64 -\d+", "br label %give.up", body),
    )
    declarations = [routine.declare(name, 1) for routine, name in flow.routines.items()]
    text = "\n".join(
        [
            entry,
            ROLLED_METADATA,
            opaque.FOR_THREADS,
            WORD_LOOPS,
            division.PORTABLE_PAIR_DIVISION,
            *declarations,
        ]
    )
    return ThreadModule(text, tuple(flow.routines.items()), flow.row_size, arena_bytes, work)
