"""The targets of GPUs. Their loops are written in OpenCL C, which `ptx.py` also compiles as CUDA."""

from zlb.kernels.targets.target import Target

OPENCL = Target("opencl", is_native=False)
"""Any OpenCL device."""
VOLTA = 70
"""The first compute capability that multiplies 32-bit integers in one instruction."""

MULTIPLY_FUNCTIONS = """\
static inline uint mad_low(uint x, uint factor, uint y) {
    uint result;
    asm("mad.lo.u32 %0, %1, %2, %3;" : "=r"(result) : "r"(x), "r"(factor), "r"(y));
    return result;
}
static inline uint mul_high(uint x, uint factor) {
    uint result;
    asm("mul.hi.u32 %0, %1, %2;" : "=r"(result) : "r"(x), "r"(factor));
    return result;
}
static inline uint mul_funnel(uint high, uint low, uint factor) {
    return mad_low(high, factor, mul_high(low, factor));
}
static inline ulong mul_funnel64(uint high, uint middle, uint low, uint factor) {
    return (ulong)mul_funnel(high, middle, factor) << 32 | mul_funnel(middle, low, factor);
}"""
"""For a target that `has_multiply_pipe`. They are assembly, or the compiler would pull the factor out of a sum.

With the factor 2^n, `mul_funnel` returns the high word of `high:low` shifted left by n bits."""


def make_nvidia_target(capability: int) -> Target:
    """Return the target of an NVIDIA GPU. Compute capability 8.6 is given as 86."""
    return Target(
        "nvidia",
        cpu=f"sm_{capability}",
        is_native=False,
        unrolls_rounds=True,
        runs_threads=True,
        fuses_rotations=True,
        has_multiply_pipe=capability >= VOLTA,
    )
