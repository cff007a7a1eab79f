"""Decides whether a directory of this machine is the very one that another machine has described.

An equal path says nothing, and an inode number little: the roots of two fresh disks have the same one, while sshfs
gives each client its own. So the submitter leaves a stamp, which no program lists (`sharing_stamps.py`), or else a
token, an empty directory with a random name (`sharing_tokens.py`). Where neither can be left, the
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
    """How many levels above the directory the token or `parent` is, on the same mount. A token may have moved up."""
    names: tuple[str, ...] = ()
    """Of the directory and its parents, the innermost first."""
    witness: tuple[str, int, int] | None = None
    """For the root of a disk without a token: the name, inode number and change time of an entry."""
    is_read_only: bool = False
    """Whether no item can change it."""
    stamp: int = 0
    disk: bytes = b""
    """See `identify_local_disk`."""
    has_new_stamp: bool = False
    """Whether this run has drawn its stamp."""
    is_renumbered: bool = False
    """See `renumbers_inodes`."""
    parent: tuple[Any, ...] = ()
    """The evidence for a stamped parent. It holds even if the directory has lost its stamp, or was made anew."""

    @classmethod
    def from_fields(cls, fields: tuple[Any, ...]) -> Evidence:
        return cls(*fields[: len(cls._fields)])


def judge_sharing(directory: str, evidence: Evidence) -> Sharing:
    try:
        if evidence.token:
            verdict = _look_for_token(directory, evidence)
            if verdict is Sharing.SEPARATE and _has_lost_token(directory, evidence):
                return Sharing.SHARED
            if verdict is not Sharing.UNPROVED:
                return verdict
        verdict = _compare_status(directory, evidence)
        if verdict is not Sharing.SHARED and evidence.parent and _shares_parent(directory, evidence):
            return Sharing.SHARED
        return verdict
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
    parents = _list_parents(directory, evidence.names)
    for folder in parents:
        if _has_token(folder, directory, evidence):
            return Sharing.SHARED
    if len(parents) < evidence.token_depth:  # this machine may mount the directory without the token's
        return Sharing.UNPROVED
    # A spare shows only that the repository is shared. Another directory may be mounted in it.
    if not has_same_inode:
        return Sharing.SEPARATE
    if any(map(os.path.isdir, list_places(os.path.join(directory, evidence.token)))):
        return Sharing.SHARED
    return Sharing.SEPARATE


def _list_parents(directory: str, names: tuple[str, ...]) -> list[str]:
    """Return those of a real path that lead to it by the submitter's `names`, and on the same mount."""
    parents = []
    for name in names:
        if os.path.basename(directory) != name or is_mount_point(directory):
            break
        directory = os.path.dirname(directory)
        parents.append(directory)
    return parents


def _shares_parent(directory: str, evidence: Evidence) -> bool:
    parents = _list_parents(os.path.realpath(directory), evidence.names[: evidence.token_depth])
    if len(parents) < evidence.token_depth:
        return False
    return _compare_status(parents[-1], Evidence.from_fields(evidence.parent)) is Sharing.SHARED


def _has_lost_token(directory: str, evidence: Evidence) -> bool:
    """Return whether it is the same directory without its token, as after `find -empty -delete`."""
    status = os.stat(directory)
    if status.st_ino != evidence.inode:
        return False
    if evidence.disk and (disk := identify_local_disk(status.st_dev)):
        return disk == evidence.disk
    return 0 < evidence.stamp == status.st_atime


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
    if (evidence.has_new_stamp and is_renumbered) or _is_network_mount(directory, status.st_dev):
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
