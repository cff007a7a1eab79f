"""Activates a conda environment without conda, by the same steps as `conda activate`."""

import os
import re
import shlex
import sys
import threading
from collections.abc import Mapping
from pathlib import Path

PREFIXES_VARIABLE = "ZLB_CONDA_PREFIXES"
"""Tells items where the run's environments are on this machine: a JSON object, by the submitter's paths."""
STATE = "conda-meta/state"
"""Holds the variables of `conda env config vars`."""
_UNSET = "***unset***"
_PRINT_VARIABLES = "import json, os; print(json.dumps(dict(os.environ)))"


def read_prefixes() -> dict[str, str]:
    """Return where the submitter's environments are on this machine."""
    if not (text := os.environ.get(PREFIXES_VARIABLE)):
        return {}
    import json  # every worker of a project imports this module

    return dict(json.loads(text))


def write_activation(prefix: str | os.PathLike[str]) -> str:
    """Return the bash commands that activate an environment. Raise `OSError` or `ValueError`."""
    import json  # every worker of a project imports this module

    root = Path(prefix)
    variables = {"CONDA_PREFIX": str(root), "CONDA_DEFAULT_ENV": str(root)}
    for file in sorted(root.glob("etc/conda/env_vars.d/*")):
        variables |= json.loads(file.read_bytes())
    if (root / STATE).exists():
        variables |= json.loads((root / STATE).read_bytes()).get("env_vars", {})
    lines = [f'export PATH={shlex.quote(str(root / "bin"))}:"$PATH"']
    for name, value in variables.items():
        if value != _UNSET and re.fullmatch(r"[A-Za-z_]\w*", name):
            lines.append(f"export {name}={shlex.quote(str(value))}")
    lines += [f". {shlex.quote(str(script))}" for script in sorted(root.glob("etc/conda/activate.d/*.sh"))]
    return "\n".join(lines) + "\n"


def activate(prefix: Path, variables: Mapping[str, str], stopped: threading.Event) -> dict[str, str]:
    """Return the variables that activation adds or changes. Raise `OSError` or `ValueError`."""
    if variables.get("CONDA_PREFIX") == str(prefix):
        return {}
    import json
    import shutil

    from zlb.software.conda.micromamba import run_program

    # Printing them twice tells the scripts' changes from those that the shell and Python make themselves.
    show = shlex.join([sys.executable, "-ISc", _PRINT_VARIABLES])
    script = f"{show}\n{{\n{write_activation(prefix)}}} >&2\n{show}\nexit"
    ended = run_program([shutil.which("bash") or "/bin/sh", "-c", script], variables, stopped)
    lines = [line for line in ended.stdout.splitlines() if line.startswith("{")]
    if len(lines) != 2:
        raise OSError(f"an activation script has ended the shell: {ended.stderr}")
    before, after = map(json.loads, lines)
    return {name: value for name, value in after.items() if before.get(name) != value}
