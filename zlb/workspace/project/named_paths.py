"""Finds the files that work names, and that its copy of the project lacks or has in an older version."""

import os
from collections.abc import Iterable
from contextlib import suppress

from zlb.core import humanize
from zlb.drivers.system.fresh_status import fresh_stat
from zlb.store.versions import sign_file
from zlb.workspace.project.scan import Omission, ProjectScan
from zlb.workspace.warned import warn_once


class NamedPaths:
    """The check against one scan."""

    def __init__(self, scan: ProjectScan) -> None:
        self._scan = scan
        self._ignored = {name for name, why in scan.omitted.items() if why is Omission.IGNORED}

    @property
    def has_ignored(self) -> bool:
        return bool(self._ignored)

    def list_repositories(self) -> list[str]:
        """Return the absolute paths of the `.git` entries that are left out."""
        return [self._scan.parts.locate(name) for name in self._scan.omitted if f"/{name}".endswith("/.git")]

    def list_ignored(self, paths: Iterable[str], is_wildcard: bool = False) -> list[str]:
        """Return the ignored ones among existing paths, as absolute paths in the project.

        A wildcard counts only inside an ignored directory, or `tar c *` would undo all rules.
        """
        ignored = []
        for path in paths:
            name = self._scan.parts.name_of(os.path.realpath(path))
            omitted = self._scan.find_omitted(name) if name else ""
            if name and omitted in self._ignored and not (is_wildcard and omitted == name):
                ignored.append(self._scan.parts.locate(name))
        return ignored

    def list_late(self, texts: Iterable[str]) -> list[str]:
        """Return the files that were written after the scan, as absolute paths in the project."""
        late = []
        for path in filter(os.path.isfile, texts):
            name = self._scan.parts.name_of(os.path.realpath(path))
            if name is None or self._scan.lies_in_omitted(name):
                continue
            sent = self._scan.files.get(name)
            with suppress(OSError):  # it has vanished
                if sent is None or sign_file(sent) != sign_file(fresh_stat(path)):
                    late.append(self._scan.parts.locate(name))
        return late

    def check_late(self, texts: Iterable[str]) -> None:
        """Take the strings in an item that a generator has just produced. Its call may never open them."""
        for path in map(os.path.relpath, self.list_late(texts)):
            text = f"{path} was written after the project was copied, so its item does not get that version"
            remedy = "write the files first, or pass them as zlb.File"
            warn_once(f"{self._scan.root}: late", humanize.text(f"{text}: {remedy}"))
