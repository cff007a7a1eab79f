"""Reads format 1 of a map's checkpoint, which release 0.3.0 has written. It holds a single version of the code."""

import os
import sqlite3

from zlb.maps.checkpoint.code_versions import CONTENTS, VERSION, CodeVersion, KeyForm
from zlb.maps.older.digests import LEGACY_WALK, LegacyWalk


def list_views(found: int) -> list[str]:
    """Return the statements that give a file of an earlier format today's tables, without changing it."""
    added = "1 AS version, NULL AS inputs, " * (found == 1) + "NULL AS python, NULL AS alias"
    results = f"CREATE TEMP VIEW results AS SELECT *, {added} FROM main.results"
    return [results, "CREATE TEMP TABLE reads (version, name, record)"]


def read_version(db: sqlite3.Connection) -> CodeVersion:
    since_added = LegacyWalk()
    since_added.add("env", {})
    since_added.add(VERSION, None)
    parts = since_added.parts | dict(db.execute("SELECT part, digest FROM code"))
    digests = {name: digest.hex() for name, digest in parts.items()}
    shared_outputs = [os.fsdecode(name) for (name,) in db.execute("SELECT name FROM shared_outputs")]
    salts: dict[str, list[str]] = {digests.get(CONTENTS, ""): []}
    return CodeVersion(1, 0, digests, [KeyForm(LEGACY_WALK)], salts, {}, shared_outputs)
