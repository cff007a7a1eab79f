"""Completes an endpoint such as `store:7201` with the key, and if need be the address, of the member called `store`.

1. If DNS has the host, and a key is known for it, the endpoint needs nothing.
2. Otherwise the key is that in the certificate with exactly this name (`member_names`).
3. The address comes from DNS, or else is that of the member's peer.

Whoever joins chooses its own name, so a volunteer could call itself `store`. Step 3 therefore never uses the address of
a volunteer's peer, and at the address that DNS gives, another machine's key only makes the connection fail.

The first lookup blocks the thread that opens the bus. A bus dials again only when nobody answers, so each later dial
may start a thread that repeats the lookup: the member may have joined, moved or been replaced meanwhile.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from zlb.core import endpoints
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint
from zlb.core.timers import Backoff
from zlb.drivers.dns import resolve_now
from zlb.membership.grid_membership import GridMembership, require_grid
from zlb.membership.host_routes import find_routes
from zlb.membership.member_names import NameClient, NamedMember, NameUnresolved, is_member_name, recall_name
from zlb.protocols.membership.permissions import GridRole, Operation, explain_denial, read_role

RETRY_S_MIN, RETRY_S_MAX = 0.5, 8.0
"""The least time between two lookups of an endpoint doubles from the first to the second."""


class KeyUnknown(NameUnresolved):
    """The error raised for a host that has an address, but no key."""


@dataclass(slots=True)
class _NamedEndpoint:
    """An endpoint without a key, at which the member `name` is expected to offer something."""

    given: Endpoint
    name: str
    offers: Operation | None
    completed: Endpoint
    """The same as `given` if that needs nothing, or if the last lookup has failed."""
    problem: str = ""
    """What was reported last."""
    retry_at: float = math.inf
    """Monotonic seconds. It is infinite during a lookup, whose thread alone may change the fields."""
    backoff: Backoff[float] = field(default_factory=lambda: Backoff(RETRY_S_MIN, RETRY_S_MAX))


class NamedEndpoints:
    """The endpoints without keys that one bus was given. Those that it only hears of cause no lookup.

    `report` gets each new reason why one cannot be dialled, in any thread.
    """

    def __init__(self, state_dir: Path, report: Callable[[str], None]) -> None:
        self._state_dir = state_dir
        self._report = report
        self._client = NameClient()
        self._entries: dict[Endpoint, _NamedEndpoint] = {}

    def add(
        self, endpoint: Endpoint, name: str = "", offers: Operation | None = None, requires_key: bool = False
    ) -> None:
        """Look up the member `name`, by default the endpoint's host. Its role has to permit what it `offers`.

        If it `requires_key`, a missing one raises `ZlbError` (USAGE). A host without an address may get one later.
        """
        parts = endpoints.parse(endpoint)
        if parts.key or endpoints.is_local(endpoint) or endpoint in self._entries:
            return
        entry = _NamedEndpoint(endpoint, name or parts.host.lower(), offers, completed=endpoint)
        self._update(entry, requires_key=requires_key)
        self._entries[endpoint] = entry

    def complete(self, endpoint: Endpoint) -> Endpoint:
        """Return what to dial for any endpoint. This never waits."""
        entry = self._entries.get(endpoint)
        if entry is None:
            return endpoint
        if time.monotonic() >= entry.retry_at:
            entry.retry_at = math.inf
            threading.Thread(target=self._update, args=(entry, True), name="member name", daemon=True).start()
        return entry.completed

    def _update(self, entry: _NamedEndpoint, is_retry: bool = False, requires_key: bool = False) -> None:
        try:
            entry.completed = self._resolve(require_grid(self._state_dir), entry, is_retry)
            entry.problem = ""
        except (NameUnresolved, ZlbError) as error:
            if requires_key and isinstance(error, KeyUnknown):
                raise ZlbError(str(error), ExitCode.USAGE) from None
            entry.completed = entry.given
            if str(error) != entry.problem:
                entry.problem = str(error)
                self._report(entry.problem)
        finally:
            entry.retry_at = time.monotonic() + entry.backoff.take()

    def _resolve(self, grid: GridMembership, entry: _NamedEndpoint, is_retry: bool) -> Endpoint:
        parts = endpoints.parse(entry.given)
        added_hosts = find_routes(grid).list_host_keys()
        if parts.host in added_hosts:  # its name may resolve only behind a jump host
            return entry.given
        where = resolve_now(entry.given)
        if where is not None:
            known = added_hosts | grid.list_host_keys()
            if endpoints.is_local(where) or known.keys() & {parts.host, endpoints.parse(where).host}:
                return entry.given
        has_address = where is not None
        try:
            member = self._find_member(grid, entry, has_address, is_retry)
        except NameUnresolved as error:
            if not has_address:
                raise NameUnresolved(f"the name {parts.host} is unknown to DNS, and {error}") from None
            remedy = f"Without a lookup, write KEY@{parts.address}, with the key that zlb doctor prints on that machine"
            raise KeyUnknown(f"the public key of {parts.host} is unknown: {error}. {remedy}") from None
        if why := _explain_unusable(entry, member, has_address):
            raise NameUnresolved(why)
        host = parts.host if has_address else member.host
        return endpoints.with_key(f"tcp://{host}:{parts.port}", member.certificate.curve)

    def _find_member(
        self, grid: GridMembership, entry: _NamedEndpoint, has_address: bool, is_retry: bool
    ) -> NamedMember:
        """Ask the owner only if what we remember is not enough, or has led to no answer."""
        if not is_member_name(entry.name):
            raise NameUnresolved("only a member's name in the grid can be looked up")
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


def _explain_unusable(entry: _NamedEndpoint, member: NamedMember, has_address: bool) -> str:
    """Return why the member cannot be dialled for that entry; empty if it can."""
    role = read_role(member.certificate.role)
    if entry.offers is not None and (why := explain_denial(role, entry.offers)):
        return f"{entry.name} has the wrong role: {why}"
    if has_address:
        return ""
    unknown = f"the name {endpoints.parse(entry.given).host} is unknown to DNS"
    remedy = "add it to DNS or /etc/hosts"
    if role < GridRole.SUBMITTER:
        return (
            f"{unknown}, and the member {entry.name} is a volunteer, which may have chosen any name: {remedy}"
        )
    if not member.host:
        peer = "zlb peer --listen 'tcp://*:7401'"
        return f"{unknown}, and the member {entry.name} has no known address: {remedy}, or run {peer} there"
    return ""
