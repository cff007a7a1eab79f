"""Notices that the program has changed a file of its project which the code of its calls names.

A worker's copy of the project is updated in place. But a call may have cached what it has read from the former file, or
a connection to it. So such a change begins a new revision: see `worker/left_state.py`.
"""

import os
from collections.abc import Iterable

from zlb.store.versions import sign_file
from zlb.workspace.outputs.recent_deliveries import deliveries


class NamedInputs:
    """The files of one project, as of its latest snapshot."""

    def __init__(self) -> None:
        self._signatures: dict[str, tuple[int, ...]] = {}

    def find_change(self, files: Iterable[tuple[str, os.stat_result]], code: Iterable[bytes]) -> str:
        """Return the name of such a file among those of the next snapshot, if any. What calls write does not count."""
        earlier = self._signatures
        statuses = dict(files)
        self._signatures = {path: sign_file(status) for path, status in statuses.items()}
        changed = (path for path in earlier.keys() & statuses if earlier[path] != self._signatures[path])
        edited = (path for path in changed if deliveries.find_time_ns(statuses[path]) is None)
        names = sorted(map(os.path.basename, edited))
        texts = list(code) if names else []
        return next((name for name in names if any(os.fsencode(name) in text for text in texts)), "")
