"""Chooses between the peers and the submitter's machine, its *home*, for the batches of an attached `zlb run`.

The scheduler chooses among the peers. A batch comes back here when all have declined it, or it has missed a file.

    (new) ──► ON_PEERS ──► WAITS_FOR_HOME ──► AT_HOME
               │   ▲
               ▼   │
           WAITS_FOR_PEER

`commands/submitter/placement.py` is the driver.
"""

from collections import OrderedDict
from enum import Enum, auto

from zlb.wire.call_batches import DeclineReason


class BatchPlace(Enum):
    """The state of a batch."""

    ON_PEERS = auto()
    WAITS_FOR_PEER = auto()
    """It has missed a file on one peer, and cannot run at home."""
    WAITS_FOR_HOME = auto()
    AT_HOME = auto()


class HomeUse(Enum):
    """The state of a run: which of its batches run at home."""

    FORBIDDEN = auto()
    """None may: they are verified, or need what this machine lacks."""
    NONE_YET = auto()
    DECLINED = auto()
    """Only those that the peers cannot run."""
    ALL = auto()
    """No peer shares the working directory."""


ON_PEERS, WAITS_FOR_PEER, WAITS_FOR_HOME, AT_HOME = BatchPlace


class CommandRouter[B]:
    """The places of one run's batches. The peers and the home together run at most `limit` at once."""

    def __init__(self, home_use: HomeUse, limit: int | None) -> None:
        self.home_use = home_use
        self.needs_directory = False
        """Whether batches load only where the working directory is shared. `DirectoryRunner.require_directory` sets
        it."""
        self._limit = limit
        self._batches: dict[BatchPlace, OrderedDict[B, None]] = {place: OrderedDict() for place in BatchPlace}

    def move(self, batch: B, place: BatchPlace | None) -> None:
        """Without a place, it has ended."""
        for batches in self._batches.values():
            batches.pop(batch, None)
        if place:
            self._batches[place][batch] = None

    def locate(self, batch: B) -> BatchPlace | None:
        """Return None also for a batch that the home has taken as new."""
        return next((place for place, batches in self._batches.items() if batch in batches), None)

    def on_declined(
        self, batch: B, reason: DeclineReason, calls: int, has_untried_peer: bool
    ) -> BatchPlace | None:
        """Return where it now waits; None if it has to end as it is."""
        if self.home_use is HomeUse.FORBIDDEN:
            if reason is not DeclineReason.MISSED_INPUT or not has_untried_peer:
                return None
            self.move(batch, WAITS_FOR_PEER)
            return WAITS_FOR_PEER
        if reason is DeclineReason.UNLOADABLE:
            if not self.needs_directory:
                return None
            self.home_use = HomeUse.ALL
        elif reason is DeclineReason.UNMET_NEED and calls > 1:
            return None  # its map separates the calls, and peers may take some of them
        elif self.home_use is HomeUse.NONE_YET:
            self.home_use = HomeUse.DECLINED
        self.move(batch, WAITS_FOR_HOME)
        return WAITS_FOR_HOME

    def peers_take_new(self) -> bool:
        """Batches that wait for the home count, so that new ones do not overtake them."""
        if self.home_use is HomeUse.DECLINED:
            return self._has_room(ON_PEERS, WAITS_FOR_HOME, AT_HOME)
        return self.home_use is not HomeUse.ALL and not self._batches[WAITS_FOR_PEER]

    def home_takes_new(self, is_prefetch: bool) -> bool:
        """A single runner keeps the limit by itself."""
        if self.home_use is not HomeUse.ALL or self._batches[WAITS_FOR_HOME]:
            return False
        return not (self._batches[ON_PEERS] and (is_prefetch or self._limit))

    def take_for_peers(self) -> B | None:
        return self._advance(WAITS_FOR_PEER, ON_PEERS)

    def take_for_home(self) -> B | None:
        if not self._has_room(ON_PEERS, AT_HOME):
            return None
        return self._advance(WAITS_FOR_HOME, AT_HOME)

    def list_waiting(self) -> list[B]:
        return [*self._batches[WAITS_FOR_HOME], *self._batches[WAITS_FOR_PEER]]

    def _advance(self, source: BatchPlace, target: BatchPlace) -> B | None:
        batch = next(iter(self._batches[source]), None)
        if batch is not None:
            self.move(batch, target)
        return batch

    def _has_room(self, *places: BatchPlace) -> bool:
        return not self._limit or sum(len(self._batches[place]) for place in places) < self._limit
