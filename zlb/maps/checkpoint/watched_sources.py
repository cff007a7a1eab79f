"""The source files of the user's that the program or a worker has imported, as a checkpoint records them.

The walk in `submitter/digests.py` follows only the names in bytecode. A result may also depend on a name in a string, a
subclass, or a statement at the top of a module. So an edit to any of these files causes a warning or a restart.
"""

import os
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from pathlib import Path
from types import CodeType
from typing import NamedTuple

from zlb.calls.program.common.source_reports import ImportedFile, digest_bytes, find_own_file
from zlb.calls.program.submitter.own_code import CODES_MAX, digest_code, find_module, is_own
from zlb.calls.program.submitter.syntax_digests import digest_syntax

SOURCE = "the source of "
"""Followed by a module, it is the name of a record."""


class SourceRecord(NamedTuple):
    """The state of one source file, stored as a list. An empty digest equals no other."""

    content: str
    code: str
    """Leaves out comments, docstrings and line numbers. Format 2 has digested instructions instead of the syntax."""
    path: str
    """Used only if the module cannot be found by its name: the project may have moved."""


def locate_source(module: str, recorded_path: str = "") -> str:
    """Return the file that a module of the user's comes from today, without importing it; empty if there is none."""
    if module in sys.modules:
        return find_own_file(module)
    if all(map(str.isidentifier, module.split("."))):
        spec = find_module(module)
        if spec and spec.has_location and spec.origin and is_own(module):
            return spec.origin
    return recorded_path


def read_source(path: str) -> bytes | None:
    try:
        return Path(path).read_bytes()
    except OSError:  # it is in a ZIP file, or was deleted
        return None


@lru_cache(CODES_MAX)  # a program may open many checkpoints
def digest_source(path: str, content: bytes, digest: Callable[[CodeType], bytes] = digest_syntax) -> str:
    try:
        code = compile(content, path, "exec", dont_inherit=True)
    except SyntaxError, ValueError:  # an extension module, or an edit in progress
        return ""
    return digest(code).hex()[:16]


def describe_sources(modules: Iterable[str], known: Mapping[str, object]) -> dict[str, list[str]]:
    """Return a record for each of these modules that is the user's, unless `known` has one."""
    records = {}
    for module in modules:
        if SOURCE + module in known or not (path := locate_source(module)):
            continue
        if (content := read_source(path)) is not None:
            record = SourceRecord(digest_bytes(content), digest_source(path, content), os.path.abspath(path))
            records[SOURCE + module] = list(record)
    return records


def describe_reported(files: Mapping[str, ImportedFile], known: Mapping[str, object]) -> dict[str, list[str]]:
    """Return a record for each file that workers have imported, unless `known` has one."""
    records = {}
    for module, file in list(files.items()):
        if SOURCE + module in known:
            continue
        path = locate_source(module, file.path)
        content = read_source(path)
        code = ""
        if content is not None and digest_bytes(content) == file.digest:
            code = digest_source(path, content)
        records[SOURCE + module] = list(SourceRecord(file.digest, code, file.path))
    return records


def list_sources(records: Mapping[str, Sequence[str]]) -> list[str]:
    """Return today's path for each of these records."""
    return [
        locate_source(name.removeprefix(SOURCE), SourceRecord(*one).path) for name, one in records.items()
    ]


def find_edited_source(name: str, stored: Sequence[str]) -> str:
    """Return the file of a record, as the user would write it, if its code has changed. A deleted one has not."""
    record = SourceRecord(*stored)
    path = locate_source(name.removeprefix(SOURCE), record.path)
    content = read_source(path)
    if content is None or digest_bytes(content) == record.content:
        return ""
    if record.code and record.code in (
        digest_source(path, content),
        digest_source(path, content, digest_code),
    ):
        return ""
    return os.path.abspath(path).removeprefix(os.getcwd() + os.sep)


def mark_mixed(stored: Sequence[str]) -> list[str]:
    """Return the record for results of several states of a file, which no state matches."""
    return list(SourceRecord("", "", SourceRecord(*stored).path))
