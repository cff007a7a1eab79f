"""Gives the free slots of backends to the oldest waiting requests of all gateways."""

from collections import Counter, deque
from dataclasses import dataclass, field
from heapq import heapify, heappop, heapreplace
from typing import NamedTuple

from zlb.core.ids import NodeId
from zlb.wire.gateway_messages import BackendUse, SlotCandidate, SlotDemand


class _TicketLine(NamedTuple):
    """Requests of one gateway that have no grant yet, and that the same backends suit."""

    gateway: NodeId
    candidates: tuple[SlotCandidate, ...]
    tickets: deque[tuple[int, int]]
    """When each request arrived, by the arbiter's clock, and its ticket. The oldest comes first."""


@dataclass(slots=True)
class _GatewayAccount:
    """The slots that one gateway has and wants."""

    uses: tuple[BackendUse, ...]
    lines: list[_TicketLine] = field(default_factory=list)
    grants: dict[int, str] = field(default_factory=dict)
    """Backends by ticket, for tickets that its latest report still lists. `uses` does not count these yet."""


class SlotArbiter:
    """The account of all slots. It consists of each gateway's latest report, and the grants made since."""

    def __init__(self) -> None:
        self._accounts: dict[NodeId, _GatewayAccount] = {}
        self._taken: Counter[str] = Counter()
        """By backend, the sum of the requests and grants of all accounts."""

    def hear(
        self, now: int, gateway: NodeId, uses: tuple[BackendUse, ...], demands: tuple[SlotDemand, ...]
    ) -> None:
        """Replace a gateway's account by its report. A grant lasts as long as its ticket is listed."""
        former_grants = dict(self.list_grants(gateway))
        self.forget(gateway)
        account = self._accounts[gateway] = _GatewayAccount(uses)
        for demand in demands:
            line = _TicketLine(gateway, demand.candidates, deque())
            account.lines.append(line)
            for ticket in demand.tickets:
                if ticket.number in former_grants:
                    account.grants[ticket.number] = former_grants[ticket.number]
                else:
                    line.tickets.append((now - ticket.waited_ns, ticket.number))
        self._count(account, +1)

    def forget(self, gateway: NodeId) -> None:
        if account := self._accounts.pop(gateway, None):
            self._count(account, -1)

    def grant(self) -> list[NodeId]:
        """Grant every free slot that a waiting request can use. Return the gateways that have got any."""
        lines = [line for account in self._accounts.values() for line in account.lines if line.tickets]
        by_age = [(line.tickets[0], index) for index, line in enumerate(lines)]
        heapify(by_age)
        receivers: dict[NodeId, None] = {}
        while by_age:
            _, index = by_age[0]
            line = lines[index]
            address = self._find_free(line.candidates)
            if address is None:
                heappop(by_age)
                continue
            _, ticket = line.tickets.popleft()
            self._accounts[line.gateway].grants[ticket] = address
            self._taken[address] += 1
            receivers[line.gateway] = None
            if line.tickets:
                heapreplace(by_age, (line.tickets[0], index))
            else:
                heappop(by_age)
        return list(receivers)

    def list_grantees(self) -> list[NodeId]:
        return [gateway for gateway, account in self._accounts.items() if account.grants]

    def list_grants(self, gateway: NodeId) -> tuple[tuple[int, str], ...]:
        account = self._accounts.get(gateway)
        return () if account is None else tuple(account.grants.items())

    def _find_free(self, candidates: tuple[SlotCandidate, ...]) -> str | None:
        """Return the first of the least loaded candidates that have a free slot."""
        chosen = None
        least_load = 0.0
        for candidate in candidates:
            taken = self._taken.get(candidate.address, 0)
            if candidate.slots and taken >= candidate.slots:
                continue
            load = (taken + candidate.errors) / candidate.weight
            if chosen is None or load < least_load:
                chosen = candidate.address
                least_load = load
        return chosen

    def _count(self, account: _GatewayAccount, sign: int) -> None:
        slots = [(use.address, use.requests) for use in account.uses]
        slots += [(address, 1) for address in account.grants.values()]
        for address, count in slots:
            self._taken[address] += sign * count
            if not self._taken[address]:
                del self._taken[address]
