"""Reads the descriptions of software on behalf of a detached job, whose submitter cannot be asked later."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path

import msgspec
from msgspec.structs import replace

from zlb.core.software import PACKAGE_LIST, Platform, Wanted
from zlb.drivers.system.directories import cache_directory
from zlb.software.conda.archives import is_archive
from zlb.software.conda.description import Archive, CondaList
from zlb.software.conda.installing import locate_archive
from zlb.software.conda.requests import CONDA_ARCHIVE, CONDA_INSTALLER, CONDA_LIST, name_kind
from zlb.software.environment_cache import list_environments
from zlb.software.packages.contents import Files, has_digest, list_tree, pack_archive
from zlb.software.packages.description import Package, PackageList
from zlb.software.packages.gathering import find_tree, select_files
from zlb.software.packages.installed import follow_sites
from zlb.software.packages.inventory import FileGroup, Inventory
from zlb.software.supply import Provider
from zlb.store.blobs import Blob
from zlb.wire.call_batches import PackageOrigin

Part = Package | Archive | None
"""What a description says of a file. It is None if no cache keeps that file, so that a job always has to carry it."""


def list_descriptions(origin: PackageOrigin | None, platform: Platform) -> list[Wanted]:
    """Return the first requests of a machine that has nothing but Python."""
    if origin is None:
        return []
    kinds = [name_kind(position, CONDA_LIST) for position in range(len(origin.conda))]
    if origin.identity and not any(conda.has_python for conda in origin.conda):
        kinds.append(PACKAGE_LIST)
    return [Wanted(kind, platform=platform) for kind in kinds]


def list_parts(wanted: Wanted, answer: Blob) -> dict[Wanted, Part]:
    """Return the requests of such a machine that follow from an answer. They have the scope of its request."""
    scope, dot, kind = wanted.kind.rpartition(".")
    parts: dict[Wanted, Part] = {}
    if kind == PACKAGE_LIST:
        packages = msgspec.msgpack.decode(answer.read(0, answer.size), type=PackageList).packages
        parts = {package.wanted: package for package in packages}
    elif kind == CONDA_LIST:
        listed = msgspec.msgpack.decode(answer.read(0, answer.size), type=CondaList)
        parts = {Wanted(CONDA_ARCHIVE, archive.sha256): archive for archive in listed.archives}
        parts[Wanted(CONDA_INSTALLER, platform=wanted.platform)] = None
        if listed.changes:
            parts[Wanted(CONDA_ARCHIVE, listed.changes.sha256)] = None
        if listed.has_pip_packages:
            parts[Wanted(PACKAGE_LIST, platform=wanted.platform)] = None
    return {replace(request, kind=scope + dot + request.kind): part for request, part in parts.items()}


class LocalCopies:
    """The described parts that this machine has in its caches or in `sites`. Each is compared before it is supplied."""

    def __init__(self, sites: Sequence[str]) -> None:
        self._sites = sites
        self._parts: dict[Wanted, Part] = {}

    def add_description(self, wanted: Wanted, answer: Blob) -> None:
        self._parts |= list_parts(wanted, answer)

    @property
    def providers(self) -> dict[str, Provider]:
        return {wanted.kind: self._provide for wanted in self._parts}

    def _provide(self, wanted: Wanted, folder: Path) -> Path:
        part = self._parts.get(wanted)
        if isinstance(part, Archive) and is_archive(locate_archive(part), part.sha256):
            return locate_archive(part)
        if isinstance(part, Package) and (files := self.find_files(part)):
            pack_archive(files, folder / "package.tar.gz")
            return folder / "package.tar.gz"
        raise FileNotFoundError("this machine has no equal files")

    def find_files(self, package: Package) -> Files | None:
        return next(
            (files for files in self._list_candidates(package) if has_digest(files, package.digest)), None
        )

    def _list_candidates(self, package: Package) -> Iterator[Files]:
        for environment in list_environments(cache_directory()):
            with suppress(FileNotFoundError):  # it lacks the package, or is being evicted
                yield list_tree(find_tree(environment, package))
        yield from select_files(self._installed, package)

    @cached_property
    def _installed(self) -> list[FileGroup]:
        return Inventory(follow_sites(self._sites)).groups
