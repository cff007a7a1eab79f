"""Writes vector instructions: most have the form of the scalar one, and the rest loop over the lanes."""

import re
from collections.abc import Callable, Sequence

from zlb.kernels.functions.compiler.vectors.instructions import Instruction, Operand

SCALAR_TYPE = re.compile(r"\b(i\d+|double|ptr)\b")
MANGLED = {"ptr": "p0", "double": "f64"}
FLAGGED = ("abs", "ctlz", "cttz")
"""The intrinsics whose last argument is a flag, which stays scalar."""


class VectorWriter:
    """The body of a function of vectors. Its variables are *slots* on the stack, which LLVM turns into registers."""

    ROLLED = "!1"
    """The metadata of loops that must not be unrolled, which would take LLVM many seconds."""

    def __init__(self, lanes: int, vector_words: int) -> None:
        """`vector_words` is the width of the CPU's vectors. AVX2 has 8 and can gather; AVX-512 can also scatter."""
        self.lanes, self.mask = lanes, f"<{lanes} x i1>"
        self.slots: dict[str, str] = {}
        self._vector_words = vector_words
        self._lines: list[str] = []

    def format_body(self) -> str:
        slots = [f"{name} = alloca {kind}" for name, kind in self.slots.items()]
        return "\n  ".join(["entry:", *slots, *self._lines])

    def widen(self, kind: str) -> str:
        return SCALAR_TYPE.sub(rf"<{self.lanes} x \1>", kind)

    def do(self, line: str) -> None:
        self._lines.append(line)

    def emit(self, instruction: str) -> str:
        register = f"%w{len(self._lines)}"
        self.do(f"{register} = {instruction}")
        return register

    def begin(self, label: str) -> None:
        """Fall through into a new basic block."""
        self._lines += [f"br label %{label}", f"{label}:"]

    def load(self, slot: str, kind: str) -> str:
        self.slots[slot] = kind
        return self.emit(f"load {kind}, ptr {slot}")

    def store(self, slot: str, kind: str, value: str) -> None:
        self.slots[slot] = kind
        self.do(f"store {kind} {value}, ptr {slot}")

    def blend(self, slot: str, kind: str, vector: str, mask: str) -> None:
        """Change a slot in some lanes."""
        self.store(slot, self.widen(kind), self.select(mask, kind, vector, self.load(slot, self.widen(kind))))

    def select(self, mask: str, kind: str, a: str, b: str) -> str:
        return self.emit(f"select {self.mask} {mask}, {self.widen(kind)} {a}, {self.widen(kind)} {b}")

    def splat(self, kind: str, token: str) -> str:
        if token == "zeroinitializer":
            return token
        if not token.startswith("%"):
            return f"splat ({kind} {token})"
        vector = self.widen(kind)
        first = self.emit(f"insertelement {vector} poison, {kind} {token}, i32 0")
        return self.emit(
            f"shufflevector {vector} {first}, {vector} poison, {self.widen('i32')} zeroinitializer"
        )

    def pack(self, mask: str) -> str:
        """Return a mask as an integer with a bit for each lane."""
        return self.emit(f"bitcast {self.mask} {mask} to i{self.lanes}")

    def copy(self, one: Instruction) -> None:
        """Keep an instruction scalar."""
        self.do(f"{one.name} = {one.spell([operand.token for operand in one.operands])}")

    def can_address(self, one: Instruction) -> bool:
        """Return whether the CPU has a gather for a load, or a scatter for a store. LLVM would branch for each lane."""
        kind = one.kind if one.opcode == "load" else one.operands[0].kind
        return kind not in ("i1", "i8", "i16") and self._vector_words >= (8 if one.opcode == "load" else 16)

    def run_all(self, one: Instruction, vectors: Sequence[str], mask: str) -> str:
        """Write an instruction for all lanes at once. Return what follows the `=`, if it has a result."""
        kind, active = self.widen(one.kind), f"{self.mask} {mask}"
        typed = [
            f"{self.widen(operand.kind)} {vector}"
            for operand, vector in zip(one.operands, vectors, strict=True)
        ]
        match one.opcode:
            case "load":
                name = self._mangle("@llvm.masked.gather", one.kind, "ptr")
                return f"call {kind} {name}({typed[0]}, i32 1, {active}, {kind} zeroinitializer)"
            case "store":
                name = self._mangle("@llvm.masked.scatter", one.operands[0].kind, "ptr")
                self.do(f"call void {name}({', '.join(typed)}, i32 1, {active})")
                return ""
            case "udiv" | "urem" if one.kind == "i64":
                return self._divide(one.opcode, vectors[0], int(one.operands[1].token))
            case "call" if one.detail.startswith("@llvm.expect."):
                return f"bitcast {typed[0]} to {kind}"
            case "call" if one.detail.startswith("@llvm."):
                stem = one.detail.rpartition(".")[0]
                if stem.removeprefix("@llvm.") in FLAGGED:
                    typed[-1] = " ".join(one.operands[-1])
                return f"call {kind} {self._mangle(stem, one.operands[0].kind)}({', '.join(typed)})"
        return one.spell(vectors, self.widen)

    def run_each(self, one: Instruction, vectors: Sequence[str], mask: str) -> str:
        """Like `run_all`, in a loop over the active lanes. Operands and results pass through arrays on the stack."""
        label, bits = f"each{len(self._lines)}", f"i{self.lanes}"
        operands = {f"%{label}.in{at}": operand for at, operand in enumerate(one.operands)}
        results = {f"%{label}.out{at}": kind for at, kind in enumerate(SCALAR_TYPE.findall(one.kind))}
        for (array, (kind, _)), vector in zip(operands.items(), vectors, strict=True):
            self.store(
                array,
                self.widen(_addressable(kind)),
                self._convert(vector, kind, _addressable(kind), self.widen),
            )
        self.store(f"%{label}.left", bits, self.pack(mask))
        self.begin(label)
        left = self.load(f"%{label}.left", bits)
        is_done = self.emit(f"icmp eq {bits} {left}, 0")
        self.do(f"br i1 {is_done}, label %{label}.end, label %{label}.body")
        self.do(f"{label}.body:")
        lane = self.emit(f"call {bits} @llvm.cttz.{bits}({bits} {left}, i1 true)")
        index = lane if bits == "i64" else self.emit(f"zext {bits} {lane} to i64")
        self._run_one(one, operands, results, index)
        below = self.emit(f"sub {bits} {left}, 1")
        self.store(f"%{label}.left", bits, self.emit(f"and {bits} {left}, {below}"))
        self.do(f"br label %{label}, !llvm.loop {self.ROLLED}")
        self.do(f"{label}.end:")
        return self._load_results(one, results)

    def _run_one(
        self, one: Instruction, operands: dict[str, Operand], results: dict[str, str], lane: str
    ) -> None:
        """The operands and the results' types are given by their arrays."""
        scalars = []
        for array, (kind, token) in operands.items():
            if token.startswith("%"):
                stored = self.emit(f"load {_addressable(kind)}, ptr {self._locate(array, kind, lane)}")
                token = self._convert(stored, _addressable(kind), kind)
            scalars.append(token)
        if not results:
            self.do(one.spell(scalars))
            return
        whole = self.emit(one.spell(scalars))
        for at, (array, kind) in enumerate(results.items()):
            field = self.emit(f"extractvalue {one.kind} {whole}, {at}") if len(results) > 1 else whole
            stored = self._convert(field, kind, _addressable(kind))
            self.do(f"store {_addressable(kind)} {stored}, ptr {self._locate(array, kind, lane)}")

    def _load_results(self, one: Instruction, results: dict[str, str]) -> str:
        whole, last = "poison", ""
        for at, (array, kind) in enumerate(results.items()):
            vector = self._convert(
                self.load(array, self.widen(_addressable(kind))), _addressable(kind), kind, self.widen
            )
            if len(results) == 1:
                return f"freeze {self.widen(kind)} {vector}"
            last = f"insertvalue {self.widen(one.kind)} {whole}, {self.widen(kind)} {vector}, {at}"
            whole = self.emit(last)
        return last

    def _convert(self, token: str, kind: str, wanted: str, retype: Callable[[str], str] = str) -> str:
        """Convert between a type and its `_addressable`."""
        if kind == wanted:
            return token
        return self.emit(f"{'zext' if kind == 'i1' else 'trunc'} {retype(kind)} {token} to {retype(wanted)}")

    def _locate(self, array: str, kind: str, lane: str) -> str:
        return self.emit(f"getelementptr {_addressable(kind)}, ptr {array}, i64 {lane}")

    def _divide(self, opcode: str, dividend: str, divisor: int) -> str:
        """Multiply by the reciprocal (Granlund and Montgomery), in halves. LLVM would divide lane by lane."""
        kind = self.widen("i64")

        def apply(name: str, a: str, b: str | int) -> str:
            return self.emit(f"{name} {kind} {a}, {b if isinstance(b, str) else self.splat('i64', str(b))}")

        bits = (divisor - 1).bit_length()
        upper, lower = divmod(2**64 * (2**bits - divisor) // divisor + 1, 2**32)
        high, low = apply("lshr", dividend, 32), apply("and", dividend, 2**32 - 1)
        first = apply("add", apply("mul", high, lower), apply("lshr", apply("mul", low, lower), 32))
        second = apply("add", apply("mul", low, upper), apply("and", first, 2**32 - 1))
        carries = apply("add", apply("lshr", first, 32), apply("lshr", second, 32))
        top = apply("add", apply("mul", high, upper), carries)
        halved = apply("lshr", apply("sub", dividend, top), min(bits, 1))
        quotient = apply("lshr", apply("add", halved, top), max(bits - 1, 0))
        if opcode == "udiv":
            return f"bitcast {kind} {quotient} to {kind}"
        return f"sub {kind} {dividend}, {apply('mul', quotient, divisor)}"

    def _mangle(self, stem: str, *kinds: str) -> str:
        return stem + "".join(f".v{self.lanes}{MANGLED.get(kind, kind)}" for kind in kinds)


def _addressable(kind: str) -> str:
    """Return the type as which a lane lies in memory. The bits of a mask have no addresses."""
    return "i8" if kind == "i1" else kind
