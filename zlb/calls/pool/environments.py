"""Finds or builds the virtual environment of a run.

An environment of this machine serves if it suits (`interpreters.py`). Otherwise `environment_builder.py` makes one,
with the submitter's packages (`packages_by_files.py`) or with requirements (`packages_by_name.py`).
"""

import logging
import os
import re
import sys
import sysconfig
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import ExitStack
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING

from zlb.calls.exchange.host_variables import PACKAGES_VARIABLE
from zlb.calls.pool.environment_builder import EnvironmentBuilder, Recipe, locate_python
from zlb.calls.pool.interpreters import PresentEnvironment, find_with_uv, list_present
from zlb.calls.pool.submitter_environment import SubmitterEnvironment
from zlb.core import humanize, limits
from zlb.core.grid_errors import InstallFailed
from zlb.drivers.pip_settings import FOLLOWS_PIP
from zlb.software.packages.installed import find_prefix, identify_sites, list_lacking
from zlb.software.uv import Uv
from zlb.wire.call_batches import CONDA_REQUIREMENT, STORED_IDENTITY, PackageOrigin
from zlb.wire.capabilities import explain_old_python

if TYPE_CHECKING:
    from zlb.calls.pool.run_conda import RunConda
    from zlb.drivers.system.sandbox.bubblewrap import Sandbox
    from zlb.software.packages.description import PackageList
    from zlb.software.supply import SubmitterLink

log = logging.getLogger("zlb")
URL = re.compile(r"[a-z][a-z0-9+.-]{0,15}://\S+", re.IGNORECASE)
URL_TRAILERS = "`'\").,;:"
NOT_COMPARED = (
    "your packages are installed by name, and the index may have others of the same name. "
    "Your own files follow only without volunteers, and unless the job is in an old format"
)
CHANGED_IN_USE = (
    "your packages have changed while the job uses them in place, so later items get the changed files"
)


class RunEnvironment:
    """The Python environment of a run. It is prepared in the background, and stays in the cache until `close`.

    `version` is a minor version of Python other than this process's, such as "3.15". If it is empty, the
    environment extends that of `submitter`, or else of this process. `origin` is that of `RunSetup`. If the
    submitter supplies its packages through `link`, the requirements are only their pins, and are not installed.
    `is_at_home` says that this is the submitter's machine.
    """

    def __init__(
        self,
        requirements: Sequence[str],
        version: str = "",
        sandbox: Sandbox | None = None,
        submitter: SubmitterEnvironment | None = None,
        origin: PackageOrigin | None = None,
        link: SubmitterLink | None = None,
        warn: Callable[[str], None] = log.warning,
        is_at_home: bool = False,
    ) -> None:
        self._link = link
        self._warn = warn
        self._is_at_home = is_at_home
        self._base = submitter or SubmitterEnvironment.capture()
        self.python: Future[str] = Future()
        """The interpreter's path, empty if the base satisfies the requirements; or `InstallFailed`."""
        self.paths: list[str] = []
        """What a sandbox must show for `python`. They are not read from the environment, which a wheel can change."""
        self._requirements = sorted(requirements)
        self._compares_pins = origin is not None
        """Whether to look for the exact versions before asking uv, which also wants their dependencies."""
        self._origin = origin or PackageOrigin()
        self._version = self._workers_version = version
        if self._origin.python not in ("", self._base.python_version):
            self._version = self._origin.python
        self._sandbox = sandbox
        self._closed = threading.Event()
        self._leases = ExitStack()
        """Keeps the run's environments in the cache."""
        self._uv = Uv(self._base.list_variables(), follows_pip=Path(sys.prefix, FOLLOWS_PIP).exists())
        self._thread = threading.Thread(target=self._run, name="zlb-environment", daemon=True)
        self._thread.start()

    def plan_worker(self) -> tuple[str, dict[str, str]]:
        """Return a worker's interpreter, as in `python`, and its further variables. Raise `InstallFailed`.

        The Python of commands may be too old for a worker.
        """
        python = self.python.result()
        variables = {}
        if self._origin.conda:
            variables = dict(self._conda.variables)
            if python and not self._origin.python and "PATH" in variables:
                variables["PATH"] = os.path.dirname(python) + os.pathsep + variables["PATH"]
            python = python or self._conda.other_python
        if python and self._origin.python:
            return "", variables | {PACKAGES_VARIABLE: python}
        return python, variables

    def close(self, wait: bool = False) -> None:
        """Abort the installation if it is still running."""
        self._closed.set()
        self._uv.abort()
        if wait:
            self._thread.join()

    def _run(self) -> None:
        try:
            if why := explain_old_python(self._workers_version):
                raise InstallFailed(why)
            with self._leases:
                if self._origin.conda:
                    self._provide_with_conda()
                else:
                    self._provide()
        except Exception as error:  # noqa: BLE001 - calls wait for the future
            if not self.python.done():  # else only the final eviction failed, which the next run repeats
                wanted = [f"Python {self._version}"] * bool(self._version) + self._requirements
                names = ", ".join(wanted[:3]) or "the packages"
                more = len(wanted) - 3
                names = _shorten(names, 100) + (f" and {more} more" if more > 0 else "")
                if self._origin.python:
                    names += " of your virtual environment (deactivate it if the command needs no Python)"
                self._fail(names, self._hide_urls(str(error)))

    def _fail(self, what: str, cause: str) -> None:
        cause = _shorten(cause, limits.INSTALL_ERROR_CHARACTERS_MAX)
        self.python.set_exception(InstallFailed(f"cannot install {what}: {cause}"))

    @cached_property
    def _conda(self) -> RunConda:
        from zlb.calls.pool.run_conda import RunConda

        return RunConda(self._link, self._add_to_conda, self._closed, self._leases)

    def _add_to_conda(self, link: SubmitterLink, added: PackageList, prefix: Path, site: Path) -> bool:
        from zlb.calls.pool.packages_by_files import PackagesByFiles

        return PackagesByFiles(self._builder, link, added).add_to(prefix, site)

    def _provide_with_conda(self) -> None:
        self._requirements = [line for line in self._requirements if not line.startswith(CONDA_REQUIREMENT)]
        try:
            if self._sandbox:
                raise InstallFailed("a sandboxed peer takes none, because their scripts would run unconfined")
            self._conda.prepare(self._origin.conda, self._base.list_variables(), self._is_at_home)
        except Exception as error:  # noqa: BLE001 - calls wait for the future
            self._fail("your conda environment", str(error))  # any URL in it is the submitter's
            return
        if self._conda.python_prefix:
            self._base = self._conda.replace_python(self._base)
            self._version = ""
        if self._conda.python_prefix and self._origin.identity:  # the requirements only list its packages
            self.python.set_result("")
        else:
            self._provide()
        self._closed.wait()

    def _hide_urls(self, text: str) -> str:
        """The error goes to the submitter, and the URL of the owner's package index may contain a token."""
        own = {url.rstrip(URL_TRAILERS) for url in URL.findall(" ".join(self._requirements))}
        hidden = URL.sub(lambda url: url[0] if url[0].rstrip(URL_TRAILERS) in own else "<URL hidden>", text)
        if hidden != text:
            log.warning("cannot install requirements: %s", humanize.text(text))
        return hidden

    @property
    def _builder(self) -> EnvironmentBuilder:
        if getattr(sys, "frozen", False):
            raise InstallFailed("a packaged program cannot add packages")
        return EnvironmentBuilder(self._base, self._version, self._sandbox, self._uv)

    def _provide(self) -> None:
        present = []
        if self._compares_pins:
            present = list_present(self._base, self._version, self._origin, bool(self._sandbox))
        if known := next(filter(self._needs_no_comparison, present), None):
            self.python.set_result(known.python)
        elif not self._origin.identity:
            self._provide_by_name()
        elif self._link:
            self._provide_by_files(self._link, present)
        else:
            raise InstallFailed("the environment was changed or removed after the run began")

    def _needs_no_comparison(self, environment: PresentEnvironment) -> bool:
        identity = self._origin.identity
        if identity == identify_sites(environment.sites):
            return True
        if identity == STORED_IDENTITY or (identity and self._link):
            return False
        return not list_lacking(environment.sites, self._requirements)

    def _provide_by_name(self) -> None:
        from zlb.calls.pool.packages_by_name import PackagesByName

        is_complete = self._origin.platform == sysconfig.get_platform()
        packages = PackagesByName(self._builder, self._requirements, is_complete)
        if self._origin.platform and self._requirements:
            self._warn(NOT_COMPARED)
        if not self._version and packages.are_in_base():
            self.python.set_result("")
        else:
            self._use_cached(packages.plan())

    def _provide_by_files(self, link: SubmitterLink, present: Sequence[PresentEnvironment]) -> None:
        from zlb.calls.pool.packages_by_files import PackagesByFiles, fetch_description
        from zlb.software.packages.gathering import are_loans_unchanged, has_packages

        described = fetch_description(link)
        equal = next((one for one in present if has_packages(one.sites, described)), None)
        if not (equal and self._is_submitters(equal)):  # else nothing has to follow
            for warning in described.warnings:
                link.warn(warning)
        if equal:
            self.python.set_result(equal.python)
            if self._origin.identity == STORED_IDENTITY:
                self._warn_of_change(link, partial(has_packages, equal.sites, described))
            return
        installed = [one.sites for one in present]
        inherited = [] if self._version else list(map(os.fsdecode, self._base.sites))
        can_link = sys.platform != "win32" and not self._sandbox  # Windows needs a privilege for it
        lending = installed[0] if installed and can_link else []
        is_users = bool(lending) and self._is_submitters(present[0])
        packages = PackagesByFiles(self._builder, link, described, installed, inherited, lending, is_users)
        directory = self._use_cached(packages.plan())
        if lending and self._origin.identity == STORED_IDENTITY:
            self._warn_of_change(link, partial(are_loans_unchanged, directory, described.packages))

    def _is_submitters(self, environment: PresentEnvironment) -> bool:
        """Return whether an environment with equal packages is at the submitter's own path, as on a shared disk."""
        prefix = Path(os.fsdecode(self._origin.prefix)).resolve()
        return self._is_at_home or prefix in map(find_prefix, environment.sites)

    def _warn_of_change(self, link: SubmitterLink, is_unchanged: Callable[[], bool]) -> None:
        """Users go on working in their environment while a detached job runs."""
        while not self._closed.wait(limits.PACKAGES_RECHECK_SECONDS_MAX):
            if not is_unchanged():
                link.warn(CHANGED_IN_USE)
                return

    def _use_cached(self, recipe: Recipe) -> Path:
        """Provide that environment until `close`, and return its directory."""
        interpreter = self._find_interpreter() if self._version else self._base.find_python()
        directory = self._leases.enter_context(self._builder.use(interpreter, recipe))
        if self._sandbox:
            from zlb.drivers.system.sandbox.mounts import list_interpreter_paths

            self.paths = [str(directory), *list_interpreter_paths(interpreter)]
        self.python.set_result(str(locate_python(directory)))
        self._leases.callback(self._closed.wait)
        return directory

    def _find_interpreter(self) -> str:
        if self._origin.conda and (python := self._conda.find_python(self._version)):
            return python
        try:
            return find_with_uv(self._uv, self._version)
        except InstallFailed as own_error:
            if self._link is None or self._sandbox:
                raise
            try:
                return self._conda.fetch_python(self._version)
            except OSError as error:
                log.info("uv cannot provide Python %s: %s", self._version, humanize.text(str(own_error)))
                raise InstallFailed(
                    f"the machine lacks that Python and cannot download it, nor can yours send it ({error}). "
                    "Install it there, or set ZLB_CONDA_FORGE to a mirror of conda-forge"
                ) from None


def _shorten(text: str, length: int) -> str:
    return text if len(text) <= length else f"{text[: length // 2]} ... {text[-length // 2 :]}"
