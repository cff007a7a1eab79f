"""The CPU variants that search loops can be compiled for: vector width, and sets of instructions.

Code is compiled for a level of x86-64 (-v2, -v3, -v4), not for a model, so it runs on every CPU of that level. If this
CPU supports several variants, `variant_trials` measures which is the fastest. `ZLB_SIMD` overrides that.
"""

import os
import platform
import sys
from functools import cache
from typing import TYPE_CHECKING

from zlb.kernels.interface import KernelError
from zlb.kernels.targets.target import Target

if TYPE_CHECKING:
    from llvmlite.binding import TargetMachine

VARIABLE = "ZLB_SIMD"

_V3 = ("avx2", "bmi", "bmi2", "fma", "f16c", "lzcnt", "movbe")
_V4 = (*_V3, "avx512f", "avx512bw", "avx512cd", "avx512dq", "avx512vl")

VARIANTS = {
    variant.name: variant
    for variant in (
        Target("avx512", 16, 2, "x86-64-v4", "", _V4, ternary=True),
        Target("avx2", 8, 1, "x86-64-v3", "", _V3, slices=True),
        Target("shani", 1, 4, "x86-64-v3", "+sha", ("sha", *_V3), sha="x86"),
        Target(
            "shani_sse",
            1,
            2,
            "x86-64-v2",
            "+sha",
            ("sha", "sse4.2", "ssse3"),
            sha="x86",
            overwrites_operands=True,
        ),
        Target("sse2", 4, 1, "x86-64", "", ("sse2",), overwrites_operands=True),
        Target("armsha", 1, 4, "generic", "+neon,+sha2", ("sha2",), sha="arm"),
        Target("generic", 4, 1),
    )
}
"""By name, those with the widest vectors first. For `generic`, LLVM uses whatever this CPU has, such as NEON."""

DEEP_CPUS = ("znver5",)
"""By LLVM's names: those whose four vector units take two cycles for each operation of AVX-512. They need eight
independent operations at all times, where others need two or three."""
DEEP_MD5_STREAMS, DEEP_SHA1_STREAMS = 7, 4
"""The most whose working variables fit the registers."""
GROUP_MAX = VARIANTS["avx512"].lanes * max(DEEP_MD5_STREAMS, DEEP_SHA1_STREAMS)
"""The most integers that a loop hashes at once."""

SHANI_SHA1 = Target("shani_sha1", 4, 1, "x86-64-v3", "+sha", ("sha", *_V3), sha1=True)
"""The variant that uses `sha1_instructions`. `ZLB_SIMD` cannot name it, because it suits only some layouts."""

HASHLIB, NUMBA = "hashlib", "numba"
"""Alternatives to the generated search loop. `hashlib` is slow but needs no compiler. `numba` is the loop in
`numba_search`, for SHA-256 only."""
LLVMLITE = "llvmlite"
"""The generated loop, called directly, in the fastest variant. It is the default until a peer has loaded numba."""


def is_chosen() -> bool:
    """Return whether the environment names any back end, even `LLVMLITE`."""
    return bool(os.environ.get(VARIABLE) or read_environment())


def read_environment() -> str | None:
    """Return the variant or alternative that `ZLB_SIMD` names; `HASHLIB` if numba's compiler is switched off; or None.

    Raises KernelError if `ZLB_SIMD` names none, or one that this CPU does not support.
    """
    name = os.environ.get(VARIABLE)
    if not name:
        return HASHLIB if os.environ.get("NUMBA_DISABLE_JIT", "0") not in ("", "0") else None
    require_usable(name, VARIABLE)
    return None if name == LLVMLITE else name


def require_usable(name: str, setting: str) -> None:
    """Raise KernelError unless `name` is a back end, or a variant that this CPU supports. `setting` supplied it."""
    names = (*VARIANTS, HASHLIB, NUMBA, LLVMLITE)
    if name not in names:
        raise KernelError(f"{setting} must be one of {', '.join(names)}, not {name[:60]!a}")
    if name in VARIANTS and VARIANTS[name] not in list_supported():
        usable = ", ".join(variant.name for variant in list_supported())
        raise KernelError(f"{setting}={name} is not supported by this CPU; it supports {usable}")


def detect_features() -> dict[str, bool]:
    """Return this CPU's features, by LLVM's names."""
    try:
        from llvmlite import binding
    except (ImportError, OSError) as error:
        raise KernelError(f"cannot load llvmlite: {error}") from error

    try:
        features = dict(binding.get_host_cpu_features())
    except RuntimeError:  # LLVM cannot detect them on every system
        features = {}
    # Older LLVM versions call it "crypto" on Linux, and report nothing on Apple silicon, which always has it.
    if features.get("crypto") or (sys.platform, platform.machine()) == ("darwin", "arm64"):
        features["sha2"] = True
    return features


@cache
def list_supported() -> tuple[Target, ...]:
    """Return the variants that this CPU supports, those with the widest vectors first."""
    features = detect_features()
    return tuple(
        variant for variant in VARIANTS.values() if all(features.get(need) for need in variant.needs)
    )


@cache
def is_deep(variant: Target) -> bool:
    """Return whether this machine runs a variant on one of `DEEP_CPUS`."""
    if not variant.ternary:
        return False
    from llvmlite import binding

    return binding.get_host_cpu_name() in DEEP_CPUS


def choose_for_trials(sha256: bool) -> tuple[Target, ...]:
    """Return the variants that may be the fastest: the widest vectors, and for SHA-256 also the SHA instructions."""
    widest = next(variant for variant in list_supported() if not variant.sha)
    return (widest, *[variant for variant in list_supported() if variant.sha and sha256][:1])


def list_by_preference(sha256: bool) -> tuple[Target, ...]:
    """Return all variants that can compute a hash here, beginning with those that may be the fastest."""
    usable = (variant for variant in list_supported() if sha256 or not variant.sha)
    return tuple(dict.fromkeys((*choose_for_trials(sha256), *usable)))


def machine_for(variant: Target) -> TargetMachine:
    """Return LLVM's target machine for a CPU variant: a new one at each call, as an engine takes ownership of it."""
    from llvmlite import binding

    binding.initialize_native_target()
    binding.initialize_native_asmprinter()
    binding.initialize_native_asmparser()  # without it, an instruction in inline assembly aborts the process
    triple = binding.Target.from_default_triple()
    cpu, features = (variant.cpu, variant.features) if variant.cpu else host()
    return triple.create_target_machine(cpu=cpu, features=features, opt=3, reloc="pic", jit=True)


def host() -> tuple[str, str]:
    """Return LLVM's name of this machine's CPU, and its features."""
    from llvmlite import binding

    return binding.get_host_cpu_name(), binding.FeatureMap(detect_features()).flatten()
