"""Compiles a GPU's loop for the CUDA driver with NVRTC, which comes from PyPI. It needs neither a GPU nor a toolkit.

    OpenCL C ──PREAMBLE──► CUDA C++ ──NVRTC──► PTX ──NVRTC──► cubin

A driver loads the cubins of every NVRTC of its major version, but only the PTX of those that are no newer than it is.
So it gets a cubin, unless the GPU is newer than NVRTC. Then so is the driver, and it compiles the PTX itself.
"""

from collections.abc import Sequence
from functools import cache
from typing import Any

from cuda.bindings import nvrtc

from zlb.kernels.targets.target import Target

PREAMBLE = """\
typedef unsigned char uchar;
typedef unsigned int uint;
typedef unsigned long long ulong;
#define __kernel extern "C" __global__
#define __global
#define restrict __restrict__
#define atomic_inc(at) atomicAdd(at, 1u)
#define get_global_id(axis) ((axis) ? blockIdx.y : blockIdx.x * blockDim.x + threadIdx.x)
inline uint rotate(uint x, uint n) { return __funnelshift_l(x, x, n); }
inline ulong rotate(ulong x, ulong n) {
    uint high = n & 32 ? x : x >> 32;
    uint low = n & 32 ? x >> 32 : x;
    if (n % 32 == 0) return (ulong)high << 32 | low;
    return (ulong)__funnelshift_l(low, high, n) << 32 | __funnelshift_l(high, low, n);
}
"""
"""The part of OpenCL C that the loops use."""
OPTIONS = "--device-as-default-execution-space", "--generate-line-info", "--disable-warnings"
"""With line information, a cubin includes its PTX. Profilers show that, and the tests run it without a GPU."""


class CompilerError(Exception):
    """Raised if NVRTC cannot be loaded, or rejects a program."""


@cache
def find_version() -> tuple[int, int]:
    """Return the CUDA version of NVRTC."""
    try:
        major, minor = _check(nvrtc.nvrtcVersion())
    except RuntimeError as error:  # the library is loaded by the first call
        raise CompilerError("NVRTC is not installed") from error
    return major, minor


@cache
def list_capabilities() -> list[int]:
    """Return the compute capabilities that NVRTC compiles for, ascending."""
    find_version()
    (capabilities,) = _check(nvrtc.nvrtcGetSupportedArchs())
    return sorted(capabilities)


def load_image(name: str, text: str, target: Target) -> bytes:
    """Return what the driver loads for a program in OpenCL C, from its file or newly compiled. It is thread-safe."""
    from zlb.kernels.targets import compile_cache  # it loads LLVM, which listing the devices does not need

    file = compile_cache.locate_file(name, target, f"{text}{target}{find_version()}", "cuda")
    return compile_cache.load_file(file, lambda: compile_image(text, target))


def compile_image(text: str, target: Target) -> bytes:
    """Return a cubin, or PTX for a generation that NVRTC does not know. That must not be too old for it."""
    wanted = int(target.cpu.removeprefix("sm_"))
    known = max(capability for capability in list_capabilities() if capability <= wanted)
    is_same_generation = known // 10 == wanted // 10  # then the cubin runs there too
    architecture = f"sm_{known}" if is_same_generation else f"compute_{known}"
    return run_nvrtc(PREAMBLE + text, architecture, OPTIONS)


def run_nvrtc(source: str, architecture: str, options: Sequence[str]) -> bytes:
    """Compile CUDA C++ to a cubin for `sm_N`, or to PTX for `compute_N`."""
    arguments = [option.encode() for option in (f"--gpu-architecture={architecture}", *options)]
    (program,) = _check(nvrtc.nvrtcCreateProgram(source.encode(), b"search.cu", 0, [], []))
    try:
        (status,) = nvrtc.nvrtcCompileProgram(program, len(arguments), arguments)
        if status != nvrtc.nvrtcResult.NVRTC_SUCCESS:
            log = _read(program, nvrtc.nvrtcGetProgramLogSize, nvrtc.nvrtcGetProgramLog)
            raise CompilerError(f"NVRTC failed with {status.name}: {log.decode(errors='replace')}")
        if architecture.startswith("sm_"):
            return _read(program, nvrtc.nvrtcGetCUBINSize, nvrtc.nvrtcGetCUBIN)
        return _read(program, nvrtc.nvrtcGetPTXSize, nvrtc.nvrtcGetPTX)
    finally:
        nvrtc.nvrtcDestroyProgram(program)


def _read(program: Any, get_size: Any, get_output: Any) -> bytes:
    (size,) = _check(get_size(program))
    output = bytearray(size)
    _check(get_output(program, output))
    return bytes(output)


def _check(answer: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return the results of a call, which follow its status."""
    if answer[0] != nvrtc.nvrtcResult.NVRTC_SUCCESS:
        raise CompilerError(f"NVRTC failed with {answer[0].name}")
    return answer[1:]
