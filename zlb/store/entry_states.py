"""The states of a file in the store. Workers import this too.

The store has no index, so a file's status records its state: the mtime whether it is sealed (`seals.py`), the mode
whether items may get links to it, and the link count whether anybody holds it. A *holder* is a run or job with a pin,
or an item's directory.

    state        sealed   mode   holders   meaning
    IDLE         yes      0400   none      intact, and only cached
    PINNED       yes      0400   some      intact, and a run needs it
    PRIVATE      yes      0600   some      intact, and a job's only copy, which no item may get a link to
    RELEASED     yes      0600   none      like IDLE, after the last job has gone
    LENT         no       any    some      items have links, or it is still arriving, or was pinned before a restart
    UNVERIFIED   no       any    none      cached, and checked before its next use

    from                         event                                        to
    LENT (arriving)              `IncomingFile.finish` has verified it        PINNED
    IDLE, RELEASED, UNVERIFIED   `Space.pin` for a run, or for a job          PINNED, or PRIVATE
    PINNED                       `Space.pin` for a job                        PRIVATE
    LENT                         `Space.pin`: a job gets a copy               LENT
    LENT, UNVERIFIED             `Space.pin` finds other contents             deleted
    PINNED                       `lend` gives it the submitter's mtime        LENT
    PINNED, by one run only      `take_offered`                               moved: no entry, but the item's own file
    moved                        `Space.recover` finds it unchanged           UNVERIFIED
    PINNED, PRIVATE, LENT        the last holder's link is removed            IDLE, RELEASED, UNVERIFIED
    any                          a write, or a restart of the machine         LENT if it is held, else UNVERIFIED
    IDLE, RELEASED, UNVERIFIED   `upkeep.trim`                                deleted
"""

import os
import stat
from enum import Enum, auto

from zlb.store.seals import LENDABLE_MODE, is_sealed


class EntryState(Enum):
    """See the table above."""

    IDLE = auto()
    PINNED = auto()
    PRIVATE = auto()
    RELEASED = auto()
    LENT = auto()
    UNVERIFIED = auto()

    @property
    def is_held(self) -> bool:
        return self in (EntryState.PINNED, EntryState.PRIVATE, EntryState.LENT)

    @property
    def is_sealed(self) -> bool:
        return self not in (EntryState.LENT, EntryState.UNVERIFIED)

    @property
    def is_lendable(self) -> bool:
        return self in (EntryState.IDLE, EntryState.PINNED)


def read_state(status: os.stat_result, without_own_pin: bool = False) -> EntryState:
    """Return a file's state. A holder that asks whether there are others wants it `without_own_pin`."""
    holders = status.st_nlink - 1  # one name is the entry's
    if without_own_pin:
        holders -= 1
    is_held = holders > 0
    if not is_sealed(status):
        return EntryState.LENT if is_held else EntryState.UNVERIFIED
    if stat.S_IMODE(status.st_mode) == LENDABLE_MODE:
        return EntryState.PINNED if is_held else EntryState.IDLE
    return EntryState.PRIVATE if is_held else EntryState.RELEASED
