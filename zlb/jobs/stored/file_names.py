"""The names of a stored map's files. A peer scans for them without loading the rest of this package."""

import re

from zlb.store.digests import BLAKE3, SHA256, DigestFunction

BLAKE3_FORMAT = 4
"""The first format whose pins are named by BLAKE3, and include large results and output files."""
PLANS = {1: "plan", 2: "plan-2"}
"""By format: the function, the program and the options."""
ROWS = {1: "rows", 2: "rows-2"}
"""By format: a record for each item that has to run, which the runner reads in order."""
SMALL_BLOBS = "blobs"
"""Only before format 3."""
BLOB_PREFIX = "blob-"
RESULT_PREFIX = "result-"
"""For pages of deliveries, large results and output files, until they are collected."""
JOURNAL = "journal.db"
VARIABLES = "variables"
"""`RunSetup.variables`. Only the submitter and the owner's machines have it, so a standby does not copy it."""
SPARE = "spare"
"""Only on the submitter: see `submitter/spare_copy.py`."""

RESULT_FILE = re.compile(rf"{RESULT_PREFIX}\w+(?:\.\d+)?")
PIN_FILE = re.compile(rf"({BLOB_PREFIX}\d+)-((?:[0-9a-f]{{2}}){{32,33}})")
INPUT_FILE = re.compile(
    "|".join([*PLANS.values(), *ROWS.values(), SMALL_BLOBS, rf"{BLOB_PREFIX}\d+", PIN_FILE.pattern])
)


def name_pin(name: str, digest: bytes) -> str:
    """Records have only the short `name`, so that a digest crosses the link once."""
    return f"{name}-{digest.hex()}"


def choose_hash(store_format: int) -> DigestFunction:
    """Return the function that names the pins of a folder."""
    return BLAKE3 if store_format >= BLAKE3_FORMAT else SHA256
