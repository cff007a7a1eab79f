"""Reads the submitter's conda environment: its packages, what pip has added, and which files differ from both."""

import csv
import os
import stat
from collections.abc import Iterator
from functools import cached_property
from pathlib import Path

import msgspec
from msgspec import Struct, field

from zlb.drivers.system.fresh_status import fresh_exists, fresh_stat
from zlb.software.conda.activation import STATE
from zlb.software.conda.layout import list_sites
from zlb.store.digests import SHA256, hash_file
from zlb.store.file_memory import recall_signed, remember_signed
from zlb.store.signature_trust import SignatureTrust, secure_path
from zlb.store.versions import sign_file

_MANAGERS_ENTRIES = frozenset(
    (
        "conda-meta",
        "pkgs",
        "envs",
        "conda-bld",
        "_conda",
        "CACHEDIR.TAG",
        ".condarc",
        "condarc",
        "condarc.d",
        ".mambarc",
    )
)
"""These belong to the package manager. A base environment holds all others, and settings may hold passwords."""
_FILES_PER_VERDICT = 64
"""So many files share an entry in `file_memory`, which has too little room for one each."""


class PathRecord(Struct, gc=False):
    """A file of a package. It has no digest if the installer has generated it."""

    path: str = field(name="_path")
    path_type: str = ""
    sha256: str | None = None
    sha256_in_prefix: str | None = None


class PathRecords(Struct):
    """The contents of a package's `info/paths.json`, or their counterpart after installation."""

    paths: list[PathRecord] = []


class PackageRecord(Struct):
    """A package as conda, mamba and pixi record it in `conda-meta`, and as a solution lists it."""

    name: str
    version: str
    build: str
    url: str | None = None
    sha256: str | None = None
    size: int | None = None
    subdir: str = "noarch"
    depends: list[str] = []
    extracted_package_dir: str | None = None
    paths_data: PathRecords = field(default_factory=PathRecords)

    @property
    def stem(self) -> str:
        return f"{self.name}-{self.version}-{self.build}"

    @property
    def suffix(self) -> str:
        return ".conda" if (self.url or "").partition("?")[0].endswith(".conda") else ".tar.bz2"

    @property
    def channel(self) -> str:
        return (self.url or "").rsplit("/", 2)[0]


class InstalledEnvironment:
    """A conda environment on this machine. Names are paths from its prefix. It raises `OSError` and `ValueError`."""

    def __init__(self, prefix: Path) -> None:
        self.prefix = prefix
        self.records: list[PackageRecord] = []
        self._recorded_ns: dict[str, int] = {}
        for file in sorted((prefix / "conda-meta").iterdir()):
            if file.suffix != ".json":
                continue
            try:
                record = msgspec.json.decode(file.read_bytes(), type=PackageRecord)
            except msgspec.MsgspecError as error:
                raise ValueError(f"{file} is damaged: {error}") from None
            self.records.append(record)
            self._recorded_ns[record.name] = file.stat().st_mtime_ns
        self._place_noarch_files()
        self._owned = {entry.path for record in self.records for entry in record.paths_data.paths}

    def _place_noarch_files(self) -> None:
        """conda, unlike mamba and pixi, records the files of a noarch Python package by their paths in its archive."""
        for site in list_sites(self.prefix)[:1]:
            places = {"site-packages": site.relative_to(self.prefix).as_posix(), "python-scripts": "bin"}
            for record in self.records:
                for entry in record.paths_data.paths:
                    top, _, rest = entry.path.partition("/")
                    if top in places:
                        entry.path = f"{places[top]}/{rest}"

    @cached_property
    def pip_metadata(self) -> list[Path]:
        """The `.dist-info` directories that no conda package has brought. An upgrade of pip itself counts as edits."""
        lists = [file for site in list_sites(self.prefix) for file in sorted(site.glob("*.dist-info/RECORD"))]
        lists = [file for file in lists if not file.parent.name.startswith("pip-")]
        return [file.parent for file in lists if file.relative_to(self.prefix).as_posix() not in self._owned]

    @cached_property
    def differences(self) -> tuple[dict[str, os.stat_result], list[str]]:
        """The files that were added or edited, and those that were removed. What pip has replaced is removed."""
        of_pip = set(self._list_pip_files())
        present = {name: status for name, status in self._walk("") if name not in of_pip}
        changed = present.keys() - self._owned
        removed = set()
        for record in self.records:
            entries = []
            for entry in record.paths_data.paths:
                if entry.path in present:
                    entries.append(entry)
                elif entry.path in of_pip or self._is_deleted(entry.path):
                    removed.add(entry.path)
            changed.update(self._list_edited(entries, present, self._recorded_ns[record.name]))
        return {name: present[name] for name in sorted(changed)}, sorted(removed)

    def _is_deleted(self, name: str) -> bool:
        return not name.endswith(".pyc") and not os.path.lexists(self.prefix / name)

    def _walk(self, folder: str) -> Iterator[tuple[str, os.stat_result]]:
        if not folder and fresh_exists(self.prefix / STATE):
            yield STATE, (self.prefix / STATE).lstat()
        for entry in list(os.scandir(f"{self.prefix}/{folder}")):
            name = folder + entry.name
            if name in _MANAGERS_ENTRIES or entry.name == "__pycache__":
                continue
            if entry.is_dir(follow_symlinks=False):
                yield from self._walk(f"{name}/")
            elif entry.is_symlink() or entry.is_file():
                yield name, fresh_stat(entry, follow_symlinks=False, is_listed=True)

    def _list_pip_files(self) -> Iterator[str]:
        for info in self.pip_metadata:
            site = info.parent.relative_to(self.prefix).as_posix()
            for row in filter(None, csv.reader(os.fsdecode((info / "RECORD").read_bytes()).splitlines())):
                yield os.path.normpath(f"{site}/{row[0]}")

    def _list_edited(
        self, entries: list[PathRecord], present: dict[str, os.stat_result], recorded_ns: int
    ) -> Iterator[str]:
        comparable = []
        for entry in entries:
            status = present[entry.path]
            digest = entry.sha256_in_prefix or entry.sha256
            if digest and not stat.S_ISLNK(status.st_mode):
                comparable.append((entry.path, digest, status))
            elif status.st_mtime_ns > recorded_ns:  # no record has a link's target or a launcher's text
                yield entry.path
        for start in range(0, len(comparable), _FILES_PER_VERDICT):
            yield from self._compare(comparable[start : start + _FILES_PER_VERDICT])

    def _compare(self, files: list[tuple[str, str, os.stat_result]]) -> list[str]:
        """Return the names of those that have another digest."""
        key = "conda", str(self.prefix), [(name, digest, sign_file(status)) for name, digest, status in files]
        if recall_signed(key):
            return []
        trust = SignatureTrust.LASTING
        edited = []
        for name, digest, status in files:
            trust = min(trust, secure_path(self.prefix / name, status))
            if hash_file(self.prefix / name, SHA256).hex() != digest:
                edited.append(name)
        if not edited:
            remember_signed(key, bytes(32), trust)
        return edited
