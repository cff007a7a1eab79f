"""Notices that workers have an outdated version of a module which only calls import.

A worker keeps what it has imported, as any process does, and the program cannot reload a module that it does not have.
That matters once the present file is taken for the code of the calls: by a checkpoint or a project, or because the
program has now imported it too. Then new workers are needed.
"""

import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from zlb.calls.packing.own_modules import list_own_imported
from zlb.calls.program.common.source_reports import ImportedFile, digest_bytes, find_own_file
from zlb.drivers.system.fresh_status import fresh_stat
from zlb.store.versions import sign_file


class LateImports:
    """The comparison of such modules with their files, for one grid."""

    def __init__(self) -> None:
        self.module_count = 0
        """The size of `sys.modules` at the last check."""
        self._imported: set[str] = set()
        """The files of the program's modules then. An edit to these has no effect until it reloads them."""

    def check(
        self, reported: Mapping[str, ImportedFile], sent: Mapping[str, tuple[int, ...]], checks_all: bool
    ) -> bool:
        """Return whether a module was edited. Without `checks_all`, only newly imported ones count.

        `reported` is what local workers have read, and `sent` has the signatures of the files that peers were given.
        """
        before = self._imported
        self.module_count = len(sys.modules)
        self._imported = {find_own_file(name) for group in list_own_imported().values() for _, name in group}
        digests = {file.path: file.digest for file in list(reported.values()) if file.path}
        paths = (digests.keys() | sent.keys()) - before
        if not checks_all:
            paths &= self._imported
        for path in paths:
            with suppress(OSError):  # a deleted file has no newer code
                if path in sent and sent[path] != sign_file(fresh_stat(path)):
                    return True
                if path in digests and digests[path] != digest_bytes(Path(path).read_bytes()):
                    return True
        return False
