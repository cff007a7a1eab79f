"""The option `hash_on` of `Grid.search`. It follows the rules of `--hash-on` on the command line."""

import logging

from zlb.core.devices import CPU, NOT_ON_DEVICES, read_hash_on
from zlb.kernels import Kernel, load_kernel
from zlb.kernels.function_kernel import FunctionKernel
from zlb.kernels.hashes.kernel import HashKernel
from zlb.membership.grid_target import GridTarget

log = logging.getLogger("zlb")


def read_devices(hash_on: object) -> list[str]:
    """Return its words; none if it was not given. Raise `TypeError` or `ValueError`."""
    if hash_on is None:
        return []
    if not isinstance(hash_on, str):
        raise TypeError(f"hash_on must be a string such as 'gpu' or 'cuda:0,cpu', not {hash_on!r:.40}")
    return read_hash_on(hash_on)


def place_hashing(
    target: GridTarget, kernel: str | Kernel, words: list[str], is_detached: bool
) -> GridTarget:
    """Return the target of a search with these devices. Raise `ZlbError` if one of them is missing."""
    if not words:
        return target._replace(gpu_option='hash_on="all"')
    if words == [CPU]:
        return target
    if target.engine is not None:
        raise ValueError("hash_on cannot be combined with an engine, which hashes on its CPUs")
    if is_detached or (target.endpoints and not target.follows_grid):
        log.warning("hash_on has no effect on the peers that do this work; give --hash-on to zlb peer")
        return target
    loaded = load_kernel(kernel) if isinstance(kernel, str) else kernel
    if not isinstance(loaded, HashKernel | FunctionKernel):
        warn_of_cpu(words, f"kernel {loaded.name}")
        return target
    from zlb.drivers.devices.choice import choose_devices

    return target._replace(peers=(), follows_grid=False, hash_on=choose_devices(words))


def warn_of_cpu(words: list[str], what: str) -> None:
    if words not in ([], [CPU]):
        log.warning("%s %s", what, NOT_ON_DEVICES)
