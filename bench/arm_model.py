"""Modelled cycles per block header on ARM cores: SHA-256 instructions against NEON. Nothing runs on ARM hardware.

    .venv/bin/python bench/arm_model.py --mca llvm-mca-22

llvm-mca takes straight-line code, so the loops over rounds are written out as often as they run. It models
execution ports and latencies, but no caches or branches.
"""

from __future__ import annotations

import re
import shutil
import subprocess

import click
from common import print_table
from llvmlite import binding
from msgspec.structs import replace

from zlb.kernels.hashes import search_loop
from zlb.kernels.hashes.blocks import PARTIAL, ROLLED, ROLLED_FROM
from zlb.kernels.hashes.cpu_variants import VARIANTS, CpuVariant
from zlb.kernels.hashes.fips180 import SHA256

TRIPLE = "aarch64-unknown-linux-gnu"
ITERATIONS = 20
GROUP_DEPTH = 3
"""Loops nest as rows, batches, groups, rounds."""


def trace_group(spec: search_loop.LoopSpec, core: str) -> str:
    """Return the instructions that run for one group of headers without a hit."""
    machine = binding.Target.from_triple(TRIPLE).create_target_machine(
        cpu=spec.variant.cpu or core, features=spec.variant.features, opt=3, reloc="pic"
    )
    machine.set_asm_verbosity(True)
    module = search_loop.build(spec)
    module.triple = TRIPLE
    assembly = machine.emit_assembly(binding.parse_assembly(str(module)))
    rolled = len(SHA256.constants) - ROLLED_FROM
    trips = [] if spec.variant.sha else [rolled // ROLLED, (rolled - PARTIAL) // ROLLED]
    trace = []
    for block in re.split(r"(?m)^(?=\.LBB|// %bb)", assembly):
        loop = re.search(r"(?:in Loop: Header=\w+|Loop Header:) Depth=(\d)", block)
        records_hit = block.partition("\n")[0].endswith(".if")
        if loop and int(loop[1]) >= GROUP_DEPTH and not records_hit:
            trace += re.findall(r"(?m)^\t[a-z].*", block) * (
                trips.pop(0) if int(loop[1]) > GROUP_DEPTH else 1
            )
    assert not trips, "the generated loops have changed shape"
    return "\n".join(trace)


def model_cycles(mca: str, core: str, variant: CpuVariant) -> float:
    spec = search_loop.LoopSpec(SHA256, 2, ((3,),), tail=False, word=7, versions=1, variant=variant)
    command = [mca, f"-mtriple={TRIPLE}", f"-mcpu={core}", "-mattr=+sha2", f"-iterations={ITERATIONS}"]
    report = subprocess.check_output(command, input=trace_group(spec, core), text=True)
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
