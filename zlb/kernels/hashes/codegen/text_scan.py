"""Emits a loop that counts the lines of a text, and finds out which of some short patterns it contains.

With `bytes.count` and `bytes.find`, that takes longer than hashing the lines does.
"""

from functools import reduce

from llvmlite import ir
from msgspec import Struct

from zlb.kernels.hashes.codegen.llvm import I8, I64, POINTER, declare, load, load_element, locate, loop
from zlb.kernels.targets.target import Target

SCAN_BYTES = 64
_BYTES = ir.VectorType(I8, SCAN_BYTES)


class ScanSpec(Struct, frozen=True):
    """A loop whose 64-bit arguments are the address of a text, a length, and an output for each pattern.

    The length is a positive multiple of `SCAN_BYTES`, and the loop reads up to the length of a pattern beyond it.
    It returns the number of LFs. An output is not zero if its pattern begins within the length.
    """

    patterns: tuple[bytes, ...]
    variant: Target
    name: str = "lines"

    def build(self) -> ir.Module:
        module = ir.Module("zlb")
        search = ir.Function(module, ir.FunctionType(I64, [POINTER]), "search")
        (frame,) = search.args
        b = ir.IRBuilder(search.append_basic_block("entry"))
        text = b.inttoptr(load_element(b, I64, frame, 0), POINTER)
        length = load_element(b, I64, frame, 1)
        with loop(b, I64(0), length, SCAN_BYTES, [I64(0)] * (1 + len(self.patterns))) as scan:
            place = locate(b, I8, text, scan.index)
            lines, *seen = scan.carried
            lines = b.add(lines, count_bits(b, match_bytes(b, place, b"\n")))
            matches = [match_bytes(b, place, pattern) for pattern in self.patterns]
            scan.carried = [lines, *map(b.or_, seen, matches, strict=True)]
        for at, output in enumerate(scan.carried[1:], 2):
            b.store(output, locate(b, I64, frame, at))
        b.ret(lines)
        return module


def match_bytes(b: ir.IRBuilder, place: ir.Value, pattern: bytes) -> ir.Value:
    """Return an integer with one bit for each of `SCAN_BYTES` bytes, which is set if the pattern begins there."""
    equal = [
        b.icmp_unsigned("==", load(b, _BYTES, locate(b, I8, place, at), 1), _BYTES(byte))
        for at, byte in enumerate(pattern)
    ]
    return b.bitcast(reduce(b.and_, equal), I64)


def count_bits(b: ir.IRBuilder, bits: ir.Value) -> ir.Value:
    return b.call(declare(b, "llvm.ctpop.i64", I64, I64), [bits])
