"""Lets the code of earlier releases run on a Python that is newer than they are."""

import re
import sys
from pathlib import Path

POSITIONAL_TIMEOUT = re.compile(r"(sqlite3\.connect\([^,\n]+, )(BUSY_S|0)\b")


def adapt_to_this_python(package: Path) -> None:
    """Python 3.15 takes SQLite's timeout only by keyword. What the release stores and sends stays the same."""
    if sys.version_info < (3, 15):
        return
    for path in package.rglob("*.py"):
        source, count = POSITIONAL_TIMEOUT.subn(r"\1timeout=\2", path.read_text())
        if count:
            path.write_text(source)
