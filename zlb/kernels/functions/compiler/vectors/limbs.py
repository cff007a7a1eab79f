"""Splits integers of more than a word into limbs of 32 bits, the lowest first.

It covers what is done with a digest as a number: masks, shifts by a constant, comparisons and `bit_length`. Code with
wide sums or products stays scalar.
"""

from zlb.kernels.functions.compiler.vectors.instructions import Function, Instruction, NoLanes, Operand

ONES = 2**32 - 1


def split_wide(function: Function) -> Function:
    return {label: _Splitter(label).split(block) for label, block in function.items()}


def count_limbs(kind: str) -> int:
    """Return 0 for a type that vectors have."""
    bits = int(kind[1:]) if kind.startswith("i") else 0
    return bits // 32 if bits > 64 else 0


class _Splitter:
    """Rewrites one basic block. Limb k of the register `%v` is `%v.k`."""

    def __init__(self, label: str) -> None:
        self._label = label
        self._out: list[Instruction] = []

    def split(self, block: list[Instruction]) -> list[Instruction]:
        for one in block:
            if not any(map(count_limbs, (one.kind, *(operand.kind for operand in one.operands)))):
                self._out.append(one)
            elif one.opcode in ("phi", "select", "and", "or", "xor"):
                self._split_alike(one)
            elif one.opcode == "icmp":
                self._name(one.name, "i1", self._compare(one.detail, *map(self._read, one.operands)))
            elif count_limbs(one.kind):
                limbs = self._compute(one)
                for at in range(count_limbs(one.kind)):
                    self._name(f"{one.name}.{at}", "i32", limbs[at] if at < len(limbs) else "0")
            elif one.opcode == "trunc" and one.kind in ("i32", "i64"):
                self._name(one.name, one.kind, self._join(one.kind, *self._read(one.operands[0])[:2]))
            else:
                raise NoLanes(one.opcode)
        return self._out

    def _split_alike(self, one: Instruction) -> None:
        for at in range(count_limbs(one.kind)):
            limbs = (
                Operand("i32", self._read(part)[at]) if part.kind != "i1" else part for part in one.operands
            )
            self._out.append(one._replace(name=f"{one.name}.{at}", kind="i32", operands=tuple(limbs)))

    def _compute(self, one: Instruction) -> list[str]:
        """Return the limbs of a wide result. Those that are left out are zero."""
        limbs, last = self._read(one.operands[0]), one.operands[-1].token
        if one.opcode in ("zext", "trunc"):
            return limbs
        if one.opcode in ("shl", "lshr") and last.isdigit():
            distance = int(last) if one.opcode == "lshr" else -int(last)
            return [self._extract(limbs, 32 * at + distance) for at in range(len(limbs))]
        if one.detail.startswith("@llvm.ctlz."):
            return [self._count_leading_zeros(limbs)]
        raise NoLanes(f"{one.opcode} {one.kind}")

    def _read(self, operand: Operand) -> list[str]:
        kind, token = operand
        if count := count_limbs(kind):
            if token.startswith("%"):
                return [f"{token}.{at}" for at in range(count)]
            return [str(int(token) >> 32 * at & ONES) for at in range(count)]
        if kind == "i64":
            halves = token, self._emit("lshr", "i64", token, "32")
            return [self._cast("trunc", Operand("i64", half), "i32") for half in halves]
        if kind != "i32":
            raise NoLanes(f"a wide integer from {kind}")
        return [token]

    def _extract(self, limbs: list[str], first: int) -> str:
        """Return 32 bits from that bit on, which may lie outside."""
        at, bits = divmod(first, 32)
        low, high = (limbs[one] if 0 <= one < len(limbs) else "0" for one in (at, at + 1))
        if not bits:
            return low
        return self._emit(
            "or", "i32", self._emit("lshr", "i32", low, bits), self._emit("shl", "i32", high, 32 - bits)
        )

    def _join(self, kind: str, low: str, high: str) -> str:
        if kind == "i32":
            return low
        lower, upper = (self._cast("zext", Operand("i32", half), "i64") for half in (low, high))
        return self._emit("or", "i64", self._emit("shl", "i64", upper, 32), lower)

    def _compare(self, predicate: str, first: list[str], second: list[str]) -> str:
        """The highest limb that differs decides. Only that of the sign is signed."""
        unsigned = predicate.replace("s", "u")
        holds = self._emit("icmp", "i32", first[0], second[0], detail=unsigned)
        for at in range(1, len(first)):
            decided = self._emit(
                "icmp", "i32", first[at], second[at], detail=predicate if at == len(first) - 1 else unsigned
            )
            holds = self._select(
                self._emit("icmp", "i32", first[at], second[at], detail="eq"), "i1", holds, decided
            )
        return holds

    def _count_leading_zeros(self, limbs: list[str]) -> str:
        top, above = limbs[0], str(32 * (len(limbs) - 1))
        for at in range(1, len(limbs)):
            is_used = self._emit("icmp", "i32", limbs[at], 0, detail="ne")
            top = self._select(is_used, "i32", limbs[at], top)
            above = self._select(is_used, "i32", str(32 * (len(limbs) - 1 - at)), above)
        zeros = self._add(
            Instruction("", "call", "i32", (Operand("i32", top), Operand("i1", "false")), "@llvm.ctlz.i32")
        )
        return self._emit("add", "i32", zeros, above)

    def _name(self, name: str, kind: str, token: str) -> None:
        self._out.append(Instruction(name, "bitcast", kind, (Operand(kind, token),)))

    def _emit(self, opcode: str, kind: str, a: str, b: str | int, detail: str = "") -> str:
        operands = Operand(kind, a), Operand(kind, str(b))
        return self._add(Instruction("", opcode, "i1" if opcode == "icmp" else kind, operands, detail))

    def _cast(self, opcode: str, operand: Operand, kind: str) -> str:
        return self._add(Instruction("", opcode, kind, (operand,)))

    def _select(self, condition: str, kind: str, a: str, b: str) -> str:
        return self._add(
            Instruction("", "select", kind, (Operand("i1", condition), Operand(kind, a), Operand(kind, b)))
        )

    def _add(self, instruction: Instruction) -> str:
        self._out.append(instruction._replace(name=f"%{self._label}.{len(self._out)}"))
        return self._out[-1].name
