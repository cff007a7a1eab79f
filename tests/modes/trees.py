"""Compares the user's tree after `zlb undo` with the original one: contents, modes, links and modification times."""

import os
import re
import stat
import zlib
from collections.abc import Iterator
from pathlib import Path

from tests.modes.outcomes import JOB_LOG, NOT_RESULTS, TOKEN

NOT_DELIVERED = re.compile(
    rf"{NOT_RESULTS.pattern}|/{re.escape(TOKEN)}"
    rf"|/({re.escape(JOB_LOG)}|outcome\.rival|effect\.lst|flushed|helper\.py|run\.log)$"
)
"""What zlb's commands, the user's program and this harness write in place."""


def describe_tree(disk: Path) -> dict[str, tuple]:
    """A directory has no time if something that is not delivered has been written in it."""
    tree = {}
    for path in disk.rglob("*"):
        if NOT_DELIVERED.search(str(path)):
            continue
        status = path.lstat()
        mtime_ns = status.st_mtime_ns
        contents = None
        if path.is_symlink():
            contents = os.readlink(path)
        elif path.is_file():
            contents = zlib.crc32(path.read_bytes())
        elif any(NOT_DELIVERED.search(str(child)) for child in path.iterdir() if child.name != "program.py"):
            mtime_ns = None
        tree[str(path.relative_to(disk))] = stat.filemode(status.st_mode), contents, mtime_ns
    return tree


def compare_trees(original: dict[str, tuple], present: dict[str, tuple]) -> Iterator[str]:
    for name in sorted({*original, *present}):
        then, now = original.get(name), present.get(name)
        if then and now and None in (then[2], now[2]):
            then, now = then[:2], now[:2]
        if then != now:
            yield f"{name} was {then}, and is {now}"
