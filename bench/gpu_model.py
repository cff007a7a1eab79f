"""Instructions per hash of the GPU loops on each pipe of an NVIDIA GPU, beside hashcat's. No GPU is needed.

    .venv/bin/python bench/gpu_model.py --hashcat DIRECTORY     three minutes
    .venv/bin/python bench/gpu_model.py --only md5 --capability 120

It needs the extra `gpu`, and nvidia-cuda-nvdisasm from PyPI. NVRTC compiles both programs' kernels, as it does on a
GPU. DIRECTORY is hashcat's source, of version 8. Its kernels are those of a mask attack with `-O`, with the vector
widths of its tuning database. Only the loops are counted, without what a thread does before it enters one.
"""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import click
from support import hashcat
from support.common import print_table
from support.sass import Counts, count_loop

from zlb.kernels import load_kernel
from zlb.kernels.devices.interface import KERNEL_NAME, Loop
from zlb.kernels.devices.launches import LAUNCH_S
from zlb.kernels.hashes.gpu.search import DeviceSearch
from zlb.kernels.hashes.kernel import HashKernel
from zlb.kernels.interface import Pattern
from zlb.kernels.targets import ptx
from zlb.kernels.targets.gpus import make_nvidia_target

SLOTS_PER_S = 16.7e12
"""Those of one pipe of an H200. They decide the size of a launch, and so which digits a loop iterates over."""
DECIMAL_FIRST = 10**14
SAMPLES = (Pattern(0x0FFF_FFFF, 1),)
HEADER = {"prefix": bytes(range(76)), "encoding": "u32le", "match": "bitcoin", "difficulty": 70}
HASHCAT_WIDTHS = {0: 8, 1400: 4, 17400: 2, 17800: 2}
KECCAK_ROUNDS = 24
"""hashcat keeps most of them in an inner loop."""
HASHCAT_MACROS = (
    *("KERNEL_STATIC", "XM2S(x)=#x", "M2S(x)=XM2S(x)", "MAX_THREADS_PER_BLOCK=1024", "COMBS_MIDDLE=0"),
    *("VENDOR_ID=32", "DEVICE_VENDOR_ID=32", "DEVICE_TYPE=4", "LOCAL_MEM_TYPE=1"),
    *("ATTACK_EXEC=11", "ATTACK_KERN=3", "ATTACK_MODE=3"),
    *(f"HAS_{name}=1" for name in ("ADD", "ADDC", "SUB", "SUBC", "BFE", "LOP3", "SHFW")),
    "_unroll",  # so that the rounds of SHA-512 are no inner loop; this only saves instructions
)


class Case(NamedTuple):
    """A search, and hashcat's attack if it has one."""

    name: str
    kernel: str
    params: dict[str, object]
    patterns: tuple[Pattern, ...] = ()
    first: int = 0
    attack: hashcat.Attack | None = None


class FixedPlanner(NamedTuple):
    """Stands for a pipeline that has settled on a size, and has compiled every loop."""

    size: int

    def find_size(self, loop: Loop) -> int:
        return self.size

    def request(self, loop: Loop) -> bool:
        return True


def list_cases() -> Iterator[Case]:
    for name, attack in hashcat.GPU_ATTACKS.items():
        yield Case(name, attack.kernel, attack.params, attack=attack)
    for name in ("md5", "sha1", "sha256"):
        yield Case(f"{name}, with samples", name, hashcat.GPU_ATTACKS[name].params, SAMPLES)
    for name in ("md5", "sha256", "hash160"):
        yield Case(f"{name}, zero bits of a decimal", name, {"difficulty": 40}, SAMPLES, DECIMAL_FIRST)
    yield Case("block header", "sha256d", HEADER, SAMPLES)
    yield Case("block header, 4 versions", "sha256d", HEADER | {"versions": 4}, SAMPLES)


def count_zlb(case: Case, capability: int) -> Counts:
    """Count the loop that a search would settle on. Its first loop gives the rate that sizes its launches."""
    kernel = load_kernel(case.kernel)
    assert isinstance(kernel, HashKernel)
    target = make_nvidia_target(capability)
    search = DeviceSearch(kernel.puzzle(case.params), target)
    integers = range(case.first, search.puzzle.capacity)

    def count(size: int) -> Counts:
        source = search.make_order(integers, case.patterns, FixedPlanner(size)).loop.source
        return count_loop(ptx.compile_image(source.text, target), KERNEL_NAME, source.group)

    return count(int(LAUNCH_S * SLOTS_PER_S / count(1).busier))


def count_hashcat(attack: hashcat.Attack, capability: int, directory: Path) -> Counts:
    """The attack's module says which kernel it uses, and how that compares digests."""
    module = (directory / f"src/modules/module_{attack.mode:05}.c").read_text()
    settings = dict(re.findall(r"static const \w+ +(\w+) += (\w+);", module))
    word_bytes, words = map(int, settings["DGST_SIZE"].split("_")[-2:])
    number = int(settings["KERN_TYPE"])
    width = HASHCAT_WIDTHS.get(attack.mode, 1)
    macros = [
        *HASHCAT_MACROS,
        *(f"DGST_R{at}={settings[f'DGST_POS{at}']}" for at in range(4)),
        *re.findall("-D (NO_FUNNELSHIFT)", module),
        f"DGST_ELEM={words * word_bytes // 4}",
        f"KERN_TYPE={number}",
        f"VECT_SIZE={width}",
        f"CUDA_ARCH={capability * 10}",
        f"INCLUDE_PATH={directory.resolve() / 'OpenCL'}",
    ]
    name = f"m{number:05}_{'s' if attack.digest_count == 1 else 'm'}04"
    source = (directory / f"OpenCL/m{number:05}_a3-optimized.cl").read_text()
    source = re.sub(
        rf"KERNEL_FQ KERNEL_FA (?!void {name})", "static __device__ ", source
    )  # they take minutes
    inner_passes = 1
    if rounds := re.search(r"for \(int round = (\d); round < KECCAK_ROUNDS - 1", source):
        inner_passes = KECCAK_ROUNDS - 1 - int(rounds[1])
        source = re.sub("#pragma unroll.*", "#pragma unroll 1", source)
    options = ["--std=c++14", "--minimal", *(f"-D{macro}" for macro in macros)]
    return count_loop(ptx.run_nvrtc(source, f"sm_{capability}", options), name, width, inner_passes)


def describe(counts: Counts) -> list[str]:
    return [f"{count:,.0f}" for count in (counts.integer, counts.multiply, counts.busier)]


@click.command(help="Count the instructions of the GPU loops by pipe.")
@click.option("--only", default="", help="Only the loops whose whole names match this regular expression.")
@click.option(
    "--capability", default=90, show_default=True, help="The GPU's compute capability, as in sm_90."
)
@click.option(
    "--hashcat", "directory", type=click.Path(exists=True, path_type=Path), help="hashcat's source."
)
def main(only: str, capability: int, directory: Path | None) -> None:
    if capability not in ptx.list_capabilities():
        raise click.UsageError(f"NVRTC knows only the capabilities {ptx.list_capabilities()}")
    rows = []
    for case in list_cases():
        if only and not re.fullmatch(only, case.name):
            continue
        ours = count_zlb(case, capability)
        rival = [""] * 4
        if directory and case.attack:
            theirs = count_hashcat(case.attack, capability, directory)
            rival = [*describe(theirs), f"{theirs.busier / ours.busier:.2f}"]
        rows.append(
            (case.name, *describe(ours), str(ours.registers), "yes" if ours.has_spills else "no", *rival)
        )
    pipes = "integer", "multiply", "busier"
    print_table(
        ("loop", *pipes, "registers", "spills", *(f"hashcat: {pipe}" for pipe in pipes), "ratio"), rows
    )


if __name__ == "__main__":
    main()
