"""A stamp is a token that no listing shows: a directory's access time, set to a random second in the future.

sshfs passes it on, writing does not change it, and with Linux's default of `relatime` neither does reading. Other
settings erase it, so a missing stamp proves nothing.

A directory has one access time, so concurrent runs share its stamp. Each leaves a *claim*, an empty directory in the
user's cache, which tells the others not to replace or remove it.

Another machine's claims cannot be seen. So the cache also records each stamp that this machine has drawn, and any other
stamp is only *borrowed*: it is used, but neither replaced nor erased. Its own machine may erase it at any time.

Replacing a borrowed stamp would stop that machine's job. The price: where mounts renumber inodes, as sshfs does, such a
directory cannot be told from its `cp -a` copy. It counts as shared, with a warning.
"""

import glob
import hashlib
import os
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from zlb.core.limits import SHARING_STAMPS_MAX
from zlb.drivers.system.access_times import set_access_time
from zlb.drivers.system.directories import cache_directory
from zlb.drivers.system.fresh_status import fresh_stat

LEAD_S = 30 * 24 * 3600
"""A new stamp lies between once and twice this far ahead. It lasts until then if its run is detached or killed."""


class Stamp(NamedTuple):
    """The stamp of one directory. The defaults say that it has none."""

    seconds: int = 0
    is_new: bool = False
    """Whether this run has drawn it, so that no earlier copy of the directory has it."""
    is_borrowed: bool = False
    claim: str = ""


class SharingStamps:
    """The stamps of one run, in the submitter. `before_claim` gets the path of each claim before it is created."""

    def __init__(self, before_claim: Callable[[str], None]) -> None:
        self._before_claim = before_claim
        self._stamps: dict[str, Stamp] = {}

    def list_claims(self) -> list[str]:
        return [stamp.claim for stamp in self._stamps.values() if stamp.claim]

    def list_stamps(self, are_borrowed: bool = False) -> tuple[tuple[bytes, int], ...]:
        """Return each directory with its seconds, as a detached job stores them."""
        return tuple(
            (os.fsencode(directory), stamp.seconds)
            for directory, stamp in self._stamps.items()
            if stamp.is_borrowed == are_borrowed
        )

    def is_borrowed(self, directory: str) -> bool:
        return self._stamps.get(directory, Stamp()).is_borrowed

    def leave(self, directory: str, is_limited: bool) -> Stamp:
        is_full = is_limited and len(self._stamps) >= SHARING_STAMPS_MAX
        if directory not in self._stamps and not is_full:
            with suppress(OSError):  # it is another account's, or this is not Linux
                self._stamps[directory] = _take_stamp(directory)._replace(claim=self._claim(directory))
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
            erase_stamp(directory, stamp.seconds, stamp.is_borrowed)


def _take_stamp(directory: str) -> Stamp:
    """An abandoned stamp may have been copied, so it is replaced. Raise `OSError`."""
    seconds = _read_stamp(directory)
    claims = _list_claims(directory)
    if _is_usable(seconds) and not _has_drawn(directory, seconds):
        set_access_time(directory, seconds * 10**9)  # which gives it a change time that no earlier clone has
        return Stamp(seconds, is_borrowed=True)
    if _is_usable(seconds) and claims:
        return Stamp(seconds)
    seconds = int(time.time()) + LEAD_S + int.from_bytes(os.urandom(8)) % LEAD_S
    _set_stamp(directory, seconds)
    _remove_claims(claims)  # those of a killed run would keep this stamp too
    return Stamp(seconds, is_new=True)


def _read_stamp(directory: str) -> int:
    return int(fresh_stat(directory).st_atime)


def _is_usable(seconds: int) -> bool:
    """Return whether an access time can be a stamp, and lasts long enough for a further job."""
    return LEAD_S / 2 < seconds - time.time() < 3 * LEAD_S


def _set_stamp(directory: str, seconds: int) -> None:
    set_access_time(directory, seconds * 10**9)
    record = _name_record(directory)
    with suppress(OSError):  # the cache is read-only or full, so other runs borrow the stamp
        record.parent.mkdir(parents=True, exist_ok=True)
        record.write_bytes(b"%d" % seconds)


def _has_drawn(directory: str, seconds: int) -> bool:
    try:
        return _name_record(directory).read_bytes() == b"%d" % seconds
    except OSError:
        return False


def can_restore_stamp(directory: str, seconds: int) -> bool:
    """Return whether a detached job's stamp was erased, and no other has taken its place."""
    try:
        present = _read_stamp(directory)
    except OSError:
        return False
    return present != seconds and seconds > time.time() and not _is_usable(present)


def restore_stamp(directory: str, seconds: int) -> None:
    if can_restore_stamp(directory, seconds):
        with suppress(OSError):  # the job's items then say what is wrong
            _set_stamp(directory, seconds)


def erase_stamp(directory: str, seconds: int, is_borrowed: bool = False) -> None:
    """Call this after removing the run's claims. The stamp stays while another run has one."""
    has_drawn = _has_drawn(directory, seconds)  # also a borrowed one, once it was restored
    if (is_borrowed and not has_drawn) or _list_claims(directory):
        return
    with suppress(OSError):  # an item has removed the directory
        if _read_stamp(directory) == seconds:
            set_access_time(directory, time.time_ns())
    if has_drawn:
        with suppress(OSError):  # another run has been faster
            _name_record(directory).unlink()


def _name_record(directory: str) -> Path:
    """Return the file with the latest stamp that this machine has drawn for it. It outlasts a killed run's claims."""
    return cache_directory() / "drawn-stamps" / _digest(directory)


def _digest(directory: str) -> str:
    return hashlib.sha256(os.fsencode(directory)).hexdigest()[:16]


def _name_claims(directory: str) -> str:
    """Return how the paths of all claims to this directory begin."""
    return str(cache_directory() / "stamp-claims" / f"{_digest(directory)}-")


def _list_claims(directory: str) -> list[str]:
    return glob.glob(glob.escape(_name_claims(directory)) + "*")


def _remove_claims(claims: list[str]) -> None:
    for claim in claims:
        with suppress(OSError):  # the cache was cleared, or another run has replaced the stamp
            os.rmdir(claim)
