"""Builds the environment of a `CondaList` on a machine, through a package cache that all its environments share.

    conda-packages-v1/
        archives/SHA256/NAME    each under its verified digest
        pkgs/                   unpacked by micromamba; environments have hard links to these files

The cache is locked only while micromamba runs, so that a slow submitter holds up nobody else. It is emptied when it
outgrows its limit, which leaves the environments whole.
"""

import os
import shutil
import tempfile
import threading
import zipfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from zlb.core import limits
from zlb.core.software import Wanted
from zlb.drivers.system.directories import cache_directory
from zlb.drivers.system.locks import lock_file
from zlb.software.conda.archives import Downloader, is_archive
from zlb.software.conda.changes import apply_changes
from zlb.software.conda.description import Archive, CondaList
from zlb.software.conda.explicit import plan_installation
from zlb.software.conda.micromamba import find_installed, run_program
from zlb.software.conda.requests import CONDA_ARCHIVE, CONDA_INSTALLER
from zlb.software.packages.linking import is_intact, seal_environment
from zlb.software.supply import SubmitterLink, read_platform
from zlb.store.digests import SHA256, hash_file

CACHE_NAME = "conda-packages-v1"


def fetch_files(link: SubmitterLink, wanted: Sequence[Wanted]) -> list[Path]:
    """Raise `OSError` with the submitter's reason if one is missing."""
    paths = []
    for answer in link.fetch(wanted) if wanted else ():
        if isinstance(answer, str):
            raise OSError(answer)
        paths.append(answer)
    return paths


def locate_archive(archive: Archive) -> Path:
    return cache_directory().absolute() / CACHE_NAME / "archives" / archive.sha256 / archive.file_name


class CondaInstaller:
    """The installations for one run. They raise `OSError`, also soon after `stopped` is set."""

    def __init__(self, link: SubmitterLink, stopped: threading.Event) -> None:
        self._link = link
        self._stopped = stopped
        self._cache = cache_directory().absolute() / CACHE_NAME
        self._downloader = Downloader()

    def install(self, listed: CondaList, prefix: Path) -> list[str]:
        """Create `prefix`, and return the result of `apply_changes`."""
        lacking = [archive for archive in listed.archives if not locate_archive(archive).exists()]
        if listed.changes:
            lacking.append(listed.changes)
        if lacking:
            lacking.sort(key=lambda archive: -archive.size)
            names = [
                "your edits to conda packages" if one is listed.changes else one.package for one in lacking
            ]
            self._link.announce(names, sum(one.size for one in lacking))
        if listed.archives:
            # After a crash, the environment cache deletes this like an abandoned environment.
            with tempfile.TemporaryDirectory(prefix=prefix.name, dir=prefix.parent) as folder:
                micromamba = self._find_micromamba(Path(folder))
                files = self._gather(listed.archives, Path(folder))
                self._link_packages(micromamba, files, prefix, listed.is_solved)
        (prefix / "conda-meta").mkdir(parents=True, exist_ok=True)
        if listed.changes is None:
            return []
        (path,) = fetch_files(self._link, [Wanted(CONDA_ARCHIVE, listed.changes.sha256)])
        if not is_archive(path, listed.changes.sha256):
            raise OSError("its files have changed since the run began")
        return apply_changes(path, prefix, listed.prefix)

    def _gather(self, archives: Sequence[Archive], folder: Path) -> dict[Path, Archive]:
        """Put the archives in `folder`. Return what each file really is, in their order."""
        files = {folder / archive.sha256: archive for archive in archives}
        missing = [path for path, archive in files.items() if not self._take_nearby(archive, path)]
        answers = fetch_files(self._link, [Wanted(CONDA_ARCHIVE, path.name) for path in missing])
        for path, answer in zip(missing, answers, strict=True):
            shutil.copyfile(answer, path)
            # It may be a stand-in (see `sources.py`), which must never pass for the original.
            stem = files[path].file_name.removesuffix(".conda").removesuffix(".tar.bz2")
            suffix = ".conda" if zipfile.is_zipfile(path) else ".tar.bz2"
            files[path] = Archive(stem + suffix, hash_file(path, SHA256).hex(), path.stat().st_size)
        return files

    def _take_nearby(self, archive: Archive, path: Path) -> bool:
        """Return whether the cache or the channel has it. Otherwise the submitter is asked, so no reason matters."""
        if self._stopped.is_set():
            raise OSError("the run has ended")
        with suppress(OSError):
            os.link(locate_archive(archive), path)
            if is_archive(path, archive.sha256):
                return True
            path.unlink()
        with suppress(OSError):
            self._downloader.download(archive.url, path, archive.sha256)
            return True
        return False

    def _find_micromamba(self, folder: Path) -> Path:
        """The submitter's program is not kept, so it never installs for another submitter."""
        if installed := find_installed():
            return installed
        (sent,) = fetch_files(self._link, [Wanted(CONDA_INSTALLER, "", read_platform())])
        program = shutil.copyfile(sent, folder / "micromamba")
        program.chmod(0o700)
        return program

    def _link_packages(
        self, micromamba: Path, files: dict[Path, Archive], prefix: Path, runs_scripts: bool
    ) -> None:
        with lock_file(self._cache.with_suffix(".lock")):
            if not is_intact(self._cache):  # an item may have written to it through a hard link
                with suppress(FileNotFoundError):
                    shutil.rmtree(self._cache / "pkgs")
            archives = []
            for path, archive in files.items():
                locate_archive(archive).parent.mkdir(parents=True, exist_ok=True)
                archives.append(path.replace(locate_archive(archive)))
            command = plan_installation(micromamba, archives, prefix, self._cache, runs_scripts)
            ended = run_program(command, os.environ, self._stopped)
            seal_environment(self._cache)
            if sum(path.lstat().st_size for path in self._cache.rglob("*")) > limits.CONDA_CACHE_BYTES_MAX:
                shutil.rmtree(self._cache)
        # The exit code is always 0 in a program that ignores SIGCHLD.
        if ended.returncode or len(list(prefix.glob("conda-meta/*.json"))) != len(archives):
            raise OSError(f"micromamba said: {ended.stderr}")
