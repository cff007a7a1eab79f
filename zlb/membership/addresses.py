"""Remembers where the peers of other members listen, and finds the grid again after addresses have changed.

An invitation names the owner's address, which DHCP may change. A member is identified by its key, so any address at
which that key has been proved is as good: each greeting of a member's peer updates the grid file. One address that
still answers, or one beacon, then leads back to all others, because peers name their neighbours.
"""

import queue

from zlb.core import endpoints
from zlb.core.ids import Endpoint
from zlb.core.limits import ADDRESSES_DIALLED_MAX, ADDRESSES_KEPT_MAX, ADDRESSES_TOLD_MAX
from zlb.drivers.dns import list_own_addresses
from zlb.green_threads import make_queue
from zlb.membership.beacon import PERIOD_S, Beacon
from zlb.membership.grid_files import GridRecord
from zlb.membership.grid_membership import GridMembership
from zlb.membership.host_routes import find_routes
from zlb.membership.open_ports import find_listening, knock
from zlb.protocols.membership.permissions import Operation, permits

SAVES_MAX, SAVES_WINDOW_S = 16, 600.0
"""One bus stores at most this many addresses in this time, so that no member can keep the disks of others busy."""
USUAL_S = 0.3
"""If none of the usual peers has accepted a connection by then, others are looked for as well."""
SEARCH_S = PERIOD_S + 0.3
"""Long enough to hear a beacon."""


def store_address(record: GridRecord, endpoint: str, is_preferred: bool = True) -> None:
    """Record that a peer has proved its key at `endpoint`. Unless it `is_preferred`, all others come before it."""
    new = endpoints.parse(endpoint)
    moved = [known for known in record.peers if _has_moved(endpoints.parse(known), new)]
    if moved:
        record.peers = (endpoint, *(known for known in record.peers if known not in (*moved, endpoint)))
    kept = [
        known
        for known in record.addresses
        if (old := endpoints.parse(known)).key != new.key and old.address != new.address
    ]
    if moved:
        addresses = kept
    elif is_preferred:
        addresses = [endpoint, *kept]
    else:
        addresses = [*kept, endpoint]
    owner = find_owner_key(record)
    # Renewal needs the owner's address, so it stays first.
    addresses.sort(key=lambda known: endpoints.parse(known).key != owner)
    record.addresses = tuple(addresses[:ADDRESSES_KEPT_MAX])


def _has_moved(old: endpoints.Parts, new: endpoints.Parts) -> bool:
    """Return whether `new` is the same peer in the same IPv4 /24. Names and other networks may still be valid."""
    network = old.host.rpartition(".")[0]
    is_same_network = network.replace(".", "").isdigit() and network == new.host.rpartition(".")[0]
    return is_same_network and (old.key, old.port) == (new.key, new.port)


def find_owner_key(record: GridRecord) -> bytes:
    """Return the CURVE key of the machine that has created the grid; empty on that machine."""
    return endpoints.parse(record.peers[0]).key if record.peers else b""


def list_own_endpoints(record: GridRecord) -> list[str]:
    """Return where other machines may reach the peer of this one, the likeliest first."""
    if record.advertise:
        return [record.advertise]
    if not endpoints.is_wildcard(record.listen):
        return [record.listen]
    hosts = list_own_addresses()[:ADDRESSES_TOLD_MAX]
    return [endpoints.with_host(record.listen, host.strip("[]")) for host in hosts]


def list_owner_endpoints(record: GridRecord) -> list[Endpoint]:
    """Return all endpoints at which the owner's peer may listen."""
    owner = find_owner_key(record)
    return [known for known in list_remote_endpoints(record) if endpoints.parse(known).key == owner]


def list_remote_endpoints(record: GridRecord) -> list[Endpoint]:
    """Return where to look first for peers of other machines, beginning with the owner's."""
    return [*map(Endpoint, record.peers + record.addresses[:ADDRESSES_DIALLED_MAX])]


def list_all_endpoints(record: GridRecord) -> list[Endpoint]:
    """Return where to look if those do not answer. The latest members are often the first to leave again."""
    return [*map(Endpoint, record.peers + record.addresses)]


class AddressBook:
    """A store for the addresses that one bus learns, which saves them at a bounded rate.

    Times are monotonic, in seconds.
    """

    def __init__(self) -> None:
        self._saved_at: dict[str, float] = {}
        """An endpoint is stored once per window, or two peers of one machine would keep replacing each other."""

    def note(self, now_s: float, grid: GridMembership, endpoint: str, is_preferred: bool = True) -> None:
        """Store the endpoint of another member's peer, if it is news. Only a preferred one may evict another."""
        record = grid.record
        if endpoint in record.peers or endpoint in record.addresses or endpoints.parse(endpoint).port == "*":
            return
        self._saved_at = {known: at for known, at in self._saved_at.items() if now_s - at < SAVES_WINDOW_S}
        keys = {endpoints.parse(known).key for known in record.peers + record.addresses}
        evicts = len(record.addresses) >= ADDRESSES_KEPT_MAX and endpoints.parse(endpoint).key not in keys
        if evicts and not is_preferred:
            return
        if endpoint not in self._saved_at and len(self._saved_at) < (1 if evicts else SAVES_MAX):
            self._saved_at[endpoint] = now_s
            grid.change(lambda record: store_address(record, endpoint, is_preferred))


def locate_peers(grid: GridMembership) -> tuple[Endpoint, ...]:
    """Return the peers to which this machine's jobs go.

    All added hosts are among them, because they may not reach each other. One that is down joins when it returns.
    """
    routes = find_routes(grid)
    hosts = routes.list_peers()
    if not hosts:
        return _locate_members(grid)
    keys = {host.curve for host in hosts.values()}
    invited = [one for one in list_remote_endpoints(grid.record) if endpoints.parse(one).key not in keys]
    own = find_listening(grid.job_peers, USUAL_S)
    others = own or find_listening(invited, USUAL_S)
    found = [*others, *routes.find_open(hosts, has_others=bool(others))]
    return tuple(dict.fromkeys((*(found or _locate_members(grid)), *hosts)))


def _locate_members(grid: GridMembership) -> tuple[Endpoint, ...]:
    """If none of the usual peers accepts a connection, return another member's that does, or that sends a beacon.

    That is only a hint: the link with it checks its key and certificate.
    """
    usual = grid.job_peers
    if not list_remote_endpoints(grid.record) or not permits(grid.role, Operation.SUBMIT):
        return usual
    usual = usual or tuple(list_remote_endpoints(grid.record))  # an owner that has only added hosts
    found: queue.SimpleQueue[Endpoint] = make_queue()

    def search(candidates: list[Endpoint], patience_s: float) -> Endpoint | None:
        knock(candidates, SEARCH_S, found.put)
        try:
            return found.get(timeout=patience_s)
        except queue.Empty:
            return None

    peer = search(list(usual), USUAL_S)
    if peer is None:
        with Beacon(None, grid.record.grid, found.put):
            others = [known for known in list_all_endpoints(grid.record) if known not in usual]
            peer = search(others, SEARCH_S)
    return usual if peer is None or peer in usual else (peer,)
