"""Decides whose key a host name stands for, and where to dial it. The first of these that exists counts:

1. the member with that name, if it is a submitter or above;
2. a machine that is known at the name's address, if that is this one, or a submitter or above;
3. the volunteer with that name, at the name's address only, because whoever joins chooses its own name.

Addresses change hands, so a machine of step 2 shows its certificate first, and gets a warning if it has another name.
A reinstalled `lab` returns as `lab-2`. It takes the place of step 1 once the key of `lab` has failed at its address.
"""

import re
from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import NamedTuple

from zlb.core import endpoints
from zlb.core.ids import Endpoint
from zlb.drivers.bus.link_setup import Setup
from zlb.drivers.dns import list_own_addresses
from zlb.membership.addresses import list_all_endpoints
from zlb.membership.grid_membership import GridMembership
from zlb.membership.host_routes import find_routes
from zlb.membership.keyed_call import fetch_certificate
from zlb.membership.member_names import NamedMember, NameUnresolved, read_certificate, remember_name
from zlb.protocols.membership.permissions import GridRole, read_role
from zlb.wire.membership_messages import Membership, NameReply, SignedByGrid

CHECK_DNS = "check its address in DNS or /etc/hosts"


class NobodyThere(NameUnresolved):
    """The error raised if nothing listens at the address. The node reports that itself."""

    def __init__(self, hosts: Collection[str]) -> None:
        super().__init__()
        self._hosts = hosts

    def may_be_at(self, endpoint: Endpoint) -> bool:
        """Return False if the name has moved away from that endpoint's host."""
        return endpoints.parse(endpoint).host in self._hosts


class Holder(NamedTuple):
    """The member to which a name leads, and what to dial."""

    endpoint: Endpoint
    name: str
    is_trusted: bool = True


def is_trusted(member: Membership) -> bool:
    return read_role(member.role) >= GridRole.SUBMITTER


class Place:
    """An endpoint `given` with a host name, and the numeric `hosts` that DNS has for it. The methods may block."""

    def __init__(self, grid: GridMembership, given: Endpoint, hosts: list[str]) -> None:
        self._grid, self._given, self._hosts = grid, given, hosts
        self._parts = endpoints.parse(given)
        self._is_loopback = endpoints.is_local(self._at(hosts[0], b""))
        self._known = self._list_known()
        """The endpoints, with keys, at which this machine or another could answer."""

    def has_several_machines(self) -> bool:
        """Return whether the name stands for a group, such as all trackers."""
        known = [endpoints.parse(endpoint) for endpoint in self._known]
        return len({one.host for one in known}) > 1 and len({one.key for one in known}) > 1

    def hold(self, member: NamedMember) -> Holder:
        """Return the member at this place, without trying whether it answers."""
        certificate = member.certificate
        return Holder(
            self._at(self._parts.host, certificate.curve), certificate.name, is_trusted(certificate)
        )

    def check_member(self, member: NamedMember) -> Holder:
        """Like `hold`, for a member that has not answered. Raise `NameUnresolved` if another machine is here."""
        holder = self.hold(member)
        if self._fetch_certificate(holder.endpoint)[0] is not Setup.WRONG_KEY:
            return holder
        if self._is_loopback and member.host and holder.is_trusted:  # our host has the same name
            at_peer = self._at(member.host, member.certificate.curve)
            if not endpoints.is_local(at_peer):
                return holder._replace(endpoint=at_peer)
        for other in self._meet(skipped=member.certificate.curve):
            if other.is_trusted and re.fullmatch(rf"{holder.name}-\d+", other.name):
                return other
        raise NameUnresolved(
            f"the machine at {self._hosts[0]} does not have the key of the member {holder.name}: {CHECK_DNS}"
        )

    def find_resident(self) -> Holder | None:
        """Return the known machine that answers here; None if that is an unknown one. Raise `NobodyThere`."""
        try:
            return next(self._meet(), None)
        except NobodyThere:
            if not self.has_several_machines() and (trusted := self._find_trusted_peer()):
                return trusted
            raise

    def _find_trusted_peer(self) -> Holder | None:
        """For a service that is not up yet: its machine's peer has the same key, and shows the same certificate.

        The bus can then dial the service, and connects as soon as that listens.
        """
        for peer in self._list_peers():
            if peer.port == self._parts.port:  # it has been tried
                continue
            _, signed = self._fetch_certificate(endpoints.with_key(f"tcp://{peer.address}", peer.key))
            if signed is not None:
                with suppress(NameUnresolved):  # a removed machine's peer says nothing about the service
                    holder = self._identify(self._at(peer.host, peer.key), signed)
                    if holder.is_trusted:
                        return holder
        return None

    def _meet(self, skipped: bytes = b"") -> Iterator[Holder]:
        """Try each known key. `skipped` has failed here already."""
        is_open = False
        for endpoint in self._known:
            key = endpoints.parse(endpoint).key
            setup, signed = (Setup.WRONG_KEY, None) if key == skipped else self._fetch_certificate(endpoint)
            is_open |= setup not in (Setup.PENDING, Setup.CLOSED_PORT)
            if key == self._grid.curve.public and setup is not Setup.WRONG_KEY:
                # Without a key, the bus may also reach a local node that is outside the grid.
                yield Holder(self._given if self._is_loopback else endpoint, self._grid.record.name)
            elif setup is Setup.REFUSED:
                raise NameUnresolved(f"{self._parts.address} refuses this machine's key: see zlb doctor")
            elif signed is not None:
                yield self._identify(endpoint, signed)
        if self._known and not is_open:
            raise NobodyThere((self._parts.host, *self._hosts))

    def _identify(self, endpoint: Endpoint, signed: SignedByGrid) -> Holder:
        member = read_certificate(self._grid, signed)
        if member is None or member.curve != endpoints.parse(endpoint).key:
            raise NameUnresolved(
                f"the machine at {self._parts.address} was removed, or its membership expired"
            )
        if member.name == self._parts.host.lower():
            remember_name(self._grid, member.name, NameReply(signed))
        return Holder(endpoint, member.name, is_trusted(member))

    def _fetch_certificate(self, endpoint: Endpoint) -> tuple[Setup, SignedByGrid | None]:
        return fetch_certificate(self._grid.curve, self._grid.record.certificate, endpoint)

    def _list_known(self) -> list[Endpoint]:
        if self._is_loopback or not set(self._hosts).isdisjoint(list_own_addresses()):
            own = [self._at(self._hosts[0], self._grid.curve.public)]
        else:
            own = []
        others = [self._at(peer.host, peer.key) for peer in self._list_peers()]
        return list(dict.fromkeys((*own, *others)))

    def _list_peers(self) -> list[endpoints.Parts]:
        """Return the peers that are known at these addresses."""
        peers = [endpoints.parse(peer) for peer in list_all_endpoints(self._grid.record)]
        peers.sort(key=lambda peer: peer.port != self._parts.port)
        peers += [
            endpoints.parse(self._at(*host)) for host in find_routes(self._grid).list_host_keys().items()
        ]
        return [peer for peer in peers if peer.host in (self._parts.host, *self._hosts)]

    def _at(self, host: str, key: bytes) -> Endpoint:
        return endpoints.with_key(f"tcp://{host}:{self._parts.port}", key)
