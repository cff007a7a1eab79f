"""Finds the archives of conda packages in the submitter: in its package cache, in their channel, or by packing again.

pixi keeps only unpacked packages, and so does conda after `conda clean --tarballs`. Packing one again gives the same
files but another digest, so a machine uses such a *stand-in* only for the environment that it has asked for.
"""

import gzip
import os
import tarfile
from collections.abc import Iterable
from pathlib import Path

import msgspec

from zlb.core.software import Platform
from zlb.software.conda.archives import Downloader, hide_credentials, is_archive
from zlb.software.conda.changes import add_files
from zlb.software.conda.description import Archive
from zlb.software.conda.installed import PackageRecord, PathRecords
from zlb.software.conda.micromamba import obtain_micromamba
from zlb.software.conda.solving import solve_python
from zlb.store.digests import SHA256, hash_bytes, hash_file


def describe_archive(record: PackageRecord) -> Archive:
    """An installation from a list of URLs may record no SHA-256. A made-up one then leads machines to the submitter."""
    name = record.stem + record.suffix
    if record.sha256:
        return Archive(name, record.sha256, record.size or 0, hide_credentials(record.url or ""))
    return Archive(name, hash_bytes(msgspec.json.encode(record), SHA256).hex(), record.size or 0)


def find_archive(
    record: PackageRecord, downloader: Downloader, edited: Iterable[os.stat_result], folder: Path
) -> Path:
    """Return a package's archive or a stand-in. `edited` are the files that travel as changes. Raise `OSError`."""
    unpacked = record.extracted_package_dir
    why = "its record has no SHA-256"
    if record.sha256:
        if unpacked and is_archive(Path(unpacked + record.suffix), record.sha256):
            return Path(unpacked + record.suffix)
        path = folder / (record.stem + record.suffix)
        try:
            downloader.download(record.url or "", path, record.sha256)
        except OSError as error:
            why = str(error)
        else:
            return path
    if unpacked and _is_intact(Path(unpacked), record, {status.st_ino for status in edited}):
        return _pack_again(Path(unpacked), folder / "stand-in")
    raise OSError(f"{record.stem} is no longer in your package cache, so install it again ({why})")


def gather_python(version: str, platform: Platform, folder: Path) -> list[Path]:
    """Return micromamba, followed by the archives of a Python. Raise `OSError` or `ValueError`."""
    downloader = Downloader()
    records = solve_python(version, platform, folder)
    return [
        obtain_micromamba(platform),
        *(find_archive(record, downloader, (), folder) for record in records),
    ]


def _is_intact(unpacked: Path, record: PackageRecord, edited_inodes: set[int]) -> bool:
    """It may be a later build of the same name, and an edit in any environment reaches it through a hard link."""
    installed = {entry.sha256 for entry in record.paths_data.paths}
    try:
        for entry in msgspec.json.decode((unpacked / "info/paths.json").read_bytes(), type=PathRecords).paths:
            path = unpacked / entry.path
            if entry.path_type != "hardlink" or path.stat().st_ino in edited_inodes:
                continue
            if entry.sha256 not in installed or hash_file(path, SHA256).hex() != entry.sha256:
                return False
    except FileNotFoundError, msgspec.MsgspecError:
        return False
    return True


def _pack_again(unpacked: Path, path: Path) -> Path:
    """micromamba recognises the compression by the contents, and gzip is ten times as fast as bzip2."""
    files = [file for file in unpacked.rglob("*") if file.is_symlink() or file.is_file()]
    names = {file.relative_to(unpacked).as_posix() for file in files}
    names.discard("info/repodata_record.json")  # the installer's, with the channel's credentials
    with (
        gzip.GzipFile(path, "wb", compresslevel=1, mtime=0) as file,
        tarfile.TarFile(None, "w", file) as archive,
    ):
        add_files(archive, unpacked, sorted(names))
    return path
