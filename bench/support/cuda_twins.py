"""The kernels of `own_puzzles.c` as CUDA C. Each thread tests a row of consecutive integers, and counts its hits."""

from pathlib import Path

from support.own_puzzles import CRC_TABLE
from zlb.kernels.targets import ptx

ROW = 1024
HEAD = f"""
typedef unsigned int uint32_t;
typedef unsigned long long uint64_t;
__device__ const uint32_t crc_table[256] = {{{", ".join(f"{word}u" for word in CRC_TABLE)}}};
"""
ENTRY = """
extern "C" __global__ void search(uint64_t *found, void *scratch, uint64_t start) {{
    uint64_t first = start + (uint64_t)(blockIdx.x * blockDim.x + threadIdx.x) * {row};
    #pragma unroll {unrolled}
    for (uint32_t column = 0; column < {row}; column++)
        if ({name}_hit(first + column)) atomicAdd(found, 1);
}}
"""
OPTIONS = "--device-as-default-execution-space", "--device-int128", "--disable-warnings"


def count_unrolled(name: str) -> int:
    """Return the integers in one iteration of a thread's loop. As in zlb, a kernel with a long loop has one."""
    return 1 if name in ("fermat", "collatz") else 4


def compile_twin(name: str, architecture: str) -> bytes:
    """Return a cubin or PTX: see `run_nvrtc`."""
    text = Path(__file__).with_name("own_puzzles.c").read_text()
    functions = text[text.index("static inline int") : text.index("COUNT_HITS(java_random)")]
    entry = ENTRY.format(name=name, row=ROW, unrolled=count_unrolled(name))
    return ptx.run_nvrtc(HEAD + functions + entry, architecture, OPTIONS)
