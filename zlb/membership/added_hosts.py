"""The owner's `hosts.json`: the members that `zlb grid add` has installed, and how ssh reaches them."""

import logging
import time
from collections.abc import Callable

from msgspec import Struct

from zlb.core import humanize
from zlb.core.errors import ZlbError
from zlb.core.formats import HOST_LIST
from zlb.membership.grid_files import change_record, read_record
from zlb.membership.grid_membership import GridMembership
from zlb.membership.member_list import read_members
from zlb.protocols.membership.certificate_authority import WARNING_S

log = logging.getLogger(__name__)

HOSTS_FILE = "hosts.json"
FORMAT = HOST_LIST


class AddedHost(Struct, frozen=True):
    """A member that was added over SSH."""

    destination: str
    """What the user has given to ssh."""
    host: str
    """Its host name at the last `add`."""
    name: str
    curve: bytes
    expires_s: int
    """Its certificate lasts at least until then. The list of members knows of later renewals."""
    endpoints: tuple[str, ...]
    """Where its peer may listen."""
    folder: str = ""
    """The name of its directory. If it is empty, that is named after `host`."""
    local: str = ""
    """Where the host itself dials its peer. Empty in older records."""
    needs_ssh: bool = False
    """Whether its port was silent at the last `add`. That only tells commands how long to wait for it."""


class HostsRecord(Struct):
    """The content of the file. It is void once this machine has another `grid`."""

    grid: bytes
    hosts: list[AddedHost]


def read_hosts(grid: GridMembership) -> list[AddedHost]:
    """Raise `ZlbError` if the file is damaged or too new."""
    return _list_valid(grid, read_record(grid.state_dir / HOSTS_FILE, HostsRecord, FORMAT))


def read_current_hosts(grid: GridMembership) -> list[AddedHost]:
    """Return the hosts that are not revoked, by name. Raise `ZlbError` as `read_hosts` does."""
    hosts = sorted(read_hosts(grid), key=lambda host: host.name)
    if not hosts or not grid.record.revocations:
        return hosts
    rules = grid.make_keys().rules
    return [host for host in hosts if not rules.is_revoked(host.curve)]


def store_host(grid: GridMembership, host: AddedHost) -> None:
    _change_hosts(grid, lambda hosts: [*(one for one in hosts if one.curve != host.curve), host])


def forget_host(grid: GridMembership, host: AddedHost) -> None:
    _change_hosts(grid, lambda hosts: [one for one in hosts if one.curve != host.curve])


def warn_of_expiry(grid: GridMembership) -> None:
    """Hosts that cannot dial the owner cannot renew their certificates, and nobody reads their logs."""
    soon_s = time.time() + WARNING_S
    try:
        due = {host.curve: host for host in read_hosts(grid) if host.expires_s < soon_s}
        members = read_members(grid.state_dir).members if due else []
    except ZlbError as error:
        log.warning("%s", error)
        return
    expiring = [one for one in members if one.curve in due and one.expires_s < soon_s and not one.is_revoked]
    if expiring:
        left_s = min(one.expires_s for one in expiring) - time.time()
        when = f"expires in {humanize.seconds(left_s)}" if left_s > 0 else "has expired"
        names = " ".join(due[one.curve].destination for one in expiring)
        log.warning("the membership of added hosts %s; to renew it, run: zlb grid add %s", when, names)


def _list_valid(grid: GridMembership, record: HostsRecord | None) -> list[AddedHost]:
    if record is None or record.grid != grid.record.grid:
        return []
    return record.hosts


def _change_hosts(grid: GridMembership, step: Callable[[list[AddedHost]], list[AddedHost]]) -> None:
    def change(found: HostsRecord | None) -> HostsRecord:
        return HostsRecord(grid.record.grid, step(_list_valid(grid, found)))

    change_record(grid.state_dir / HOSTS_FILE, HostsRecord, change, FORMAT)
