"""Keeps the window, the mined blocks and their sums in `STATE_DIR/mining/CHAIN/ledger.db`.

A block and its effect on the balances are saved in one transaction. Only the window and the balances are in memory;
blocks are looked up by height. Other processes may read while a miner writes.

Ledgers that are no longer in use, such as those of deleted test chains, are moved to `earlier/` and never deleted.

A chain is identified by its block at height 1. When the node's chain changes, the ledger is set aside with a warning,
until that chain returns. A change while mining gives exit code 6.
"""

import re
import sqlite3
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.limits import RAW_BLOCKS_MAX
from zlb.drivers.system.durable_files import replace_file
from zlb.drivers.system.locks import lock_descriptor
from zlb.mining import ledger_format
from zlb.mining.ledger_format import FORMAT, ChainPoint, read_blocks, read_ledger
from zlb.mining.older.ledger_1 import migrate
from zlb.protocols.mining.accounts import AddressCredit, MinedBlock
from zlb.protocols.mining.addresses import POOL

FOLDER, FILE, EARLIER = "mining", "ledger.db", "earlier"


class MiningReport(NamedTuple):
    chain: str
    credit: list[AddressCredit]
    height: int = 0
    """Of the chain when the miner last saw it."""


def read_reports(state_dir: Path) -> list[MiningReport]:
    """Return a report for each chain that this machine has mined. Raise `ZlbError` for an unreadable ledger."""
    reports = []
    for path in sorted(state_dir.glob(f"{FOLDER}/*/{FILE}")):
        with _explained(path, ExitCode.USAGE), ExitStack() as opened:
            database = opened.enter_context(closing(sqlite3.connect(path)))
            database.execute("BEGIN")
            if not (version := _read_version(database, path)):
                continue
            if version < FORMAT.version:  # an older miner may be running, so only a copy is migrated
                copy = opened.enter_context(closing(sqlite3.connect(":memory:")))
                database.backup(copy)
                migrate(database := copy, version, "")
            head, accounts = read_ledger(database)
            reports.append(MiningReport(path.parent.name, accounts.list_credit(), head.tip.height))
    return reports


def settle_pool(state_dir: Path, show: Callable[[MiningReport], None]) -> Path:
    """Show the work for pools, then set its ledger aside so that it is not rewarded again. Return the new path."""
    if (state_dir / FOLDER / POOL / FILE).exists():
        with closing(MiningStore(state_dir, POOL)) as store:
            if credit := store.accounts.list_credit():
                show(MiningReport(POOL, credit))
                return store.set_aside()
    raise ZlbError(f"nothing to settle: {state_dir} has no new work for a pool", ExitCode.USAGE)


class MiningStore:
    """One process at a time can open it. All methods raise `ZlbError`.

    Changes to `accounts` and `head` are written by the next `save`, or by any other method that needs them.
    """

    def __init__(self, state_dir: Path, chain: str, operator: str = "") -> None:
        self.path = path = state_dir / FOLDER / chain / FILE
        self._operator = operator
        with _explained(path, ExitCode.USAGE), ExitStack() as opened:
            path.parent.mkdir(parents=True, exist_ok=True)
            try:
                lock_descriptor(opened.enter_context(path.with_name("lock").open("ab")).fileno(), wait=False)
            except BlockingIOError:
                why = f"another zlb mine is using {path.parent}: stop it, or choose another --state-dir"
                raise ZlbError(why, ExitCode.USAGE) from None
            self._database = database = opened.enter_context(closing(sqlite3.connect(path)))
            if not (version := _read_version(database, path)):
                database.execute("PRAGMA journal_mode = WAL")
            # On macOS, only fullfsync writes out the drive's own cache.
            for setting in ("synchronous = FULL", "fullfsync = ON", "checkpoint_fullfsync = ON"):
                database.execute(f"PRAGMA {setting}")
            if version < FORMAT.version:
                migrate(database, version, operator)
            self._load()
            self.close = opened.pop_all().close

    def save(self) -> None:
        with self._transaction():
            pass

    def add_block(self, block: MinedBlock, raw: str) -> None:
        self.accounts.record(block)
        with self._transaction() as database:
            row = database.execute("REPLACE INTO raw_blocks VALUES (?, ?)", (block.hash, raw)).lastrowid
            database.execute("DELETE FROM raw_blocks WHERE rowid <= ? - ?", (row, RAW_BLOCKS_MAX))

    def list_heights(self, above: int, up_to: int, count: int) -> list[int]:
        """Return the lowest heights in that range at which we have found a block."""
        query = "SELECT DISTINCT height FROM blocks WHERE height > ? AND height <= ? ORDER BY height LIMIT ?"
        with self._reading() as database:
            return [height for (height,) in database.execute(query, (above, up_to, count))]

    def list_blocks(self, above: int, up_to: int) -> list[MinedBlock]:
        """All blocks read here are copies. Do not keep them across an `await`: `forfeit` may outdate them."""
        return self._list("WHERE height > ? AND height <= ?", above, up_to)

    def list_newest_in_chain(self, above: int, up_to: int, count: int) -> list[MinedBlock]:
        clause = "WHERE in_chain = 1 AND height > ? AND height <= ? ORDER BY height DESC LIMIT ?"
        return self._list(clause, above, up_to, count)

    def list_with_raw(self) -> list[MinedBlock]:
        """Return the blocks of which there is still a copy to submit, lowest first."""
        return sorted(
            self._list("WHERE hash IN (SELECT hash FROM raw_blocks)"), key=lambda block: block.height
        )

    def find_anchor(self) -> ChainPoint | None:
        """Return a block that is in this ledger's chain and in no other, if one is known."""
        if self.head.first_block is not None:
            return self.head.first_block
        oldest = self._list("WHERE in_chain = 1 ORDER BY height LIMIT 1")
        return ChainPoint(oldest[0].height, oldest[0].hash) if oldest else None

    def forfeit(self, worker: str) -> None:
        with self._reading() as database:
            self.accounts.forfeit(worker, read_blocks(database, "WHERE in_chain = 1 ORDER BY height DESC"))

    def read_raw(self, block: MinedBlock) -> str | None:
        with _explained(self.path, ExitCode.FAILED):
            row = self._database.execute(
                "SELECT hex FROM raw_blocks WHERE hash = ?", (block.hash,)
            ).fetchone()
        return None if row is None else str(row[0])

    def discard_raw(self, blocks: list[MinedBlock]) -> None:
        with self._transaction() as database:
            database.executemany("DELETE FROM raw_blocks WHERE hash = ?", [(block.hash,) for block in blocks])

    def export(self, block: MinedBlock, raw: str) -> Path:
        """Write a block to a file of its own, in the form that `submitblock` takes."""
        path = self.path.with_name(f"{block.hash}.hex")
        with _explained(path, ExitCode.FAILED):
            replace_file(path, raw.encode())
        return path

    def list_earlier(self) -> dict[ChainPoint, Path]:
        """Return the ledgers that were set aside, by their anchors."""
        with _explained(self.path, ExitCode.FAILED):
            paths = list(self.path.with_name(EARLIER).glob("*.db"))
        names = ((re.fullmatch(r"([0-9]{1,9})-([0-9a-f]{64})", path.stem), path) for path in paths)
        return {ChainPoint(int(name[1]), name[2]): path for name, path in names if name}

    def set_aside(self, successor: Path | None = None) -> Path:
        """Continue with an earlier ledger or an empty one, and return where the present one is now.

        The contents are copied, since a reader may have the file open. After a crash both ledgers still exist.
        """
        self.save()
        anchor = self.find_anchor()
        name = f"{anchor.height}-{anchor.hash}" if anchor else str(time.time_ns())
        kept = self.path.with_name(EARLIER) / f"{name}.db"
        with _explained(self.path, ExitCode.FAILED):
            kept.parent.mkdir(exist_ok=True)
            with closing(sqlite3.connect(successor or ":memory:")) as source:
                if (version := _read_version(source, successor or self.path)) < FORMAT.version:
                    migrate(source, version, self._operator)
                with closing(sqlite3.connect(kept)) as copy:
                    self._database.backup(copy)
                source.backup(self._database)
            self._load()
            if successor is not None:
                successor.unlink()
        return kept

    def _load(self) -> None:
        self._saved_head, self.accounts = read_ledger(self._database)
        self.head = replace(self._saved_head, operator=self._operator)
        self.accounts.operator = self._operator

    def _list(self, clause: str, *parameters: object) -> list[MinedBlock]:
        with self._reading() as database:
            return list(read_blocks(database, clause, *parameters))

    @contextmanager
    def _reading(self) -> Iterator[sqlite3.Connection]:
        if self.accounts.unsaved:
            self.save()
        with _explained(self.path, ExitCode.FAILED):
            yield self._database

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        """Commit the caller's statements together with all changes of the accounts."""
        accounts, window = self.accounts, self.accounts.window
        with _explained(self.path, ExitCode.FAILED), self._database as database:
            yield database
            for number in window.unsaved:
                ledger_format.write_slice(database, number, window.slices.get(number))
            database.executemany(
                "INSERT INTO blocks VALUES (?, ?) ON CONFLICT (hash) DO UPDATE SET record = excluded.record",
                [(key, msgspec.json.encode(block)) for key, block in accounts.unsaved.items()],
            )
            ledger_format.write_balances(database, accounts)
            if self.head != self._saved_head:
                ledger_format.write_head(database, self.head)
        self._saved_head = self.head
        for changes in (window.unsaved, accounts.unsaved, accounts.unsaved_balances):
            changes.clear()


def _read_version(database: sqlite3.Connection, path: Path) -> int:
    version: int = database.execute("PRAGMA user_version").fetchone()[0]
    FORMAT.check(version, path)
    return version


@contextmanager
def _explained(path: Path, code: ExitCode) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise ZlbError(f"cannot use {path}: {error.strerror}", code) from None
    except (sqlite3.Error, msgspec.MsgspecError, ValueError) as error:
        raise ZlbError(f"cannot use {path}: {error}", code) from None
