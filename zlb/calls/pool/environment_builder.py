"""Creates a run's virtual environment in the cache. `packages_by_files.py` or `packages_by_name.py` fills it.

The machine's own packages stay importable behind the run's, so that adding a requirement never takes a package away.
They do not suit another version of Python, whose environment gets only cloudpickle in addition.

For a sandboxed run, uv takes only wheels, so it runs no code of the packages, and it can write only the new
environment. Its interpreter is never started outside the sandbox afterwards, because `.pth` files would run.
"""

import hashlib
import os
import shutil
import sys
import sysconfig
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from zlb.calls.pool.submitter_environment import SubmitterEnvironment
from zlb.drivers.system.directories import cache_directory
from zlb.software.environment_cache import use_environment
from zlb.software.uv import Uv
from zlb.wire.capabilities import CURRENT

if TYPE_CHECKING:
    from zlb.drivers.system.sandbox.bubblewrap import Sandbox


class Recipe(NamedTuple):
    """What goes into an environment. The functions get its directory."""

    contents: list[str]
    """Environments with equal contents are interchangeable."""
    fill: Callable[[Path], None]
    is_intact: Callable[[Path], bool] = Path.is_dir
    omits_dependencies: bool = False


class EnvironmentBuilder(NamedTuple):
    """What both ways of installing need. See `RunEnvironment` for `version`."""

    base: SubmitterEnvironment
    version: str
    sandbox: Sandbox | None
    uv: Uv

    def use(self, interpreter: str, recipe: Recipe) -> AbstractContextManager[Path]:
        """Provide the directory of the cached environment, which is built if necessary."""
        if self.version:
            import cloudpickle

            versions = f"{self.version} {cloudpickle.__version__}"
        else:
            versions = f"{self.base.python_version} {sys.version}"
        identity = repr((interpreter, versions, recipe.contents)).encode() + b" confined" * bool(self.sandbox)
        identity += b" complete" * recipe.omits_dependencies
        key = hashlib.sha256(identity).hexdigest()[:16]  # Windows paths must stay short
        return use_environment(
            cache_directory(), key, partial(self._build, interpreter, recipe), recipe.is_intact
        )

    def _build(self, interpreter: str, recipe: Recipe, directory: Path) -> None:
        self.uv.run("venv", "--no-project", "--no-cache", f"--python={interpreter}", str(directory))
        recipe.fill(directory)

    def confine_installer(self, directory: Path) -> Sequence[str]:
        """Return what goes before uv's command line, so that a sandboxed run writes only there."""
        return self.sandbox.confine_installer(directory) if self.sandbox else ()

    def find_site(self, directory: Path) -> Path:
        return _find_path(directory, "purelib", self.version or self.base.python_version)

    def add_own_packages(self, directory: Path) -> None:
        packages = self.find_site(directory)
        if self.version:
            _copy_cloudpickle(packages)
            return
        lines = [f"import site; site.addsitedir({os.fsdecode(path)!a})\n" for path in self.base.sites]
        inherited = packages / "zlb-inherited.pth"
        inherited.unlink(missing_ok=True)  # a package's file of that name would be shared
        inherited.write_text("".join(lines), "ascii")


def _copy_cloudpickle(packages: Path) -> None:
    """Workers need it. It is pure Python, so ours serves any version, and no package index is needed."""
    import cloudpickle

    if not (packages / "cloudpickle").exists():
        shutil.copytree(Path(cloudpickle.__file__).parent, packages / "cloudpickle")


def _find_path(directory: Path, name: str, version: str = CURRENT.python) -> Path:
    versions = {"py_version_short": version, "abi_thread": ""} if version != CURRENT.python else {}
    return Path(sysconfig.get_path(name, "venv", {"base": str(directory)} | versions))


def locate_python(directory: Path) -> Path:
    return _find_path(directory, "scripts") / f"python{sysconfig.get_config_var('EXE')}"
