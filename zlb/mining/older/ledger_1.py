"""Migrates `ledger.db` from format 1, which release 0.2.0 has written. A new ledger takes the same way."""

import sqlite3
from collections import Counter

from zlb.mining.ledger_format import (
    ADDED_TABLES,
    FIRST_TABLES,
    FORMAT,
    GENESIS,
    ChainPoint,
    LedgerHead,
    read_blocks,
    read_slices,
    write_balances,
    write_head,
    write_slice,
)
from zlb.protocols.mining.accounts import PayoutAccounts
from zlb.protocols.mining.window import LOCAL_WORKER, STRATUM_WORKER, Account, WorkWindow


def migrate(database: sqlite3.Connection, version: int, operator: str) -> None:
    """Bring format 1, or an empty database (0), to the current format in one transaction."""
    with database:
        database.execute("BEGIN")
        for statement in (*(() if version else FIRST_TABLES), *ADDED_TABLES):
            database.execute(statement)
        accounts, tip = PayoutAccounts(WorkWindow(None)), GENESIS
        slices = read_slices(database)
        operators = [to for work in slices.values() for worker, to in work if worker == LOCAL_WORKER]
        for block in read_blocks(database, "ORDER BY rowid"):
            if block.settlement.operator not in operators[-1:]:
                operators.append(block.settlement.operator)
            if block.in_chain:
                accounts.apply(block.settlement, 1)
                tip = max(tip, ChainPoint(block.height, block.hash))
        for number, work in slices.items():
            write_slice(database, number, _release_addresses(work, {operator, *operators}))
        write_balances(database, accounts)
        write_head(database, LedgerHead(operator or "".join(operators[-1:]), tip))
        database.execute(f"PRAGMA user_version = {FORMAT.version}")


def _release_addresses(work: Counter[Account], operators: set[str]) -> Counter[Account]:
    """Format 1 stored work without an address under the `--address` of its run. Stratum miners always name one."""
    released = Counter[Account]()
    for (worker, address), hashes in work.items():
        released[Account(worker, "" if address in operators and worker != STRATUM_WORKER else address)] += (
            hashes
        )
    return released
