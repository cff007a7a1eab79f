"""The environment variables that belong to the machine on which work runs, and not to whoever has submitted it."""

import os
import re

from zlb.drivers.system.gpus import GPU_VARIABLES, ORDER_VARIABLE

AT_HOME_VARIABLE = "ZLB_CALL_AT_HOME"
LABELS_VARIABLE = "ZLB_PEER_LABELS"
"""Tells a call which of its alternative labels it has reached."""
PACKAGES_VARIABLE = "ZLB_COMMAND_PYTHON"
"""Tells a worker which interpreter has the packages of its commands, unless its own has."""
SEED_VARIABLE = "PYTHONHASHSEED"
WORKER_SEED = "00"
"""The hash seed of workers if the program has none. A worker knows it by this spelling, and does not pass it on."""
THREAD_VARIABLES = (
    "OMP_NUM_THREADS",
    "OPENBLAS_NUM_THREADS",
    "MKL_NUM_THREADS",
    "BLIS_NUM_THREADS",
    "VECLIB_MAXIMUM_THREADS",
    "NUMEXPR_NUM_THREADS",
    "NUMBA_NUM_THREADS",
)
"""Variables that numerical libraries read: n children with n threads each would only be in each other's way."""
RESERVED_THREAD_VARIABLES = (*THREAD_VARIABLES, "POLARS_MAX_THREADS")
"""Those that are set for work that names its `cores`. Otherwise polars keeps all cores, which a lone call needs."""
_IDENTITY = re.compile(
    r"HOST(NAME)?|USER|LOGNAME|TMP(DIR)?|TEMP|XDG_(CACHE_HOME|RUNTIME_DIR)|(COLOR)?TERM|(WAYLAND_)?DISPLAY"
    r"|XAUTHORITY|DBUS_SESSION_BUS_ADDRESS|KRB5CCNAME|(SSH|XDG_SESSION|ZLB)_.*"
)
"""The host, the account and its login session."""
MACHINE_VARIABLE = re.compile(
    r"HOME|USER|LOGNAME|HOST(NAME)?|SHELL|SHLVL|(OLD)?PWD|PATH|LD_LIBRARY_PATH|TMP(DIR)?|TEMP|TERM|DISPLAY"
    r"|VIRTUAL_ENV|CONDA_PREFIX|CUDA_VISIBLE_DEVICES|(XDG|SSH|SLURM|ZLB)_\w+"
)
"""Variables that are expected to differ between machines."""
_INSTALLATION = re.compile(
    r"(LD|DYLD|_?CONDA)_\w+|PYTHON(HOME|PATH|USERBASE|PYCACHEPREFIX)|_|__PYVENV_LAUNCHER__|COMSPEC|PATHEXT|WINDIR"
    r"|SYSTEM(ROOT|DRIVE)|USER(NAME|PROFILE)|HOME(DRIVE|PATH)|(LOCAL)?APPDATA|COMPUTERNAME|PROCESSOR_\w+"
    r"|NUMBER_OF_PROCESSORS"
)
"""Where a machine's libraries and Python are, and what Windows says about itself."""


def is_allocated(name: str) -> bool:
    """Return whether a variable says which part of a machine or cluster a process may use."""
    return name in (*GPU_VARIABLES, ORDER_VARIABLE) or name.startswith(("SLURM_", "SLURMD_"))


def belongs_to_host(name: str) -> bool:
    """Return whether a variable's value on one host would be wrong on another."""
    return is_allocated(name) or bool(_IDENTITY.fullmatch(name))


def describes_machine(name: str) -> bool:
    """Return whether a variable stays here when the user's other machines get the environment."""
    return belongs_to_host(name) or bool(MACHINE_VARIABLE.fullmatch(name) or _INSTALLATION.fullmatch(name))


def is_at_home() -> bool:
    """Return whether this worker's parent knows that it runs on its submitter's machine.

    Unlike a comparison of `identify_machine`, that still holds when a detached job goes on after a reboot.
    """
    return AT_HOME_VARIABLE in os.environ
