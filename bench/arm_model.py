"""Modelled cycles per block header on ARM cores: SHA-256 instructions against NEON. Nothing runs on ARM hardware.

    .venv/bin/python bench/arm_model.py --mca llvm-mca-22

llvm-mca takes straight-line code, so the loops over rounds are written out as often as they run. It models
execution ports and latencies, but no caches or branches.
"""

import re
import shutil
import subprocess

import click
from llvmlite import binding
from msgspec.structs import replace
from support.common import print_table
from support.vector_bound import trace_group

from zlb.kernels.hashes.codegen import search_loop
from zlb.kernels.hashes.functions.fips180 import SHA256
from zlb.kernels.hashes.puzzles.chain import Stage
from zlb.kernels.targets.native import VARIANTS
from zlb.kernels.targets.target import Target

TRIPLE = "aarch64-unknown-linux-gnu"
ITERATIONS = 20


def model_cycles(mca: str, core: str, variant: Target) -> float:
    spec = search_loop.LoopSpec(
        SHA256, (Stage("sha256"),), ((3,),), tail=False, word=7, versions=1, variant=variant
    )
    machine = binding.Target.from_triple(TRIPLE).create_target_machine(
        cpu=variant.cpu or core, features=variant.features, opt=3, reloc="pic"
    )
    command = [mca, f"-mtriple={TRIPLE}", f"-mcpu={core}", "-mattr=+sha2", f"-iterations={ITERATIONS}"]
    report = subprocess.check_output(command, input="\n".join(trace_group(spec, machine)), text=True)
    return int(re.findall(r"Total Cycles: +(\d+)", report)[0]) / ITERATIONS / spec.step


@click.command(help="Model the ARM kernels with llvm-mca.")
@click.option(
    "--mca", default="llvm-mca", help="The llvm-mca program. The default cores need version 17 or later."
)
@click.option(
    "--core", "cores", multiple=True, default=("neoverse-n1", "neoverse-v2"), help="A CPU model of LLVM."
)
def main(mca: str, cores: tuple[str, ...]) -> None:
    if not shutil.which(mca):
        raise click.UsageError(f"{mca} was not found: install LLVM, or use --mca")
    binding.initialize_all_targets()
    binding.initialize_all_asmprinters()
    sha, streams, rows = VARIANTS["armsha"], range(1, 5), []
    for core in cores:
        neon = model_cycles(mca, core, VARIANTS["generic"])
        cycles = {count: model_cycles(mca, core, replace(sha, streams=count)) for count in streams}
        rows.append(
            (core, *(f"{each:.0f}" for each in (neon, *cycles.values())), f"{neon / cycles[sha.streams]:.2f}")
        )
    print_table(
        ("modelled cycles", "NEON", *(f"SHA × {count}" for count in streams), f"NEON / SHA × {sha.streams}"),
        rows,
    )


if __name__ == "__main__":
    main()
