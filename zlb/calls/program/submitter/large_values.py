"""Notices changes inside the large values of a module, such as `TABLE[0] = 1`.

Each look takes time in proportion to the size, and most large values never change. So they are compared at every
`submit` only until that has used up an allowance, and after that periodically. A value that has changed once is
compared at every `submit` for good. If its first change is found after a skipped look, the user is warned.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from zlb.calls.program.common.module_variables import Variable

FREE_CHECKS = 4
"""This many looks are never skipped, however long they take."""
FREE_CHECKS_S = 0.5
"""The allowance of CPU time for each module."""
CHECK_SHARE = 0.02
"""The allowance is refilled with this part of the time that passes."""


class LargeValues:
    """The large values of a module. `is_modified` compares a variable with its state at the previous look."""

    def __init__(self, is_modified: Callable[[Variable], bool]) -> None:
        self._is_modified = is_modified
        self.fingerprints: dict[Variable, object] = {}
        """Of each value, once a look has found it unchanged. None if it cannot be pickled. `WatchedModule` fills it,
        and stores `UNDEFINED` for a value that it finds modified."""
        self.has_skipped = False
        self.is_forced = False
        """Set this to have all values compared at the next look."""
        self._changing: set[Variable] = set()
        self._count = 0
        self._refilled_at = 0.0

    def find_modified(self) -> dict[Variable, bool]:
        """Return the modified variables, each with whether calls may have missed that change."""
        modified = dict.fromkeys(filter(self._is_modified, self.fingerprints.keys() & self._changing), False)
        others = self.fingerprints.keys() - self._changing
        now = time.monotonic()
        is_used_up = self._count >= FREE_CHECKS and (self._refilled_at - now) * CHECK_SHARE >= FREE_CHECKS_S
        if others and is_used_up and not self.is_forced:
            self.has_skipped = True
            return modified
        began = time.thread_time()
        new = dict.fromkeys(filter(self._is_modified, others), self.has_skipped)
        self._refilled_at = max(self._refilled_at, now) + (time.thread_time() - began) / CHECK_SHARE
        self._count += bool(others)
        self._changing.update(new)
        self.has_skipped = self.is_forced = False
        return modified | new
