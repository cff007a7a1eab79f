"""The archive of what has happened to an environment since its packages were linked.

That covers edited and deleted files, the results of post-link scripts, the user's own activation scripts, and whatever
`install.packages()` or `make install` has added. It is a tar file without times or owners, so equal changes have one
digest. As in the layers of a container image, a character device marks a deleted file.
"""

import io
import os
import re
import shutil
import stat
import tarfile
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, NamedTuple

from zlb.software.conda.description import Archive
from zlb.software.conda.layout import CACHES
from zlb.store.digests import READ_BYTES, SHA256, hash_file
from zlb.store.file_memory import recall_signed, remember_signed
from zlb.store.signature_trust import SignatureTrust, secure_path
from zlb.store.versions import sign_file

FILE_NAME = "changed_files"


class Changes(NamedTuple):
    """The changes of one environment, by their paths from `prefix`. The methods raise `OSError`."""

    prefix: Path
    written: Mapping[str, os.stat_result]
    removed: Sequence[str]
    generated: Mapping[str, bytes]
    """Files that only the other machine needs."""

    def describe(self, folder: Path) -> Archive:
        """Unless the digest is remembered, this packs the archive in `folder` to learn it."""
        signatures = [(name, sign_file(status)) for name, status in self.written.items()]
        key = FILE_NAME, str(self.prefix), signatures, self.removed, self.generated
        digest = recall_signed(key)
        if digest is None:
            trust = SignatureTrust.LASTING
            for name, status in self.written.items():
                if stat.S_ISREG(status.st_mode):
                    trust = min(trust, secure_path(self.prefix / name, status))
            path = self.pack(folder)
            digest = hash_file(path, SHA256)
            path.unlink()
            remember_signed(key, digest, trust)
        return Archive(FILE_NAME, digest.hex(), sum(status.st_size for status in self.written.values()))

    def pack(self, folder: Path) -> Path:
        with tarfile.open(folder / FILE_NAME, "w") as archive:
            for name in self.removed:
                member = tarfile.TarInfo(name)
                member.type = tarfile.CHRTYPE
                archive.addfile(member)
            add_files(archive, self.prefix, self.written)
            for name, content in self.generated.items():
                member = tarfile.TarInfo(name)
                member.size = len(content)
                archive.addfile(member, io.BytesIO(content))
        return folder / FILE_NAME


def add_files(archive: tarfile.TarFile, root: Path, names: Iterable[str]) -> None:
    """Add files and links, without their times and owners."""
    for name in names:
        status = (root / name).lstat()
        member = tarfile.TarInfo(name)
        if stat.S_ISLNK(status.st_mode):
            member.type = tarfile.SYMTYPE
            member.linkname = os.readlink(root / name)
            archive.addfile(member)
            continue
        member.size = status.st_size
        member.mode = 0o755 if status.st_mode & stat.S_IXUSR else 0o644
        with open(root / name, "rb") as file:
            archive.addfile(member, file)


def apply_changes(path: Path, prefix: Path, former: bytes) -> list[str]:
    """Apply an archive that was made in the prefix `former`. Raise `OSError` or `tarfile.TarError`.

    Return the files that still depend on the submitter's machine: binaries that name `former`, and dangling links.
    """
    root = prefix.resolve()
    bound = []
    links = []
    with tarfile.open(path) as archive:
        for member in archive:
            target = root / member.name
            if target.name == ".." or not target.parent.resolve().is_relative_to(root):
                raise OSError(f"the changed file {member.name} is outside the environment")
            _remove(target)  # writing would go through a hard link into the package cache
            if member.ischr():
                with suppress(OSError):  # not empty. An empty directory would be a namespace package
                    os.removedirs(target.parent)
                continue
            target.parent.mkdir(parents=True, exist_ok=True)
            if member.issym():
                target.symlink_to(os.fsdecode(_relocate(os.fsencode(member.linkname), former, prefix)))
                links.append(member.name)
            elif source := archive.extractfile(member):
                if not _write_relocated(source, target, former, prefix):
                    bound.append(member.name)
                target.chmod(member.mode & 0o755)
    bound += [name for name in links if not (root / name).exists()]
    return [name for name in bound if not name.startswith(CACHES)]


def _remove(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def _relocate(text: bytes, former: bytes, prefix: Path) -> bytes:
    whole_path = rb"(?:(?<![\w.])|(?<=-[IL]))" + re.escape(former) + rb"(?![\w.-])"
    return re.sub(whole_path, lambda _: os.fsencode(prefix), text)


def _write_relocated(source: IO[bytes], target: Path, former: bytes, prefix: Path) -> bool:
    """Return False for a binary that names `former`, since its offsets would break. Data files may be huge."""
    is_binary = names_former = False
    tail = b""
    with target.open("wb") as file:
        while piece := source.read(READ_BYTES):
            file.write(piece)
            is_binary |= b"\0" in piece
            names_former |= former in tail + piece
            tail = piece[-len(former) :]
    if names_former and not is_binary:
        target.write_bytes(_relocate(target.read_bytes(), former, prefix))
    return not (names_former and is_binary)
