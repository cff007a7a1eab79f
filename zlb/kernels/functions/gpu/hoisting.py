"""Moves the steps of a hash that are the same for all integers of a GPU's thread before that thread's loop.

LLVM's optimiser would take seconds for the rounds, and would reorder their sums. So it sees only calls, twice:

1. After the first run it is clear which arguments of a routine vary. The routine then becomes two calls: an *early*
   part, which needs none of those, and a *late* part with the rest.
2. The second run moves the early call out of the loop. Only then are both parts defined and inlined.
"""

import re
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from zlb.kernels.functions.compiler.routines import Routine
from zlb.kernels.functions.gpu.rounds import FACTORS, make_writer, spell
from zlb.kernels.hashes.codegen.partial_evaluation import Lanes, Uniform, Word
from zlb.kernels.hashes.functions.hash_function import compress
from zlb.kernels.targets.target import Target

_REGISTER = re.compile(r"%[\w.]+")
_DEFINITION = re.compile(r"^\s*(%[\w.]+) = (.*)", re.MULTILINE)
PURE = "nounwind willreturn speculatable memory(none)"


class _Function(NamedTuple):
    """A function of words that returns a structure of words."""

    name: str
    word: str
    """The LLVM type of a word."""
    parameters: Sequence[Word]
    lines: list[str]
    outputs: list[str]

    @property
    def result(self) -> str:
        return "{" + ", ".join([self.word] * len(self.outputs)) + "}"

    @property
    def signature(self) -> str:
        """It also serves as a call from a function whose words have the same names."""
        parameters = ", ".join(f"{self.word} {spell(one)}" for one in self.parameters)
        return f"{self.result} {self.name}({parameters})"

    def call(self, names: Iterable[str]) -> list[str]:
        """Return the instructions that call it, and give its outputs these names."""
        whole = f"%{self.name[1:]}"
        extracted = [f"{name} = extractvalue {self.result} {whole}, {at}" for at, name in enumerate(names)]
        return [f"{whole} = call {self.signature}", *extracted]

    def define(self, inlining: str) -> str:
        lines, whole = list(self.lines), "poison"
        for at, output in enumerate(self.outputs):
            lines.append(f"%whole{at} = insertvalue {self.result} {whole}, {self.word} {output}, {at}")
            whole = f"%whole{at}"
        head = f"define {self.signature} {inlining} nounwind {{"
        return "\n  ".join([head, *lines, f"ret {self.result} {whole}"]) + "\n}"


class SplitRoutines:
    """The routines of one kernel. Each method is the `define_routines` of one run of `optimise`."""

    def __init__(self, routines: Sequence[tuple[Routine, str]], target: Target) -> None:
        self._routines = routines
        self._target = target
        self._parts: list[str] = []

    def define_wholes(self, caller: str) -> str:
        varying = _find_varying(caller)
        texts = []
        for routine, name in self._routines:
            calls = re.findall(rf"call .* {re.escape(name)}\((.*)\)", caller)
            columns = zip(*(call.split(", ") for call in calls), strict=True)
            are_varying = [
                not routine.is_inlined or not varying.isdisjoint(_REGISTER.findall(" ".join(column)))
                for column in columns
            ]
            if calls:
                texts += self._split(routine, name, are_varying)
        return "\n".join(texts)

    def define_parts(self, _caller: str) -> str:
        return "\n".join([FACTORS, *self._parts])

    def _split(self, routine: Routine, name: str, are_varying: Sequence[bool]) -> list[str]:
        """Return the definition of a routine, and the declarations of its parts."""
        function = routine.function
        word, count = f"i{function.word_bits}", len(function.initial)
        arguments: list[Word] = [
            (Lanes if is_varying else Uniform)((f"%a{at}",)) for at, is_varying in enumerate(are_varying)
        ]
        remaining = iter(arguments)
        inputs = [next(remaining) if one is None else one for one in routine.inputs]
        writer = make_writer(function, self._target)
        outputs = compress(writer, function, inputs[:count], inputs[count:])

        boundary = writer.list_boundary(outputs)
        hoisted = [one for one in boundary if one not in arguments]
        uniform = [one for one in arguments if isinstance(one, Uniform)]
        varying = [one for one in arguments if isinstance(one, Lanes)]
        early = _Function(f"{name}.early", word, uniform, *writer.write(hoisted, Uniform))
        late = _Function(f"{name}.late", word, [*boundary, *varying], *writer.write(outputs, Lanes))
        self._parts.append(early.define("alwaysinline"))
        self._parts.append(late.define("alwaysinline" if routine.is_inlined else "noinline"))

        names = [f"%output{at}" for at in range(count)]
        whole = _Function(name, word, arguments, early.call(map(spell, hoisted)) + late.call(names), names)
        return [whole.define("alwaysinline"), *(f"declare {part.signature} {PURE}" for part in (early, late))]


def _find_varying(module: str) -> set[str]:
    """Return the registers that may change within a thread. An error here would only cost speed."""
    varying: set[str] = set()
    for register, instruction in _DEFINITION.findall(module):
        if instruction.startswith("phi ") or not varying.isdisjoint(_REGISTER.findall(instruction)):
            varying.add(register)
    return varying
