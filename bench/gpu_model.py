"""Instructions per hash and registers of the OpenCL loops on NVIDIA and AMD, beside hashcat's. No GPU is needed.

    .venv/bin/python bench/gpu_model.py                a minute
    .venv/bin/python bench/gpu_model.py --only md5

It needs clang, and the packages nvidia-cuda-nvcc-cu12 and nvidia-cuda-nvdisasm from PyPI. hashcat's kernels (Debian:
hashcat-data) are those of a mask attack on one digest with `-O`, with the vector width of its tuning database.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import click
from support import hashcat
from support.common import print_table
from support.gpu_compilers import AMD, NVIDIA, Compiled, compile_for

from zlb.kernels.hashes import kernel as hash_kernels
from zlb.kernels.hashes.functions.registry import HASHES, SHORT_BLAKE2B, name_constant
from zlb.kernels.hashes.puzzles.chain import read_chain
from zlb.kernels.interface import Pattern
from zlb.kernels.hashes.gpu.search import DeviceSearch

HASHCAT_KERNELS = Path("/usr/share/hashcat/OpenCL")
HASHCAT_DIGESTS = {"md5": ((0, 3, 2, 1), 4), "sha1": ((3, 4, 2, 1), 5), "sha256": ((3, 7, 2, 6), 8)}
"""The order in which hashcat compares the words of a digest, and their number."""
HASHCAT_WIDTHS = {("md5", NVIDIA): 8}
HASHCAT_PREAMBLE = """
#include M2S(INCLUDE_PATH/inc_vendor.h)
#undef DECLSPEC
#define DECLSPEC static __attribute__((always_inline))
"""
"""Inlines all functions, as the vendors' compilers do. Unused ones would take a minute to compile."""
LAUNCH = 600_000_000
"""The integers of a launch at 20 G/s."""
FIRST = 5 * 10**9
SAMPLES = (Pattern(0x0FFF_FFFF, 1),)
HEADER = {"prefix": bytes(range(76)), "encoding": "u32le", "match": "bitcoin", "difficulty": 70}


class Case(NamedTuple):
    name: str
    kernel: str
    params: dict[str, object]
    patterns: tuple[Pattern, ...] = SAMPLES
    has_rival: bool = False


def list_cases() -> Iterator[Case]:
    for kernel in HASHCAT_DIGESTS:
        digest = bytes(read_chain(kernel).digest_bits // 8)
        params: dict[str, object] = {"encoding": hashcat.ENCODING, "digest": digest}
        yield Case(f"{kernel}, one digest, {hashcat.ENCODING}", kernel, params, (), has_rival=True)
        yield Case(f"{kernel}, one digest, decimal", kernel, {"digest": digest}, ())
        yield Case(f"{kernel}, one digest, {hashcat.ENCODING}, samples", kernel, params)
    yield Case("block header, samples", "sha256d", HEADER)
    yield Case("block header, 4 versions, samples", "sha256d", HEADER | {"versions": 4})
    for kernel in HASHES:
        if kernel in SHORT_BLAKE2B:  # the same loop as blake2b
            continue
        yield Case(f"{kernel}, difficulty, decimal, samples", kernel, {"difficulty": 40})


def model_zlb(case: Case, target: str) -> Compiled:
    """Compile the loop that a search would choose."""
    search = DeviceSearch(
        getattr(hash_kernels, name_constant(case.kernel)).puzzle(case.params), target == NVIDIA
    )
    first = FIRST if search.puzzle.capacity > FIRST + LAUNCH else 0
    source = search.make_order(range(first, first + LAUNCH), case.patterns, lambda loop: LAUNCH).loop.source
    return compile_for(target, source.text, "search", source.group)


def model_hashcat(kernel: str, target: str) -> Compiled:
    mode = hashcat.ATTACKS[kernel].mode
    order, words = HASHCAT_DIGESTS[kernel]
    width = HASHCAT_WIDTHS.get((kernel, target), 1)
    macros = {
        **{f"DGST_R{at}": word for at, word in enumerate(order)},
        "DGST_ELEM": words,
        "KERN_TYPE": mode,
        "VECT_SIZE": width,
        "DEVICE_TYPE": 4,
        "LOCAL_MEM_TYPE": 1,
        "ATTACK_EXEC": 11,
        "ATTACK_KERN": 3,
        "ATTACK_MODE": 3,
        "KERNEL_STATIC": 1,
        "INCLUDE_PATH": HASHCAT_KERNELS,
        "XM2S(x)": "#x",
        "M2S(x)": "XM2S(x)",
    }
    if target == NVIDIA:
        macros |= {"VENDOR_ID": 32, "CUDA_ARCH": 806, "HAS_LOP3": 1, "HAS_PRMT": 1, "HAS_BFE": 1}
    else:
        macros |= {"VENDOR_ID": 1, "HAS_VADD3": 1}
    name = f"m{mode:05}_s04"
    source = (HASHCAT_KERNELS / f"m{mode:05}_a3-optimized.cl").read_text()
    source = HASHCAT_PREAMBLE + re.sub(rf"KERNEL_FQ (?!void {name})", "static ", source)
    return compile_for(target, source, name, width, [f"-D{macro}={value}" for macro, value in macros.items()])


def describe(compiled: Compiled) -> tuple[str, ...]:
    return f"{compiled.instructions:,.0f}", str(compiled.registers), str(compiled.spilled_bytes)


@click.command(help="Model the OpenCL loops for NVIDIA and AMD.")
@click.option("--only", default="", help="Only the loops with this text in their names.")
def main(only: str) -> None:
    rows = []
    for case in list_cases():
        if only not in case.name:
            continue
        rows.append((case.name, *describe(model_zlb(case, NVIDIA)), *describe(model_zlb(case, AMD))))
        if case.has_rival and HASHCAT_KERNELS.exists():
            nvidia, amd = (describe(model_hashcat(case.kernel, target)) for target in (NVIDIA, AMD))
            rows.append((f"{case.kernel}, hashcat", *nvidia, *amd))
    columns = [
        name for target in (NVIDIA, AMD) for name in (f"{target} instructions", "registers", "spilled")
    ]
    print_table(("loop", *columns), rows)
    if not HASHCAT_KERNELS.exists():
        print(f"\nhashcat is not compared, because {HASHCAT_KERNELS} does not exist.")


if __name__ == "__main__":
    main()
