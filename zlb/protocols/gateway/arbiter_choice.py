"""Lets gateways agree on an arbiter without a vote, so that each side of a partition has one.

Each gateway follows the best-ranked of the arbiters that it hears, or becomes one if it ranks better itself. When an
arbiter dies, every survivor is therefore an arbiter for a moment, until it hears of a better one.

That is safe, because an arbiter grants nothing until every gateway that it hears has named its current term in a
report. By then those have voided their tickets with other arbiters, and their reports count all their requests.

A gateway that keeps following another arbiter must hear one that we do not. That is a partition: after `DISSENT_NS`
both arbiters grant, and the operator is warned.
"""

from zlb.core.ids import NodeId
from zlb.core.limits import MS, SECOND
from zlb.protocols.membership.failure_detector import FailureDetector
from zlb.wire.gateway_messages import ArbiterRank, ArbiterTerm, SlotReport

HEARTBEAT_NS = 250 * MS
SILENCE_NS = 2 * SECOND
"""A gateway that has not reported for this long loses its slots."""
JOIN_NS = 2_500 * MS
"""A new gateway does not become an arbiter for this long: running gateways take up to 2 s to dial it again."""
DISSENT_NS = SILENCE_NS + 2 * HEARTBEAT_NS
"""How long an arbiter waits for a gateway to follow it. That one may have yet to notice the last arbiter's death."""
CONFLICT_NS = 3 * SECOND
"""A disagreement is reported once it has lasted this long. Gateways do not reload a list at the same instant."""


class ArbiterChoice:
    """One gateway's view of which gateways are alive, and which of them is the arbiter."""

    def __init__(self, now: int, me: NodeId, rank: ArbiterRank) -> None:
        self._me = me
        self._rank = rank
        self._eligible_at = now + JOIN_NS
        self.reports: dict[NodeId, SlotReport] = {}
        """The latest report of each live gateway."""
        self._detector: FailureDetector[NodeId] = FailureDetector(SILENCE_NS)
        self.arbiter: ArbiterTerm | None = None
        """None while this gateway is new, and hears no arbiter."""
        self._claims: dict[NodeId, ArbiterRank] = {}
        """The live gateways that name themselves as the arbiter."""
        self._dissent_since: dict[NodeId, int] = {}
        """The live gateways that name another term than we do."""
        self._conflict_since: dict[str, int] = {}
        self._reported_conflicts: list[str] = []

    @property
    def is_arbiter(self) -> bool:
        return self.arbiter is not None and self.arbiter.gateway == self._me

    def is_eligible(self, now: int) -> bool:
        """Return whether the others have had the time to dial this gateway, so that it may become the arbiter."""
        return now >= self._eligible_at

    def may_grant(self, now: int) -> bool:
        return self.is_arbiter and all(now - since >= DISSENT_NS for since in self._dissent_since.values())

    def hear(self, now: int, gateway: NodeId, report: SlotReport) -> None:
        self.reports[gateway] = report
        self._detector.hear(now, gateway)
        if report.arbiter is not None and report.arbiter.gateway == gateway:
            self._claims[gateway] = report.rank
        else:
            self._claims.pop(gateway, None)
        if report.arbiter == self.arbiter:
            self._dissent_since.pop(gateway, None)
        else:
            self._dissent_since.setdefault(gateway, now)

    def forget(self, gateway: NodeId) -> None:
        self.reports.pop(gateway, None)
        self._detector.forget(gateway)
        self._claims.pop(gateway, None)
        self._dissent_since.pop(gateway, None)

    def drop_silent(self, now: int) -> list[NodeId]:
        """Forget the gateways that have stopped reporting, and return them."""
        silent = self._detector.find_silent(now)
        for gateway in silent:
            self.forget(gateway)
        return silent

    def on_pause(self, now: int) -> None:
        """Start over after this process was suspended: its view is stale, and the silence was its own."""
        self._detector.excuse(now)
        self.arbiter = None
        if self.reports:  # they may have hung up, and need as long to link again as with a new gateway
            self._eligible_at = now + JOIN_NS

    def update(self, now: int) -> bool:
        """Follow the best arbiter. Return whether it, or its term, has changed."""
        chosen = self._find_best(now)
        if chosen == self.arbiter:
            return False
        self.arbiter = chosen
        self._dissent_since = {
            gateway: now for gateway, report in self.reports.items() if report.arbiter != chosen
        }
        return True

    def _find_best(self, now: int) -> ArbiterTerm | None:
        candidates = [(rank, gateway) for gateway, rank in self._claims.items()]
        if self.is_eligible(now):
            candidates.append((self._rank, self._me))
        if not candidates:
            return None
        _, best = min(candidates)
        if best != self._me:
            return self.reports[best].arbiter
        if self.is_arbiter:
            return self.arbiter
        return ArbiterTerm(self._me, now)

    def find_new_conflicts(self, now: int, limits_digest: bytes) -> list[str]:
        """Return a warning for each lasting reason why the limit may not hold, once for as long as it lasts."""
        conflicts = []
        for gateway, report in self.reports.items():
            if report.limits_digest != limits_digest:
                conflicts.append(
                    f"{gateway} does not keep the same limits: give all gateways the same backends and --slots"
                )
            elif limits_digest and gateway in self._dissent_since:
                conflicts.append(
                    f"{gateway} gets its slots from another arbiter, so backends may exceed their limit: "
                    "let all gateways reach each other's --gossip endpoint"
                )
        self._conflict_since = {text: self._conflict_since.get(text, now) for text in conflicts}
        lasting = [text for text, since in self._conflict_since.items() if now - since >= CONFLICT_NS]
        new = [text for text in lasting if text not in self._reported_conflicts]
        self._reported_conflicts = lasting
        return new
