"""Instructions of users' kernels on each pipe of an NVIDIA GPU, beside twins in CUDA C. No GPU is needed.

    .venv/bin/python bench/gpu_kernels_model.py                      a minute
    .venv/bin/python bench/gpu_kernels_model.py magic_hash collatz

It needs the extra `gpu`, and nvidia-cuda-nvcc and nvidia-cuda-nvdisasm from PyPI. `ptxas` assembles zlb's PTX, as the
driver would. A count is the shortest path around a thread's loop that reports nothing, for one integer; for Collatz, it
is one step. Other kernels with loops of their own have no such count, and show only their registers.
"""

import statistics

import click
from support import cuda_twins, gpu_puzzles, sass
from support.common import print_table
from support.own_puzzles import WITH_TWINS

from zlb.kernels.functions.compiler.threads import UNROLLED_COLUMNS, UNROLLED_WORK_MAX
from zlb.kernels.functions.gpu.ptx import compile_ptx
from zlb.kernels.targets.gpus import make_nvidia_target

PUZZLES = gpu_puzzles.list_puzzles()
HASHING = "md5_zeros", "sha256_zeros", "magic_hash", "below_target", "block_header", "signed", "has_word"
UNCOUNTED_TWIN = "fermat"
"""Its twin divides bit by bit, in a loop whose length varies."""


def count_kernel(cubin: bytes, name: str, may_be_unrolled: bool) -> sass.Counts:
    """An unrolled loop of zlb's is followed by a shorter one, for the rest of a row."""
    cycles = sass.list_cycles(cubin, "search")
    if name == "collatz":
        return cycles[0].count_each(1)
    return cycles[-1].count_each(UNROLLED_COLUMNS if may_be_unrolled and len(cycles) > 1 else 1)


def count(name: str, capability: int) -> tuple[list[str], float | None]:
    """Return the cells of a row, and the ratio to the twin if there is one."""
    target = make_nvidia_target(capability)
    translation = gpu_puzzles.translate(PUZZLES[name], target)
    if translation is None:
        return ["left to the CPU", *[""] * 6], None
    cubin = sass.assemble(compile_ptx(translation.threads, target), capability)
    ours = count_kernel(cubin, name, translation.threads.work <= UNROLLED_WORK_MAX)
    cells = [str(ours.registers), "yes" if ours.has_spills else "no"]
    if name not in (*HASHING, *WITH_TWINS) or name == UNCOUNTED_TWIN:
        return [*cells, *[""] * 5], None
    cells += [f"{slots:,.1f}" for slots in (ours.integer, ours.multiply, ours.busier)]
    if name in HASHING:
        return [*cells, "", ""], None
    twin = sass.list_cycles(cuda_twins.compile_twin(name, f"sm_{capability}"), "search")[0]
    theirs = twin.count_each(cuda_twins.count_unrolled(name))
    ratio = ours.busier / theirs.busier
    return [*cells, f"{theirs.busier:,.1f}", f"{ratio:.2f}"], ratio


@click.command(help="Count the instructions of users' kernels on a GPU.")
@click.argument("names", nargs=-1, type=click.Choice(list(PUZZLES)))
@click.option("--capability", default=90, show_default=True, help="The compute capability, as in sm_90.")
def main(names: tuple[str, ...], capability: int) -> None:
    counted = {name: count(name, capability) for name in names or PUZZLES}
    headings = "kernel", "registers", "spills", "integer", "multiply", "busier", "CUDA C: busier", "zlb / C"
    print_table(headings, [(name, *cells) for name, (cells, _) in counted.items()])
    if ratios := [ratio for _, ratio in counted.values() if ratio]:
        print(f"zlb / C in the geometric mean: {statistics.geometric_mean(ratios):.2f}")


if __name__ == "__main__":
    main()
