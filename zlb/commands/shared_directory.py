"""Proves that a worker sees the submitter's directory itself, and not another one at the same path.

The submitter creates an entry with a random name there for as long as the run lasts, and workers look for it. It is an
empty directory, which git and `find -type f` do not report. Where nothing can be created, the directory's inode number
and change time are compared instead: copying preserves neither.

`git clean -d` removes empty directories, so in a repository the token has a spare in git's own directory.
"""

from __future__ import annotations

import operator
import os
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from zlb.calls.exchange.host_variables import is_at_home
from zlb.pickled_names import keep_name

TOKEN_PREFIX = ".zlb-run-"


@keep_name
class DirectoryNotShared(Exception):
    """The error of a worker that does not see the submitter's directory."""


class DirectoryProof(NamedTuple):
    """The evidence by which a worker recognises the submitter's directory.

    Unpickling it gives `path`, or raises. So a call that has it among its arguments moves on to another peer.
    """

    path: str
    token: str
    """Empty if the directory is read-only."""
    inode: int
    changed_ns: int
    submitter: tuple[str, int] = ("", 0)
    """Unused. Release 0.4.0 expects a field here."""
    others: tuple[tuple[str, int], ...] = ()
    """Directories outside it that the command uses, with their inode numbers."""

    def __reduce__(self) -> tuple[object, ...]:
        return check_proof, tuple(self)

    def add_paths(self, paths: Sequence[str]) -> DirectoryProof:
        """A peer that mounts this directory need not mount the others that a command names."""
        others = {}
        for path in paths:
            real = os.path.realpath(os.path.join(self.path, path))
            if not f"{real}{os.sep}".startswith(os.path.join(self.path, "")):
                folder = real if os.path.isdir(real) else os.path.dirname(real)
                with suppress(OSError):  # then the command fails here too
                    others[folder] = os.stat(folder).st_ino
        return self._replace(others=tuple(others.items())) if others else self


class OutputProof(NamedTuple):
    """The proof of a directory that commands only write to. Unpickling it gives `directory`, in which they run."""

    proof: DirectoryProof
    directory: str

    def __reduce__(self) -> tuple[object, ...]:
        return operator.getitem, (tuple(self), 1)  # which older peers can load too


@keep_name
def check_proof(*fields: object) -> str:
    """Return the path. Raise `DirectoryNotShared`. The submitter's own machine needs no token."""
    proof = DirectoryProof(*fields)  # type: ignore[arg-type]
    with suppress(OSError):
        status = os.stat(proof.path)
        if status.st_ino == proof.inode and is_at_home():
            return proof.path
        if proof.token:
            is_shared = _sees_token(proof, status.st_ino) and os.access(proof.path, os.W_OK)
        else:
            is_shared = (status.st_ino, status.st_ctime_ns) == (proof.inode, proof.changed_ns)
        if is_shared and all(os.stat(path).st_ino == inode for path, inode in proof.others):
            return proof.path
    raise DirectoryNotShared(f"it does not share {proof.path}, or another directory that the command names")


def _sees_token(proof: DirectoryProof, inode: int) -> bool:
    token = os.path.join(proof.path, proof.token)
    if os.path.isdir(token):
        return True
    # The spare shows only that the repository is shared. Another directory may be mounted in it.
    return inode == proof.inode and any(map(os.path.isdir, _list_places(token)))


def _list_places(token: str) -> list[str]:
    """Return the path of a token, and that of its spare if it is in a git repository."""
    for directory in Path(token).parents:
        git = directory / ".git"
        with suppress(OSError):  # only in a worktree or submodule is it a file, which names the directory
            git = directory / os.fsdecode(git.read_bytes().removeprefix(b"gitdir:").strip())
        if os.path.isdir(git):
            return [token, os.path.join(git, os.path.basename(token))]
    return [token]


def prove_token(path: str) -> DirectoryProof:
    """Return the proof for a token's directory. Raise `OSError`."""
    directory, name = os.path.split(path)
    status = os.stat(directory)
    return DirectoryProof(directory, name if os.path.isdir(path) else "", status.st_ino, status.st_ctime_ns)


def remove_token(token: str) -> None:
    for path in _list_places(token):
        with suppress(OSError):  # it was never created, or somebody has removed it
            os.rmdir(path)


class DirectoryToken:
    """The submitter's side. Call `remove` when no peer needs the `proof` any more."""

    def __init__(self, directory: str, outlives_us: bool = False) -> None:
        directory = os.path.realpath(directory)
        name = f"{TOKEN_PREFIX}{os.urandom(16).hex()}"
        self.path = os.path.join(directory, name)
        places = _list_places(self.path)
        self._cleaner: subprocess.Popen[bytes] | None = None
        if sys.platform != "win32" and not outlives_us:  # its pipe closes even if this process is killed
            self._cleaner = subprocess.Popen(
                ["/bin/sh", "-c", 'read line; command -p rmdir "$0" "$@"', *places],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
            )
        with suppress(OSError):  # it is read-only
            for path in places:
                os.mkdir(path)
        self.proof = prove_token(self.path)

    def __enter__(self) -> DirectoryToken:
        return self

    def __exit__(self, *error: object) -> None:
        self.remove()

    def remove(self) -> None:
        remove_token(self.path)
        if self._cleaner is not None:
            self._cleaner.communicate()
            self._cleaner = None
