"""The tables of `ledger.db`. Format 1 has only `FIRST_TABLES`."""

import json
import sqlite3
from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

import msgspec
from msgspec import Struct

from zlb.core.formats import MINING_LEDGER
from zlb.protocols.mining.accounts import MinedBlock, PayoutAccounts
from zlb.protocols.mining.window import Account, WorkWindow

FORMAT = MINING_LEDGER
FIRST_TABLES = (
    "CREATE TABLE slices (number INTEGER PRIMARY KEY, work TEXT NOT NULL)",
    "CREATE TABLE blocks (hash TEXT PRIMARY KEY, record BLOB NOT NULL)",
    "CREATE TABLE raw_blocks (hash TEXT PRIMARY KEY, hex TEXT NOT NULL)",
)
ADDED_TABLES = (
    "ALTER TABLE blocks ADD height INTEGER AS (json_extract(CAST(record AS TEXT), '$.height'))",
    "ALTER TABLE blocks ADD in_chain INTEGER AS (json_extract(CAST(record AS TEXT), '$.in_chain'))",
    "CREATE INDEX all_heights ON blocks (height)",
    "CREATE INDEX heights_in_chain ON blocks (in_chain, height)",
    "CREATE TABLE balances (address TEXT PRIMARY KEY, owed INTEGER NOT NULL, paid INTEGER NOT NULL)",
    "CREATE TABLE head (id INTEGER PRIMARY KEY, record BLOB NOT NULL)",
)


class ChainPoint(NamedTuple):
    height: int
    hash: str | None


GENESIS = ChainPoint(0, None)


class LedgerHead(Struct, frozen=True):
    operator: str = ""
    """The `--address` of the latest run."""
    tip: ChainPoint = GENESIS
    """Up to this height, `in_chain` is right for the chain that contains this block."""
    first_block: ChainPoint | None = None
    """Identifies a private chain, once the node has flushed it. All of them have the same genesis block."""


def read_blocks(database: sqlite3.Connection, clause: str, *parameters: object) -> Iterator[MinedBlock]:
    records = database.execute(f"SELECT record FROM blocks {clause}", parameters)
    return (msgspec.json.decode(record, type=MinedBlock) for (record,) in records)


def read_slices(database: sqlite3.Connection) -> dict[int, Counter[Account]]:
    return {
        number: Counter[Account](dict(msgspec.convert(json.loads(work), list[tuple[Account, int]])))
        for number, work in database.execute("SELECT number, work FROM slices")
    }


def read_ledger(database: sqlite3.Connection) -> tuple[LedgerHead, PayoutAccounts]:
    """Read everything but the blocks, so that the time does not grow with their number."""
    (record,) = database.execute("SELECT record FROM head").fetchone() or (b"",)
    head = msgspec.json.decode(record, type=LedgerHead)
    accounts = PayoutAccounts(WorkWindow(None, read_slices(database)), head.operator)
    for address, owed, paid in database.execute("SELECT address, owed, paid FROM balances"):
        accounts.owed[address], accounts.paid[address] = owed, paid
    return head, accounts


def write_slice(database: sqlite3.Connection, number: int, work: Counter[Account] | None) -> None:
    database.execute("DELETE FROM slices WHERE number = ?", (number,))
    if work:
        database.execute("INSERT INTO slices VALUES (?, ?)", (number, json.dumps(list(work.items()))))


def write_balances(database: sqlite3.Connection, accounts: PayoutAccounts) -> None:
    rows = [
        (address, accounts.owed[address], accounts.paid[address]) for address in accounts.unsaved_balances
    ]
    database.executemany("REPLACE INTO balances VALUES (?, ?, ?)", rows)


def write_head(database: sqlite3.Connection, head: LedgerHead) -> None:
    database.execute("REPLACE INTO head VALUES (0, ?)", (msgspec.json.encode(head),))
