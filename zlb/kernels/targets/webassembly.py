"""The targets of browsers, and the stage from LLVM's module to the sections of a WebAssembly module."""

from collections.abc import Iterator
from typing import Any

from llvmlite import binding

from zlb.kernels.targets.target import Target

WASM = Target("wasm", 4, 1, "generic", "+simd128", is_native=False)
"""For the loops of the built-in hashes."""
BROWSER = Target(
    "browser",
    lanes=4,
    cpu="mvp",
    features="+simd128,+bulk-memory,+sign-ext,+nontrapping-fptoint,+mutable-globals",
    unrolls_rounds=True,
    is_native=False,
    has_exact_remainder=True,  # the page supplies JavaScript's %
    proves_work=True,
)
"""For users' kernels. It lacks a fused multiply-add."""
TRIPLE = "wasm32-unknown-unknown"
HEADER_BYTES = 8
CUSTOM_SECTION = 0


def make_machine(target: Target, level: int = 3) -> Any:
    binding.initialize_all_targets()
    binding.initialize_all_asmprinters()
    # Without a code model, llvmlite on Windows asks for an ELF object, which crashes this backend.
    return binding.Target.from_triple(TRIPLE).create_target_machine(
        cpu=target.cpu, features=target.features, opt=level, reloc="static", codemodel="default"
    )


def emit_sections(machine: Any, module: Any) -> tuple[bytes, list[bytes]]:
    """Return the header of a module's code, and the sections that are not only for a linker."""
    code = machine.emit_object(module)
    return code[:HEADER_BYTES], [section for section in _split_sections(code) if section[0] != CUSTOM_SECTION]


def _split_sections(code: bytes) -> Iterator[bytes]:
    """A section is its id, its length in LEB128, and its content."""
    start = HEADER_BYTES
    while start < len(code):
        length = 0
        for index, byte in enumerate(code[start + 1 : start + 6]):
            length |= (byte & 0x7F) << 7 * index
            if byte < 0x80:
                break
        stop = start + 2 + index + length
        yield code[start:stop]
        start = stop
