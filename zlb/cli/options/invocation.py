"""How zlb was called, so that the commands it suggests can be typed as printed."""

import os
import shutil
import sys
from typing import Any

import click

from zlb.drivers.system.shell import join_command, quote


def suggest(*arguments: object) -> str:
    """Return the command line `zlb ARGUMENTS` as this person can type it: `bin/zlb wait j-7Q2MXK` in a clone."""
    return " ".join((_program(), *(quote(str(argument)) for argument in arguments)))


def spell_option(option: click.Option, value: Any) -> list[str]:
    """Return the arguments that give `option` this value; none for None."""
    flag = option.opts[-1]
    if value is None:
        return []
    if option.is_flag:
        return [flag] if value else option.secondary_opts
    return [word for item in (value if option.multiple else [value]) for word in (flag, str(item))]


def _program() -> str:
    folder, name = os.path.split(sys.argv[0])
    if name == "__main__.py" and os.path.basename(folder) == "zlb":
        return "python -m zlb"
    beside = os.path.join(folder, "zlb" + os.path.splitext(name)[1])  # .exe or .cmd on Windows
    if not folder or not name.startswith("zlb") or name.endswith(".py") or not os.access(beside, os.X_OK):
        return "zlb"
    on_path = shutil.which("zlb")
    return "zlb" if on_path is not None and os.path.samefile(on_path, beside) else join_command(beside)
