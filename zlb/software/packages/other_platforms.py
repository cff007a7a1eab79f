"""Chooses the files for a machine's platform, in the submitter.

Installed files go wherever their wheel's tags allow. Otherwise the submitter downloads the same version for that
platform. An installation does not record its index, so the submitter first downloads the wheel for its own platform:
only if that has the installed files is the index's package the user's, and not a namesake.
"""

import logging
import os
import re
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from zlb.core.grid_errors import InstallFailed
from zlb.core.humanize import list_some
from zlb.core.software import Platform
from zlb.software.packages.contents import has_digest, measure_files
from zlb.software.packages.foreign_wheels import recall_or_fill
from zlb.software.packages.installed import NEVER_SENT, normalize_name
from zlb.software.packages.inventory import FileGroup, list_downloaded
from zlb.software.supply import read_platform, read_version
from zlb.software.uv import Uv, exclude_packages, is_absence, name_platform

_COMPILED = re.compile(r"\.(so(\.\d+)*|pyd|dll|dylib|exe)\Z")
_NOT_INDEXED = "is not from your package index"
_OLD_TAGS = {
    "manylinux1": "manylinux_2_5",
    "manylinux2010": "manylinux_2_12",
    "manylinux2014": "manylinux_2_17",
}


class NoWheel(Exception):
    """The index has not supplied a package. The text is for peers, so it lacks uv's error with the index's address."""


def suits(tag: str, target: Platform) -> bool:
    """Return whether a wheel with this platform tag runs there."""
    family, _, rest = tag.partition("_")
    machine = target.machine.lower()
    versioned = re.fullmatch(r"([a-z]+)_(\d+)_(\d+)_(.+)", f"{_OLD_TAGS.get(family, family)}_{rest}")
    if versioned is None:
        return tag in ("any", f"{target.system.lower().replace('windows', 'win')}_{machine}")
    family, major, minor, built_for = versioned.groups()
    if built_for not in (machine, "universal2") or target.system != (
        "Darwin" if family == "macosx" else "Linux"
    ):
        return False
    if family == "musllinux":
        return not target.version
    return [int(major), int(minor)] <= [*read_version(target), 0]


class PlatformChoice:
    """What a machine of the platform `target` gets for the `installed` packages. `folder` is for scratch files."""

    def __init__(self, installed: Sequence[FileGroup], target: Platform, python: str, folder: Path) -> None:
        self.groups: list[FileGroup] = []
        self.staying: dict[str, str] = {}
        """Why packages cannot follow, by name."""
        self.managed: list[str] = []
        """See `PackageList`."""
        self._installed = {group.name: group for group in installed if group.distribution}
        self._own = read_platform()
        self._target = target
        self._is_same_kind = (target.system, target.machine) == (self._own.system, self._own.machine)
        self._python = python
        self._folder = folder
        unneeded = set() if self._is_same_kind else self._list_needed(self._own) - self._list_needed(target)
        for group in installed:
            if group.distribution and group.distribution.is_managed and not _is_pure(group):
                if group.name not in unneeded:
                    self.managed.append(group.distribution.pin)
            elif self._is_portable(group):
                self.groups.append(group)
            elif group.name not in unneeded:
                self._replace(group)
        self._add_dependencies()

    def _is_portable(self, group: FileGroup) -> bool:
        if self._target == self._own:
            return True
        if tags := _list_tags(group):
            return any(suits(tag, self._target) for tag in tags)
        return self._is_same_kind or not any(map(_COMPILED.search, group.files))

    def explain_local_builds(self) -> list[str]:
        """Return a warning if builds that name no version of glibc go to an older one, or to another C library."""
        if self._target.system != "Linux" or read_version(self._target) >= read_version(self._own):
            return []
        names = [group.name for group in self.groups if _is_local_build(group)]
        if not names:
            return []
        library = f"glibc {self._target.version}" if self._target.version else "another C library"
        return [
            f"your build of {list_some(names, 8)} may need glibc {self._own.version}, and the machine has {library}"
        ]

    def _replace(self, group: FileGroup) -> None:
        try:
            digest = self._verify(group)
            self.groups += self._fetch([digest], [f"{group.name}=={group.version}"], None)
        except (NoWheel, PermissionError) as error:
            self.staying[group.name] = f"your build does not suit {self._name_target()}, and {error}"

    def _verify(self, group: FileGroup) -> bytes:
        """Return its digest if the index has the same files, or has had them. Else raise `NoWheel`."""
        if group.distribution is None or group.distribution.is_direct:
            raise NoWheel(_NOT_INDEXED)
        digest = measure_files(group.files)[0]

        def compare(entry: Path) -> None:  # the empty entry records the success
            prefix = Path(tempfile.mkdtemp(dir=self._folder))
            self._download(self._own, [f"{group.name}=={group.version}"], "--no-deps", prefix)
            if not any(has_digest(found.files, digest, remembers=False) for found in list_downloaded(prefix)):
                raise NoWheel(_NOT_INDEXED)

        recall_or_fill(digest, compare)
        return digest

    def _fetch(
        self, verified: list[bytes], requirements: list[str], present: list[str] | None
    ) -> list[FileGroup]:
        """Return the target's wheels on behalf of the packages with the `verified` digests. Raise `NoWheel`.

        They come with the dependencies that are not `present`, or with none.
        """
        option = "--no-deps" if present is None else exclude_packages(present, self._folder)
        key = verified, requirements, present, self._target, self._python
        return list_downloaded(
            recall_or_fill(key, partial(self._download, self._target, requirements, option))
        )

    def _add_dependencies(self) -> None:
        """Add what packages require there but not here, as PyTorch does CUDA's libraries on Linux."""
        present = {*self._installed, *NEVER_SENT}
        wanted: list[tuple[str, str]] = []
        verified = []
        for group in self.groups:
            original = self._installed.get(group.name)
            if original is None or (self._is_same_kind and group is original):
                continue
            known = present | dict(self._list_required(original, self._own)).keys()
            for name, requirement in self._list_required(group, self._target):
                if name in known:
                    continue
                try:
                    verified.append(self._verify(original))
                    wanted.append((name, requirement))
                except (NoWheel, PermissionError) as error:
                    self.staying[name] = f"{group.name} requires it there, but {error}"
        if not wanted:
            return
        try:
            self.groups += self._fetch(verified, [text for _, text in wanted], sorted(present))
        except NoWheel as error:
            reason = f"your packages require that on {self._name_target()}, but {error}"
            self.staying |= {name: reason for name, _ in wanted}

    def _list_needed(self, platform: Platform) -> set[str]:
        """Return the packages that no other one has brought in, and all that they require on a platform."""
        groups = self._installed
        pending = groups.keys() - {
            name for group in groups.values() for name, _ in self._list_required(group, self._own)
        }
        needed = set()
        while pending:
            name = pending.pop()
            needed.add(name)
            required = dict(self._list_required(groups[name], platform))
            pending |= (required.keys() & groups.keys()) - needed
        return needed

    def _list_required(self, group: FileGroup, platform: Platform) -> Iterator[tuple[str, str]]:
        """Yield the name and requirement of each dependency."""
        from packaging.requirements import Requirement

        is_windows = platform.system == "Windows"
        markers = {
            "os_name": "nt" if is_windows else "posix",
            "sys_platform": "win32" if is_windows else platform.system.lower(),
            "platform_system": platform.system,
            "platform_machine": platform.machine,
            "python_version": self._python,
            "python_full_version": f"{self._python}.0",
        }
        for line in group.distribution.list_field("Requires-Dist") if group.distribution else ():
            with suppress(ValueError):  # old metadata must not hide the other dependencies
                requirement = Requirement(line)
                if requirement.marker is None or requirement.marker.evaluate(markers):
                    requirement.marker = None
                    yield normalize_name(requirement.name), str(requirement)

    def _download(self, platform: Platform, requirements: Iterable[str], option: str, prefix: Path) -> None:
        """Raise `NoWheel`."""
        variables = dict(os.environ)
        if platform.system == "Darwin":
            variables["MACOSX_DEPLOYMENT_TARGET"] = platform.version
        name = name_platform(platform.system, platform.machine, platform.version)
        options = option, f"--python-version={self._python}", f"--python-platform={name}"
        try:
            Uv(variables, follows_pip=True).download(requirements, sys.executable, prefix, *options)
        except InstallFailed as error:
            logging.getLogger("zlb").info("no wheel for %s: %s", name, error)
            if not is_absence(error):
                raise NoWheel("your machine cannot reach its package index") from None
            if platform == self._own:
                raise NoWheel(_NOT_INDEXED) from None
            raise NoWheel("your package index supplies no wheel for that platform") from None

    def _name_target(self) -> str:
        return name_platform(self._target.system, self._target.machine, self._target.version)


def _list_tags(group: FileGroup, kind: str = "platform") -> list[str]:
    """Return the "platform" or "abi" tags of its wheel."""
    wheel = group.distribution.read("WHEEL") if group.distribution else ""
    lines = re.finditer(r"(?m)^Tag:.*-(?P<abi>\S+)-(?P<platform>\S+)", wheel)
    return [tag for line in lines for tag in line[kind].split(".")]


def list_abi_tags(group: FileGroup) -> tuple[str, ...]:
    """Return `Package.abi_tags`."""
    tags = set(_list_tags(group, "abi"))
    return () if "none" in tags else tuple(sorted(tags))


def _is_local_build(group: FileGroup) -> bool:
    if tags := _list_tags(group):
        return all(tag.startswith("linux_") for tag in tags)
    return any(map(_COMPILED.search, group.files))


def _is_pure(group: FileGroup) -> bool:
    """Return whether its modules are known, and none is compiled."""
    has_modules = any(name.endswith(".py") for name in group.files)
    return has_modules and set(_list_tags(group)) <= {"any"} and not any(map(_COMPILED.search, group.files))
