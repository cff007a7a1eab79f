"""Environments with real packages for the laptop of `tests/support/ssh_lab.py`.

The lab has no internet, so they are installed from outside. They lie below /tmp, which only the laptop shares.
Each function returns the shell line that activates its environment.
"""

import os
import subprocess
import tempfile
from pathlib import Path

from uv import find_uv_bin

from tests.support.ssh_lab import PYTHON, SshLab
from zlb.hosts.wheel import build_wheel


def create_virtual(lab: SshLab, *requirements: str) -> str:
    """Create a virtual environment with this zlb, and packages from the index."""
    prefix = _choose_prefix(lab)
    subprocess.run([find_uv_bin(), "venv", "-q", "--python", PYTHON, prefix], check=True)
    _install_with_zlb(prefix, *requirements)
    return f". {prefix}/bin/activate"


def create_conda(lab: SshLab, *packages: str) -> str:
    """Create an environment from conda-forge with micromamba, and add this zlb as pip would."""
    prefix = _choose_prefix(lab)
    variables = os.environ | {"MAMBA_ROOT_PREFIX": str(prefix.with_name("mamba"))}
    options = "-qy", "--no-pyc", "--override-channels", "--channel=conda-forge", f"--prefix={prefix}"
    subprocess.run(["micromamba", "create", *options, *packages], env=variables, check=True)
    _install_with_zlb(prefix)
    return f'eval "$(micromamba shell activate --shell bash {prefix})"'


def _choose_prefix(lab: SshLab) -> Path:
    return Path(lab.enter_context(tempfile.TemporaryDirectory(prefix="zlb-software-", dir="/tmp")), "env")


def _install_with_zlb(prefix: Path, *requirements: str) -> None:
    wheel = build_wheel()
    path = prefix.with_name(wheel.name)
    path.write_bytes(wheel.content)
    options = "-q", "--link-mode=copy", f"--python={prefix}/bin/python"
    subprocess.run([find_uv_bin(), "pip", "install", *options, path, *requirements], check=True)
