"""Reads format 1 of a map's checkpoint, which release 0.3.0 has written. It holds a single version of the code."""

import os
import sqlite3

from zlb.maps.checkpoint.code_versions import CONTENTS, VERSION, CodeVersion, KeyForm
from zlb.maps.older.digests import LEGACY_WALK, LegacyWalk

READ_ONLY_VIEW = "CREATE TEMP VIEW results AS SELECT *, 1 AS version, NULL AS inputs FROM main.results"
"""Gives the results the columns of format 2 without changing the file."""


def read_version(db: sqlite3.Connection) -> CodeVersion:
    since_added = LegacyWalk()
    since_added.add("env", {})
    since_added.add(VERSION, None)
    parts = since_added.parts | dict(db.execute("SELECT part, digest FROM code"))
    digests = {name: digest.hex() for name, digest in parts.items()}
    shared_outputs = [os.fsdecode(name) for (name,) in db.execute("SELECT name FROM shared_outputs")]
    salts: dict[str, list[str]] = {digests.get(CONTENTS, ""): []}
    return CodeVersion(1, 0, digests, [KeyForm(LEGACY_WALK)], salts, {}, shared_outputs)
