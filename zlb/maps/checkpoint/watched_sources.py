"""The source files of the user's that the program or a worker has imported, as a checkpoint records them.

The walk in `submitter/digests.py` follows only the names in bytecode. A result may also depend on a name in a string, a
subclass, or a statement at the top of a module. So an edit to any of these files causes a warning or a restart.
"""

import os
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from zlb.calls.program.common.source_reports import ImportedFile, digest_bytes, find_own_file
from zlb.calls.program.submitter.own_code import digest_code, find_module, is_own

SOURCE = "the source of "
"""Followed by a module, it is the name of a record."""

_code_digests: dict[str, str] = {}
"""By the digest of the source. A program may open many checkpoints."""


class SourceRecord(NamedTuple):
    """The state of one source file, stored as a list. An empty digest equals no other."""

    content: str
    code: str
    """Leaves out comments, docstrings and line numbers."""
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


def _read(path: str) -> bytes | None:
    try:
        return Path(path).read_bytes()
    except OSError:  # it is in a ZIP file, or was deleted
        return None


def _digest_source(path: str, content: bytes) -> str:
    known = digest_bytes(content)
    if known not in _code_digests:
        try:
            code = compile(content, path, "exec", dont_inherit=True)
        except SyntaxError, ValueError:  # an extension module, or an edit in progress
            return ""
        _code_digests[known] = digest_code(code).hex()[:16]
    return _code_digests[known]


def describe_sources(modules: Iterable[str], known: Mapping[str, object]) -> dict[str, list[str]]:
    """Return a record for each of these modules that is the user's, unless `known` has one."""
    records = {}
    for module in modules:
        if SOURCE + module in known or not (path := locate_source(module)):
            continue
        if (content := _read(path)) is not None:
            record = SourceRecord(digest_bytes(content), _digest_source(path, content), os.path.abspath(path))
            records[SOURCE + module] = list(record)
    return records


def describe_reported(files: Mapping[str, ImportedFile], known: Mapping[str, object]) -> dict[str, list[str]]:
    """Return a record for each file that workers have imported, unless `known` has one."""
    records = {}
    for module, file in list(files.items()):
        if SOURCE + module in known:
            continue
        path = locate_source(module, file.path)
        content = _read(path)
        code = ""
        if content is not None and digest_bytes(content) == file.digest:
            code = _digest_source(path, content)
        records[SOURCE + module] = list(SourceRecord(file.digest, code, file.path))
    return records


def find_edited_source(name: str, stored: Sequence[str]) -> str:
    """Return the file of a record, as the user would write it, if its code has changed. A deleted one has not."""
    record = SourceRecord(*stored)
    path = locate_source(name.removeprefix(SOURCE), record.path)
    content = _read(path)
    if content is None or digest_bytes(content) == record.content:
        return ""
    if record.code and _digest_source(path, content) == record.code:
        return ""
    return os.path.abspath(path).removeprefix(os.getcwd() + os.sep)


def mark_mixed(stored: Sequence[str]) -> list[str]:
    """Return the record for results of several states of a file, which no state matches."""
    return list(SourceRecord("", "", SourceRecord(*stored).path))
