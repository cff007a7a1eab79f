"""Where mining work comes from: a node or a pool."""

from pathlib import Path
from typing import NamedTuple

from zlb.core.limits import STRATUM_PAYOUT_BYTES_MAX
from zlb.mining.urls import ServerUrl

SHARE_DIFFICULTY = 0.01
"""About one share per second for a CPU core."""
COINBASE_OVERHEAD_BYTES = 131
"""Our largest coinbase without its paying outputs."""
COINBASE_BYTES_MIN = COINBASE_OVERHEAD_BYTES + 2 * 43
"""With the largest outputs for the operator and one volunteer."""
COINBASE_BYTES_MAX = COINBASE_OVERHEAD_BYTES + STRATUM_PAYOUT_BYTES_MAX


class SoloOptions(NamedTuple):
    rpc: ServerUrl
    cookie: Path | None
    address: str
    """The operator's, in canonical spelling."""
    blocks: int | None = None
    every_s: float = 0.0
    refresh_s: float = 30.0
    window: int | None = None
    """In hashes. None follows the network's difficulty."""
    serve: tuple[str, int] | None = None
    share_difficulty: float = SHARE_DIFFICULTY
    min_difficulty: float = 0.0
    max_coinbase: int = COINBASE_BYTES_MAX


class PoolOptions(NamedTuple):
    pools: tuple[ServerUrl, ...]
    """With their credentials, the preferred one first."""
    ca_file: Path | None = None
    shares: int | None = None
