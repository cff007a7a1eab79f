"""The text of a beacon in a local network: one line, `zlb-beacon1 GRID ENDPOINT`, in one UDP datagram.

Anybody may send one. It only hints where to dial: the link decides who is let in, as always.
"""

from zlb.core import endpoints
from zlb.core.ids import Endpoint

PREFIX = "zlb-beacon1"
NO_GRID = "-"
GRID_BYTES = 8
"""The part of the grid's public key that is sent: enough to tell the grids of one network apart."""


def write_beacon(grid: bytes, endpoint: str) -> bytes:
    """Return the beacon of a peer at `endpoint` in the grid with the public key `grid`; empty for none."""
    return f"{PREFIX} {grid[:GRID_BYTES].hex() or NO_GRID} {endpoint}".encode()


def read_beacon(datagram: bytes, grid: bytes, sender: str) -> Endpoint | None:
    """Return the endpoint of a peer of our grid; None if it is of another grid, or no beacon.

    `sender` is the numeric address that the datagram came from. It replaces a wildcard in the endpoint.
    """
    head, _, told = datagram.decode("ascii", "replace").rpartition(" ")
    if head != write_beacon(grid, "").decode().rstrip():
        return None
    try:
        endpoint = endpoints.with_host(told, sender)
        parts = endpoints.parse(endpoint)
    except ValueError:
        return None
    if grid:  # there every link has a key
        is_ours = bool(parts.key)
    else:  # then nobody is dialled beyond this machine
        is_ours = not parts.key and endpoints.is_local(endpoint) and endpoints.is_local(f"tcp://{sender}:1")
    is_dialable = parts.transport == "tcp" and parts.port != "*"
    return Endpoint(endpoint) if is_ours and is_dialable else None
