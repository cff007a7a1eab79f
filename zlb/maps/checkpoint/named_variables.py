"""Finds the changed environment variables that other processes may have read for a checkpoint's results.

Nothing shows what a subprocess reads of its environment, and some variable differs in each new terminal. So a change
counts if the code, or a file that the items have opened, contains the variable's name.
"""

import os
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from pathlib import Path

from zlb.calls.exchange.host_variables import describes_machine
from zlb.calls.program.common.reports import digest_text
from zlb.core.limits import READ_FILE_BYTES_MAX

ALL_VARIABLES = "the environment"
"""The record of a version that `describe_environment` has made at its latest run."""


def describe_environment() -> list[str]:
    return [
        f"{name}={digest_text(value)}" for name, value in os.environ.items() if not describes_machine(name)
    ]


def list_named_changes(record: Sequence[str], texts: Iterable[str], paths: Iterable[str]) -> list[str]:
    changed = {entry.rpartition("=")[0] for entry in set(record).symmetric_difference(describe_environment())}
    words = {name: os.fsencode(name) for name in changed}
    named: set[str] = set()
    for data in chain(map(os.fsencode, texts), _read_small(paths)) if changed else ():
        found = (name for name, word in words.items() if word in data)  # much faster than the pattern
        named.update(name for name in found if re.search(rb"\b%b\b" % re.escape(words[name]), data))
    return sorted(named)


def _read_small(paths: Iterable[str]) -> Iterator[bytes]:
    for path in filter(os.path.isfile, paths):
        with suppress(OSError):  # then no item can read it either
            if os.path.getsize(path) <= READ_FILE_BYTES_MAX:
                yield Path(path).read_bytes()
