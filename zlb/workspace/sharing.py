"""Decides whether a directory of this machine is the very one that another machine has described.

An equal path says nothing, and an inode number little: the roots of two fresh disks have the same one, while sshfs
gives each client its own. So the submitter leaves a stamp, which no program lists (`sharing_stamps.py`), or else a
token, an empty directory with a random name (`sharing_tokens.py`). Where neither can be left, the
inode number and the exact change time are the proof, because copying preserves neither.

`RULES` decides. `tests/workspace/sharing_table/` tries it on real mounts: run that after any change.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from enum import Enum, auto
from functools import cached_property, lru_cache
from typing import Any, NamedTuple

from zlb.core.limits import FILE_CLOCK_SKEW_NS
from zlb.drivers.system.file_systems import (
    find_type,
    identify_local_disk,
    is_mount_point,
    may_show_other_disk,
    renumbers_inodes,
)

TOKEN_PREFIX = ".zlb-run-"
ROOT_INODES = frozenset((1, 2, 128, 256))
"""Those of the top directory of every tmpfs, ext4, XFS and Btrfs file system."""


class Sharing(Enum):
    """The answer of `judge_sharing`."""

    SHARED = auto()
    SEPARATE = auto()
    UNPROVED = auto()
    """It looks like the same directory, but so could a copy or a clone."""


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
    has_older_stamp: bool = False
    """Whether it relies on another run's stamp, which has survived reading. An earlier copy may have that too."""

    @property
    def relies_on_stamp(self) -> bool:
        return self.has_new_stamp or self.has_older_stamp

    @classmethod
    def from_fields(cls, fields: tuple[Any, ...]) -> Evidence:
        return cls(*fields[: len(cls._fields)])


class Candidate:
    """This machine's directory beside the evidence. The methods are the conditions of `RULES`, and raise `OSError`."""

    def __init__(self, directory: str, evidence: Evidence) -> None:
        with suppress(PermissionError):
            os.scandir(directory).close()  # NFS refreshes its cached attributes on opening
        self._directory = directory
        self._evidence = evidence
        self._status = os.stat(directory)
        self._has_same_inode = self._status.st_ino == evidence.inode
        self._changed_ns = self._status.st_ctime_ns

    # -- tokens

    def finds_token(self) -> bool:
        if not self._may_seek_token:
            return False
        # With another inode number, another directory may be mounted below the token.
        is_distinctive = self._has_same_inode and self._evidence.inode not in ROOT_INODES
        if self._has_token_in_place and (is_distinctive or not self._evidence.token_depth):
            return True
        return any(map(self._has_token, self._parents))

    def finds_token_in_git(self) -> bool:
        """That shows only that the repository is shared. Another directory may be mounted in it."""
        if not (self._has_same_inode and self.should_find_token()):
            return False
        token = os.path.join(os.path.realpath(self._directory), self._evidence.token)
        return any(map(os.path.isdir, list_places(token)))

    def has_lost_token(self) -> bool:
        """It is the same directory without its token, as after `find -empty -delete`."""
        if not (self._has_same_inode and self.should_find_token()):
            return False
        return self._has_stamp and not self.is_on_other_disk()

    def should_find_token(self) -> bool:
        """This machine may mount the directory without the token's."""
        return self._may_seek_token and len(self._parents) >= self._evidence.token_depth

    @property
    def _may_seek_token(self) -> bool:
        """A token that has moved counts only with the same inode number."""
        return bool(self._evidence.token) and (self._has_same_inode or self._has_token_in_place)

    @cached_property
    def _has_token_in_place(self) -> bool:
        return self._has_token(self._directory + "/.." * self._evidence.token_depth)

    def _has_token(self, folder: str) -> bool:
        """A newer token may have come with a copy of the directory, as by rsync. Or it was moved, or made anew."""
        try:
            changed_ns = os.stat(f"{folder}/{self._evidence.token}").st_ctime_ns
        except OSError:
            return False
        is_newer = 0 < self._evidence.token_ns < changed_ns
        return self._has_same_inode or not is_newer

    # -- disks, inodes and change times

    def is_same_inode_of_same_disk(self) -> bool:
        return self._has_same_inode and bool(self._evidence.disk) and self._disk == self._evidence.disk

    def is_on_other_disk(self) -> bool:
        """After a reboot, so is the same directory. Stamps and change times therefore come first."""
        return bool(self._evidence.disk and self._disk) and self._disk != self._evidence.disk

    @cached_property
    def _disk(self) -> bytes:
        return identify_local_disk(self._directory)

    def has_other_inode(self) -> bool:
        return not self._has_same_inode

    def is_unchanged(self) -> bool:
        """Drawing a stamp sets the change time, so without that, an earlier clone has the same one."""
        if self._evidence.has_older_stamp and self.is_on_other_disk():
            return False
        return self._has_same_inode and self._changed_ns == self._evidence.changed_ns

    def is_earlier_copy(self) -> bool:
        """Its last change precedes the evidence, which does not show it. A reboot cannot explain that."""
        if self._parent and self._parent.is_earlier_copy():
            return True
        if self._has_same_inode and self._changed_ns < self._evidence.changed_ns:
            return True
        is_earlier = self._evidence.changed_ns < self._changed_ns < self._evidence.read_ns
        return is_earlier and self.is_on_other_disk()  # a file server's clock may lag

    def may_have_changed_since(self) -> bool:
        return self._changed_ns > max(self._evidence.changed_ns, self._evidence.read_ns - FILE_CLOCK_SKEW_NS)

    def finds_witness(self) -> bool:
        witness = self._evidence.witness
        if not witness or self.has_other_inode() or self.is_on_other_disk():
            return False
        with suppress(FileNotFoundError):
            return read_witness(self._directory, witness[0]) == witness
        return False

    def should_find_witness(self) -> bool:
        return bool(self._evidence.witness)

    # -- stamps

    def finds_new_stamp(self) -> bool:
        return self._evidence.has_new_stamp and self._has_stamp

    def finds_stamp_after_change(self) -> bool:
        """An older stamp with the same inode number, in a directory that is being written to."""
        if self.has_other_inode() or self.is_on_other_disk():
            return False
        if self._parent:  # which items seldom change, so it can still show a copy
            return False
        return self._has_stamp and self._changed_ns >= self._evidence.read_ns

    def finds_any_stamp(self) -> bool:
        return self._has_stamp or bool(self._parent and self._parent.finds_any_stamp())

    def should_find_stamp(self) -> bool:
        """`cp -a` over a directory erases its stamp. So where a network disk is likely, that proves nothing."""
        may_serve_submitter = self._disk and not self._evidence.disk
        if may_serve_submitter or may_show_other_disk(self._directory):
            return False
        return self._evidence.relies_on_stamp

    @cached_property
    def _has_stamp(self) -> bool:
        """A stamp may have come with a copy, as by `cp -a`. So a mount must explain another inode number."""
        stamp = self._evidence.stamp
        if not stamp:
            return False
        if self._has_same_inode:
            return self._status.st_atime == stamp
        directory = os.path.abspath(self._directory)
        device = self._status.st_dev
        is_renumbered = self._evidence.is_renumbered or renumbers_inodes(directory)
        if (self._evidence.relies_on_stamp and is_renumbered) or _is_network_mount(directory, device):
            return _shows_stamp(directory, device, stamp)
        return False

    # -- parents

    def shares_parent(self) -> bool:
        return self._parent is not None and _choose_rule(self._parent).verdict is Sharing.SHARED

    @cached_property
    def _parent(self) -> Candidate | None:
        """The stamped one, if this machine has it on the same mount."""
        depth = self._evidence.token_depth
        if not self._evidence.parent or len(self._parents) < depth:
            return None
        return Candidate(self._parents[depth - 1], Evidence.from_fields(self._evidence.parent))

    @cached_property
    def _parents(self) -> list[str]:
        """Those that lead to the directory by the submitter's names, and on the same mount."""
        directory = os.path.realpath(self._directory)
        parents = []
        for name in self._evidence.names:
            if os.path.basename(directory) != name or is_mount_point(directory):
                break
            directory = os.path.dirname(directory)
            parents.append(directory)
        return parents


class Rule(NamedTuple):
    """A named condition, and what follows from it if no earlier rule applies."""

    applies: Callable[[Candidate], bool]
    verdict: Sharing


RULES = (
    Rule(Candidate.finds_token, Sharing.SHARED),
    Rule(Candidate.is_same_inode_of_same_disk, Sharing.SHARED),
    Rule(Candidate.finds_token_in_git, Sharing.SHARED),
    Rule(Candidate.has_lost_token, Sharing.SHARED),
    Rule(Candidate.should_find_token, Sharing.SEPARATE),
    Rule(Candidate.is_unchanged, Sharing.SHARED),
    Rule(Candidate.finds_new_stamp, Sharing.SHARED),
    Rule(Candidate.finds_stamp_after_change, Sharing.SHARED),
    Rule(Candidate.finds_witness, Sharing.SHARED),
    Rule(Candidate.shares_parent, Sharing.SHARED),
    Rule(Candidate.is_earlier_copy, Sharing.SEPARATE),
    Rule(Candidate.finds_any_stamp, Sharing.UNPROVED),
    Rule(Candidate.has_other_inode, Sharing.SEPARATE),
    Rule(Candidate.is_on_other_disk, Sharing.SEPARATE),
    Rule(Candidate.should_find_witness, Sharing.SEPARATE),
    Rule(Candidate.should_find_stamp, Sharing.SEPARATE),
    Rule(Candidate.may_have_changed_since, Sharing.UNPROVED),
)
OTHERWISE = Rule(lambda _: True, Sharing.SEPARATE)


def _choose_rule(candidate: Candidate) -> Rule:
    for rule in RULES:
        if rule.applies(candidate):
            return rule
    return OTHERWISE


def judge_sharing(directory: str, evidence: Evidence) -> Sharing:
    try:
        return _choose_rule(Candidate(directory, evidence)).verdict
    except OSError:  # this machine lacks it
        return Sharing.SEPARATE


def counts_as_shared(directory: str, evidence: Evidence) -> bool:
    """For commands. Evidence without a change time is that of a directory which each machine has, such as `/tmp`."""
    verdict = judge_sharing(directory, evidence)
    return verdict is Sharing.SHARED or (verdict is Sharing.UNPROVED and not evidence.changed_ns)


def may_be_shared(directory: str, inode: int) -> bool:
    """For Python calls, whose paths have no token because they are not known beforehand."""
    return judge_sharing(directory, Evidence(inode)) is not Sharing.SEPARATE


@lru_cache
def _is_network_mount(directory: str, device: int) -> bool:
    """`device` only renews the cache."""
    return not identify_local_disk(directory) and is_mount_point(os.path.realpath(directory))


@lru_cache
def _shows_stamp(directory: str, device: int, stamp: int) -> bool:
    if os.stat(directory).st_atime != stamp and find_type(directory) == b"fuse.sshfs":
        # sshfs caches a status for 20 seconds, unless this machine changes the directory.
        with suppress(OSError):
            entry = os.path.join(directory, TOKEN_PREFIX + os.urandom(16).hex())
            os.mkdir(entry)
            os.rmdir(entry)
    return os.stat(directory).st_atime == stamp


def read_witness(directory: str, name: str) -> tuple[str, int, int]:
    status = os.lstat(os.path.join(directory, name))
    return name, status.st_ino, status.st_ctime_ns


def list_places(token: str) -> list[str]:
    """Return the path of a token, and in a git repository that of a second one, which `git clean -d` leaves."""
    from pathlib import Path

    for directory in Path(token).parents:
        git = directory / ".git"
        with suppress(OSError):  # only in a worktree or submodule is it a file, which names the directory
            git = directory / os.fsdecode(git.read_bytes().removeprefix(b"gitdir:").strip())
        if os.path.isdir(git):
            return [token, os.path.join(git, os.path.basename(token))]
    return [token]
