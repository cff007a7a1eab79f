"""The bootstrap program's end of `zlb.hosts.dialogue`, on stdin and stdout. It must run in Python 3.6."""

import json
import sys
from pathlib import Path
from typing import Any

MARK = "zlb-host: "
"""Precedes each message of a host, because the start-up files of its shell may print anything."""
CHUNK_BYTES = 1 << 20


class SetupFailed(Exception):
    """A step has failed. The text is for the user."""


def send(kind: str, **fields: object) -> None:
    sys.stdout.write(MARK + json.dumps(dict(fields, type=kind)) + "\n")
    sys.stdout.flush()


def receive() -> Any:
    line = sys.stdin.buffer.readline()
    if not line.endswith(b"\n"):
        raise SetupFailed("the connection was closed")
    return json.loads(line.decode())


def fetch(folder: Path, name: str, **details: object) -> "list[Path]":
    """Send a `FileWanted`, and store the files that answer it in `folder`."""
    send("FileWanted", name=name, **details)
    paths = []
    for file_name, left in receive():
        paths.append(folder / file_name)
        with paths[-1].open("wb") as file:
            while left:
                chunk = sys.stdin.buffer.read(min(left, CHUNK_BYTES))
                if not chunk:
                    raise SetupFailed("the connection was closed")
                left -= file.write(chunk)
    return paths
