"""What a code generator may know of the machine that will run its code.

Code asks a target for a feature, never for its name. So a new target is a new value, and changes no generator.
"""

from typing import Literal

from msgspec import Struct


class Target(Struct, frozen=True):
    """A kind of processor, with the features that decide which code is written for it."""

    name: str
    """For files, messages and `ZLB_SIMD`."""
    lanes: int = 1
    """The number of 32-bit words in a vector."""
    streams: int = 1
    """The number of independent vectors that are hashed at the same time, to hide the latency of instructions."""
    cpu: str = ""
    """The compiler's name of the processor; empty for this machine's CPU."""
    features: str = ""
    """Further features that the processor must have, as LLVM writes them."""
    needs: tuple[str, ...] = ()
    """LLVM's names of the features by which a CPU is recognised as supporting this target."""

    ternary: bool = False
    """Whether there is an instruction for any bitwise function of three words, `vpternlogd`."""
    slices: bool = False
    """Whether Keccak is faster on bit slices: there is a byte shuffle, but a rotation takes three instructions."""
    sha: Literal["x86", "arm"] | None = None
    """Whose SHA-256 instructions hash the blocks, if any."""
    sha1: bool = False
    """Whether x86's SHA-1 instructions hash the blocks."""
    overwrites_operands: bool = False
    """Whether a vector instruction replaces one of its operands, so that keeping that value costs a copy."""
    unrolls_rounds: bool = False
    """Whether SHA-2 and Keccak are faster with all their rounds written out than with a loop over them."""
    fuses_rotations: bool = False
    """Whether one instruction rotates a 32-bit word and adds it to another, as NVIDIA's `LEA.HI` does."""
    has_multiply_pipe: bool = False
    """Whether multiply-adds run beside the other integer instructions, at the same rate. See `pipes`."""

    is_native: bool = True
    """Whether the code runs in this process. Only such code can call the C library, whose rounding Python has, or
    use an instruction that this CPU has been found to have."""
    has_exact_remainder: bool = False
    """Whether LLVM's `frem` computes C's `fmod` without that library."""
    runs_threads: bool = False
    """Whether each of many threads tests a few consecutive integers, and cannot be interrupted. A user's kernel then
    has a budget, aligned loads, and a cheap checksum that its native twin repeats."""
    proves_work: bool = False
    """Whether strangers run the code, so that a user's kernel also computes a checksum of its work."""
