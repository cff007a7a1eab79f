"""Helpers to emit LLVM instructions: types, loops, loads and stores of words."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from llvmlite import ir
from msgspec import Struct

I8, I32, I64 = ir.IntType(8), ir.IntType(32), ir.IntType(64)
QUAD = ir.VectorType(I32, 4)
POINTER = ir.PointerType()
WORD_BYTES = 4


class Iteration(Struct):
    """The values of one iteration of a loop that is being emitted."""

    index: ir.Value
    carried: list[ir.Value]


@contextmanager
def loop(
    b: ir.IRBuilder, first: ir.Value, end: ir.Value, step: int, carried: Sequence[ir.Value] = ()
) -> Iterator[Iteration]:
    """Emit a loop over `first`, `first + step` … below `end`, whose body is emitted in the `with` block.

    The body runs at least once. The values that it leaves in `iteration.carried` are there in the next iteration, and
    after the loop.
    """
    before, head, after = b.block, b.append_basic_block(), b.append_basic_block()
    b.branch(head)
    b.position_at_end(head)
    phis = [b.phi(value.type) for value in (first, *carried)]
    iteration = Iteration(phis[0], phis[1:])
    yield iteration
    following = b.add(iteration.index, I64(step))
    end_of_body = b.block
    b.cbranch(b.icmp_unsigned("<", following, end), head, after)
    for phi, start, again in zip(phis, (first, *carried), (following, *iteration.carried), strict=True):
        phi.add_incoming(start, before)
        phi.add_incoming(again, end_of_body)
    b.position_at_end(after)


def declare(b: ir.IRBuilder, name: str, returns: ir.Type, *takes: ir.Type) -> ir.Function:
    """Return the function `name`, and declare it in the builder's module if it is not yet."""
    known = b.module.globals.get(name)
    return known if known is not None else ir.Function(b.module, ir.FunctionType(returns, takes), name)


def locate(b: ir.IRBuilder, kind: ir.Type, array: ir.Value, index: ir.Value | int) -> ir.Value:
    """Return the address of element `index` in an array of `kind`."""
    if isinstance(index, int):
        index = I64(index)
    address = b.gep(array, [index], source_etype=kind)
    address.type = (
        POINTER  # llvmlite's own pointers to variables are still typed, and admit only one kind of value
    )
    return address


def load_element(b: ir.IRBuilder, kind: ir.Type, array: ir.Value, index: ir.Value | int) -> ir.Value:
    """Load element `index` of an array of `kind`."""
    return b.load(locate(b, kind, array, index), typ=kind)


def load(b: ir.IRBuilder, kind: ir.Type, pointer: ir.Value, align: int) -> ir.Value:
    """Load a value of type `kind` from `pointer`, a multiple of `align` bytes."""
    return b.load(pointer, align=align, typ=kind)


def pin(b: ir.IRBuilder, value: ir.Value, register_class: str) -> ir.Value:
    """Pass a value through an empty assembly statement, which LLVM can neither move, drop nor see through.

    This keeps instructions in the order in which they were emitted. LLVM still chooses the registers, and so follows
    the platform's calling convention.
    """
    constraints = f"={register_class},0,~{{memory}}"
    return b.asm(ir.FunctionType(value.type, [value.type]), "", constraints, [value], True)


def resize(b: ir.IRBuilder, integer: ir.Value, kind: ir.IntType) -> ir.Value:
    """Convert an unsigned integer to another size, which must be large enough for its value."""
    if integer.type.width < kind.width:
        return b.zext(integer, kind)
    return b.trunc(integer, kind) if integer.type.width > kind.width else integer


def table(module: ir.Module, name: str, values: Sequence[int], word: ir.Type = I32) -> ir.GlobalVariable:
    """Add a constant table of words to a module."""
    kind = ir.ArrayType(word, len(values))
    variable = ir.GlobalVariable(module, kind, module.get_unique_name(name))
    variable.initializer = ir.Constant(kind, values)
    variable.global_constant = True
    variable.align = 16
    variable.linkage = "internal"
    return variable
