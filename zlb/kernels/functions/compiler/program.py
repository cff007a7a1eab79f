"""Translates a kernel until its types no longer change."""

import os
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from zlb.kernels.candidates import Candidates
from zlb.kernels.functions.compiler import checksum, fields, floats, integers, operators
from zlb.kernels.functions.compiler.calls import Bodies, Calls
from zlb.kernels.functions.compiler.candidates import list_arguments
from zlb.kernels.functions.compiler.code import Cause, PathEnded, Place
from zlb.kernels.functions.compiler.constants import lift, load_variable
from zlb.kernels.functions.compiler.flow import TEXT_ROOM, Findings, Flow
from zlb.kernels.functions.compiler.module import Module, assemble
from zlb.kernels.functions.compiler.plans import Plan
from zlb.kernels.functions.compiler.stores import Restart, Stores
from zlb.kernels.functions.compiler.values import (
    WORD_MAX,
    Float,
    Int,
    Site,
    Untranslatable,
    Value,
    describe_type,
    make_float,
    make_int,
)

PASSES_MAX = 100
"""Ordinary kernels need 3 to 20."""
SHOW_VARIABLE = "ZLB_SHOW_IR"


class Program(NamedTuple):
    """A translated kernel."""

    flow: Flow
    """Its last pass."""
    can_finish: bool
    """Whether any path reaches a result."""

    def format_module(self, is_x86: bool) -> Module:
        module = assemble(self.flow, is_x86)
        if os.environ.get(SHOW_VARIABLE):
            for (place, name), kind in self.flow.assigned.items():
                print(f"; line {place.line}: {name} is {describe_type(kind)}", file=sys.stderr)
            for at, reason in enumerate(module.reasons):
                print(f"; line {reason.place.line}: the result {-1 - at} is {reason.what}", file=sys.stderr)
            print(module.text, file=sys.stderr)
        return module


class Translator:
    """Translates one kernel with given parameters, as often as its operations are widened."""

    def __init__(
        self,
        function: Callable[..., object],
        values: Sequence[Any],
        place: Place,
        candidates: Candidates | None = None,
    ) -> None:
        self._candidates = candidates
        self._function, self._values = function, values
        self._bodies = Bodies()
        self.place = place
        self.stores = Stores()
        """What the translations with text have found out."""

    def translate(self, plan: Plan) -> Program:
        """Raise `Untranslatable` if the kernel is too complex.

        If no path reaches a result, a loop may lack the room for the length at which it ends. Its texts get more.
        """
        program = self._settle_types(plan)
        while not program.can_finish and (wider := _widen_texts(program.flow)):
            plan = replace(plan, widths={**plan.widths, **wider})
            try:
                program = self._settle_types(plan)
            except Untranslatable:  # the narrower program knows its obstacle better
                break
        return program

    def _settle_types(self, plan: Plan) -> Program:
        findings = Findings(plan, self.stores if plan.has_text else Stores())
        for _ in range(PASSES_MAX):
            items = [kind.item for kind in findings.lists.values()]
            try:
                program = self._run_pass(findings)
                if not program.flow.is_stale and items == [kind.item for kind in findings.lists.values()]:
                    self._confirm_stores(program)
                    if plan.has_checksum:
                        checksum.add_trace(program.flow)
                    return program
            except Restart as restart:
                findings = Findings(plan, restart.stores)
            except Untranslatable:
                if not findings.recursive:
                    raise
                findings = Findings(plan, findings.stores, may_recurse=False)
            except RecursionError:
                raise Untranslatable("such deeply nested code") from None
        raise Untranslatable("variables whose types keep changing")

    def _confirm_stores(self, program: Program) -> None:
        """Raise `Restart` if a field is not private after all. Only a program with a result can tell."""
        flow, stores = program.flow, program.flow.findings.stores
        if not program.can_finish:
            self.stores = self.stores.share(stores.shared)
        elif wrong := flow.skipped_fields | (set(stores.private) - flow.read_fields):
            raise Restart(stores.share(wrong))
        elif flow.findings.plan.has_text:
            self.stores = replace(stores, spelled=fields.list_spelled(flow))

    def _run_pass(self, findings: Findings) -> Program:
        flow = Flow(self.place, findings)
        name, can_finish = f"`{self._function.__name__}`", False
        with suppress(PathEnded):
            arguments = list_arguments(flow, self._candidates, Value(findings.plan.integers, ("%n",)))
            for at, value in enumerate(self._values):
                is_variable = at in findings.plan.variables
                arguments.append(load_variable(flow, value) if is_variable else lift(flow, value))
            result = Calls(flow, self._bodies).call(name, arguments, {}, lift(flow, self._function))
            flow.size_at_result = flow.size
            flow.do(f"ret i64 {flow.dispatch(partial(_convert_result, flow), result).parts[0]}")
            flow.note_skipped_fields()
            can_finish = True
        return Program(flow, can_finish)


def _widen_texts(flow: Flow) -> dict[Site, int]:
    """Return the next width of each site at which a text may outgrow its room, if there is one."""
    sites = [site for reason in flow.reasons if reason.cause is Cause.LENGTH for site in reason.origins]
    wider = {site: 2 * flow.findings.used_widths[site] for site in sites}
    return {site: width for site, width in wider.items() if width in TEXT_ROOM}


def _convert_result(flow: Flow, result: Value) -> Value:
    """Return a hit's positive integer, or 0. `UserFunction.pack` decides about all other results."""
    what = "a result other than a number from 1 to 2**63"

    def convert_hit() -> Value:
        if isinstance(result.type, Int):
            return integers.require(flow, result, 0, WORD_MAX, what)
        if not isinstance(result.type, Float):
            flow.give_up_if("true", what)
        flow.give_up_if(floats.compare(flow, "lt", result, make_float(1.0)), what)
        whole = integers.assume(flow, floats.truncate(flow, result.parts[0]), 1, WORD_MAX)
        if flow.findings.plan.is_ranked:
            exact = flow.emit(f"sitofp i64 {whole.parts[0]} to double")
            flow.give_up_if(flow.emit(f"fcmp une double {exact}, {result.parts[0]}"), what)
        return whole

    return flow.choose(operators.test(flow, result), convert_hit, lambda: make_int(0))
