"""Reads what a Python environment has installed, from its files. Its interpreter is never started.

The submitter lists its packages with this, and each machine compares its own. `importlib.metadata` would take longer to
import than all of this takes to run.
"""

import csv
import hashlib
import json
import os
import re
import sys
from ast import literal_eval
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import takewhile
from pathlib import Path
from urllib.parse import unquote, urlsplit

from zlb.drivers.system.file_systems import identify_boot

NEVER_SENT = "zlb", "pip"
"""Never installed by name. A package index may have an unrelated project named zlb."""
INSTALLERS_FILES = "RECORD", "INSTALLER", "REQUESTED", "direct_url.json", "uv_cache.json", "uv_build.json"
"""The metadata that differs between two installations of one wheel."""
_ADDED_SITE = re.compile(r"""addsitedir\((?:[\w."()]*fsdecode\()?(b?"[^"]*"|b?'[^']*')\)""")
_SCRIPT_SECTION = re.compile(r"(?ms)^\[(?:console|gui)_scripts\](.*?)(?=^\[|\Z)")
_ENTRY_POINT = re.compile(r"(?m)^\s*(\w[\w.+-]*) *= *([\w.]+ *: *[\w.]+)")


def normalize_name(name: str) -> str:
    """Return the form of PEP 503."""
    return re.sub(r"[-_.]+", "-", name).lower()


class InstalledPackage:
    """A distribution, known by its `.dist-info` or `.egg-info`."""

    def __init__(self, metadata: Path) -> None:
        self.metadata = metadata
        self.name = _name_package(metadata.name)
        self._origin = {}
        """Where it came from, unless that is an index (PEP 610)."""
        origin = self.read("direct_url.json")
        if origin and self.read("INSTALLER").strip() != "conda":  # conda records its build path
            with suppress(ValueError):
                self._origin = json.loads(origin)
        self.is_direct = bool(self._origin)
        self.is_editable = bool(self._origin.get("dir_info", {}).get("editable"))

    def read(self, name: str) -> str:
        """Return a file of its metadata, or nothing if there is none."""
        try:
            return (self.metadata / name).read_text("utf-8", "replace")
        except OSError:
            return ""

    @cached_property
    def _header(self) -> str:
        for path in (self.metadata / "METADATA", self.metadata / "PKG-INFO", self.metadata):
            with suppress(OSError), open(path, encoding="utf-8", errors="replace") as file:
                return "".join(takewhile("\n".__ne__, file))
        return ""

    def list_field(self, name: str) -> list[str]:
        return re.findall(rf"\n{name}: *(.*\S)", "\n" + self._header)

    @cached_property
    def version(self) -> str:
        return next(iter(self.list_field("Version")), "")

    @cached_property
    def is_managed(self) -> bool:
        """Whether conda or the system has installed it. It may then depend on files outside of Python's packages."""
        if is_virtual(str(self.metadata.parent)):
            return False
        return not self.read("INSTALLER").lower().startswith(("pip", "uv", "poetry", "pdm"))

    def list_recorded(self) -> list[str]:
        """Return the paths of its files, from site-packages."""
        record = self.read("RECORD")
        if '"' in record:  # rare, and the parser is slow
            return [row[0] for row in csv.reader(record.splitlines()) if row]
        return [line.partition(",")[0] for line in record.splitlines() if line]

    def list_launchers(self) -> dict[str, str]:
        """Return the commands that an installer generates for it, each with its `module:function`."""
        sections = _SCRIPT_SECTION.findall(self.read("entry_points.txt"))
        return dict(_ENTRY_POINT.findall("".join(sections)))

    @property
    def local_source(self) -> str:
        """The directory or file of this machine from which it was installed, if any."""
        url = urlsplit(self._origin.get("url", ""))
        if url.scheme != "file":
            return ""
        path = unquote(url.path, errors="surrogateescape")
        return os.path.normpath(path.lstrip("/") if sys.platform == "win32" else path)

    @property
    def pin(self) -> str:
        """Its requirement, for `requirements="auto"` and checkpoints. An editable one has none."""
        origin = self._origin
        if self.is_editable:
            return ""
        # A package that did not come from an index must not be replaced by its namesake there.
        subdirectory = f"#subdirectory={origin['subdirectory']}" if "subdirectory" in origin else ""
        if vcs := origin.get("vcs_info"):
            url = re.sub(r"^([\w.-]+@[\w.-]+):/?", r"ssh://\1/", origin["url"])  # Poetry writes git@host:path
            return f"{self.name} @ {vcs['vcs']}+{url}@{vcs['commit_id']}{subdirectory}"
        if origin:
            return f"{self.name} @ {origin['url']}{subdirectory}"
        version = self.version.partition("+")[0]  # a label such as +cpu is specific to a machine
        return f"{self.name}=={version}"


def list_installed(sites: Iterable[str]) -> dict[str, InstalledPackage]:
    """Return the packages by name. An earlier directory hides a later one."""
    found: dict[str, InstalledPackage] = {}
    for site in filter(os.path.isdir, sites):
        for package in list_site(site):
            found.setdefault(package.name, package)
    return found


def list_site(site: str) -> list[InstalledPackage]:
    packages = [InstalledPackage(Path(site, name)) for name in _list_metadata(site)]
    return [package for package in packages if package.version]


def list_editable(sites: Iterable[str]) -> list[InstalledPackage]:
    """Return the editable ones of `list_installed`, without reading the metadata of the others."""
    paths: dict[str, str] = {}
    for site in filter(os.path.isdir, sites):
        for name in _list_metadata(site):
            paths.setdefault(_name_package(name), f"{site}/{name}")
    direct = [Path(path) for path in paths.values() if os.access(f"{path}/direct_url.json", os.F_OK)]
    return [package for package in map(InstalledPackage, direct) if package.is_editable]


def _list_metadata(site: str) -> list[str]:
    # An interrupted pip leaves names that begin with a tilde.
    return sorted(
        name for name in os.listdir(site) if name.endswith((".dist-info", ".egg-info")) and name[0].isalnum()
    )


def _name_package(metadata: str) -> str:
    return normalize_name(metadata.rpartition(".")[0].partition("-")[0])


def find_prefix(site: str) -> Path:
    """Return the environment of a site-packages directory."""
    parent = Path(site).parent
    return parent.parent if parent.name.lower() == "lib" else parent.parent.parent


def is_virtual(site: str) -> bool:
    return (find_prefix(site) / "pyvenv.cfg").exists()


def select_sites(folders: Iterable[str]) -> list[str]:
    """Return the real paths of the site-packages directories among these."""
    sites = [folder for folder in folders if folder.endswith(("site-packages", "dist-packages"))]
    return list(dict.fromkeys(map(os.path.realpath, filter(os.path.isdir, sites))))


def follow_sites(sites: Iterable[str]) -> list[str]:
    """Return them with those that their `.pth` files add, which is how `uv run --with` joins environments."""
    found = select_sites(sites)
    for site in found:  # it grows meanwhile
        for file in sorted(Path(site).glob("*.pth")):
            found.extend(added for added in select_sites(list_added_folders(file)) if added not in found)
    return found


def list_added_folders(path_file: Path) -> list[str]:
    """Return the real paths that a `.pth` file plainly adds to `sys.path`. Its code is not run."""
    folders = []
    with suppress(OSError, SyntaxError):  # Python skips the rest of such a file too
        for line in os.fsdecode(path_file.read_bytes()).splitlines():
            if line.startswith(("import ", "import\t")):
                folders += [os.fsdecode(literal_eval(text)) for text in _ADDED_SITE.findall(line)]
            elif line.strip() and not line.startswith("#") and "\0" not in line:
                folders.append(line.rstrip())
    return [os.path.realpath(path_file.parent / folder) for folder in folders]


def identify_sites(sites: Iterable[str]) -> bytes:
    """Return what is equal only for the very same directories on one running system. They need no comparison."""
    places = [(status.st_dev, status.st_ino) for status in map(os.stat, sites)]
    return hashlib.sha256(identify_boot() + repr(places).encode()).digest()


def list_lacking(sites: Iterable[str], pins: Sequence[str]) -> list[str]:
    """Return those `InstalledPackage.pin` that these directories lack. Each may be followed by a marker.

    setuptools does not count, because it is in most environments only as a by-product of `venv`.
    """
    if not pins:
        return []
    present = {package.pin for package in list_installed(sites).values()}
    return [
        pin for pin in pins if pin.partition(" ; ")[0] not in present and not pin.startswith("setuptools==")
    ]
