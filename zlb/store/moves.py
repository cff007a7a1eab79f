"""Moves a large input out of the store for the item that may write to it, and back. Workers import this too.

Such an item cannot get a hard link, and a copy would double the space and delay its start. So on Linux, a peer offers
the entry itself to the first item that needs it. These files lie beside the run's pin:

    PIN.offer    a symbolic link to the entry. Whoever deletes it decides: the worker takes it, or the peer revokes it.
    PIN.moved    the file, on its way to the item's directory or back

The peer keeps the file open, so it still has the data if the item deletes the file or is killed. What comes back is
verified like a new arrival. If the item has changed it, it is fetched again when it is next needed.
"""

import os
from contextlib import suppress

from zlb.store.entry_states import read_state

OFFER_SUFFIX = ".offer"
MOVED_SUFFIX = ".moved"


def take_offered(pin: str) -> os.stat_result | None:
    """Return the status of `PIN.moved` if the file was offered, and nobody else has it. Raise `OSError`."""
    moved = pin + MOVED_SUFFIX
    try:
        entry = os.readlink(pin + OFFER_SUFFIX)
        status = os.stat(pin)
        state = read_state(status, without_own_pin=True)
        if state.is_held or not state.is_sealed or not os.path.samefile(pin, entry):
            return None
        os.unlink(pin + OFFER_SUFFIX)
    except FileNotFoundError:
        return None
    with suppress(FileNotFoundError):
        os.unlink(entry)
    os.rename(pin, moved)
    if not read_state(os.stat(moved)).is_held:
        return status
    os.rename(moved, pin)  # another run has just pinned it
    return None


def give_back(path: str, pin: str, taken: os.stat_result) -> None:
    with suppress(OSError):  # the item has deleted or renamed it
        if os.path.samestat(os.lstat(path), taken):
            os.rename(path, pin + MOVED_SUFFIX)


class MoveOffer:
    """The peer's side, for one pin. Raises `OSError`."""

    def __init__(self, pin: str, entry: str) -> None:
        self._pin = pin
        self._file = open(pin, "rb", buffering=0)  # noqa: SIM115 - until `close`
        try:
            os.symlink(entry, pin + OFFER_SUFFIX)
        except OSError:
            self._file.close()
            raise
        self.path = f"/proc/self/fd/{self._file.fileno()}"
        """Leads to the file, wherever it is."""

    def revoke(self) -> bool:
        """Return False if a worker has taken the file."""
        try:
            os.unlink(self._pin + OFFER_SUFFIX)
        except OSError:
            return False
        return True

    def find_returned(self) -> str:
        """Return the file's path if it was given back; otherwise empty. Only valid once its item has ended."""
        moved = self._pin + MOVED_SUFFIX
        return moved if os.path.exists(moved) else ""

    def close(self) -> None:
        self._file.close()
