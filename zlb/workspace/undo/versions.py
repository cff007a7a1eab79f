"""Describes what is at a path, and names and copies former versions."""

import os
import shutil
import stat
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path

from zlb.drivers.system.fresh_status import fresh_lstat
from zlb.drivers.system.private_files import belongs_to_another, set_owner
from zlb.drivers.system.raw_files import file_type
from zlb.protocols.undo.steps import ABSENT, Action, Kind, PathState, UndoStep
from zlb.store.digests import BLAKE3, hash_file
from zlb.store.versions import sign_contents

DIGEST_BYTES = 12
APPENDED_BYTES_COMPARED = 48
"""They tell the start of an append that was killed from a line of the user's."""
IGNORE_FILE = ".gitignore"
_KINDS = {stat.S_IFREG: Kind.FILE, stat.S_IFLNK: Kind.LINK, stat.S_IFDIR: Kind.DIRECTORY}


def find_status(path: str | Path) -> os.stat_result | None:
    try:
        return fresh_lstat(path)
    except FileNotFoundError, NotADirectoryError:
        return None


def describe(path: str | Path, status: os.stat_result | None, is_read: bool = False) -> PathState:
    """A file that `is_read` gets a digest."""
    if status is None:
        return ABSENT
    kind = _KINDS.get(file_type(status), Kind.OTHER)
    detail = ""
    if kind is Kind.LINK:
        detail = os.readlink(path)
    elif kind is Kind.FILE and is_read:
        detail = hash_file(path, BLAKE3)[:DIGEST_BYTES].hex()
    return PathState(
        kind, stat.S_IMODE(status.st_mode), status.st_size, status.st_mtime_ns, detail, status.st_gid
    )


def digest_listing(folder: str | Path) -> str:
    """zlb's own entries do not count."""
    names = sorted(name for name in os.listdir(folder) if not name.startswith(".zlb-"))
    return blake2b(os.fsencode("/".join(names)), digest_size=DIGEST_BYTES).hexdigest()


def name_version(path: Path, status: os.stat_result) -> str:
    """A repeated delivery gets the same name. It has no extension, which a search for the user's files might match."""
    return blake2b(ascii((str(path), sign_contents(status))).encode(), digest_size=DIGEST_BYTES).hexdigest()


def is_link_of(version: str | Path, status: os.stat_result | None) -> bool:
    kept = find_status(version)
    return kept is not None and status is not None and os.path.samestat(kept, status)


def is_altered(version: str, step: UndoStep) -> bool:
    """Return whether a kept file has been written to, through another hard link or an open descriptor."""
    kept = find_status(version)
    if kept is None or step.action is not Action.PUT or step.before.kind is not Kind.FILE:
        return False
    if kept.st_size != step.before.size:
        return True
    # On another disk it is a copy, whose time may have been rounded.
    return kept.st_mtime_ns != step.before.mtime_ns and kept.st_dev == find_device(Path(step.path).parent)


def find_device(folder: Path) -> int:
    """The directory need not exist."""
    return next(filter(None, map(find_status, (folder, *folder.parents)))).st_dev


def copy_version(source: str | Path, target: str | Path) -> None:
    """Copy a file with its owner, mode and times, as far as this account may. A failure leaves no copy."""
    try:
        os.close(os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
        shutil.copyfile(source, target)
        status = os.lstat(source)
        set_owner(target, status.st_uid, status.st_gid)
        shutil.copystat(source, target)
    except OSError:
        Path(target).unlink(missing_ok=True)
        raise


def set_time(path: str | Path, mtime_ns: int) -> bool:
    """Return False if the entry belongs to another account."""
    status = os.lstat(path)
    is_link = stat.S_ISLNK(status.st_mode)
    try:
        os.utime(path, ns=(status.st_atime_ns, mtime_ns), follow_symlinks=not is_link)
    except PermissionError, NotImplementedError:  # or it is a link on Windows
        return False
    return True


def make_annex(path: Path) -> None:
    """Create a private directory that Git ignores."""
    with suppress(FileExistsError):
        path.mkdir(0o700)
    if path.is_symlink() or belongs_to_another(path):
        raise PermissionError(f"{path} is not this account's")
    (path / IGNORE_FILE).write_bytes(b"*\n")
