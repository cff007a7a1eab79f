"""In the submitter: leaves the tokens of `sharing.py` in the user's directories, and removes them again.

git and `find -type f` do not report an empty directory, but `ls -A`, `tar` and `rmdir` notice it, and a program may
list any directory above a file that it gets. So directories get a stamp. If that fails, inputs can still count as
replicas. A directory for outputs has no such fallback, so a parent gets a stamp too. Only if neither stamp holds does
it get a token: beside it, or else in it, unless a command names that directory as a whole.

A *stamp* is a random access time by which a peer recognizes a directory as the submitter's (`sharing_stamps.py`).
"""

import os
import subprocess
import sys
import threading
import time
from contextlib import suppress
from functools import lru_cache
from itertools import islice
from pathlib import PurePath

from zlb.core.limits import COMPARED_ENTRIES_MAX, SHARING_TOKENS_MAX
from zlb.drivers.system.file_systems import identify_local_disk, is_mount_point, renumbers_inodes
from zlb.green_threads import find_popen
from zlb.workspace.outside_paths import is_empty_directory, is_system_path, is_users_path
from zlb.workspace.project_paths import is_within
from zlb.workspace.sharing import (
    ROOT_INODES,
    TOKEN_PREFIX,
    Evidence,
    list_places,
    read_witness,
)
from zlb.workspace.sharing_stamps import SharingStamps, Stamp

_CLEANER = 'while IFS= read -r path; do set -- "$@" "$path"; done; command -p rmdir "$@"'


class SharingTokens:
    """The tokens of one run. Call `remove` when no peer needs them any more; any thread may do that.

    They also go if this process is killed, unless they `outlive_us`, as those of a detached job do.
    """

    def __init__(self, outlive_us: bool = False) -> None:
        self.paths: list[str] = []
        self.stamps = SharingStamps(self._tell_cleaner)
        self._stamped_parents: set[str] = set()
        self._needs_cleaner = sys.platform != "win32" and not outlive_us
        self._cleaner: subprocess.Popen[bytes] | None = None
        self._clear: set[str] = set()
        """The directories that must hold no token."""
        self._named: set[str] = set()
        """Those that a running item may be reading as a whole. `tar` fails if anything in them changes."""
        self._written: set[str] = set()
        """Those in which an item may write."""
        self._lock = threading.RLock()
        self._is_closed = False
        self._describe_cached = lru_cache(SHARING_TOKENS_MAX)(self._describe)

    def describe(self, directory: str, is_named: bool = False, is_input: bool = False) -> Evidence:
        """Return the evidence for a real path. Raise `OSError`.

        With `is_named`, a command may list it. With `is_input`, nothing shows that this command writes there.
        """
        with self._lock:
            if not is_input:
                self._written.add(directory)
            if is_named:
                self._named.add(directory)
                self._keep_clear(directory)
            return self._describe_cached(directory, directory in self._written)

    def list_removable(self) -> list[str]:
        """Return what a detached job must pass to `remove_token` when it has ended."""
        return [*self.paths, *self.stamps.list_claims()]

    def _keep_clear(self, directory: str) -> None:
        if directory not in self._clear:
            self._clear.add(directory)
            self._move_out_of(directory)

    def _describe(self, directory: str, is_written: bool) -> Evidence:
        if _has_room_beside(directory):
            self._keep_clear(directory)
        is_empty = is_empty_directory(directory)  # it is for outputs, and can have no witness
        evidence = self._stamp(directory)
        if not (is_written or is_empty):
            if self.stamps.is_borrowed(directory):  # for weeks, if its run was killed
                return _rely_on_older_stamp(directory, evidence)
            return evidence
        names = PurePath(directory).parts[::-1]
        holder = self._choose_holder(directory)
        parent = Evidence(0)
        if holder not in ("", directory) and is_users_path(holder):
            parent = self._stamp(holder, is_limited=False)
        if not (evidence.has_new_stamp or parent.has_new_stamp):  # a new one also tells copies apart
            evidence = _rely_on_older_stamp(directory, evidence)
            parent = _rely_on_older_stamp(holder, parent)
        if parent.relies_on_stamp:
            self._stamped_parents.add(holder)
            depth = len(names) - len(PurePath(holder).parts)
            return evidence._replace(parent=tuple(parent), token_depth=depth, names=names[:depth])
        if evidence.relies_on_stamp:
            return evidence
        token = holder and self._leave(holder)
        if is_empty and not token:
            token = self._leave(directory)
        if not token:
            return evidence
        return evidence._replace(
            changed_ns=os.stat(directory).st_ctime_ns,
            token=os.path.basename(token),
            token_ns=os.stat(token).st_ctime_ns,
            token_depth=len(names) - len(PurePath(token).parent.parts),
            names=names,
            witness=None,
        )

    def _stamp(self, directory: str, is_limited: bool = True) -> Evidence:
        """Return the evidence without a token. It has no stamp either if none is possible."""
        is_read_only = not os.access(directory, os.W_OK)
        stamp = Stamp()
        if not is_read_only and self._may_stamp(directory):
            stamp = self.stamps.leave(directory, is_limited)
        status = os.stat(directory)
        evidence = Evidence(
            status.st_ino,
            status.st_ctime_ns,
            time.time_ns(),
            is_read_only=is_read_only,
            stamp=stamp.seconds,
            disk=identify_local_disk(directory),
            has_new_stamp=stamp.is_new and status.st_atime == stamp.seconds,
            is_renumbered=renumbers_inodes(directory),
        )
        if status.st_ino in ROOT_INODES:
            return evidence._replace(witness=_choose_witness(directory))
        return evidence

    def _may_stamp(self, directory: str) -> bool:
        return not self._is_closed and self._named.isdisjoint(map(str, PurePath(directory).parents))

    def _choose_holder(self, directory: str) -> str:
        """Return the directory or parent that gets the second stamp or the token; nothing if none can."""
        way = [directory, *map(str, PurePath(directory).parents)]
        depth = 0
        for height, folder in enumerate(way):
            if folder in self._clear:
                depth = height + 1
        marked = [*self.paths, *self._stamped_parents]
        if len(marked) >= SHARING_TOKENS_MAX:  # a common parent serves the rest
            while depth < len(way) and not any(is_within(path, way[depth]) for path in marked):
                depth += 1
        is_top = depth >= len(way) - 1
        if is_top or is_system_path(way[depth]) or any(map(is_mount_point, way[:depth])):
            return ""
        return way[depth]

    def _leave(self, holder: str) -> str:
        """Return the path of a token in this directory; nothing if it is read-only."""
        for token in self.paths:
            if os.path.dirname(token) == holder and os.path.isdir(token):
                return token
        if self._is_closed or not os.access(holder, os.W_OK):
            return ""
        token = self.create(holder)
        return token if token in self.paths else ""

    def create(self, holder: str) -> str:
        """Return the path of a new token, which exists unless the directory is read-only."""
        token = os.path.join(holder, TOKEN_PREFIX + os.urandom(16).hex())
        with suppress(OSError):
            for path in list_places(token):
                self._tell_cleaner(path)
                os.mkdir(path)
        if os.path.isdir(token):
            self.paths.append(token)
        return token

    def _move_out_of(self, directory: str) -> None:
        """Earlier items may still need these tokens, and find them in any parent."""
        for token in [token for token in self.paths if is_within(token, directory)]:
            self._describe_cached.cache_clear()
            self.paths.remove(token)
            if holder := self._choose_holder(os.path.dirname(token)):
                moved = os.path.join(holder, os.path.basename(token))
                with suppress(OSError):  # the parent is read-only, so they take the directory for a replica
                    self._tell_cleaner(moved)
                    os.mkdir(moved)
                    self.paths.append(moved)
            remove_token(token)

    def _tell_cleaner(self, path: str) -> None:
        """The cleaner is a shell that acts when its pipe closes. It reads one path from each line."""
        if not self._needs_cleaner or "\n" in path:
            return
        if self._cleaner is None:
            self._cleaner = find_popen()(
                ["/bin/sh", "-c", _CLEANER],
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
            )
        assert self._cleaner.stdin is not None
        self._cleaner.stdin.write(os.fsencode(path) + b"\n")

    def remove(self) -> None:
        with self._lock:
            self._is_closed = True
            self.stamps.remove()
            while self.paths:
                remove_token(self.paths.pop())
            if self._cleaner is not None:
                self._cleaner.communicate()
                self._cleaner = None


def remove_token(token: str) -> None:
    for path in list_places(token):
        with suppress(OSError):  # it was never created, or somebody has removed it
            os.rmdir(path)


def _rely_on_older_stamp(directory: str, evidence: Evidence) -> Evidence:
    has_survived = evidence.stamp > 0 and os.stat(directory).st_atime == evidence.stamp
    return evidence._replace(has_older_stamp=has_survived)


def _has_room_beside(directory: str) -> bool:
    parent = os.path.dirname(directory)
    return is_users_path(parent) and os.access(parent, os.W_OK) and not is_mount_point(directory)


def _choose_witness(directory: str) -> tuple[str, int, int] | None:
    """The entry that has not changed for longest is the least likely to change during the run."""
    witnesses = []
    with (
        suppress(OSError),
        os.scandir(directory) as entries,
    ):  # it cannot be listed, or an entry has just gone
        for entry in islice(entries, COMPARED_ENTRIES_MAX):
            witnesses.append(read_witness(directory, entry.name))  # noqa: PERF401
    return min(witnesses, key=lambda witness: witness[2], default=None)
