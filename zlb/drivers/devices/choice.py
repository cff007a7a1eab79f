"""Finds the devices of this machine, and those that `--hash-on` names."""

import logging
import subprocess
import sys
from collections.abc import Collection
from contextlib import suppress
from importlib.util import find_spec
from typing import NamedTuple

import msgspec

from zlb.core.config import DeviceConfig
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.limits import DEVICES_MAX, TEXT_BYTES_MAX
from zlb.drivers.devices.messages import CHILD_COMMAND, DeviceListing, DriverSkipped, Fault
from zlb.drivers.devices.process import describe_exit
from zlb.drivers.extras import describe_missing
from zlb.drivers.system.process_trees import start_foreground
from zlb.kernels.devices.description import DeviceInfo, group_by_identity, has_cuda_bindings
from zlb.kernels.hashes.functions.registry import HASHES

log = logging.getLogger("zlb.kernels")

LISTING_S = 60
"""A driver takes seconds for each GPU that it has to wake up."""


class HashChoice(NamedTuple):
    """The devices that a process hashes on, and whether its CPU slots do so beside them."""

    devices: tuple[DeviceInfo, ...]
    uses_cpu: bool

    @property
    def config(self) -> DeviceConfig:
        models = tuple((device.name, device.model[:TEXT_BYTES_MAX]) for device in self.devices)
        return DeviceConfig(models, frozenset(HASHES), self.uses_cpu, tries_others=True)

    def describe(self) -> str:
        names = [f"{device.name} ({device.model})" for device in self.devices]
        return ", ".join(names) + (" and the CPU" if self.uses_cpu else "")


def choose_devices(words: Collection[str]) -> HashChoice:
    """Return what `cpu`, `gpu`, `all` and the names of devices mean together. Raise `ZlbError` with what is missing.

    A GPU that several drivers offer is used once: by the name that was given, or else by the first.
    """
    devices = list_devices()
    known = "; ".join(f"{device.name} is {device.describe()}" for device in devices)
    for word in words:
        if ":" in word and all(device.name != word for device in devices):
            raise ZlbError(f"there is no device {word}; {known}", ExitCode.FAILED)
    wants_gpus = "gpu" in words or "all" in words
    if wants_gpus and not any(device.is_gpu for device in devices):
        raise ZlbError(f"there is no usable GPU; {known}", ExitCode.FAILED)
    chosen = []
    for group in group_by_identity(devices):
        if named := [device for device in group if device.name in words]:
            chosen.append(named[0])
        elif wants_gpus and group[0].is_gpu:
            chosen.append(group[0])
    return HashChoice(tuple(chosen[:DEVICES_MAX]), "cpu" in words or "all" in words)


def lacks_extra() -> bool:
    """Return whether a package of the extra `gpu` is missing. Without those of CUDA, OpenCL still works."""
    wants_cuda = sys.platform in ("linux", "win32")
    return find_spec("pyopencl") is None or (wants_cuda and not has_cuda_bindings())


def list_devices() -> tuple[DeviceInfo, ...]:
    """Return at least one device, or raise `ZlbError` with what is missing."""
    if find_spec("pyopencl") is None:
        raise ZlbError(f"GPUs need the extra 'gpu': {describe_missing('gpu', 'pyopencl')}", ExitCode.FAILED)
    pipe = subprocess.PIPE
    with start_foreground(CHILD_COMMAND, stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe) as child:
        try:
            answer, printed = child.communicate(timeout=LISTING_S)
        except subprocess.TimeoutExpired:
            raise ZlbError(f"a GPU driver did not answer in {LISTING_S} s", ExitCode.FAILED) from None
        finally:
            child.kill()
    with suppress(msgspec.DecodeError):  # a crash may cut a line
        for line in answer.splitlines():
            match msgspec.json.decode(line, type=DriverSkipped | DeviceListing | Fault):
                case DriverSkipped(why):
                    log.warning("%s", why)
                case DeviceListing(devices):
                    return devices
                case Fault(why):
                    advice = f"; {describe_missing('gpu', 'cuda-bindings')}" if lacks_extra() else ""
                    raise ZlbError(why + advice, ExitCode.FAILED)
    how = describe_exit(child.returncode, printed)
    raise ZlbError(f"listing the devices failed: {how}", ExitCode.FAILED)
