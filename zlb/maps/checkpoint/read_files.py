"""Adds the files that a map's calls have read to the inputs that its checkpoint watches. See `read_reports.py`.

They count for all results, because a worker may keep what one call has read for later ones. A file that a call's
arguments name is left out: it is recorded with that result, so that a change repeats only that call.
"""

import os
from collections.abc import Iterable

from zlb.calls.client.map_delivery import Unpacked
from zlb.calls.program.common.read_reports import list_reads
from zlb.core.limits import WATCHED_READS_MAX
from zlb.maps.checkpoint.result_keys import ResultKey
from zlb.maps.checkpoint.watched_inputs import FILE, READ, Records, describe_read, find_file
from zlb.workspace.outside_paths import is_users_path, lies_in_hidden_directory, names_a_host
from zlb.workspace.project_paths import is_within


class ReadFiles:
    """The reads of one run in `directory`. Only the thread that stores its results uses this."""

    def __init__(self, directory: str, began_wall_ns: int) -> None:
        self._directory = directory
        self._began_wall_ns = began_wall_ns
        self._pending: set[str] = set()

    def note(self, unpacked: Unpacked, keys: Iterable[ResultKey | None]) -> None:
        """Take a delivery, and the keys of its calls."""
        paths = set(list_reads(unpacked.notices))
        if not paths:
            return
        known = list(filter(None, keys))
        named = {os.path.abspath(os.path.join(self._directory, text)) for key in known for text in key.texts}
        sent = {file.path for key in known for file in key.files}
        self._pending.update(path for path in paths - named if not any(is_within(path, top) for top in sent))

    def add_to(self, records: Records) -> bool:
        """Record the files that were noted since the last time. Return whether any is new."""
        count = len(records)
        while self._pending:
            path = self._pending.pop()
            name = FILE + path.removeprefix(os.path.join(self._directory, ""))
            if name not in records and len(records) < WATCHED_READS_MAX and self._is_input(path):
                records[name] = describe_read(path)
        return len(records) > count

    def exempt_written(self, records: Records) -> bool:
        """At the end of the run, stop watching the files that it has changed. Return whether there were any."""
        watched = [name for name, record in records.items() if name.startswith(FILE) and READ in record]
        written = [name for name in watched if self._is_new(os.path.join(self._directory, name[len(FILE) :]))]
        records |= {name: [] for name in written}
        return bool(written)

    def _is_input(self, path: str) -> bool:
        if not os.path.isabs(path) or names_a_host(path):
            return False
        if lies_in_hidden_directory(os.path.dirname(path), self._directory):
            return False
        return bool(find_file(path)) and is_users_path(path) and not self._is_new(path)

    def _is_new(self, path: str) -> bool:
        status = find_file(path)
        return status is not None and status.st_mtime_ns >= self._began_wall_ns
