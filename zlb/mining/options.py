"""Where mining work comes from: a node or a pool."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

from zlb.mining.urls import ServerUrl

SHARE_DIFFICULTY = 0.01
"""About one share per second for a CPU core."""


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


class PoolOptions(NamedTuple):
    pools: tuple[ServerUrl, ...]
    """With their credentials, the preferred one first."""
    ca_file: Path | None = None
    shares: int | None = None
