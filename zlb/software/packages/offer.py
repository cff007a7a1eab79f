"""The submitter's answers about its Python packages."""

from collections.abc import Container, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from zlb.core import limits
from zlb.core.grid_errors import InstallFailed
from zlb.core.software import PACKAGE, PACKAGE_LIST, Wanted

if TYPE_CHECKING:
    from zlb.software.packages.contents import Files
    from zlb.software.supply import Provider

CHANGED = "your environment has changed since the run began: start the run again"


class PackageOffer:
    """The packages of `Inventory(sites, names)`, for a minor version of Python.

    It reads and imports nothing until a machine asks. `SoftwareSupplier` calls it from one thread at a time.
    """

    def __init__(self, sites: Sequence[str], python: str, names: Container[str] | None = None) -> None:
        self._sites = sites
        self._python = python
        self._names = names
        self._described: dict[Wanted, Files] = {}
        """All that a machine may ask for."""
        self._platform_count = 0

    @property
    def providers(self) -> dict[str, Provider]:
        return {PACKAGE_LIST: self._describe, PACKAGE: self._pack}

    def _describe(self, wanted: Wanted, folder: Path) -> Path:
        from zlb.software.packages.contents import measure_files
        from zlb.software.packages.description import Package, PackageList, explain_staying
        from zlb.software.packages.inventory import Inventory
        from zlb.software.packages.other_platforms import PlatformChoice, list_abi_tags
        from zlb.software.packages.stand_ins import list_entrances

        if wanted.platform is None or wanted.name:
            raise ValueError("a request for the list of packages must name only a platform")
        self._platform_count += 1
        if self._platform_count > limits.PACKAGE_PLATFORMS_MAX:
            raise ValueError(f"a run supplies at most {limits.PACKAGE_PLATFORMS_MAX} platforms")
        inventory = Inventory(self._sites, self._names)
        choice = PlatformChoice(inventory.groups, wanted.platform, self._python, folder)
        staying = inventory.staying | choice.staying
        packages = []
        for group in choice.groups:
            try:
                digest, size = measure_files(group.files)
            except FileNotFoundError:
                raise InstallFailed(CHANGED) from None
            except OSError as error:
                staying[group.name] = str(error)
                continue
            may_be_indexed = group.distribution is not None and not group.distribution.is_direct
            package = Package(
                group.name,
                group.version,
                digest,
                size,
                may_be_indexed,
                list_abi_tags(group),
                list_entrances(group),
            )
            self._described[package.wanted] = group.files
            packages.append(package)
        warnings = explain_staying(staying) + choice.explain_local_builds()
        file = folder / "packages"
        file.write_bytes(msgspec.msgpack.encode(PackageList(packages, warnings, tuple(choice.managed))))
        return file

    def _pack(self, wanted: Wanted, folder: Path) -> Path:
        from zlb.software.packages.contents import pack_archive

        if wanted not in self._described:
            raise ValueError("the run has no such package")
        file = folder / "package.tar.gz"
        try:
            pack_archive(self._described[wanted], file)
        except FileNotFoundError:
            raise InstallFailed(CHANGED) from None
        except OSError as error:  # such as a full disk
            raise InstallFailed(f"your machine cannot pack a package: {error}") from None
        return file
