"""Gives an environment the submitter's packages, file for file. `zlb/software/packages/` has the steps."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path

from zlb.calls.pool.environment_builder import EnvironmentBuilder, Recipe, locate_python
from zlb.calls.pool.interpreters import is_free_threaded
from zlb.core import humanize
from zlb.core.grid_errors import InstallFailed
from zlb.core.software import PACKAGE_LIST, Wanted
from zlb.drivers.system.directories import cache_directory
from zlb.software.environment_cache import list_environments
from zlb.software.packages import linking
from zlb.software.packages.description import PackageList, explain_staying
from zlb.software.packages.gathering import Gathering, are_loans_unchanged
from zlb.software.packages.installed import (
    NEVER_SENT,
    list_lacking,
)
from zlb.software.supply import SubmitterLink, read_platform
from zlb.software.uv import exclude_packages


def fetch_description(link: SubmitterLink) -> PackageList:
    """Raise `InstallFailed`, `OSError` or `ValueError`."""
    [answer] = link.fetch([Wanted(PACKAGE_LIST, platform=read_platform())])
    if isinstance(answer, str):
        raise InstallFailed(answer)
    return PackageList.read(answer)


class PackagesByFiles:
    """The described packages of one run.

    `installed` has the sites of each environment that may have copies. The new one also imports from `inherited`,
    and links to the equal packages in `lending` instead of copying them. `prefers_copies` is for the user's own
    environment, which may change again. It lends only if a package is gone, because each run then builds anew.
    """

    def __init__(
        self,
        builder: EnvironmentBuilder,
        link: SubmitterLink,
        described: PackageList,
        installed: Sequence[list[str]] = (),
        inherited: Sequence[str] = (),
        lending: Sequence[str] = (),
        prefers_copies: bool = False,
    ) -> None:
        self._builder = builder
        self._link = link
        self._described = described
        self._installed = installed
        self._inherited = inherited
        self._lending = lending
        self._prefers_copies = prefers_copies
        self._lacking_pins = list_lacking(inherited, described.managed)
        if self._lacking_pins:
            link.warn(
                f"conda or your system has built {humanize.list_some(self._lacking_pins, 8)}, so this machine asks its "
                "index for the same names. To send your own files, use a virtual environment, "
                "conda=True or ZLB_CONDA=1."
            )

    def plan(self) -> Recipe:
        digests = [package.digest.hex() for package in self._described.packages]
        lenders = () if self._prefers_copies else self._lending
        return Recipe([*digests, *self._lacking_pins, *lenders], self._fill, self._is_intact)

    def _is_intact(self, directory: Path) -> bool:
        return linking.is_intact(directory) and are_loans_unchanged(directory, self._described.packages)

    def _check_abi(self, python: Path) -> None:
        """Raise `InstallFailed`. This starts the interpreter, so its environment must still be empty."""
        compiled = [package for package in self._described.packages if package.abi_tags]
        if not compiled:
            return
        is_free = is_free_threaded(python)
        unsuited = [one.name for one in compiled if all(("t" in tag) != is_free for tag in one.abi_tags)]
        if unsuited:
            raise InstallFailed(
                f"the machine's Python is {'' if is_free else 'not '}free-threaded, so its ABI does not suit your "
                f"build of {humanize.list_some(unsuited, 8)}: use the same kind of Python on both machines"
            )

    def _fill(self, directory: Path) -> None:
        self._check_abi(locate_python(directory))
        is_whole = self.add_to(directory, self._builder.find_site(directory))
        self._builder.add_own_packages(directory)
        if is_whole:  # else the next run tries again, and warns again
            linking.seal_environment(directory)

    def add_to(self, directory: Path, site: Path) -> bool:
        """Add them to a virtual or conda environment, and return whether all could follow."""
        python = locate_python(directory)
        gathering = Gathering(self._described.packages, directory)
        gathering.take_cached(list_environments(cache_directory()))
        gathering.reserve_equal(self._lending)
        for sites in self._installed:
            if sites != self._lending:
                gathering.take_installed(sites)
        if missing := gathering.missing:
            self._link.announce([one.name for one in missing], sum(one.size for one in missing))
        gathering.take_indexed(partial(self._download, python, "--no-deps"))
        gathering.take_supplied(self._link)
        gathering.take_named(self._lacking_pins, partial(self._download_with_dependencies, python))
        gathering.place_reserved(may_lend=bool(gathering.gone) or not self._prefers_copies)
        gathering.add_stand_ins(self._inherited)
        trees = gathering.list_trees()
        linking.add_launchers(trees, python, site, self._builder.uv)
        for tree in trees:
            linking.link_tree(tree, python, site)
        for warning in explain_staying(gathering.staying):
            self._link.warn(warning)
        for package, reason in gathering.gone.items():
            self._link.warn(f"items that use {package.name} will fail: {reason}")
        return not (gathering.staying or gathering.gone)

    def _download_with_dependencies(self, python: Path, pins: Sequence[str], folder: Path) -> None:
        """A wheel may need more than conda's build. What the submitter has must not come in as a dependency."""
        names = [package.name for package in self._described.packages if package.version]
        names += [pin.partition("==")[0] for pin in self._described.managed if pin not in pins]
        self._download(python, exclude_packages([*names, *NEVER_SENT], folder), pins, folder)

    def _download(self, python: Path, option: str, pins: Sequence[str], folder: Path) -> None:
        prefix = self._builder.confine_installer(folder)
        cache = f"--cache-dir={folder / 'uv'}"  # uv's shared cache has no size limit
        self._builder.uv.download(pins, str(python), folder, option, cache, prefix=prefix)
