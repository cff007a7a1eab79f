"""The files of one package: their digest, and their archive.

A file's name is the same on every machine. It begins with `site/` in site-packages, with `bin/` among the scripts, and
with `data/` elsewhere in the environment. A *tree* is a directory that has a package's files under these names.
"""

import io
import marshal
import os
import re
import shutil
import sys
import zlib
from collections.abc import Iterator
from pathlib import Path

from zlb.drivers.system.fresh_status import fresh_stat
from zlb.software.packages.scripts import is_python_script, replace_interpreter
from zlb.store.digests import BLAKE3, Hasher, hash_pieces, read_through
from zlb.store.file_memory import recall_signed, remember_signed
from zlb.store.signature_trust import SignatureTrust
from zlb.store.versions import is_settled, sign_file

Files = dict[str, str]
"""The path of each file, by its name."""

_MODES_BYTES = 8
"""The end of a digest says which files are executable. Windows cannot compare that part."""
_NAME = re.compile(r"(site|bin|data)(/(?!\.\.?(/|\Z))[^/]+)+")


def walk_files(folder: str, start: str = "") -> Iterator[tuple[str, os.DirEntry[str]]]:
    """Yield the files and links below a directory, except cached bytecode. Their names begin with `start`."""
    pending = [(folder, start)]
    while pending:
        folder, start = pending.pop()
        with os.scandir(folder) as entries:
            for entry in entries:
                if not entry.is_dir(follow_symlinks=False):
                    yield start + entry.name, entry
                elif entry.name != "__pycache__":
                    pending.append((entry.path, f"{start}{entry.name}/"))


def list_tree(tree: Path) -> Files:
    return {name: entry.path for name, entry in walk_files(str(tree))}


def measure_files(files: Files, remembers: bool = True) -> tuple[bytes, int]:
    """Return their digest and size. With `remembers`, unchanged files are read only once. Raise `OSError`."""
    statuses = {name: fresh_stat(files[name], is_listed=True) for name in sorted(files)}
    contents = _recall_or_hash(files, statuses) if remembers else _hash_contents(files)
    executable = (name for name, status in statuses.items() if is_executable(name, status))
    modes = hash_pieces((os.fsencode(name) + b"\0" for name in executable), BLAKE3)
    return contents + modes[-_MODES_BYTES:], sum(status.st_size for status in statuses.values())


def has_digest(files: Files, digest: bytes, remembers: bool = True) -> bool:
    """A package with an unreadable file has none."""
    compared = slice(-_MODES_BYTES if sys.platform == "win32" else None)
    try:
        return measure_files(files, remembers)[0][compared] == digest[compared]
    except OSError:
        return False


def is_executable(name: str, status: os.stat_result) -> bool:
    return name.startswith("bin/") or bool(status.st_mode & 0o100)


def _recall_or_hash(files: Files, statuses: dict[str, os.stat_result]) -> bytes:
    listed = marshal.dumps([(files[name], sign_file(status)) for name, status in statuses.items()], 2)
    signatures = "package", hash_pieces([listed], BLAKE3).hex()  # several times as fast as the list's text
    if digest := recall_signed(signatures):
        return digest
    # Nobody edits a package through a memory map. Ruling that out would flush each file in a container.
    are_settled = all(map(is_settled, statuses.values()))
    trust = SignatureTrust.LASTING if are_settled else SignatureTrust.UNSETTLED
    digest = _hash_contents(files)
    remember_signed(signatures, digest, trust)
    return digest


def _hash_contents(files: Files) -> bytes:
    hasher = Hasher(BLAKE3)
    for name, path in sorted(files.items()):
        with _open_portable(name, path) as file:
            hasher.update(os.fsencode(name) + b"\0" + hash_pieces(read_through(file), BLAKE3))
    return hasher.finish()


def _open_portable(name: str, path: str) -> io.FileIO | io.BytesIO:
    """Open a file as it would be in a wheel, where scripts name no particular interpreter."""
    if name.startswith("bin/") and is_python_script(path):
        return io.BytesIO(replace_interpreter(Path(path).read_bytes(), "python"))
    return io.FileIO(path)


def pack_archive(files: Files, target: Path) -> None:
    """Write a compressed tar file. Equal files give equal bytes, so peers can share it. Raise `OSError`."""
    import gzip
    import tarfile

    with (
        gzip.GzipFile(target, "wb", compresslevel=1, mtime=0) as compressed,
        tarfile.open(fileobj=compressed, mode="w", format=tarfile.GNU_FORMAT) as archive,
    ):
        for name, path in sorted(files.items()):
            member = tarfile.TarInfo(name)
            member.mode = 0o755 if is_executable(name, os.stat(path)) else 0o644
            with _open_portable(name, path) as file:
                member.size = file.seek(0, os.SEEK_END)
                file.seek(0)
                archive.addfile(member, file)


def unpack_archive(source: Path, tree: Path, size: int) -> None:
    """Unpack an untrusted archive whose files have at most `size` bytes. Raise `OSError` or `ValueError`."""
    import tarfile

    try:
        with tarfile.open(source, "r:gz") as archive:
            for member in archive:
                content = archive.extractfile(member) if member.isfile() else None
                if content is None or not is_valid_name(member.name):
                    raise ValueError(f"its archive has the invalid entry {member.name[:80]!a}")
                size -= member.size
                if size < 0:
                    raise ValueError("its files have grown since the run began")
                path = tree / member.name
                path.parent.mkdir(parents=True, exist_ok=True)
                with open(path, "wb") as file:
                    shutil.copyfileobj(content, file)
                path.chmod(0o755 if member.mode & 0o100 else 0o644)
    except (tarfile.TarError, EOFError, zlib.error) as error:
        raise ValueError(f"its archive is damaged: {error}") from None


def is_valid_name(name: str) -> bool:
    if sys.platform == "win32" and re.search(r"[\\:]|[. ](/|\Z)", name):
        return False
    return bool(_NAME.fullmatch(name)) and "/__pycache__/" not in name  # no digest would cover that
