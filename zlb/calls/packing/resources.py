"""The cores that calls may use."""

import os
from collections.abc import Mapping

from zlb.calls.exchange.host_variables import (
    AT_HOME_VARIABLE,
    RESERVED_THREAD_VARIABLES,
    SEED_VARIABLE,
    THREAD_VARIABLES,
)
from zlb.core.limits import JOB_DEPTH_MAX
from zlb.drivers.system.cores import count_cores
from zlb.workspace import CONDA_VARIABLE, INCLUDE_VARIABLE, PROJECT_VARIABLE

CORES_VARIABLE = "ZLB_CORES"
"""The number of cores that a call may use, for grids that are created within calls."""
STANDBY_VARIABLE = "ZLB_STANDBY"
DEPTH_VARIABLE = "ZLB_CALL_DEPTH"
WORKER_VARIABLES = (*RESERVED_THREAD_VARIABLES, CORES_VARIABLE, DEPTH_VARIABLE)


def read_hash_seed() -> str:
    """Return `RunSetup.hash_seed`."""
    seed = os.environ.get(SEED_VARIABLE, "")
    return seed if seed.isascii() and seed.isdigit() and len(seed) <= 10 and int(seed) < 1 << 32 else ""


def call_depth() -> int:
    """Return 0 in a program, 1 in one of its calls, 2 in a call that this has submitted, and so on."""
    return int(os.environ.get(DEPTH_VARIABLE) or 0)


def job_depth() -> int:
    """Return `SearchOptions.depth` for jobs that this process submits."""
    return min(call_depth(), JOB_DEPTH_MAX)


def make_worker_environment(
    inherited: Mapping[str, str], slots: int, cores: int, depth: int, python: str
) -> dict[str, str]:
    """Return the environment variables for one of `slots` workers of a submitter at that call depth.

    `cores` overrides the inherited thread counts, unless it is 0. If `python` is that of a virtual environment, its
    commands come first on the path.
    """
    variables = dict(inherited)
    threads = str(cores or max(1, cores_here() // slots))
    for name in THREAD_VARIABLES:
        variables.setdefault(name, threads)
    if cores:
        variables.update(dict.fromkeys(RESERVED_THREAD_VARIABLES, threads))
    variables[CORES_VARIABLE] = threads
    variables[DEPTH_VARIABLE] = str(depth + 1)
    variables.pop(AT_HOME_VARIABLE, None)  # it was meant for the call that has started this process
    for name in PROJECT_VARIABLE, INCLUDE_VARIABLE, CONDA_VARIABLE, STANDBY_VARIABLE:
        variables.pop(name, None)  # an item that uses zlb is in its copy and its job already
    if python:
        variables["PATH"] = os.pathsep.join([os.path.dirname(python), *os.get_exec_path(inherited)])
    return variables


def cores_here() -> int:
    """Return how many cores this process, or the call that it is part of, may use."""
    if given := os.environ.get(CORES_VARIABLE, ""):
        return int(given)
    return count_cores()
