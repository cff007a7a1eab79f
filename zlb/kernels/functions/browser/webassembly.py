"""Compiles a translated kernel to WebAssembly.

LLVM's relocatable object is a valid module as it is, so no linker is needed. The page supplies its memory:

    0          the module's constants
    …          the stack, which grows down
    IMAGE_AT   the 32-bit addresses of the kernel's tables, and then the tables
    …          the frame and its buffers
"""

import re
import struct
from collections.abc import Sequence
from typing import Any

import msgspec
import numpy as np
from llvmlite import binding

from zlb.kernels.functions.browser.runtime import add_runtime
from zlb.kernels.functions.compiler.module import BLOCK, Frame, Module
from zlb.kernels.functions.compiler.values import Untranslatable
from zlb.kernels.functions.native_loop import NativeLoop, optimise
from zlb.kernels.lent_orders import RECORDS_MAX
from zlb.kernels.targets.webassembly import BROWSER, emit_sections, make_machine

IMAGE_AT = 1 << 20
IMAGE_BYTES_MAX = 16 << 20
"""Each visitor downloads it, perhaps on a phone."""
PLAIN_BYTES_MAX = 250_000
"""Without the optimising back end, each value is a variable of at least six bytes of code. Browsers allow 50,000."""
IMPORT_SECTION = 2
IMPORTS = {b"__linear_memory", b"__stack_pointer", b"__indirect_function_table", b"fmod"}
"""All that the page supplies. JavaScript's `%` is C's `fmod`."""


def encode_program(loop: NativeLoop) -> bytes:
    """Return the JSON that a browser needs to run the same IR as `loop`. Raise `Untranslatable`."""
    return msgspec.json.encode(
        {
            "image": _make_image(loop.targets),
            "image_at": IMAGE_AT,
            "module": _compile(loop.module),
            "arena_bytes": loop.arena_bytes,
            "frame": [name for name, *_ in Frame._fields_],
            "block": BLOCK,
            "records_max": RECORDS_MAX,
        }
    )


def _make_image(tables: Sequence[Any]) -> bytes:
    if sum(table.nbytes for table in tables) > IMAGE_BYTES_MAX:
        raise Untranslatable(f"tables of more than {IMAGE_BYTES_MAX >> 20} MiB")
    image = bytearray(4 * len(tables))
    for at, table in enumerate(tables):
        image += bytes(-len(image) % 16)
        struct.pack_into("<I", image, 4 * at, IMAGE_AT + len(image))
        image += np.ascontiguousarray(table).tobytes()
    return bytes(image)


def _compile(module: Module) -> bytes:
    """LLVM's optimising back end would finish one vector before it begins the next, and Chromium keeps that order."""
    text = module.text.replace("@search(ptr %frame)", '@search(ptr %frame) "wasm-export-name"="search"')
    # Vectors of two words are slower than scalar code: browsers emulate their products and comparisons.
    text = optimise(text, make_machine(BROWSER), lambda _: module.routines.define(), may_vectorise=False)
    text = add_runtime(text)
    if module.lanes > 1 and len(code := _emit(text, level=0)) <= PLAIN_BYTES_MAX:
        return code
    return _emit(text, level=3)


def _emit(text: str, level: int) -> bytes:
    machine, parsed = make_machine(BROWSER, level), binding.parse_assembly(text)
    passes = binding.create_new_module_pass_manager()
    passes.add_always_inliner_pass()
    passes.add_global_dead_code_eliminate_pass()
    passes.run(parsed, binding.create_pass_builder(machine, binding.create_pipeline_tuning_options()))
    header, sections = emit_sections(machine, parsed)
    imports = b"".join(section for section in sections if section[0] == IMPORT_SECTION)
    for found in re.finditer(rb"\x03env(.)", imports, re.DOTALL):
        name = imports[found.end() : found.end() + found[1][0]]
        if name not in IMPORTS:
            raise Untranslatable(f"code that needs the C function {name.decode()}")
    return header + b"".join(sections)
