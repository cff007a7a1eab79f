"""Assigns the files of an environment to packages.

`RECORD` only says which files belong together. What an installer generates is left out, so that pip and uv give the
same result anywhere. Files that no `RECORD` lists are grouped by their top-level name: a module that was copied in, a
file that was added to a package, or all of a package from `setup.py install`.
"""

import os
import re
from collections.abc import Container, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from zlb.drivers.pip_settings import FOLLOWS_PIP
from zlb.software.packages.contents import Files, walk_files
from zlb.software.packages.installed import (
    INSTALLERS_FILES,
    NEVER_SENT,
    InstalledPackage,
    find_prefix,
    is_virtual,
    list_added_folders,
    list_site,
)

_SCRIPT_FOLDERS = "bin", "Scripts"
_DATA_FOLDERS = "share", "etc", "nltk_data"
"""Where libraries look for data under `sys.prefix`."""
_TOOLS_FILE = re.compile(
    r"pyvenv\.cfg|CACHEDIR\.TAG|\.(gitignore|lock|project|tox-info\.json|DS_Store)|pipx_metadata\.json|uv-receipt\.toml"
    rf"|zlb-.*|origin|{FOLLOWS_PIP}"
)
"""What the tools that make environments, zlb included, keep at the top."""
_UNSENT = (
    "install such files as a package, or put copies, not links, in the project or the environment's share/"
)
_PIP_LAUNCHER = re.compile(r"bin/pip[\d.]*(exe)?")
"""Installers add one for the version of Python, which is no entry point."""
_MADE_WITH_ENVIRONMENT = re.compile(
    r"site/(_virtualenv\.|~)"
    r"|bin/((de)?activate(_this)?|(pythonw?|pypy|pydoc|\N{MATHEMATICAL ITALIC SMALL PI}thon)[\d.]*[tdm_]*)(\.\w+)?\Z",
    re.IGNORECASE,
)
"""Also what an interrupted pip leaves behind, which begins with a tilde."""


class FileGroup(NamedTuple):
    """The files on this machine that make one `Package`."""

    name: str
    files: Files
    distribution: InstalledPackage | None = None

    @property
    def version(self) -> str:
        return self.distribution.version if self.distribution else ""


class Inventory:
    """The packages in some site-packages directories, except editable ones. Raises `OSError`.

    A virtual environment counts as a whole. Of other directories, `names` selects distributions, unless it is None.
    """

    def __init__(self, sites: Sequence[str], names: Container[str] | None = None) -> None:
        self.groups: list[FileGroup] = []
        self.staying: dict[str, str] = {}
        """What is left out against the user's expectation, with the reason."""
        installed = {site: list_site(site) for site in sites if os.path.isdir(site)}
        self._launchers = {
            f"bin/{name}{suffix}"
            for packages in installed.values()
            for package in packages
            for name in package.list_launchers()
            for suffix in ("", ".exe")
        }
        self._hidden = set(NEVER_SENT)
        if sites and is_virtual(sites[0]):
            self._hidden.remove("pip")  # for `python -m pip`
        for site, packages in installed.items():
            self._add_site(site, packages, names)
        for prefix in {find_prefix(site) for site in installed if is_virtual(site)}:
            self._note_unsent(prefix, sites)

    def _add_site(self, site: str, packages: list[InstalledPackage], names: Container[str] | None) -> None:
        is_whole = is_virtual(site)
        present = _list_environment(site) if is_whole else {}
        for package in packages:
            if not (is_whole or names is None or package.name in names):
                continue
            files = {}
            for name, path in _list_recorded(package):
                entry = present.pop(name, None)
                # It may lie behind a link to a directory, which then belongs to the package.
                if entry is None:
                    present.pop("/".join(name.split("/")[:2]), None)
                if (entry.is_file() if entry else os.path.isfile(path)) and not self._is_generated(name):
                    files[name] = path
            if not files and not is_whole:
                files = _find_unrecorded(package)
            forms_group = files or not is_whole
            if forms_group and package.name not in self._hidden and not package.is_editable:
                self.groups.append(FileGroup(package.name, files, package))
            elif package.is_editable:
                data = [name.removeprefix("data/") for name in files if name.startswith("data/")]
                self.staying |= dict.fromkeys(data, _UNSENT)
        self._hidden.update(package.name for package in packages)
        self._add_unowned(present)

    def _note_unsent(self, prefix: Path, sites: Sequence[str]) -> None:
        """Name the rest of a virtual environment. It is not sent, because it may hold anything."""
        if Path.cwd().is_relative_to(prefix):  # after `python -m venv .`, it is the project's
            return
        covered = {*map(Path, sites), *(prefix / name for name in (*_SCRIPT_FOLDERS, *_DATA_FOLDERS))}
        covered.update(prefix / name for name in os.listdir(prefix) if _TOOLS_FILE.fullmatch(name))
        for group in self.groups:
            covered.update(Path(path) for name, path in group.files.items() if name.startswith("data/"))
        for path in _list_uncovered(prefix.resolve(), covered):
            self.staying[f"{prefix.name}/{path.as_posix()}"] = _UNSENT

    def _is_generated(self, name: str) -> bool:
        if ".dist-info/" not in name:
            return name in self._launchers or bool(_PIP_LAUNCHER.fullmatch(name))
        is_installers = name.partition(".dist-info/")[2] in INSTALLERS_FILES
        return is_installers and name.count("/") == 2  # deeper ones are vendored

    def _add_unowned(self, entries: dict[str, os.DirEntry[str]]) -> None:
        groups: dict[str, Files] = {}
        for name, entry in sorted(entries.items()):
            top = name.split("/")[1]
            if self._is_generated(name) or _MADE_WITH_ENVIRONMENT.match(name):
                continue
            if not entry.is_file(follow_symlinks=False):
                if entry.is_symlink():
                    self.staying[re.sub("^(site|data)/", "", name)] = _UNSENT
            elif not (top.endswith(".pth") and _leads_outside(Path(entry.path))):
                groups.setdefault(top, {})[name] = entry.path
        self.groups += [FileGroup(*group) for group in groups.items()]


def list_downloaded(prefix: Path) -> list[FileGroup]:
    """Return the packages that `Uv.download` has put there."""
    sites = {
        str(site.resolve())
        for pattern in ("*", "*/*", "*/*/*")
        for site in prefix.glob(f"{pattern}/*-packages")
    }
    return Inventory(sorted(sites)).groups


def _list_uncovered(top: Path, covered: set[Path]) -> Iterator[Path]:
    """Yield the topmost relative paths whose files lie in none of `covered`. `lib64` is often a link to `lib`."""
    real = {folder: folder.resolve() for folder in {path.parent for path in covered}}
    covered = {real[path.parent] / path.name for path in covered}
    above = {parent for folder in real.values() for parent in (folder, *folder.parents)}
    pending = list(top.iterdir())
    while pending:
        path = pending.pop()
        if path in covered or path.name == "__pycache__":
            continue
        if path in above:
            pending += path.iterdir()
        elif Path(os.path.realpath(path)) not in above and _has_files(path):
            yield path.relative_to(top)


def _has_files(path: Path) -> bool:
    try:
        return not path.is_dir() or any(walk_files(str(path)))
    except PermissionError:
        return True


def _leads_outside(path_file: Path) -> bool:
    """On another machine, anybody may own such a path. `run_packages.py` takes it along, or warns."""
    site = path_file.parent.resolve()
    return not all(Path(folder).is_relative_to(site) for folder in list_added_folders(path_file))


def _list_environment(site: str) -> dict[str, os.DirEntry[str]]:
    entries = dict(walk_files(site, "site/"))
    for name in _SCRIPT_FOLDERS:
        if (folder := find_prefix(site) / name).is_dir():
            entries.update(walk_files(str(folder), "bin/"))
    for name in _DATA_FOLDERS:
        if (folder := find_prefix(site) / name).is_dir():
            entries.update(walk_files(str(folder), f"data/{name}/"))
    return entries


def _list_recorded(package: InstalledPackage) -> Iterator[tuple[str, str]]:
    """Yield the name and path of each file that it claims within its environment."""
    site = str(package.metadata.parent)
    prefix = find_prefix(site)
    for recorded in package.list_recorded():
        if "__pycache__/" in recorded:
            continue
        if "./" not in recorded and ":" not in recorded and not recorded.startswith("/"):  # nearly all
            yield f"site/{recorded}", f"{site}/{recorded}"
            continue
        path = Path(os.path.normpath(os.path.join(site, recorded)))
        places = ("site", Path(site)), *(("bin", prefix / name) for name in _SCRIPT_FOLDERS), ("data", prefix)
        for start, folder in places:
            if path.is_relative_to(folder):
                yield f"{start}/{path.relative_to(folder).as_posix()}", str(path)
                break


def _find_unrecorded(package: InstalledPackage) -> Files:
    """Return the files of a system's package without `RECORD`, by its top-level names; none if that is unsure."""
    site = package.metadata.parent
    modules = package.read("top_level.txt").split() or [package.name.replace("-", "_")]
    files: Files = {}
    for top in os.listdir(site):
        if top == package.metadata.name or (top.partition(".")[0] in modules and not top.endswith("-info")):
            path = f"{site}/{top}"
            if os.path.isdir(path):
                files |= {name: entry.path for name, entry in walk_files(path, f"site/{top}/")}
            else:
                files[f"site/{top}"] = path
    return files if all(map(os.path.isfile, files.values())) else {}  # a link may lead to the system's data
