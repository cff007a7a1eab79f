"""What a mining run reports. With `--json` each event is one line, and its tag is the field `event`."""

from collections.abc import Callable

from msgspec import Struct


class MiningEvent(Struct, tag_field="event"):
    pass


class MiningNotice(MiningEvent, tag="notice"):
    text: str


class MiningWarning(MiningEvent, tag="warning"):
    text: str


class StratumListening(MiningEvent, tag="listening"):
    url: str


class WorkChanged(MiningEvent, tag="work"):
    previous: str
    difficulty: float
    height: int | None
    share_difficulty: float | None = None
    """A pool's."""


class BlockEstimate(MiningEvent, tag="estimate"):
    hashes_per_s: float
    seconds_per_block: float


class BlockAccepted(MiningEvent, tag="block"):
    height: int
    hash: str
    payouts: dict[str, int]


class RigStatus(MiningEvent, tag="status"):
    """Counts are for this run."""

    chain: str
    height: int | None = None
    hashes_per_s: float = 0.0
    seconds_per_block: float | None = None
    peers: int = 0
    stratum_miners: int = 0
    accepted: int = 0
    stale: int = 0
    rejected: int = 0
    best_share: float = 0.0
    """A difficulty."""
    blocks: int = 0
    seconds_per_share: float | None = None
    """At a pool."""


OnMiningEvent = Callable[[MiningEvent], None]
