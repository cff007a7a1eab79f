"""A stamp is a token that no listing shows: a directory's access time, set to a random second in the future.

sshfs passes it on, writing does not change it, and with Linux's default of `relatime` neither does reading. Other
settings erase it, so a missing stamp proves nothing.

A directory has one access time, so concurrent runs share its stamp. Each leaves a *claim*, an empty directory in the
user's cache, which tells the others not to replace or remove it.
"""

from __future__ import annotations

import glob
import hashlib
import os
import time
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from zlb.core.limits import SHARING_STAMPS_MAX
from zlb.drivers.system.access_times import set_access_time
from zlb.drivers.system.directories import cache_directory

LEAD_S = 30 * 24 * 3600
"""A new stamp lies between once and twice this far ahead. It lasts until then if its run is detached or killed."""


class Stamp(NamedTuple):
    """The stamp of one directory. The defaults say that it has none."""

    seconds: int = 0
    is_new: bool = False
    """Whether this run has drawn it, so that no earlier copy of the directory has it."""
    claim: str = ""


class SharingStamps:
    """The stamps of one run, in the submitter. `before_claim` gets the path of each claim before it is created."""

    def __init__(self, before_claim: Callable[[str], None]) -> None:
        self._before_claim = before_claim
        self._stamps: dict[str, Stamp] = {}

    def list_claims(self) -> list[str]:
        return [stamp.claim for stamp in self._stamps.values() if stamp.claim]

    def list_stamps(self) -> tuple[tuple[bytes, int], ...]:
        """Return each directory with its seconds, as a detached job stores them."""
        return tuple((os.fsencode(directory), stamp.seconds) for directory, stamp in self._stamps.items())

    def leave(self, directory: str, is_limited: bool) -> Stamp:
        """An abandoned stamp may have been copied, so it is replaced."""
        is_full = is_limited and len(self._stamps) >= SHARING_STAMPS_MAX
        if directory not in self._stamps and not is_full:
            with suppress(OSError):  # it is another account's, or this is not Linux
                seconds = int(os.stat(directory).st_atime)
                claims = _list_claims(directory)
                is_new = seconds < time.time() + LEAD_S / 2 or not claims
                if is_new:
                    seconds = int(time.time()) + LEAD_S + int.from_bytes(os.urandom(8)) % LEAD_S
                    set_access_time(directory, seconds * 10**9)
                    _remove_claims(claims)  # those of a killed run would keep this stamp too
                self._stamps[directory] = Stamp(seconds, is_new, self._claim(directory))
                # A mount that erases stamps on reading does so now, while the caller can notice it.
                with os.scandir(directory) as entries:
                    next(entries, None)
        return self._stamps.get(directory, Stamp())

    def _claim(self, directory: str) -> str:
        """Return nothing if the cache is read-only or full. The stamp then holds until another run replaces it."""
        claim = _name_claims(directory) + os.urandom(8).hex()
        try:
            self._before_claim(claim)
            os.makedirs(claim)
        except OSError:
            return ""
        return claim

    def remove(self) -> None:
        _remove_claims(self.list_claims())
        while self._stamps:
            directory, stamp = self._stamps.popitem()
            erase_stamp(directory, stamp.seconds)


def erase_stamp(directory: str, seconds: int) -> None:
    """Call this after removing the run's claims. The stamp stays while another run has one."""
    with suppress(OSError):  # an item has removed the directory
        if os.stat(directory).st_atime == seconds and not _list_claims(directory):
            set_access_time(directory, time.time_ns())


def _name_claims(directory: str) -> str:
    """Return how the paths of all claims to this directory begin."""
    digest = hashlib.sha256(os.fsencode(directory)).hexdigest()
    return str(cache_directory() / "stamp-claims" / f"{digest[:16]}-")


def _list_claims(directory: str) -> list[str]:
    return glob.glob(glob.escape(_name_claims(directory)) + "*")


def _remove_claims(claims: list[str]) -> None:
    for claim in claims:
        with suppress(OSError):  # the cache was cleared, or another run has replaced the stamp
            os.rmdir(claim)
