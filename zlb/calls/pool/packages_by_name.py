"""Installs requirements with uv: those that the user has listed, and the pins that volunteers and old jobs have.

The package index and all other options come from the owner's uv configuration.
"""

import re
import shutil
from collections.abc import Sequence
from pathlib import Path

from zlb.calls.packing.requirements import read_requirements
from zlb.calls.pool.environment_builder import EnvironmentBuilder, Recipe, locate_python
from zlb.core.grid_errors import InstallFailed
from zlb.software.uv import exclude_packages


class PackagesByName:
    """The requirements of one run. Raises `InstallFailed` or `InputError`.

    With `is_complete` they are installed as they are. They work for the submitter, even if they conflict.
    """

    def __init__(self, builder: EnvironmentBuilder, requirements: Sequence[str], is_complete: bool) -> None:
        self._builder = builder
        self._requirements = list(read_requirements(requirements))  # they may come from the network
        self._is_complete = is_complete
        if builder.sandbox and re.search(r"[@/\\$]", "".join(self._requirements)):
            raise InstallFailed("a sandboxed peer installs only wheels from its own index, not URLs or paths")
        self._options: tuple[str, ...] = ()
        if builder.sandbox:
            self._options = "--no-build", "--no-compile-bytecode"  # compiling would start the interpreter

    def are_in_base(self) -> bool:
        python = self._builder.base.find_python()
        return self._builder.uv.is_installed(self._requirements, python, *self._options)

    def plan(self) -> Recipe:
        return Recipe(self._requirements, self._fill, omits_dependencies=self._is_complete)

    def _fill(self, directory: Path) -> None:
        downloads = directory / "uv"  # uv's shared cache has no size limit
        if self._requirements:
            options = ["--quiet", "--link-mode=hardlink", f"--cache-dir={downloads}"]
            if self._is_complete:
                options.append("--no-deps")
            else:
                # Workers have zlb, and an index may have an unrelated namesake.
                options.append(exclude_packages(["zlb"], directory))
            options += [*self._options, f"--python={locate_python(directory)}", "-r", "-"]
            prefix = self._builder.confine_installer(directory)
            self._builder.uv.run("pip", "install", *options, lines=self._requirements, prefix=prefix)
        shutil.rmtree(downloads, ignore_errors=True)
        self._builder.add_own_packages(directory)
