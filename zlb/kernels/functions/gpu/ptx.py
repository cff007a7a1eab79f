"""Compiles a kernel's threads to PTX with LLVM. The CUDA driver translates that, so no toolkit is needed."""

import re
from typing import Any

from llvmlite import binding

from zlb.kernels.functions.compiler.threads import ThreadModule
from zlb.kernels.functions.gpu.hoisting import SplitRoutines
from zlb.kernels.functions.native_loop import optimise
from zlb.kernels.targets import compile_cache
from zlb.kernels.targets.target import Target

TRIPLE = "nvptx64-nvidia-cuda"
PROCESSOR, VERSION = "sm_75", "+ptx63"
"""The oldest that the CUDA runtime uses. PTX runs on all later GPUs, whereas LLVM does not know the newest."""
_MEMBER = re.compile(r"(%\S+) = (insertvalue|extractvalue) \{.*\} (%whole\S+|poison), (?:(i\d+ \S+), )?(\d+)")


def load_ptx(module: ThreadModule, target: Target) -> str:
    """Return the PTX from its file, or newly compiled."""
    file = compile_cache.locate_file("kernel", target, f"{module}{target}", "ptx")
    return compile_cache.load_file(file, lambda: compile_ptx(module, target).encode()).decode()


def compile_ptx(module: ThreadModule, target: Target) -> str:
    machine = _make_machine()
    routines = SplitRoutines(module.routines, target)
    text = optimise(module.text, machine, routines.define_wholes, may_vectorise=False)
    if module.routines:
        text = optimise(text, machine, routines.define_parts, may_vectorise=False)
    parsed = binding.parse_assembly(_bypass_structures(text))
    passes = binding.create_new_module_pass_manager()
    passes.add_aggressive_dce_pass()
    passes.add_sinking_pass()
    passes.run(parsed, binding.create_pass_builder(machine, binding.create_pipeline_tuning_options()))
    assembly: str = machine.emit_assembly(parsed)
    return assembly


def _bypass_structures(text: str) -> str:
    """Take each word of an inlined routine from its own register, so that the last rounds can move behind a branch.

    LLVM's pass for that would also reorder the sums.
    """
    members: dict[str, dict[str, str]] = {}

    def bypass(found: re.Match[str]) -> str:
        result, opcode, whole, operand, index = found.groups()
        known = members.get(whole, {})
        if opcode == "insertvalue":
            members[result] = known | {index: operand}
        elif index in known:
            return f"{result} = bitcast {known[index]} to {known[index].split()[0]}"
        return found[0]

    return _MEMBER.sub(bypass, text)


def _make_machine() -> Any:
    binding.initialize_all_targets()
    binding.initialize_all_asmprinters()
    return binding.Target.from_triple(TRIPLE).create_target_machine(cpu=PROCESSOR, features=VERSION, opt=3)
