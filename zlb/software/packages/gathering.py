"""Collects the submitter's packages on a machine, each from the nearest source that has the same files.

The sources are the cached environments, the environments that are installed here, the machine's package index, and the
submitter. Each fills a tree, which counts only once its digest is right. No code of a package runs here.

A cached environment keeps its trees, and a new one takes hard links to them. So a package is on the disk once, and
leaves with the last environment that has it.

A peer *lends* the packages of its own environment: their trees have symbolic links instead of copies. Its owner may
change them at any time, so each run compares them again.
"""

import logging
import os
import re
import shutil
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from zlb.core import limits
from zlb.core.grid_errors import InstallFailed
from zlb.drivers.system.whole_files import clone_file
from zlb.software.packages.contents import Files, has_digest, list_tree, measure_files, unpack_archive
from zlb.software.packages.description import Package, PackageList
from zlb.software.packages.installed import list_installed, list_lacking
from zlb.software.packages.inventory import FileGroup, Inventory, list_downloaded
from zlb.software.packages.linking import TREES, link_file
from zlb.software.packages.stand_ins import write_stand_in
from zlb.software.supply import GoneReason, SubmitterLink

_PIN = re.compile(r"[a-z0-9][a-z0-9-]*==[0-9][A-Za-z0-9.+!]*")
"""A name from the network must not become an option, a path or a URL."""

Download = Callable[[Sequence[str], Path], None]
"""Installs pins under a prefix, or raises `InstallFailed` with uv's error."""

log = logging.getLogger("zlb")


def has_packages(sites: Sequence[str], described: PackageList) -> bool:
    """Return whether an environment has all of these packages, with the same files."""
    packages = described.packages
    versions = {(name, package.version) for name, package in list_installed(sites).items()}
    if any(package.version and (package.name, package.version) not in versions for package in packages):
        return False  # known without listing any files
    if list_lacking(sites, described.managed):
        return False
    try:
        groups = Inventory(sites, {package.name for package in packages}).groups
    except OSError:  # an installer is at work
        return False
    return all(any(has_digest(files, one.digest) for files in select_files(groups, one)) for one in packages)


class Gathering:
    """The trees of a new environment in `directory`. Each `take_` method tries one source for all that is missing.

    One thread calls the methods in this order, which is that of their cost:

    1. `take_cached`
    2. `reserve_equal`, before any copy is made of what could be lent
    3. `take_installed`, once for each other environment
    4. `take_indexed`
    5. `take_supplied`, the last source: whatever is still missing afterwards is in `gone` or in `staying`
    6. `take_named`, which adds further packages
    7. `place_reserved`, which has to see all other trees
    8. `add_stand_ins`, likewise

    A package leaves `missing` when its tree is complete and has the right digest, or when it is reserved. A source
    that fails leaves no tree behind, except that `InstallFailed` ends the whole gathering.
    """

    def __init__(self, packages: Sequence[Package], directory: Path) -> None:
        self._packages = list(packages)
        """All that the environment should have, with or without a tree. Only `take_named` adds any."""
        self._directory = directory
        self._downloads = directory / "downloads"
        """Exists only during `take_indexed` and `take_named`."""
        self.missing: list[Package] = []
        """Those that the next source is asked for, the largest first. Packages with equal files count as one."""
        self._reserved: dict[Package, Files] = {}
        """Those that the peer's own environment has, with its files. Their trees are made by `place_reserved`."""
        self.staying: dict[str, str] = {}
        """Why packages cannot follow, by name. They get no tree, and the caller warns of them."""
        self.gone: dict[Package, str] = {}
        """Those that the submitter no longer has, with the reason. `add_stand_ins` makes their trees."""
        room = limits.ENVIRONMENTS_BYTES_MAX * 0.95  # directories need some too
        for package in sorted({one.digest: one for one in packages}.values(), key=lambda one: one.size):
            room -= package.size
            if room < 0:
                self.staying[package.name] = (
                    f"an environment may have {limits.ENVIRONMENTS_BYTES_MAX >> 30} GiB"
                )
            else:
                self.missing.insert(0, package)

    def list_trees(self) -> list[Path]:
        """Return those that exist so far."""
        trees = [find_tree(self._directory, package) for package in self._packages]
        return list(filter(Path.exists, trees))

    def take_cached(self, environments: Iterable[Path]) -> None:
        """Take hard links from other cached environments, except to what they have only borrowed."""
        for environment in set(environments) - {self._directory}:
            for package in list(self.missing):
                with suppress(FileNotFoundError):  # it lacks the package, or is being evicted
                    tree = find_tree(environment, package)
                    if not _locate_loan_mark(tree).exists():
                        self._take(package, list_tree(tree), link_file)

    def reserve_equal(self, sites: Sequence[str]) -> None:
        """Set aside the packages that an environment could lend. `place_reserved` follows after all other sources."""
        if not self.missing:
            return
        groups = Inventory(sites).groups
        for package in list(self.missing):
            equal = [files for files in select_files(groups, package) if has_digest(files, package.digest)]
            if equal:
                self._reserved[package] = equal[0]
                self.missing.remove(package)

    def place_reserved(self, may_lend: bool) -> None:
        """A package that shares a directory with other files is copied: `Path(__file__).resolve()` would miss them."""
        taken = tuple(f"site/{path.name}/" for tree in self.list_trees() for path in tree.glob("site/*"))
        for package, files in self._reserved.items():
            if may_lend and not any(name.startswith(taken) for name in files):
                _lend_files(files, find_tree(self._directory, package))
                continue
            self.missing.append(package)
            self._take(package, files, _copy_file)
            if package in self.missing:
                raise InstallFailed(
                    f"{package.name}: the machine's files have changed while they were copied"
                )

    def take_installed(self, sites: Sequence[str]) -> None:
        """These are copied, so that neither an item nor the owner can change the other's files."""
        if self.missing:
            self._take_groups(Inventory(sites).groups, _copy_file)

    def take_indexed(self, download: Download) -> None:
        """A download whose files differ from the submitter's is dropped, and its package stays missing."""
        pins = [f"{one.name}=={one.version}" for one in self.missing if one.may_be_indexed]
        self._take_groups(self._download_available(pins, download), link_file)
        shutil.rmtree(self._downloads, ignore_errors=True)

    def take_named(self, pins: Sequence[str], download: Download) -> None:
        """Add whatever the index has for some of `PackageList.managed`, which cannot be compared."""
        groups = self._download_available(pins, download)
        for group in groups:
            package = Package(group.name, group.version, *measure_files(group.files, remembers=False), True)
            self._packages.append(package)
            self.missing.append(package)
            self._take(package, group.files, link_file)
        for name in {pin.partition("==")[0] for pin in pins} - {group.name for group in groups}:
            self.staying[name] = "the machine's package index supplies no wheel"
        shutil.rmtree(self._downloads, ignore_errors=True)

    def _download_available(self, wanted: Sequence[str], download: Download) -> list[FileGroup]:
        """uv installs all pins or none. So try again without those that its error names."""
        pins = {pin.partition("==")[0]: pin for pin in wanted if _PIN.fullmatch(pin)}
        for _ in range(limits.INDEX_ATTEMPTS_MAX):
            if not pins:
                break
            self._downloads.mkdir(exist_ok=True)
            try:
                download(list(pins.values()), self._downloads)
            except InstallFailed as error:
                log.debug("the package index does not supply everything: %s", error)
                lacking = pins.keys() & re.findall(r"([a-z0-9-]+)==", str(error))
                if not lacking or "No solution" not in str(error):
                    break  # the index is out of reach
                pins = {name: pin for name, pin in pins.items() if name not in lacking}
            else:
                return list_downloaded(self._downloads)
        return []

    def take_supplied(self, link: SubmitterLink) -> None:
        """Raise `InstallFailed` if an archive differs from its description."""
        packages = list(self.missing)
        answers = link.fetch([package.wanted for package in packages]) if packages else ()
        for package, answer in zip(packages, answers, strict=True):
            if isinstance(answer, GoneReason):
                self.gone[package] = answer
                continue
            if isinstance(answer, str):
                self.staying[package.name] = answer
                continue
            tree = find_tree(self._directory, package)
            tree.mkdir(parents=True)
            try:
                unpack_archive(answer, tree, package.size)
            except ValueError as error:
                raise InstallFailed(f"{package.name}: {error}") from None
            if not has_digest(list_tree(tree), package.digest, remembers=False):
                raise InstallFailed(f"{package.name}: its files have changed since the run began")
            self.missing.remove(package)

    def add_stand_ins(self, inherited: Sequence[str]) -> None:
        """Raise `InstallFailed` if items could miss a package that is gone without failing."""
        trees = self.list_trees()
        for package, reason in self.gone.items():
            is_shadowed = any((tree / name).exists() for tree in trees for name in package.entrances)
            if is_shadowed or not package.entrances:
                raise InstallFailed(f"{package.name}: {reason}")
            write_stand_in(package, reason, find_tree(self._directory, package), inherited)

    def _take_groups(self, groups: Sequence[FileGroup], place: Callable[[str, str], None]) -> None:
        for package in list(self.missing):
            for files in select_files(groups, package):
                if package in self.missing:
                    with suppress(FileNotFoundError, PermissionError):  # the next source is tried
                        self._take(package, files, place)

    def _take(self, package: Package, files: Files, place: Callable[[str, str], None]) -> None:
        """Fill the tree of a package that is in `missing`, and remove it from there if the digest is right.

        The comparison comes last, because the source may change meanwhile.
        """
        tree = find_tree(self._directory, package)
        placed = {name: f"{tree}/{name}" for name in files}
        try:
            for folder in set(map(os.path.dirname, placed.values())):
                os.makedirs(folder, exist_ok=True)
            for name, path in files.items():
                place(path, placed[name])
            if has_digest(placed, package.digest, remembers=False):
                self.missing.remove(package)
        finally:
            if package in self.missing and tree.exists():
                shutil.rmtree(tree)


def select_files(groups: Sequence[FileGroup], package: Package) -> list[Files]:
    """Return those of its name and version. Joined environments can have several."""
    return [
        group.files for group in groups if group.name == package.name and group.version == package.version
    ]


def find_tree(environment: Path, package: Package) -> Path:
    return environment / TREES / package.digest.hex()[:18]  # Windows paths must stay short


def are_loans_unchanged(environment: Path, packages: Sequence[Package]) -> bool:
    """Return whether the packages that the peer has lent to a cached environment still have the same files."""
    for package in packages:
        tree = find_tree(environment, package)
        if _locate_loan_mark(tree).exists() and not has_digest(list_tree(tree), package.digest):
            return False
    return True


def _locate_loan_mark(tree: Path) -> Path:
    return tree.with_suffix(".lent")


def _lend_files(files: Files, tree: Path) -> None:
    """Scripts and data are copied, because they find their environment by their real path."""
    for folder in set(map(os.path.dirname, files)):
        os.makedirs(tree / folder, exist_ok=True)
    _locate_loan_mark(tree).touch()
    for name, path in files.items():
        if name.startswith("site/"):
            os.symlink(path, f"{tree}/{name}")
        else:
            _copy_file(path, f"{tree}/{name}")


def _copy_file(source: str, target: str) -> None:
    if not clone_file(source, target):
        shutil.copyfile(source, target)
    shutil.copymode(source, target)
