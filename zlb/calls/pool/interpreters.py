"""Finds the interpreters that a run can use on this machine: those of existing environments, and other versions."""

import os
import subprocess
import sys
import sysconfig
import tempfile
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from zlb.calls.exchange.virtual_environment import VirtualEnvironment
from zlb.calls.pool.submitter_environment import SubmitterEnvironment
from zlb.core.grid_errors import InstallFailed
from zlb.drivers.system.durable_files import sync_tree
from zlb.software.packages.installed import follow_sites, select_sites
from zlb.software.uv import IMPATIENT, Uv
from zlb.wire.call_batches import PackageOrigin


class PresentEnvironment(NamedTuple):
    """An environment of this machine that might serve a run as it is."""

    python: str
    """Empty for the one that workers use anyway."""
    sites: list[str]


def list_present(
    base: SubmitterEnvironment, version: str, origin: PackageOrigin, is_sandboxed: bool
) -> list[PresentEnvironment]:
    """Return them with the preferred one first. See `RunEnvironment` for `version`."""
    present = []
    if not version:
        present.append(PresentEnvironment("", select_sites(map(os.fsdecode, base.path))))
    if not is_sandboxed and (original := _find_original(base, version or base.python_version, origin)):
        is_base = os.path.dirname(original.python) == os.path.dirname(base.find_python())
        place = 0 if origin.python else len(present)  # calls prefer the base, with its `sys.path`
        sites = follow_sites(original.list_sites())
        present.insert(place, PresentEnvironment("" if is_base else original.python, sites))
    return present


def _find_original(
    base: SubmitterEnvironment, version: str, origin: PackageOrigin
) -> VirtualEnvironment | None:
    """Return the submitter's own environment, if this is its machine or shares its disk."""
    if not origin.prefix or origin.platform not in ("", sysconfig.get_platform()):
        return None
    found = VirtualEnvironment.read(os.fsdecode(origin.prefix))
    if found is None or found.version != version or not os.path.exists(found.python):
        return None
    # On another machine, a stranger may have put something at that path.
    is_active = os.path.dirname(found.python) in os.get_exec_path(base.list_variables())
    if sys.platform != "win32" and not is_active and not _is_protected(found.prefix, os.getuid()):
        return None
    return found


def _is_protected(path: str, user: int) -> bool:
    """Return whether a directory and its parents belong to this user or root."""
    return all(folder.lstat().st_uid in (0, user) for folder in (Path(path), *Path(path).parents))


def is_free_threaded(python: Path) -> bool:
    code = "import sysconfig; print(sysconfig.get_config_var('Py_GIL_DISABLED'))"
    return subprocess.check_output([python, "-I", "-c", code], stdin=subprocess.DEVNULL).strip() == b"1"


def find_with_uv(uv: Uv, version: str) -> str:
    """Return an interpreter of a minor version. Raise `InstallFailed`."""
    request = f"cpython@{version}"
    find = partial(uv.run, "python", "find", "--no-project", "--system", request)
    with suppress(InstallFailed):
        return find()
    # Unlike `uv python install`, this downloads only if the owner allows automatic downloads.
    with tempfile.TemporaryDirectory() as directory:
        uv.run("venv", "--no-project", "--no-cache", f"--python={request}", directory, defaults=IMPATIENT)
    python = find()
    sync_tree(Path(python).resolve().parents[1])
    return python
