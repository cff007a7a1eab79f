"""The layout of a virtual environment, and what a worker is told about the submitter's."""

import glob
import os
import sys
from collections.abc import Mapping
from typing import NamedTuple

CONFIG = "pyvenv.cfg"
SCRIPTS = "Scripts" if sys.platform == "win32" else "bin"


class Activation(NamedTuple):
    """How the programs that items start find the packages. It travels as a dict, in `Settings.activation`."""

    is_for_commands: bool = False
    is_on_path: bool = True
    """False for an environment that is not active, and that the command names by its path."""
    place: str = ""
    """Where the submitter's environment is in the project, such as `.venv`; empty if it is outside."""
    editable_files: Mapping[str, bytes] = {}
    """What installing the project as editable has put into site-packages, by relative path."""
    editable_scripts: Mapping[str, bytes] = {}
    conda_place: str = ""
    """Like `place`, for the active conda environment, such as `.pixi/envs/default`."""
    conda_python: str = ""
    """The minor version of Python, if the editable installation is in a conda environment."""


class VirtualEnvironment(NamedTuple):
    """A directory with a `pyvenv.cfg`, of any version of Python."""

    prefix: str
    config: dict[str, str]

    @classmethod
    def read(cls, prefix: str) -> VirtualEnvironment | None:
        """Return None if the directory is not one."""
        try:
            with open(os.path.join(prefix, CONFIG), encoding="utf-8", errors="surrogateescape") as file:
                lines = [line.partition("=") for line in file]
        except OSError:
            return None
        return cls(prefix, {key.strip(): value.strip() for key, _, value in lines if value})

    @classmethod
    def around(cls, python: str) -> VirtualEnvironment | None:
        """Return the one that an interpreter belongs to, if any."""
        return cls.read(os.path.dirname(os.path.dirname(python)))

    @property
    def python(self) -> str:
        return os.path.join(self.prefix, SCRIPTS, "python.exe" if sys.platform == "win32" else "python")

    @property
    def version(self) -> str:
        """Python's minor version, such as "3.14"."""
        full = self.config.get("version_info") or self.config.get("version", "")
        return ".".join(full.split(".")[:2])

    def list_sites(self) -> list[str]:
        """Return its directories of packages. `lib64` is usually a link to `lib`."""
        pattern = "Lib" if sys.platform == "win32" else f"lib*/*{self.version}*"
        found = sorted(glob.glob(os.path.join(glob.escape(self.prefix), pattern, "site-packages")))
        return [site for site in found if site == found[0] or not os.path.samefile(site, found[0])]
