"""Search loops as an ARM CPU runs them: cross-compiled for NEON and the SHA-256 instructions, run by qemu."""

import ctypes
import functools
import shutil
import struct
import subprocess
import sys
from collections.abc import Mapping
from hashlib import md5, sha256
from pathlib import Path as File
from random import Random

import numpy as np
import pytest
from llvmlite import binding

from tests.kernels.text_kernels import SHA_BODIES, draw
from tests.kernels.wide_divisions import divide_by_wide_integers, divide_wide_integers
from tests.modes.kernels import player
from tests.modes.kernels.programs import draw_text_kernel
from tests.support.skips import needs_programs
from zlb.kernels.functions.compiler import module, sha_routines
from zlb.kernels.functions.compiler.module import Frame
from zlb.kernels.functions.compiler.program import Program
from zlb.kernels.functions.native_loop import optimise
from zlb.kernels.hashes.codegen import search_loop
from zlb.kernels.hashes.codegen.search_loop import FRAME, TEST_WORDS, LoopSpec
from zlb.kernels.hashes.kernel import BLAKE2B, MD5, SHA1, SHA3_256, SHA256, SHA256D, SHA512, HashKernel
from zlb.kernels.hashes.searching import search as hash_search
from zlb.kernels.targets import compile_cache, native
from zlb.kernels.targets.native import VARIABLE, VARIANTS

ASSEMBLER, LINKER, EMULATOR = "aarch64-linux-gnu-as", "aarch64-linux-gnu-ld", "qemu-aarch64"
TRIPLE = "aarch64-unknown-linux-gnu"
MEMORY_AT = 0x10000000
ALIGNED = 64
ARM_SEEDS = (0, 1, *range(7, 12), 14, 17, 22, 26, 27)
"""Their kernels raise nothing, and call no C function."""

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.skipif(
        not (shutil.which(LINKER) and shutil.which(EMULATOR)),
        reason=f"no {LINKER} or no {EMULATOR}: install binutils-aarch64-linux-gnu and qemu-user",
    ),
]

# Reads memory from standard input, calls `search` with the frame behind its first eight bytes, where the number of
# records then goes, and writes all of it to standard output. Linux: 222 is mmap, 63 read, 64 write, 93 exit.
START = """
.globl _start
_start:
movz x0, #0x1000, lsl #16
movz x1, #0x400, lsl #16
mov x2, #3
mov x3, #0x32
mov x4, #-1
mov x5, #0
mov x8, #222
svc #0
mov x19, x0
mov x20, x0
1:
mov x0, #0
mov x1, x19
movz x2, #0x10, lsl #16
mov x8, #63
svc #0
add x19, x19, x0
cbnz x0, 1b
add x0, x20, #8
bl search
str x0, [x20]
2:
mov x0, #1
mov x1, x20
sub x2, x19, x20
mov x8, #64
svc #0
add x20, x20, x0
cmp x20, x19
b.lt 2b
mov x0, #0
mov x8, #93
svc #0
"""


def make_machine(cpu: str = "", features: str = "") -> binding.TargetMachine:
    binding.initialize_all_targets()
    binding.initialize_all_asmprinters()
    target = binding.Target.from_triple(TRIPLE)
    return target.create_target_machine(cpu=cpu, features=features or "+neon", opt=3, reloc="static")


def link(machine: binding.TargetMachine, text: str, program: File) -> None:
    """Make a program of a module. This fails if the module calls any library."""
    assembly = START + machine.emit_assembly(binding.parse_assembly(text))
    command = [ASSEMBLER, "-march=armv8-a+sha2", "-o", program.with_suffix(".o")]
    subprocess.run(command, input=assembly, text=True, check=True)
    subprocess.run([LINKER, "-o", program, program.with_suffix(".o")], check=True)


class EmulatedLoop:
    """A search loop for ARM, in place of `compile_cache.Loop`."""

    def __init__(self, spec: LoopSpec, program: File) -> None:
        self._spec, self._program = spec, program
        text = str(search_loop.build(spec)).replace("unknown-unknown-unknown", TRIPLE)
        link(make_machine(spec.variant.cpu, spec.variant.features), text, program)

    def call(self, address: int) -> int:
        """Search, and put back what that has changed."""
        frame = np.ctypeslib.as_array((ctypes.c_uint64 * len(FRAME)).from_address(address))
        given = dict(zip(FRAME, frame.tolist(), strict=True))
        memory, moved = bytearray(ALIGNED * (1 + (8 * len(FRAME)) // ALIGNED)), frame.copy()
        places = {}
        for name, size in self._measure(given).items():
            places[name] = len(memory), size
            moved[FRAME.index(name)] = MEMORY_AT + len(memory)
            memory += ctypes.string_at(given[name], size).ljust(-(-size // ALIGNED) * ALIGNED, b"\0")
        memory[8 : 8 + moved.nbytes] = moved.tobytes()
        after = subprocess.run(
            [EMULATOR, self._program], input=memory, stdout=subprocess.PIPE, check=True
        ).stdout
        written = np.frombuffer(after, np.uint64, len(FRAME), 8)
        for name in ("stopped_row", "stopped_index", "found"):
            frame[FRAME.index(name)] = written[FRAME.index(name)]
        at, size = places["records"]
        ctypes.memmove(given["records"], after[at : at + size], size)
        return int.from_bytes(after[:8], "little")

    def _measure(self, given: Mapping[str, int]) -> dict[str, int]:
        """Return the bytes that each pointer of a frame leads to."""
        spec = self._spec
        rounds = len(spec.function.constants) if spec.function.schedule else spec.function.block_words
        words = {
            "rows": given["row_count"] * spec.row_words,
            "columns": given["column_words"] * sum(map(len, spec.varying)),
            "tail": given["tail_blocks"] * rounds,
            "tests": TEST_WORDS,
            "records": given["records_max"] * spec.record_words,
            "stop_flag": 1,
            "digest": spec.function.digest_words if spec.rejects_early else 0,
            "undone": given["column_words"] if spec.meeting_step else 0,
        }
        return {name: count * spec.function.word_bytes for name, count in words.items()}


HEADER = {"prefix": bytes(range(76)), "encoding": "u32le", "match": "bitcoin", "difficulty": 8}


@pytest.mark.parametrize(
    ("variant", "kernel", "params"),
    [
        ("generic", SHA256, {"prefix": b"abc", "difficulty": 8}),
        ("generic", SHA256, {"prefix": bytes(60), "suffix": bytes(130), "difficulty": 8}),
        ("generic", SHA256D, HEADER | {"versions": 4}),
        ("generic", MD5, {"difficulty": 8}),
        ("generic", MD5, {"digest": md5(b"21000").digest()}),
        ("generic", MD5, {"digest": md5(b"00021000").digest(), "encoding": "dec:8"}),
        ("generic", SHA1, {"difficulty": 8}),
        ("generic", SHA512, {"difficulty": 8}),
        ("generic", SHA3_256, {"difficulty": 8}),
        ("generic", BLAKE2B, {"prefix": bytes(130), "difficulty": 8}),
        *(
            ("armsha", SHA256, {"prefix": bytes(range(size)), "difficulty": 4})
            for size in (0, 13, 23, 39, 50, 61)
        ),
        ("armsha", SHA256, {"suffix": bytes(range(130)), "match": "leading", "difficulty": 4, "times": 4}),
        *(("armsha", SHA256D, HEADER | {"versions": count}) for count in (1, 2, 4)),
    ],
    ids=lambda value: value.name if isinstance(value, HashKernel) else None,
)
def test_arm_finds_what_hashlib_finds(
    variant: str,
    kernel: HashKernel,
    params: dict[str, object],
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: File,
) -> None:
    called = []

    @functools.cache
    def load(spec: LoopSpec) -> EmulatedLoop:
        called.append(spec)
        return EmulatedLoop(spec, tmp_path / sha256(repr(spec).encode()).hexdigest())

    monkeypatch.setattr(compile_cache, "load", load)
    monkeypatch.setattr(hash_search, "FEW", 0)
    monkeypatch.setattr(native, "list_supported", lambda: (VARIANTS["armsha"], VARIANTS["generic"]))
    monkeypatch.setenv(VARIABLE, variant)
    found = kernel.prepare(params).search(20_000, 22_000, np.zeros(1, np.uint8), 2**40)
    check = kernel.checker(params)
    assert [hit.n for hit in found.hits] == [n for n in range(20_000, 22_000) if check(n) is not None]
    assert found.hits
    assert {spec.variant.name for spec in called} == {variant}


def search_on_arm(kernel, start, count, tmp_path, monkeypatch, sha=None):
    """Return the results that are not 0, by their integers. The kernel may call no C function."""
    player.review_at_once(monkeypatch.setattr)
    monkeypatch.setattr(module, "list_supported", lambda: [VARIANTS["generic"]])
    monkeypatch.setattr(sha_routines, "choose_instructions", lambda: None)  # not those of this CPU
    programs = []
    format_module = Program.format_module

    def note_program(program, *arguments, **options):
        programs.append(program)
        return format_module(program, *arguments, **options)

    monkeypatch.setattr(Program, "format_module", note_program)
    kernel.prepare({}).search(start, start + count, np.zeros(1, np.uint8), count)  # widens its operations
    flow = programs[-1].flow
    flow.routines = {
        routine._replace(sha=sha if routine.algorithm in ("sha224", "sha256") else None): name
        for routine, name in flow.routines.items()
    }
    machine = make_machine(features="+neon,+sha2" if sha else "")
    translated = programs[-1].format_module(is_x86=False)
    link(
        machine,
        optimise(translated.text, machine, lambda _: translated.routines.define()),
        tmp_path / "search",
    )

    offsets = {"stop_flag": 512, "addresses": 576, "results": 1024, "records": 8192, "arena": 32768}
    places = {name: MEMORY_AT + offset for name, offset in offsets.items()}
    frame = Frame(start=start, count=count, records_max=count, hits_max=count, arena_bytes=2**17, **places)
    memory = bytearray((bytes(8) + bytes(frame)).ljust(offsets["arena"] + 2**17, b"\0"))
    for at, table in enumerate(programs[-1].flow.addresses):
        struct.pack_into("<Q", memory, offsets["addresses"] + 8 * at, MEMORY_AT + len(memory))
        memory += table.tobytes()
    after = subprocess.check_output([EMULATOR, tmp_path / "search"], input=memory)
    stored = Frame.from_buffer_copy(after, 8).record_count
    return dict(np.frombuffer(after, np.int64, 2 * stored, offsets["records"]).reshape(stored, 2).tolist())


@pytest.mark.parametrize("kernel", [divide_wide_integers, divide_by_wide_integers], ids=lambda one: one.name)
def test_arm_divides_wide_integers_as_python_does(kernel, tmp_path, monkeypatch):
    assert search_on_arm(kernel, 0, 1000, tmp_path, monkeypatch) == {n: kernel(n) for n in range(1000)}


@pytest.mark.parametrize("seed", ARM_SEEDS)
def test_arm_computes_generated_kernels_with_text_as_python_does(seed, tmp_path, monkeypatch):
    kernel, start = player.load_puzzle(draw_text_kernel(Random(seed), ()), tmp_path), 10**9 * (seed % 2)
    with player.using("generic"):
        results = search_on_arm(kernel, start, 70, tmp_path, monkeypatch, "arm" if seed % 3 else None)
    compiled = [n for n in range(start, start + 70) if results.get(n, 0) >= 0]
    assert compiled and [results.get(n, 0) for n in compiled] == list(map(kernel, compiled))


@pytest.mark.parametrize("body", SHA_BODIES.values(), ids=SHA_BODIES)
@pytest.mark.parametrize("vectors", ["generic", "scalar"])
def test_arm_uses_its_sha_instructions_in_own_kernels(body, vectors, tmp_path, monkeypatch):
    kernel = player.load_puzzle(draw(body), tmp_path)
    with player.using(vectors):
        results = search_on_arm(kernel, 60, 70, tmp_path, monkeypatch, "arm")
    assert results == {n: kernel(n) for n in range(60, 130)}


@needs_programs("llvm-mca")
def test_the_model_runs_and_favours_the_sha_instructions(root):
    table = subprocess.check_output(
        [sys.executable, root / "bench/arm_model.py", "--core", "cortex-a55"], text=True
    )
    assert float(table.split("|")[-2]) > 1
