"""The conda environments of a run on this machine. `RunEnvironment` prepares them before the Python packages."""

import json
import os
import threading
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec.structs import replace

from zlb.calls.pool.submitter_environment import SubmitterEnvironment
from zlb.core.grid_errors import InstallFailed
from zlb.software.conda.activation import PREFIXES_VARIABLE, activate
from zlb.software.conda.layout import hash_builds, list_sites, read_python_version
from zlb.software.conda.requests import PYTHON_SCOPE, narrow_link
from zlb.software.packages.installed import identify_sites
from zlb.wire.call_batches import CondaOrigin

if TYPE_CHECKING:
    from zlb.software.conda.preparing import AddPackages
    from zlb.software.supply import SubmitterLink


class RunConda:
    """One run's conda environments. They stay in the cache until `leases` is closed."""

    def __init__(
        self,
        link: SubmitterLink | None,
        add_packages: AddPackages,
        stopped: threading.Event,
        leases: ExitStack,
    ) -> None:
        self._link = link
        self._add_packages = add_packages
        self._stopped = stopped
        self._leases = leases
        self._active: Path | None = None
        self.python_prefix: Path | None = None
        """The one that has the run's Python and its packages, if any."""
        self.other_python = ""
        """Its interpreter, unless workers would have that anyway, together with the program's `sys.path`."""
        self.variables: dict[str, str] = {}
        """What workers get in addition."""

    def prepare(self, origins: Sequence[CondaOrigin], inherited: Mapping[str, str], is_at_home: bool) -> None:
        prefixes = {}
        for position, origin in enumerate(origins):
            original = os.fsdecode(origin.prefix)
            is_in_place = _is_unchanged(origin, is_at_home or self._link is None)
            prefix = Path(original) if is_in_place else self._install(position)
            prefixes[original] = str(prefix)
            if origin.is_active:
                self._active = prefix
                self.variables |= activate(prefix, inherited, self._stopped)
            if origin.has_python:
                self.python_prefix = prefix
                if not is_in_place:  # the packages in this account's ~/.local would come first
                    self.variables["PYTHONNOUSERSITE"] = "1"
        self.variables[PREFIXES_VARIABLE] = json.dumps(prefixes)

    def find_python(self, version: str) -> str:
        """Return the active environment's interpreter, if it has that minor version."""
        if self._active and read_python_version(self._active) == version:
            return str(self._active / "bin/python")
        return ""

    def fetch_python(self, version: str) -> str:
        """Return conda-forge's interpreter, which the submitter chooses, and sends if necessary."""
        return str(self._install(PYTHON_SCOPE, version) / "bin/python")

    def replace_python(self, base: SubmitterEnvironment) -> SubmitterEnvironment:
        """Return `base` with the interpreter and packages of `python_prefix`."""
        prefix = self.python_prefix
        assert prefix is not None
        if Path(base.find_python()).parent == prefix / "bin":
            return base
        sites = list(map(os.fsencode, list_sites(prefix)))
        self.other_python = str(prefix / "bin/python")
        python = os.fsencode(self.other_python)
        return replace(
            base, python=python, python_version=read_python_version(prefix), path=sites, sites=sites
        )

    def _install(self, scope: int | str, python: str = "") -> Path:
        from zlb.software.conda.preparing import use_conda

        if self._link is None:
            raise InstallFailed("it was changed or removed after the run began")
        link = narrow_link(self._link, scope)
        return self._leases.enter_context(use_conda(link, self._add_packages, self._stopped, python))


def _is_unchanged(origin: CondaOrigin, is_at_home: bool) -> bool:
    """Return whether the submitter's own directory is here. At home, a restart may have changed its identity."""
    prefix = os.fsdecode(origin.prefix)
    try:
        is_own = is_at_home or identify_sites([prefix]) == origin.identity
        return is_own and hash_builds(Path(prefix)) == origin.builds
    except OSError:
        return False
