"""Opens, locks and commits to the SQLite file that holds a Raft log. Its tables are in `raft_tables.py`."""

import os
import secrets
import sqlite3
import struct
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import NoReturn

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.formats import TRACKER_DIRECTORY
from zlb.core.ids import NodeId
from zlb.core.replica import (
    ReplicaRecord,
    Saved,
)
from zlb.drivers.system.durable_files import sync_file, sync_folder
from zlb.drivers.system.locks import lock_descriptor
from zlb.drivers.system.raw_files import O_BINARY, pread, pwrite
from zlb.tracker import raft_tables
from zlb.tracker.file_identity import FileIdentity, identify_file
from zlb.tracker.raft_tables import query_value
from zlb.tracker.write_ahead_log import PAGE_BYTES, check_wal

WAL_PAGES = 4096
"""16 MiB between checkpoints: each costs two fsyncs more, a longer WAL a longer start after a crash."""
WAL_BYTES_KEPT = 64 << 20
"""A WAL that a snapshot made larger is cut down to this."""
LOG = "log.sqlite3"
APPLICATION_ID = 0x7A6C_626C  # "zlbl": tells our file from any other of SQLite's
FORMAT = TRACKER_DIRECTORY
"""SQLite's `user_version`. It covers the tables, the commands and snapshot in them, and the files beside the log."""
_SQLITE_HEADER = struct.Struct(">60xi4xi")
"""`user_version` and `application_id` at the start of a database file."""

REMEDY = "keep it, and join as a new member with another --data"
REMEDY_OF_LOST = (
    f"if the other trackers still have a majority, {REMEDY}; if it was the only tracker, restore a backup"
)


class RaftStorageFailed(ZlbError):
    """A save may not have reached the disk, or the store is closed. Start again from what `load` then returns."""

    def __init__(self, text: str) -> None:
        super().__init__(text, ExitCode.FAILED)


class RaftStorage:
    """The log in `path`/log.sqlite3 of `node` in `cluster`, made if need be and ours alone until `close`.

    Only the thread that made it may use it. Raises `ZlbError` if another process has the directory, or if that is
    damaged, belongs to another cluster or node, or is a copy. Two running copies could vote twice in one term, and so
    elect two leaders.

    `adopt` accepts a copy, which is safe only if it is the latest state and no other copy will ever run. The records
    that `on_adopt` returns are saved atomically with the adoption. Without a `node`, any member's log can be read.
    """

    def __init__(
        self,
        path: Path,
        cluster: str,
        node: NodeId | None,
        *,
        adopt: bool = False,
        on_adopt: Callable[[Saved], Sequence[ReplicaRecord]] | None = None,
    ) -> None:
        self.path = path
        self._file = path / LOG
        self._why_closed = ""
        self._db: sqlite3.Connection | None = None
        self._state = raft_tables.StoredState()
        self._on_adopt = on_adopt
        try:
            _make_directory(path)
            self._lock = os.open(path / "lock", os.O_RDWR | os.O_CREAT | O_BINARY, 0o666)
        except OSError as error:
            raise ZlbError(f"data directory {path}: {error.strerror}", ExitCode.USAGE) from None
        try:
            # A file of its own: closing any descriptor of SQLite's file would drop SQLite's locks on it.
            lock_descriptor(self._lock, wait=False)
            self._check_header()
            check_wal(path / "log.sqlite3-wal")  # before SQLite drops what it takes for a torn end
            self._open(cluster, node, adopt)
        except BlockingIOError:
            self._refuse("is used by another process")
        except OSError as error:
            self._refuse(f"cannot be used: {error.strerror}")
        except (sqlite3.Error, ValueError) as error:
            self._raise_damaged(error)
        except BaseException:
            self.close()
            raise

    @staticmethod
    def is_at(path: Path) -> bool:
        """Return whether there is a store in that directory."""
        return (path / LOG).exists()

    @classmethod
    def read_node(cls, path: Path, cluster: str) -> NodeId | None:
        """Return whose log is in that directory; None if there is none that can be read now."""
        if not cls.is_at(path):
            return None
        try:
            with closing(cls(path, cluster, None)) as store:
                return NodeId(str(query_value(store._usable(), "SELECT node FROM owner")))
        except ZlbError:  # opening it for use reports the same, or completes an interrupted first start
            return None

    def load(self) -> Saved:
        """Return all that was saved, with every checksum verified.

        Raises `ZlbError` and closes if anything is damaged or missing; nothing is repaired or skipped.
        """
        db = self._usable()
        try:
            return raft_tables.read_saved(db)
        except (sqlite3.Error, ValueError) as error:
            self._raise_damaged(error)

    def save(self, records: Sequence[ReplicaRecord]) -> None:
        """Save records in order, in one transaction; they are durable on return.

        Raises `RaftStorageFailed` if they may not be, and closes: after a failed fsync the disk's state is unknown, so
        there is no retry. Earlier records are safe, and the next start finds all of these or none.
        """
        db = self._usable()
        if not records:
            return
        try:
            db.execute("BEGIN IMMEDIATE")
            state = raft_tables.write_records(db, self._state, records)
            db.execute("COMMIT")
        except (sqlite3.Error, OverflowError) as error:
            full = getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL
            reason = "the disk is full" if full else _line(error)
            self.close(f"a save failed: {reason}")
            raise RaftStorageFailed(f"cannot save to {self._file}: {reason}") from None
        except BaseException:
            self.close("a save was interrupted")
            raise
        self._state = state

    def close(self, why: str = "it was closed") -> None:
        """Release the directory. May be called again."""
        if self._lock < 0:
            return
        self._why_closed = why
        if self._db is not None:
            with suppress(sqlite3.Error):  # a transaction left open is rolled back
                self._db.close()
            self._db = None
        os.close(self._lock)
        self._lock = -1

    # ---- opening

    def _check_header(self) -> None:
        """Refuse a newer format before SQLite opens the file, which would checkpoint its WAL."""
        with suppress(FileNotFoundError), self._file.open("rb") as file:
            header = file.read(_SQLITE_HEADER.size).ljust(_SQLITE_HEADER.size, b"\0")
            version, application = _SQLITE_HEADER.unpack(header)
            if application == APPLICATION_ID:
                FORMAT.check(version, f"data directory {self.path}")

    def _open(self, cluster: str, node: NodeId | None, adopt: bool) -> None:
        # The transactions are ours to begin and end; nobody else is to be waited for.
        db = self._db = sqlite3.connect(self._file, timeout=0, isolation_level=None)
        # Exclusive: no tool writes next to us, and the WAL's index lives in our memory instead of a shared file.
        db.execute("PRAGMA locking_mode = EXCLUSIVE")
        db.execute("PRAGMA cell_size_check = ON")
        known = pread(self._lock, 64, 0).decode(errors="replace").strip()
        new = query_value(db, "SELECT count(*) FROM sqlite_master") == 0
        if new and (known or node is None):
            self._refuse(f"has lost its log: {REMEDY_OF_LOST}", ExitCode.FAILED)
        if new:
            db.execute(f"PRAGMA page_size = {PAGE_BYTES}")
        else:
            (version,) = db.execute("PRAGMA user_version").fetchone()  # the WAL may be ahead of the header
            if query_value(db, "PRAGMA application_id") != APPLICATION_ID or version < 1:
                self._refuse("was not written by this version of zlb")
            FORMAT.check(version, f"data directory {self.path}")
        if query_value(db, "PRAGMA journal_mode = WAL") != "wal":
            self._refuse("cannot be used: SQLite keeps no write-ahead log there")
        db.execute("PRAGMA synchronous = FULL")  # the WAL is synced at each commit
        db.execute("PRAGMA fullfsync = ON")  # macOS: without it the drive's own cache is not written out
        db.execute("PRAGMA checkpoint_fullfsync = ON")
        # on in some builds: it would write zeros over what is trimmed
        db.execute("PRAGMA secure_delete = OFF")
        db.execute(f"PRAGMA wal_autocheckpoint = {WAL_PAGES}")
        db.execute(f"PRAGMA journal_size_limit = {WAL_BYTES_KEPT}")
        if node is None:
            self._check_cluster(db, cluster)
        elif new:
            self._create(db, cluster, node)
        else:
            self._check_cluster(db, cluster)
            self._check_owner(db, node, adopt, known)
        # What a crashed process left in the WAL may be readable and yet not on the disk, if its last fsync failed:
        # a checkpoint makes it durable before anyone acts on it.
        if query_value(db, "PRAGMA wal_checkpoint(TRUNCATE)") != 0:
            self._refuse("is used by another process")
        self._state = raft_tables.read_state(db)

    def _create(self, db: sqlite3.Connection, cluster: str, node: NodeId) -> None:
        directory = secrets.token_hex(16)
        db.execute("BEGIN IMMEDIATE")
        raft_tables.create(db, cluster, node)
        raft_tables.record_identity(db, directory, identify_file(self._file))
        db.execute(f"PRAGMA application_id = {APPLICATION_ID}")
        db.execute(f"PRAGMA user_version = {FORMAT.version}")
        db.execute("COMMIT")
        # After the log itself: from now on a directory without one has lost it.
        self._remember(directory)

    def _remember(self, directory: str) -> None:
        pwrite(self._lock, directory.encode() + b"\n", 0)
        sync_file(self._lock)
        sync_folder(self.path)

    def _check_cluster(self, db: sqlite3.Connection, cluster: str) -> None:
        ((found,),) = db.execute("SELECT cluster FROM owner").fetchall()
        if found != cluster:
            self._refuse(f"belongs to cluster {found!r}, not to {cluster!r}")

    def _check_owner(self, db: sqlite3.Connection, node: NodeId, adopt: bool, known: str) -> None:
        ((_, its_node, directory, device, filesystem, inode),) = db.execute("SELECT * FROM owner").fetchall()
        if its_node != node:
            self._refuse(f"belongs to node {its_node!r}, not to {node!r}")
        here = identify_file(self._file)
        there = FileIdentity(device, filesystem, inode, raft_tables.read_birth_ns(db, directory))
        # The lock file is written after the log is created. It is empty if the first start ended between the two.
        same = here.matches(there, os.fstat(self._lock).st_mtime_ns) and known in ("", directory)
        if not same and not adopt:
            self._refuse(
                "is a copy, or was moved or restored: start with --adopt if this is the tracker's latest state and no "
                f"other copy will ever run; otherwise {REMEDY}"
            )
        if not same:
            directory = secrets.token_hex(16)
        if not same or here != there:
            db.execute("BEGIN IMMEDIATE")
            raft_tables.record_identity(db, directory, here)
            if not same and self._on_adopt is not None:
                records = self._on_adopt(raft_tables.read_saved(db))
                if records:
                    raft_tables.write_records(db, raft_tables.read_state(db), records)
            db.execute("COMMIT")
        if known != directory:
            self._remember(directory)

    # ---- giving up

    def _usable(self) -> sqlite3.Connection:
        if self._db is None:
            raise RaftStorageFailed(f"the store in {self.path} is closed: {self._why_closed}")
        return self._db

    def _refuse(self, why: str, exit_code: ExitCode = ExitCode.USAGE) -> NoReturn:
        self.close(f"it {why}")
        raise ZlbError(f"data directory {self.path} {why}", exit_code) from None

    def _raise_damaged(self, error: Exception) -> NoReturn:
        code = getattr(error, "sqlite_errorcode", None)
        if code == sqlite3.SQLITE_BUSY:
            self._refuse("is used by another process")
        if code == sqlite3.SQLITE_FULL:
            self._refuse("cannot be used: the disk is full", ExitCode.FAILED)
        self._refuse(f"is damaged ({_line(error)}) and was left as it is: {REMEDY_OF_LOST}", ExitCode.FAILED)


def _line(error: Exception) -> str:
    """Return an error in one line, with SQLite's name for it if there is one."""
    name = getattr(error, "sqlite_errorname", None)
    return " ".join(str(error).split()) + (f", {name}" if name else "")


def _make_directory(path: Path) -> None:
    """Create a directory and its parents durably. It is private: other accounts may not read a grid's jobs."""
    missing = [level for level in (path, *path.parents) if not level.exists()]
    path.mkdir(0o700, parents=True, exist_ok=True)
    for level in missing:
        sync_folder(level.parent)
