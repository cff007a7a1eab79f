"""The pickled form in which a command demands the submitter's working directory. `workspace/sharing.py` decides."""

import operator
import os
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any, NamedTuple

from zlb.calls.exchange.host_variables import is_at_home
from zlb.pickled_names import keep_name
from zlb.workspace.outside_paths import is_users_path
from zlb.workspace.sharing import Evidence, Sharing, counts_as_shared, judge_sharing, may_be_shared
from zlb.workspace.sharing_tokens import SharingTokens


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
    evidence: Any = None
    """A dict with the fields of an `Evidence` for some of `others`. Older stored jobs have a tuple, which is unused."""
    others: tuple[tuple[str, int], ...] = ()
    """Directories outside it that the command uses, with their inode numbers."""

    def __reduce__(self) -> tuple[object, ...]:
        return check_proof, tuple(self)

    def add_paths(self, paths: Sequence[str], tokens: SharingTokens) -> DirectoryProof:
        """A peer that mounts this directory need not mount the others that a command names."""
        others = {}
        evidence = {}
        for path in paths:
            real = os.path.realpath(os.path.join(self.path, path))
            if f"{real}{os.sep}".startswith(os.path.join(self.path, "")):
                continue
            is_named = os.path.isdir(real)
            folder = real if is_named else os.path.dirname(real)
            with suppress(OSError):  # then the command fails here too
                others[folder] = os.stat(folder).st_ino
                if _is_users_folder(folder):
                    evidence[folder] = tuple(tokens.describe(folder, is_named, is_input=os.path.exists(real)))
        if not others:
            return self
        return self._replace(others=tuple(others.items()), evidence=evidence)


_is_users_folder = lru_cache(is_users_path)


class OutputProof(NamedTuple):
    """The proof of a directory that commands only write to. Unpickling it gives `directory`, in which they run."""

    proof: DirectoryProof
    directory: str

    def __reduce__(self) -> tuple[object, ...]:
        return operator.getitem, (tuple(self), 1)


@keep_name
def check_proof(*fields: object) -> str:
    """Return the path. Raise `DirectoryNotShared`. The submitter's own machine needs no token."""
    proof = DirectoryProof(*fields)  # type: ignore[arg-type]
    if is_at_home() and may_be_shared(proof.path, proof.inode):
        return proof.path
    if _shares_directory(proof) and _shares_others(proof):
        return proof.path
    raise DirectoryNotShared(f"it does not share {proof.path}, or another directory that the command names")


def _shares_directory(proof: DirectoryProof) -> bool:
    if proof.token and not os.access(proof.path, os.W_OK):  # the submitter can write there
        return False
    evidence = Evidence(proof.inode, proof.changed_ns, token=proof.token)
    return judge_sharing(proof.path, evidence) is Sharing.SHARED


def _shares_others(proof: DirectoryProof) -> bool:
    described = proof.evidence if isinstance(proof.evidence, dict) else {}
    for path, inode in proof.others:
        evidence = Evidence.from_fields(described.get(path, (inode,)))
        if not counts_as_shared(path, evidence):
            return False
    return True


def prove_token(path: str) -> DirectoryProof:
    """Return the proof for a token's directory. Raise `OSError`."""
    directory, name = os.path.split(path)
    status = os.stat(directory)
    return DirectoryProof(directory, name if os.path.isdir(path) else "", status.st_ino, status.st_ctime_ns)


class DirectoryToken:
    """The submitter's side. Call `remove` when no peer needs the `proof` any more."""

    def __init__(self, directory: str, outlives_us: bool = False) -> None:
        self._tokens = SharingTokens(outlives_us)
        self.path = self._tokens.create(os.path.realpath(directory))
        self.proof = prove_token(self.path)

    def __enter__(self) -> DirectoryToken:
        return self

    def __exit__(self, *error: object) -> None:
        self.remove()

    def remove(self) -> None:
        self._tokens.remove()
