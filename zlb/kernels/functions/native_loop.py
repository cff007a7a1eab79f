"""Compiles a translated kernel with LLVM, or loads it from the cache, and calls it."""

import ctypes
import hashlib
import platform
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from time import thread_time_ns
from typing import Any

import numpy as np
from llvmlite import binding

from zlb.kernels.functions import compiler_process
from zlb.kernels.functions.compiler.division import replace_runtime_divisions
from zlb.kernels.functions.compiler.module import BLOCK, Frame, Module
from zlb.kernels.functions.compiler.program import Program
from zlb.kernels.functions.compiler.routines import Routines
from zlb.kernels.functions.compiler.values import Untranslatable
from zlb.kernels.functions.loops import RECORDS_MAX, Batch, Runner
from zlb.kernels.targets import compile_cache
from zlb.kernels.targets.native import VARIANTS, machine_for
from zlb.kernels.targets.target import Target

IS_X86 = platform.machine() in ("x86_64", "AMD64")
FILES_MAX = 1000
"""Each edit and each set of parameters may make a file of a few KiB. The oldest beyond this number are deleted."""
BRIEF_LINES_MAX = 4000
"""LLVM needs less than a second for a module of so many lines."""


@dataclass(frozen=True)
class FunctionSpec:
    """A module in LLVM IR; implements `compile_cache.Spec`."""

    digest: str
    text: str = field(repr=False, compare=False)
    variant: Target = VARIANTS["generic"]
    name: str = "kernel"
    routines: Routines = field(default=Routines(), repr=False, compare=False)

    def build(self) -> str:
        return optimise(self.text, machine_for(self.variant), lambda _: self.routines.define())


def optimise(
    text: str, machine: Any, define_routines: Callable[[str], str], may_vectorise: bool = True
) -> str:
    """Return the module for one of LLVM's target machines, after the passes of `-O3`, and with its routines.

    `define_routines` gets the optimised module without them.
    """
    module = _parse(text, machine)
    options = binding.create_pipeline_tuning_options(speed_level=3)
    options.loop_vectorization, options.loop_unrolling = may_vectorise, True
    builder = binding.create_pass_builder(machine, options)
    builder.getModulePassManager().run(module, builder)
    if routines := define_routines(str(module)):
        _inline_routines(module, _parse(routines, machine), binding.create_pass_builder(machine, options))
    return replace_runtime_divisions(str(module))


def _parse(text: str, machine: Any) -> Any:
    """The layout is part of the text, because the parser takes the alignment of loads from it."""
    module = binding.parse_assembly(f'target datalayout = "{machine.target_data}"\n{text}')
    module.triple = machine.triple
    module.verify()
    return module


def _inline_routines(module: Any, routines: Any, builder: Any) -> None:
    """Only remove the rounds that nothing needs, and move those that few integers need behind their branch."""
    names = [function.name for function in routines.functions if not function.is_declaration]
    module.link_in(routines)
    for name in names:
        module.get_function(name).linkage = "internal"
    passes = binding.create_new_module_pass_manager()
    passes.add_always_inliner_pass()
    passes.add_global_dead_code_eliminate_pass()
    passes.add_new_gvn_pass()
    passes.add_aggressive_dce_pass()
    passes.add_sinking_pass()
    passes.run(module, builder)


class NativeLoop:
    """A kernel as machine code; implements `Loop`."""

    def __init__(
        self,
        module: Module,
        targets: Sequence[Any],
        arena_bytes: int,
        variant: Target = VARIANTS["generic"],
        may_outlive_search: bool = False,
    ) -> None:
        """This does not compile yet. `may_outlive_search` says that the search may end during that."""
        self.module = module
        self.arena_bytes = arena_bytes
        """0 if the code has no arena."""
        self.targets = targets
        """See `Flow.addresses`. They must live as long as their addresses."""
        self._addresses = np.array(list(map(_find_address, targets)), np.uint64)
        text, routines, self._reasons, self.lanes = module
        digest = hashlib.sha256((text + repr(routines)).encode()).hexdigest()
        self._spec = FunctionSpec(digest, text, variant, routines=routines)
        self._may_outlive_search = may_outlive_search

    @classmethod
    def of(cls, program: Program, arena_bytes: int, may_outlive_search: bool = False) -> NativeLoop:
        flow, target = program.flow, program.flow.findings.plan.target
        module = program.format_module(IS_X86 and target.is_native)
        variant = target if target.is_native else VARIANTS["generic"]
        return cls(module, flow.addresses, arena_bytes if flow.uses_arena else 0, variant, may_outlive_search)

    @property
    def is_cached(self) -> bool:
        return compile_cache.contains(self._spec)

    def compile(self) -> NativeLoop:
        """Return this loop, which can then be opened."""
        if not self.is_cached:
            _delete_old_files()
            if self._may_outlive_search and self._count_lines() > BRIEF_LINES_MAX:
                compiler_process.fill_cache(self._spec)
        _provide_symbols()
        code = compile_cache.load_once(self._spec)
        if code is None:
            raise Untranslatable("code for which LLVM needs the runtime library of a C compiler")
        self._code = code
        return self

    def _count_lines(self) -> int:
        return (self.module.text + self.module.routines.define()).count("\n")

    def open(self, stop_flag: Any) -> tuple[Runner, Callable[[], int]]:
        buffers = {
            "stop_flag": stop_flag,
            "addresses": self._addresses,
            "results": np.empty(BLOCK, np.int64),
            "records": np.empty((RECORDS_MAX + BLOCK, 2), np.int64),
            "arena": np.empty(self.arena_bytes, np.uint8),
        }
        frame = Frame(
            arena_bytes=self.arena_bytes, **{name: array.ctypes.data for name, array in buffers.items()}
        )

        def run(start: int, stop: int, hits_max: int, records_max: int, floor: int = 0) -> Batch:
            frame.start, frame.count = start, stop - start
            frame.hits_max, frame.records_max = min(hits_max, records_max), records_max
            frame.floor = floor
            began_ns = thread_time_ns()
            tested = self._code.call(ctypes.addressof(frame))
            integers, results = buffers["records"][: frame.record_count].T.tolist()
            compiled_ns = thread_time_ns() - began_ns
            return Batch(start + tested, integers, results, self._reasons, compiled_ns, frame.checksum)

        return run, lambda: frame.progress


def _find_address(target: Any) -> int:
    if isinstance(target, np.ndarray):
        return target.ctypes.data
    return ctypes.cast(target, ctypes.c_void_p).value or 0


@cache
def _provide_symbols() -> None:
    """Tell LLVM's linker of the functions that code may call. It takes the address 0 for those that it lacks."""
    functions: dict[str, Any] = {"memset": ctypes.memset, "memcpy": ctypes.memmove, "memmove": ctypes.memmove}
    if sys.platform == "win32":  # probes the pages of a large stack frame
        functions["__chkstk"] = ctypes.WinDLL("ntdll")["__chkstk"]
    for name, function in functions.items():
        if not binding.address_of_symbol(name):
            binding.add_symbol(name, _find_address(function))


def _delete_old_files() -> None:
    with suppress(
        OSError
    ):  # another process may delete them too, and `write_file` reports an unusable directory
        files = list(compile_cache.directory().glob(f"{FunctionSpec.name}-*"))
        if len(files) > FILES_MAX:
            for file in sorted(files, key=lambda file: file.stat().st_mtime)[: -FILES_MAX // 2]:
                file.unlink()
