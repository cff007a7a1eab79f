"""Finds a machine's GPUs without loading a GPU library, and restricts a process to some of them.

If a variable such as `CUDA_VISIBLE_DEVICES` is set, as under Slurm, its entries are the devices, and a call gets a
subset of the same entries. Otherwise the vendor's tool lists them. NVIDIA's are then named by UUID, because CUDA need
not number them as `nvidia-smi` does.

On AMD, `ROCR_VISIBLE_DEVICES` applies first, and the other variables count within what it leaves. Slurm sets both
kinds. So only the inner kind is narrowed: narrowing both to device 1 would ask for the second of one device.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from typing import NamedTuple

CUDA, HIP, ORDINAL = "CUDA_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES", "GPU_DEVICE_ORDINAL"
ROCR = "ROCR_VISIBLE_DEVICES"
ASSIGNED_VARIABLE = "ZLB_CALL_GPUS"
"""Set only in workers that have devices of their own."""
GPU_VARIABLES = CUDA, HIP, ORDINAL, ROCR, ASSIGNED_VARIABLE
DEVICE_PATTERN = r"[0-9]{1,4}|(?:GPU|MIG)-[0-9A-Za-z/-]{1,96}"
TOOL_S = 60
"""`nvidia-smi` takes seconds for each device whose driver is not loaded yet."""


class Gpus(NamedTuple):
    """`names` are the values that `variables` take."""

    names: tuple[str, ...] = ()
    variables: tuple[str, ...] = ()

    def make_environment(self, devices: Sequence[str]) -> dict[str, str]:
        return dict.fromkeys((*self.variables, ASSIGNED_VARIABLE), ",".join(devices))


NO_GPUS = Gpus()


def find_gpus(wanted: Sequence[str] | None = None) -> Gpus:
    """Return all GPUs, or those with the `wanted` indices or UUIDs. Raise `ValueError` if one of these is missing."""
    if wanted is not None and not wanted:
        return NO_GPUS
    indices, variables = _list_devices()
    if wanted is None:
        return Gpus(tuple(indices), variables)
    chosen = []
    for word in wanted:
        matches = [name for name, index in indices.items() if word == index]
        by_uuid = [name for name in indices if not word.isdigit() and name.startswith(word)]
        if not matches and len(by_uuid) != 1:
            known = ", ".join(dict.fromkeys(indices.values()))
            raise ValueError(f"{word} does not name a GPU of this machine, which has {known or 'none'}")
        chosen += matches or by_uuid
    return Gpus(tuple(dict.fromkeys(chosen)), variables)


def refuse_gpu_variables(names: Iterable[str]) -> None:
    """Raise `ValueError` if calls that ask for GPUs are also given one of these variables."""
    if given := set(names) & set(GPU_VARIABLES):
        raise ValueError(f"{min(given)} cannot be set for calls that ask for GPUs, because zlb sets it")


def list_assigned_variables() -> tuple[str, ...]:
    """Return the variables that differ from the submitter's on purpose in this worker."""
    return GPU_VARIABLES if ASSIGNED_VARIABLE in os.environ else ()


def _list_devices() -> tuple[dict[str, str], tuple[str, ...]]:
    """Return the index by which users know each device, and the variables that select one."""
    import re  # workers import this module, but do not get here
    import shutil
    from itertools import takewhile

    inner = (CUDA, *(name for name in (HIP, ORDINAL) if name in os.environ))
    for variable in (CUDA, HIP, ORDINAL, ROCR) if shutil.which("nvidia-smi") else (HIP, CUDA, ORDINAL, ROCR):
        if variable in os.environ:
            entries = map(str.strip, os.environ[variable].split(","))
            valid = takewhile(re.compile(DEVICE_PATTERN).fullmatch, entries)  # as CUDA does with -1
            return {name: name for name in valid}, (ROCR,) if variable == ROCR else inner
    indices: dict[str, str] = {}
    index = whole = ""
    for line in _run_tool("nvidia-smi", "-L").splitlines():
        if found := re.fullmatch(rf"(?:GPU (\d+):|\s+MIG) .*\(UUID: ({DEVICE_PATTERN})\)\s*", line):
            if found[1]:
                index, whole = found.groups()
            else:
                indices.pop(whole, None)  # a partitioned GPU can be used only through its MIG instances
            indices[found[2]] = index
    if indices:
        return indices, (CUDA,)
    count = len(re.findall(r"^\s*Device Type:\s+GPU\s*$", _run_tool("rocminfo"), re.MULTILINE))
    return {str(number): str(number) for number in range(count)}, (ROCR,)


def _run_tool(*command: str) -> str:
    """Return its output; nothing if it is not installed, or has failed."""
    import logging
    import shutil
    import subprocess

    if (program := shutil.which(command[0])) is None:
        return ""
    try:
        output = subprocess.check_output(
            [program, *command[1:]], stdin=subprocess.DEVNULL, stderr=subprocess.STDOUT, timeout=TOOL_S
        )
    except (OSError, subprocess.SubprocessError) as error:
        logging.getLogger("zlb").warning("the GPUs that %s lists are not used: %s", command[0], error)
        return ""
    return output.decode(errors="replace")
