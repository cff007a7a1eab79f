"""Runs code with x86's SHA instructions on any x86 CPU: functions in LLVM IR stand in for the three intrinsics."""

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from zlb.kernels.functions.compiler import routines, sha_routines
from zlb.kernels.hashes.functions.fips180 import SHA256, sigma0, sigma1


def do_two_rounds(ops, hgdc, feba, kw):
    state = (*feba[:1:-1], *hgdc[:1:-1], *feba[1::-1], *hgdc[1::-1])
    a, b, _, _, e, f, _, _ = SHA256.round(ops, SHA256.round(ops, state, kw[0], 0), kw[1], 1)
    return f, e, b, a


def add_sigma0(ops, old, new):
    return [ops.add(word, sigma0(ops, after)) for word, after in zip(old, (*old[1:], new[0]), strict=True)]


def add_sigma1(ops, totals, last):
    words = last[2:]
    for total in totals:
        words.append(ops.add(total, sigma1(ops, words[-2])))
    return words[2:]


def define_stand_in(name, compute) -> str:
    ops, quad = routines._Writer(SHA256, "i32", 1), "poison"
    arguments = [f"<4 x i32> %q{at}" for at in range(compute.__code__.co_argcount - 1)]
    quads = [[ops.emit(f"extractelement {one}, i32 {at}") for at in range(4)] for one in arguments]
    for at, word in enumerate(compute(ops, *quads)):
        quad = ops.emit(f"insertelement <4 x i32> {quad}, i32 {word}, i32 {at}")
    return "\n".join(
        [f"define <4 x i32> {name}({', '.join(arguments)}) {{", *ops.lines, f"ret <4 x i32> {quad}", "}"]
    )


@contextmanager
def emulating_sha() -> Iterator[None]:
    define_core = sha_routines.define_core

    def define_emulated(name, *arguments):
        core = define_core(name, *arguments).replace("llvm.x86.sha256", f"{name[1:]}.")
        computations = {"rnds2": do_two_rounds, "msg1": add_sigma0, "msg2": add_sigma1}
        return "\n".join(
            [core, *(define_stand_in(f"{name}.{key}", one) for key, one in computations.items())]
        )

    with patch.multiple(sha_routines, choose_instructions=lambda: "x86", define_core=define_emulated):
        yield
