"""Keeps the window and the mined blocks in `STATE_DIR/mining/CHAIN/ledger.db`.

A block and its settlement are saved in one transaction. Other processes may read while a miner writes.
"""

from __future__ import annotations

import json
import sqlite3
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import NamedTuple

import msgspec

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.formats import StoredFormat
from zlb.core.limits import RAW_BLOCKS_MAX
from zlb.drivers.system.durable_files import replace_file
from zlb.drivers.system.locks import lock_descriptor
from zlb.protocols.mining.accounts import AddressCredit, MinedBlock, PayoutAccounts
from zlb.protocols.mining.window import Account, WorkWindow

FORMAT = StoredFormat("mining ledger", 1)
FOLDER, FILE = "mining", "ledger.db"
_SCHEMA = f"""
BEGIN;
CREATE TABLE slices (number INTEGER PRIMARY KEY, work TEXT NOT NULL);
CREATE TABLE blocks (hash TEXT PRIMARY KEY, record BLOB NOT NULL);
CREATE TABLE raw_blocks (hash TEXT PRIMARY KEY, hex TEXT NOT NULL);
PRAGMA user_version = {FORMAT.version};
COMMIT;
"""


class MiningReport(NamedTuple):
    chain: str
    credit: list[AddressCredit]


def read_reports(state_dir: Path) -> list[MiningReport]:
    """Return a report for each chain that this machine has mined. Raise `ZlbError` for an unreadable ledger."""
    reports = []
    for path in sorted(state_dir.glob(f"{FOLDER}/*/{FILE}")):
        with _explained(path, ExitCode.USAGE), closing(sqlite3.connect(path)) as database:
            database.execute("BEGIN")
            if _read_version(database, path):
                reports.append(MiningReport(path.parent.name, _load(database).list_credit()))
    return reports


class MiningStore:
    """One process at a time can open it. All methods raise `ZlbError`."""

    def __init__(self, state_dir: Path, chain: str) -> None:
        self.path = path = state_dir / FOLDER / chain / FILE
        with _explained(path, ExitCode.USAGE), ExitStack() as opened:
            path.parent.mkdir(parents=True, exist_ok=True)
            try:
                lock_descriptor(opened.enter_context(path.with_name("lock").open("ab")).fileno(), wait=False)
            except BlockingIOError:
                why = f"another zlb mine is using {path.parent}: stop it, or choose another --state-dir"
                raise ZlbError(why, ExitCode.USAGE) from None
            self._database = database = opened.enter_context(closing(sqlite3.connect(path)))
            if not _read_version(database, path):
                database.execute("PRAGMA journal_mode = WAL")
                database.executescript(_SCHEMA)
            database.execute("PRAGMA synchronous = FULL")
            self.accounts = _load(database)
            self.close = opened.pop_all().close

    def save(self) -> None:
        with self._transaction():
            pass

    def add_block(self, block: MinedBlock, raw: str) -> None:
        self.accounts.record(block)
        with self._transaction() as database:
            row = database.execute("REPLACE INTO raw_blocks VALUES (?, ?)", (block.hash, raw)).lastrowid
            database.execute("DELETE FROM raw_blocks WHERE rowid <= ? - ?", (row, RAW_BLOCKS_MAX))

    def reload_blocks(self) -> None:
        """Bring evicted blocks back into the accounts, whose balances still include them."""
        with _explained(self.path, ExitCode.FAILED):
            saved = {block.hash: block for block in _read_blocks(self._database)}
        self.accounts.blocks = saved | self.accounts.blocks

    def forfeit(self, worker: str) -> None:
        self.reload_blocks()
        self.accounts.forfeit(worker)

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

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        """Commit the caller's statements together with all changes of the accounts."""
        accounts, window = self.accounts, self.accounts.window
        with _explained(self.path, ExitCode.FAILED), self._database as database:
            yield database
            for number in window.unsaved:
                database.execute("DELETE FROM slices WHERE number = ?", (number,))
                if work := window.slices.get(number):
                    database.execute(
                        "INSERT INTO slices VALUES (?, ?)", (number, json.dumps(list(work.items())))
                    )
            database.executemany(
                "INSERT INTO blocks VALUES (?, ?) ON CONFLICT (hash) DO UPDATE SET record = excluded.record",
                [(key, msgspec.json.encode(accounts.blocks[key])) for key in accounts.unsaved],
            )
        window.unsaved.clear()
        accounts.unsaved.clear()


def _read_version(database: sqlite3.Connection, path: Path) -> int:
    version: int = database.execute("PRAGMA user_version").fetchone()[0]
    FORMAT.check(version, path)
    return version


def _load(database: sqlite3.Connection) -> PayoutAccounts:
    slices = {
        number: Counter[Account](dict(msgspec.convert(json.loads(work), list[tuple[Account, int]])))
        for number, work in database.execute("SELECT number, work FROM slices")
    }
    return PayoutAccounts(WorkWindow(None, slices), _read_blocks(database))


def _read_blocks(database: sqlite3.Connection) -> Iterator[MinedBlock]:
    records = database.execute("SELECT record FROM blocks ORDER BY rowid")
    return (msgspec.json.decode(record, type=MinedBlock) for (record,) in records)


@contextmanager
def _explained(path: Path, code: ExitCode) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise ZlbError(f"cannot use {path}: {error.strerror}", code) from None
    except (sqlite3.Error, msgspec.MsgspecError, ValueError) as error:
        raise ZlbError(f"cannot use {path}: {error}", code) from None
