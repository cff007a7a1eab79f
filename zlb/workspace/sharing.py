"""Decides whether a directory of this machine is the very one that another machine has described.

An equal path says nothing, and an inode number little: the roots of two fresh disks have the same one, while sshfs
gives each client its own. So the submitter leaves a token, an empty directory with a random name, and workers look for
it (`sharing_tokens.py`), or for a stamp, which no program lists (`sharing_stamps.py`). Where neither can be left, the
inode number and the exact change time are the proof, because copying preserves neither.
"""

from __future__ import annotations

import os
from contextlib import suppress
from enum import Enum, auto
from functools import lru_cache
from typing import Any, NamedTuple

from zlb.core.limits import FILE_CLOCK_SKEW_NS
from zlb.drivers.system.file_systems import identify_local_disk, read_device_type, renumbers_inodes
from zlb.workspace.notices import DISCARDED_TOPIC, notices

TOKEN_PREFIX = ".zlb-run-"
ROOT_INODES = frozenset((1, 2, 128, 256))
"""Those of the top directory of every tmpfs, ext4, XFS and Btrfs file system."""


class Sharing(Enum):
    """The answer of `judge_sharing`."""

    SHARED = auto()
    SEPARATE = auto()
    UNPROVED = auto()
    """No token can tell. The inode number is the same, and a later write may explain the other change time."""


class Evidence(NamedTuple):
    """What one machine says about its directory. It travels as a plain tuple, so fields may only be appended."""

    inode: int
    changed_ns: int = 0
    read_ns: int = 0
    """When those two were read. Both times are 0 if only the inode number is known."""
    token: str = ""
    token_ns: int = 0
    """Its change time, if that is known."""
    token_depth: int = 0
    """How many levels above the directory the token was left, on the same mount. It may have moved further up."""
    names: tuple[str, ...] = ()
    """Of the directory and its parents, the innermost first."""
    witness: tuple[str, int, int] | None = None
    """For the root of a disk without a token: the name, inode number and change time of an entry."""
    is_read_only: bool = False
    """Whether no item can change it."""
    stamp: int = 0
    disk: bytes = b""
    """See `identify_local_disk`."""
    is_new_input: bool = False
    """Whether it only holds inputs, and this run has drawn its stamp."""
    is_renumbered: bool = False
    """See `renumbers_inodes`."""

    @classmethod
    def from_fields(cls, fields: tuple[Any, ...]) -> Evidence:
        return cls(*fields[: len(cls._fields)])


def judge_sharing(directory: str, evidence: Evidence) -> Sharing:
    try:
        if evidence.token:
            verdict = _look_for_token(directory, evidence)
            if verdict is not Sharing.UNPROVED:
                return verdict
        return _compare_status(directory, evidence)
    except OSError:  # this machine lacks it
        return Sharing.SEPARATE


def counts_as_shared(directory: str, evidence: Evidence) -> bool:
    """For commands. Earlier items may have changed an unproved directory, so it counts, with a warning."""
    sharing = judge_sharing(directory, evidence)
    if sharing is not Sharing.UNPROVED:
        return sharing is Sharing.SHARED
    if evidence.changed_ns:  # else it is each machine's own, or the submitter is older
        text = f"{directory} counts as shared, but only its inode number shows that"
        remedy = "if that machine has a clone of your disk, use --project with --include"
        notices.add(f"{text}: {remedy}", f"{DISCARDED_TOPIC}: unproved")
    return True


def may_be_shared(directory: str, inode: int) -> bool:
    """For Python calls, whose paths have no token because they are not known beforehand."""
    return judge_sharing(directory, Evidence(inode)) is not Sharing.SEPARATE


def _look_for_token(directory: str, evidence: Evidence) -> Sharing:
    holder = directory + "/.." * evidence.token_depth
    has_same_inode = os.stat(directory).st_ino == evidence.inode
    if _has_token(holder, directory, evidence):
        is_distinctive = has_same_inode and evidence.inode not in ROOT_INODES
        if (
            is_distinctive or not evidence.token_depth
        ):  # else another directory may be mounted below the token
            return Sharing.SHARED
    elif not has_same_inode:  # then neither a moved token nor a spare would count, but a stamp may
        return Sharing.UNPROVED
    directory = os.path.realpath(directory)
    folder = directory
    depth = 0
    for name in evidence.names:
        if os.path.basename(folder) != name or is_mount_point(folder):
            break
        folder = os.path.dirname(folder)
        depth += 1
        if _has_token(folder, directory, evidence):
            return Sharing.SHARED
    if depth < evidence.token_depth:  # this machine may mount the directory without the token's
        return Sharing.UNPROVED
    # A spare shows only that the repository is shared. Another directory may be mounted in it.
    if not has_same_inode:
        return Sharing.SEPARATE
    if any(map(os.path.isdir, list_places(os.path.join(directory, evidence.token)))):
        return Sharing.SHARED
    return Sharing.SEPARATE


def _has_token(folder: str, directory: str, evidence: Evidence) -> bool:
    """A newer token may have come with a copy of the directory, as by rsync. Or it was moved, or made anew."""
    try:
        changed_ns = os.stat(f"{folder}/{evidence.token}").st_ctime_ns
    except OSError:
        return False
    is_newer = 0 < evidence.token_ns < changed_ns
    return not is_newer or os.stat(directory).st_ino == evidence.inode


def _compare_status(directory: str, evidence: Evidence) -> Sharing:
    with suppress(PermissionError):
        os.scandir(directory).close()  # NFS refreshes its cached attributes on opening
    status = os.stat(directory)
    if status.st_ino != evidence.inode:
        return Sharing.SHARED if _is_stamped(directory, status, evidence) else Sharing.SEPARATE
    if status.st_ctime_ns == evidence.changed_ns or 0 < evidence.stamp == status.st_atime:
        return Sharing.SHARED
    if evidence.disk and (disk := identify_local_disk(status.st_dev)):
        return Sharing.SHARED if disk == evidence.disk else Sharing.SEPARATE
    if evidence.witness:
        if read_witness(directory, evidence.witness[0]) == evidence.witness:
            return Sharing.SHARED
        return Sharing.SEPARATE
    if status.st_ctime_ns > max(evidence.changed_ns, evidence.read_ns - FILE_CLOCK_SKEW_NS):
        return Sharing.UNPROVED
    return Sharing.SEPARATE


def _is_stamped(directory: str, status: os.stat_result, evidence: Evidence) -> bool:
    """A stamp may have come with a copy, as by `cp -a`. So a mount must explain the other inode number."""
    if not evidence.stamp:
        return False
    directory = os.path.abspath(directory)
    is_renumbered = evidence.is_renumbered or renumbers_inodes(status.st_dev)
    if (evidence.is_new_input and is_renumbered) or _is_network_mount(directory, status.st_dev):
        return _shows_stamp(directory, status.st_dev, evidence.stamp)
    return False


@lru_cache
def _is_network_mount(directory: str, device: int) -> bool:
    return not identify_local_disk(device) and is_mount_point(os.path.realpath(directory))


@lru_cache
def _shows_stamp(directory: str, device: int, stamp: int) -> bool:
    if os.stat(directory).st_atime != stamp and read_device_type(device) == b"fuse.sshfs":
        with suppress(
            OSError
        ):  # sshfs caches a status for 20 seconds, unless this machine changes the directory
            entry = os.path.join(directory, TOKEN_PREFIX + os.urandom(16).hex())
            os.mkdir(entry)
            os.rmdir(entry)
    return os.stat(directory).st_atime == stamp


def read_witness(directory: str, name: str) -> tuple[str, int, int]:
    status = os.lstat(os.path.join(directory, name))
    return name, status.st_ino, status.st_ctime_ns


def is_mount_point(directory: str) -> bool:
    """Unlike `os.path.ismount`, this also knows Linux's bind mounts within one disk."""
    if os.path.ismount(directory):
        return True
    try:
        return _read_mount_id(directory) != _read_mount_id(os.path.dirname(directory))
    except OSError:  # it does not exist, or this is not Linux
        return False


def _read_mount_id(directory: str) -> list[bytes]:
    descriptor = os.open(directory, getattr(os, "O_PATH", os.O_RDONLY))
    try:
        with open(f"/proc/self/fdinfo/{descriptor}", "rb") as lines:
            return [line for line in lines if line.startswith(b"mnt_id")]
    finally:
        os.close(descriptor)


def list_places(token: str) -> list[str]:
    """Return the path of a token, and in a git repository that of a spare, which `git clean -d` does not remove."""
    from pathlib import Path

    for directory in Path(token).parents:
        git = directory / ".git"
        with suppress(OSError):  # only in a worktree or submodule is it a file, which names the directory
            git = directory / os.fsdecode(git.read_bytes().removeprefix(b"gitdir:").strip())
        if os.path.isdir(git):
            return [token, os.path.join(git, os.path.basename(token))]
    return [token]
