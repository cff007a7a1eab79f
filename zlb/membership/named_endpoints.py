"""Completes an endpoint such as `store:7201` with the key, and if need be the address, of the member called `store`.

Endpoints with a key, `localhost` and added hosts need nothing, nor does an address at which a key is known. If DNS has
the host, `name_holders` decides. Otherwise the address is that of the member's peer, but never a volunteer's.

The first lookup blocks the thread that opens the bus. A bus dials again only when nobody answers, so each later dial
may start a thread that repeats the lookup: the member may have joined, moved or been replaced meanwhile.
"""

import math
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from zlb.core import endpoints
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint
from zlb.core.timers import Backoff
from zlb.drivers.dns import SOON_S, list_addresses
from zlb.drivers.spare_threads import try_thread
from zlb.log_once import log_once
from zlb.membership.grid_membership import GridMembership, require_grid
from zlb.membership.host_routes import find_routes
from zlb.membership.member_names import (
    NameClient,
    NamedMember,
    NameUnresolved,
    NoSuchMember,
    is_member_name,
    recall_name,
)
from zlb.membership.name_holders import CHECK_DNS, Holder, NobodyThere, Place, is_trusted
from zlb.protocols.membership.permissions import Operation, explain_denial, read_role

RETRY_S_MIN, RETRY_S_MAX = 0.5, 8.0
"""The least time between two lookups of an endpoint doubles from the first to the second."""
ALIAS_S = 60.0
"""For this long, a process does not ask the owner again for a name that has led to the machine at its address. Each of
its threads may open a bus, and a silent owner costs a second."""
_failed_lookups: dict[tuple[Path, str], tuple[float, NameUnresolved]] = {}


class KeyUnknown(NameUnresolved):
    """The error raised for a host that has an address, but no key."""


@dataclass(slots=True)
class _NamedEndpoint:
    """An endpoint without a key, at which the member `name` is expected to offer something."""

    given: Endpoint
    name: str
    offers: Operation | None
    is_peer: bool = False
    """Whether it may be a volunteer, whatever its name. Their roles decide what peers are given."""
    completed: Endpoint | None = None
    """The same as `given` if that needs nothing; None if it must not be dialled."""
    is_member: bool = False
    """Whether it leads to the member `name`, and not just to whoever has the address."""
    problem: NameUnresolved | ZlbError | None = None
    """Of the last lookup."""
    retry_at: float = math.inf
    """Monotonic seconds. It is infinite during a lookup, whose thread alone may change the fields."""
    backoff: Backoff[float] = field(default_factory=lambda: Backoff(RETRY_S_MIN, RETRY_S_MAX))


class NamedEndpoints:
    """The endpoints without keys that one bus was given. Those that it only hears of cause no lookup.

    `report` gets each new reason why one cannot be dialled, in any thread. See `open_bus` for `dials_peers`.
    """

    def __init__(self, state_dir: Path, report: Callable[[str], object], dials_peers: bool = False) -> None:
        self._dials_peers = dials_peers
        self._state_dir = state_dir
        self._report = report
        self._client = NameClient()
        self._entries: dict[Endpoint, _NamedEndpoint] = {}

    def add(self, endpoint: Endpoint, name: str = "", offers: Operation | None = None) -> None:
        """Look up the member `name`, by default the endpoint's host. Its role has to permit what it `offers`."""
        if problem := self._add(endpoint, name, offers):
            self._report(str(problem))

    def require(self, dialled: Collection[Endpoint]) -> None:
        """Add them. Raise `ZlbError` (USAGE) if all lack a key. A host without an address may get one later."""
        problems = [self._add(endpoint) for endpoint in dialled]
        if problems and all(isinstance(problem, KeyUnknown) for problem in problems):
            raise ZlbError(str(problems[0]), ExitCode.USAGE)
        for problem in filter(None, problems):
            self._report(str(problem))

    def complete(self, endpoint: Endpoint) -> Endpoint | None:
        """Return what to dial for any endpoint; None if nothing, for now. This waits `SOON_S` at most."""
        entry = self._entries.get(endpoint)
        if entry is None:
            return endpoint
        if time.monotonic() >= entry.retry_at:
            entry.retry_at = math.inf
            was_absent = entry.completed is None and entry.problem is None
            lookup = try_thread("member name", self._retry, entry)
            if lookup is None:
                entry.retry_at = time.monotonic()
            elif was_absent:  # or a late service would be used only by the next dial
                lookup.join(SOON_S)
        return entry.completed

    def is_member(self, endpoint: Endpoint) -> bool:
        """Return whether its host stands for one member, however many addresses it has."""
        return endpoint in self._entries and self._entries[endpoint].is_member

    def on_wrong_key(self, endpoint: Endpoint) -> None:
        """Look it up again, and wait for that."""
        entry = self._entries.get(endpoint)
        if entry is not None and entry.retry_at < math.inf:
            self._retry(entry)

    def _add(self, endpoint: Endpoint, name: str = "", offers: Operation | None = None) -> Exception | None:
        parts = endpoints.parse(endpoint)
        if parts.key or endpoints.is_local(endpoint) or endpoint in self._entries:
            return None
        entry = _NamedEndpoint(endpoint, name or parts.host.lower(), offers, self._dials_peers)
        self._entries[endpoint] = entry
        self._update(entry, is_retry=False)
        return entry.problem

    def _retry(self, entry: _NamedEndpoint) -> None:
        reported = str(entry.problem)
        self._update(entry, is_retry=True)
        if entry.problem is not None and str(entry.problem) != reported:
            self._report(str(entry.problem))

    def _update(self, entry: _NamedEndpoint, is_retry: bool) -> None:
        try:
            holder = self._resolve(require_grid(self._state_dir), entry, is_retry)
            entry.completed, entry.is_member, entry.problem = holder.endpoint, holder.name == entry.name, None
        except NobodyThere as error:  # it may be restarting
            entry.problem = None
            entry.backoff.reset()  # or a late service would be found still later
            if entry.completed and not error.may_be_at(entry.completed):
                entry.completed = None
        except (NameUnresolved, ZlbError) as error:
            entry.completed, entry.problem = None, error
        finally:
            entry.retry_at = time.monotonic() + entry.backoff.take()

    def _resolve(self, grid: GridMembership, entry: _NamedEndpoint, is_retry: bool) -> Holder:
        parts = endpoints.parse(entry.given)
        added_hosts = find_routes(grid).list_host_keys()
        if parts.host in added_hosts:  # its name may resolve only behind a jump host
            return Holder(entry.given, "")
        hosts = list_addresses(entry.given)
        if hosts is None and parts.host in grid.list_host_keys():
            return Holder(entry.given, "")
        has_address = hosts != []
        alias = self._state_dir, entry.name
        failed_at, failure = _failed_lookups.get(alias, (-math.inf, None))
        is_known_alias = not is_retry and time.monotonic() < failed_at + ALIAS_S
        if hosts and is_known_alias and (resident := _find_resident(grid, entry, hosts, failure)):
            return resident
        try:
            member = self._find_member(grid, entry, has_address, is_retry)
        except NameUnresolved as error:
            if not has_address:
                raise NameUnresolved(f"the name {parts.host} is unknown to DNS, and {error}") from None
            if hosts and (resident := _find_resident(grid, entry, hosts, error)):
                _failed_lookups[alias] = time.monotonic(), type(error)()
                return resident
            if hosts and (holder := self._find_by_first_label(grid, entry, hosts, is_retry)):
                return holder
            remedy = (
                "If it runs a peer, try again after zlb peers. "
                f"Without a lookup, write KEY@{parts.address}, with the key that zlb doctor prints on that machine"
            )
            raise KeyUnknown(f"the public key of {parts.host} is unknown: {error}. {remedy}") from None
        if hosts and not is_trusted(member.certificate):
            with suppress(NameUnresolved):  # then only the volunteer's key can succeed
                if resident := _find_resident(grid, entry, hosts):
                    return resident
        if why := _explain_unusable(entry, member, has_address):
            raise NameUnresolved(why)
        if not hosts:
            host = parts.host if has_address else member.host
            return Holder(
                endpoints.with_key(f"tcp://{host}:{parts.port}", member.certificate.curve), entry.name
            )
        place = Place(grid, entry.given, hosts)
        holder = place.check_member(member) if is_retry else place.hold(member)
        if holder.name != entry.name:
            log_once(
                f"the name {parts.host} leads to the member {holder.name}, which has replaced {entry.name} there"
            )
        return holder

    def _find_by_first_label(
        self, grid: GridMembership, entry: _NamedEndpoint, hosts: list[str], is_retry: bool
    ) -> Holder | None:
        """Take `store.example.org` for the member `store`, unless that is a volunteer or another machine answers."""
        label, dot, _ = entry.name.partition(".")
        if not dot:
            return None
        short = _NamedEndpoint(entry.given, label, entry.offers)
        with suppress(NameUnresolved):  # the caller reports the full name
            member = self._find_member(grid, short, True, is_retry)
            if is_trusted(member.certificate) and not _explain_unusable(short, member, True):
                return Place(grid, entry.given, hosts).check_member(member)
        return None

    def _find_member(
        self, grid: GridMembership, entry: _NamedEndpoint, has_address: bool, is_retry: bool
    ) -> NamedMember:
        """Ask the owner only if what we remember is not enough, or has led to no answer."""
        if not is_member_name(entry.name):
            raise NoSuchMember("only a member's name in the grid can be looked up")
        remembered = recall_name(grid, entry.name)
        if remembered is not None:
            is_enough = not _explain_unusable(entry, remembered, has_address)
            if is_enough and not is_retry:
                return remembered
        try:
            return self._client.look_up(grid, entry.name)
        except NameUnresolved:
            remembered = recall_name(grid, entry.name)  # the owner may have just sent its revocation
            if remembered is None:
                raise
            return remembered


def _find_resident(
    grid: GridMembership, entry: _NamedEndpoint, hosts: list[str], lookup_error: Exception | None = None
) -> Holder | None:
    """Return the known machine at these addresses, if it may answer for the name. Raise `NameUnresolved`."""
    host = endpoints.parse(entry.given).host
    place = Place(grid, entry.given, hosts)
    resident = place.find_resident()
    if resident is None or resident.name in (entry.name, host.lower().partition(".")[0]):
        return resident
    if not resident.is_trusted:
        if entry.is_peer:
            log_once(f"the name {host} leads to the volunteer {resident.name}")
            return resident
        remedy = f"{CHECK_DNS}, or if you mean that volunteer, write its address as a number"
        raise NameUnresolved(f"the name {host} leads to the volunteer {resident.name}: {remedy}")
    is_own_alias = resident.name == grid.record.name and isinstance(lookup_error, NoSuchMember)
    if not is_own_alias and not place.has_several_machines():
        log_once(f"the name {host} leads to the member {resident.name}")
    return resident


def _explain_unusable(entry: _NamedEndpoint, member: NamedMember, has_address: bool) -> str:
    """Return why the member cannot be dialled for that entry; empty if it can."""
    role = read_role(member.certificate.role)
    if entry.offers is not None and (why := explain_denial(role, entry.offers)):
        return f"{entry.name} has the wrong role: {why}"
    if has_address:
        return ""
    unknown = f"the name {endpoints.parse(entry.given).host} is unknown to DNS"
    remedy = "add it to DNS or /etc/hosts"
    if not is_trusted(member.certificate):
        return (
            f"{unknown}, and the member {entry.name} is a volunteer, which may have chosen any name: {remedy}"
        )
    if not member.host:
        peer = "zlb peer --listen 'tcp://*:7401'"
        return f"{unknown}, and the member {entry.name} has no known address: {remedy}, or run {peer} there"
    return ""
