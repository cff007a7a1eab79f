"""A stamp is a token that no listing shows: a directory's access time, set to a random second in the future.

It serves a peer that mounts only that directory, and so cannot see a token beside it. sshfs passes it on, writing does
not change it, and with Linux's default of `relatime` neither does reading. Other settings erase it, so a missing stamp
proves nothing.
"""

from __future__ import annotations

import glob
import os
import time
from collections.abc import Collection
from contextlib import suppress

from zlb.core.limits import SHARING_TOKENS_MAX
from zlb.drivers.system.access_times import set_access_time
from zlb.workspace.sharing import TOKEN_PREFIX

LEAD_S = 30 * 24 * 3600
"""A new stamp lies between once and twice this far ahead. It lasts until then if its run is detached or killed."""


class SharingStamps:
    """The stamps of one run, in the submitter."""

    def __init__(self, tokens: Collection[str]) -> None:
        self._tokens = tokens
        """The paths of this run's tokens, as they come and go."""
        self._stamps: dict[str, int] = {}

    def leave(self, directory: str) -> int:
        """Return the stamp; 0 if none can be left. An abandoned one may have been copied, so it is replaced."""
        if directory not in self._stamps and len(self._stamps) < SHARING_TOKENS_MAX:
            with suppress(OSError):
                stamp = int(os.stat(directory).st_atime)
                if stamp < time.time() + LEAD_S / 2 or not self._has_other_run(directory):
                    stamp = int(time.time()) + LEAD_S + int.from_bytes(os.urandom(8)) % LEAD_S
                    set_access_time(directory, stamp * 10**9)
                self._stamps[directory] = stamp
        return self._stamps.get(directory, 0)

    def remove(self) -> None:
        while self._stamps:
            directory, stamp = self._stamps.popitem()
            with suppress(OSError):  # an item has removed the directory
                if os.stat(directory).st_atime == stamp and not self._has_other_run(directory):
                    set_access_time(directory, time.time_ns())

    def _has_other_run(self, directory: str) -> bool:
        """Return whether one has a token beside the directory, and so may rely on its stamp."""
        pattern = os.path.join(glob.escape(os.path.dirname(directory)), f"{TOKEN_PREFIX}*")
        return any(token not in self._tokens for token in glob.iglob(pattern))
