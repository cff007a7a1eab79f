"""The submitter's answers about a conda environment, or about a Python. One thread at a time asks for them."""

import os
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import cached_property, partial
from pathlib import Path

import msgspec

from zlb.core.humanize import list_some
from zlb.core.software import PACKAGE, PACKAGE_LIST, Platform, Wanted
from zlb.software.conda.activation import STATE
from zlb.software.conda.archives import Downloader
from zlb.software.conda.changes import Changes
from zlb.software.conda.description import Archive, CondaList, name_subdir
from zlb.software.conda.installed import InstalledEnvironment, PackageRecord
from zlb.software.conda.layout import CACHES, list_sites, read_python_version
from zlb.software.conda.micromamba import obtain_micromamba
from zlb.software.conda.pixi import read_pixi_activation
from zlb.software.conda.requests import CONDA_ARCHIVE, CONDA_INSTALLER, CONDA_LIST
from zlb.software.conda.solving import list_differences, solve_python, solve_same, suits
from zlb.software.conda.sources import describe_archive, find_archive
from zlb.software.packages.installed import InstalledPackage
from zlb.software.packages.offer import PackageOffer


class CondaOffer(ABC):
    """Lists of conda packages by platform, and their files. A machine gets only what a list has named."""

    def __init__(self) -> None:
        self._platforms: set[Platform] = set()
        self._sources: dict[str, Callable[[Path], Path]] = {}
        """What finds or writes each archive, by its SHA-256."""
        self._downloader = Downloader()

    def answer(self, wanted: Wanted, folder: Path) -> Path:
        """See `Provider`."""
        platform = wanted.platform
        if wanted.kind == CONDA_ARCHIVE and wanted.name in self._sources and platform is None:
            return self._sources[wanted.name](folder)
        if wanted.kind == CONDA_INSTALLER and platform is not None and platform in self._platforms:
            return obtain_micromamba(platform)
        if wanted.kind != CONDA_LIST or platform is None:
            raise ValueError("the run has no such file")
        self._platforms.add(platform)
        file = folder / "list"
        file.write_bytes(msgspec.msgpack.encode(self._describe(wanted.name, platform, folder)))
        return file

    @abstractmethod
    def _describe(self, name: str, platform: Platform, folder: Path) -> CondaList: ...

    def _offer_archives(
        self, records: Iterable[PackageRecord], edited: Collection[os.stat_result] = ()
    ) -> tuple[Archive, ...]:
        archives = []
        for record in records:
            archives.append(describe_archive(record))
            self._sources[archives[-1].sha256] = partial(find_archive, record, self._downloader, edited)
        return tuple(archives)


class PythonOffer(CondaOffer):
    """conda-forge's Python. A run uses at most two minor versions: one for its workers, and one for commands."""

    def __init__(self) -> None:
        super().__init__()
        self._versions: set[str] = set()

    def _describe(self, name: str, platform: Platform, folder: Path) -> CondaList:
        if len(self._versions | {name}) > 2:
            raise ValueError("the run does not use that version of Python")
        self._versions.add(name)
        return CondaList(self._offer_archives(solve_python(name, platform, folder)), is_solved=True)


class EnvironmentOffer(CondaOffer):
    """An environment of this machine. `variables` are the submitter's if it is the active one, and else empty."""

    def __init__(self, prefix: Path, variables: Mapping[str, str]) -> None:
        super().__init__()
        self._prefix = prefix
        self._variables = variables
        self._installed = InstalledEnvironment(prefix)

    def answer(self, wanted: Wanted, folder: Path) -> Path:
        if wanted.kind in (PACKAGE_LIST, PACKAGE):
            return self._pip_offer.providers[wanted.kind](wanted, folder)
        return super().answer(wanted, folder)

    @cached_property
    def _pip_offer(self) -> PackageOffer:
        names = {InstalledPackage(metadata).name for metadata in self._installed.pip_metadata}
        return PackageOffer(
            list(map(str, list_sites(self._prefix))), read_python_version(self._prefix), names
        )

    def _describe(self, name: str, platform: Platform, folder: Path) -> CondaList:
        if name:
            raise ValueError("a request for an environment must name only a platform")
        records = self._installed.records
        generated, notes = read_pixi_activation(self._variables)
        changes = Changes(self._prefix, *self._installed.differences, generated)
        edited = changes.written.values()
        is_solved = not suits(records, platform)
        if is_solved:
            solution = solve_same(records, platform, folder)
            differences = list_some(list_differences(records, solution), 20) or "the same versions"
            notes.append(f"has other builds for {name_subdir(platform)}, with {differences}")
            records = self._drop_replaced(solution, changes.removed)
            portable = {name: status for name, status in changes.written.items() if _is_activation(name)}
            unportable = changes.written.keys() - portable.keys()
            if staying := sorted(name for name in unportable if not name.startswith(CACHES)):
                notes.append(f"lacks your changes to {list_some(staying, 3)} on another platform")
            changes = Changes(self._prefix, portable, [], generated)
        return CondaList(
            self._offer_archives(records, edited),
            self._offer_changes(changes, folder),
            os.fsencode(self._prefix),
            is_solved,
            bool(self._installed.pip_metadata),
            tuple(notes),
        )

    def _drop_replaced(self, solution: list[PackageRecord], removed: Sequence[str]) -> list[PackageRecord]:
        """Leave out the packages that pip has uninstalled, usually for another version."""
        gone = {name for name in removed if name.endswith(".dist-info/METADATA")}
        replaced = set()
        for record in self._installed.records:
            if any(entry.path in gone for entry in record.paths_data.paths):
                replaced.add(record.name)
        return [record for record in solution if record.name not in replaced]

    def _offer_changes(self, changes: Changes, folder: Path) -> Archive | None:
        if not (changes.written or changes.removed or changes.generated):
            return None
        archive = changes.describe(folder)
        self._sources[archive.sha256] = changes.pack
        return archive


def _is_activation(name: str) -> bool:
    return name == STATE or name.startswith("etc/conda/")
