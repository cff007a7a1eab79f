"""Says once that work names a file which its copy of the project lacks. What is sent never depends on this."""

from __future__ import annotations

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

    def check_ignored(self, texts: Iterable[str]) -> None:
        """Take the values of a command's item. A pipeline would succeed without its file."""
        if not self._ignored:
            return
        for path in filter(os.path.exists, texts):
            name = self._scan.parts.find_name(path)
            if name and self._scan.find_omitted(name) in self._ignored:
                text = f"{path} is ignored, so its item does not get it: if it is an input, add --send {{}}"
                warn_once(f"{self._scan.root}: ignored", humanize.text(text))

    def check_late(self, texts: Iterable[str]) -> None:
        """Take the values of an item that a pipe or a generator has just produced."""
        for path in filter(os.path.isfile, texts):
            name = self._scan.parts.find_name(os.path.realpath(path))
            if name is None or self._scan.lies_in_omitted(name):
                continue
            sent = self._scan.files.get(name)
            with suppress(OSError):  # it has vanished
                if sent is None or sign_file(sent) != sign_file(fresh_stat(path)):
                    text = f"{path} was written after the project was copied, so its item does not get that version"
                    remedy = "write the files first, or pass them with --send or as zlb.File"
                    warn_once(f"{self._scan.root}: late", humanize.text(f"{text}: {remedy}"))
