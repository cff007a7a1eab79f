"""What a node knows of its own load and of those of others, among which its policy chooses."""

from bisect import bisect_left, insort
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import overload

from zlb.core.ids import NodeId
from zlb.core.limits import SECOND
from zlb.protocols.balancing.policy import TRUST_MIN, Candidate
from zlb.wire.messages import Hearsay

CLAIM_MAX = 2
"""An average of loads above this many medians says little but what a single peer claims. One that claims a year would
keep all others from giving tasks away."""
DISTRUST_NS = 600 * SECOND
"""How long one false result counts against a neighbour. It expires because a distrusted peer gets no tasks with which
to prove itself, and a faulty kernel makes honest peers fail too."""


@dataclass(slots=True)
class _Report:
    """The last load that a candidate reported, and the work that it got from us since. Times in ns."""

    load_ns: int = 0
    heard_at: int = 0
    sent_ns: int = 0
    """Cost of the work that we gave to it and that it has not confirmed."""
    chosen_at: int = 0
    trust: float = 1.0


@dataclass(slots=True)
class _Distant:
    """A peer that is no neighbour. `teller`, which is one, reports its load, and would pass tasks on to it."""

    node: NodeId
    teller: NodeId
    load_ns: int
    sent_ns: int = 0


class LoadView:
    """The latest report of each candidate. `me` is one of them, or None if this node takes no tasks.

    Distant peers are candidates for new tasks only, as long as their teller goes on telling.
    """

    def __init__(self, me: NodeId | None, estimate_wait_ns: Callable[[int], int]) -> None:
        self.names: list[NodeId] = []
        """All candidates, sorted."""
        self._me, self._estimate_wait_ns = me, estimate_wait_ns
        self.doubted: set[NodeId] = set()
        """Candidates that are not fully trusted."""
        self._caught_at: dict[NodeId, int] = {}
        """When each neighbour last returned a false result. It outlasts the report, so reconnecting does not help."""
        self._reports: dict[NodeId, _Report] = {}
        self._others_ns = 0
        """Sum of what others reported, and of what we sent them since. An old report does not make a peer idle."""
        self._turn = 0
        self._told: dict[NodeId, list[_Distant]] = {}
        """The last loads of others that each neighbour has reported."""
        self._distant: list[_Distant] = []
        """All of these."""
        if me is not None:
            self.add(me)

    def __contains__(self, node: NodeId) -> bool:
        return node in self._reports

    @property
    def my_index(self) -> int:
        """The index of `me` in `names`; -1 if this node takes no tasks."""
        return -1 if self._me is None else bisect_left(self.names, self._me)

    @property
    def others(self) -> list[NodeId]:
        """All candidates except `me`."""
        return [name for name in self.names if name != self._me]

    @property
    def has_busy_others(self) -> bool:
        """Return whether another candidate is known to have work."""
        return self._others_ns > 0

    def add(self, node: NodeId) -> None:
        """Add a candidate, unless it is known."""
        if node not in self._reports:
            self._reports[node] = _Report()
            insort(self.names, node)
            self.note_trust(node, 1.0)

    def forget(self, node: NodeId) -> None:
        """Remove a candidate."""
        report = self._reports.pop(node, None)
        if self._told.pop(node, None):
            self._gather()
        self.doubted.discard(node)
        if report is not None:
            self.names.remove(node)
            self._others_ns -= report.load_ns + report.sent_ns

    def note_load(self, now: int, node: NodeId, load_ns: int) -> None:
        """Note how long new work would wait at `node`, if that is a candidate."""
        report = self._reports.get(node)
        if report is not None:
            if load_ns != report.load_ns:
                self._others_ns += load_ns - report.load_ns
                report.load_ns = load_ns
            report.heard_at = now
            if node in self._caught_at and now - self._caught_at[node] >= DISTRUST_NS:
                del self._caught_at[node]
                self.note_trust(node, 1.0)

    def note_hearsay(self, teller: NodeId, hearsay: Sequence[Hearsay]) -> None:
        """Note the loads that `teller` reports of others. What candidates report themselves counts more."""
        if (hearsay or teller in self._told) and teller in self._reports:
            self._told[teller] = [
                _Distant(NodeId(one.node), teller, one.tasks_ns)
                for one in hearsay
                if one.node not in self._reports
            ]
            self._gather()

    def _gather(self) -> None:
        self._distant = [one for told in self._told.values() for one in told]

    def note_trust(self, node: NodeId, trust: float) -> None:
        """Note that at least this share of the results of `node` is correct, unless a recent one was false."""
        if node in self._reports:
            self._reports[node].trust = trust = 0.0 if node in self._caught_at else trust
            (self.doubted.add if trust < 1 else self.doubted.discard)(node)

    def note_false_result(self, now: int, node: NodeId) -> bool:
        """Distrust `node` for `DISTRUST_NS`. Return whether this is its first false result in that time."""
        is_first = node not in self._caught_at
        if is_first:  # prune those that have left; `note_load` pardons the others
            self._caught_at = {
                name: at for name, at in self._caught_at.items() if name in self or now - at < DISTRUST_NS
            }
        self._caught_at[node] = now
        self.note_trust(node, 0.0)
        return is_first

    def is_distrusted(self, node: NodeId) -> bool:
        """Return whether policies with `+trust` avoid this candidate."""
        return self._reports[node].trust < TRUST_MIN

    def count_sent(self, node: NodeId, cost_ns: int) -> None:
        """Add the cost of work sent to `node`; negative: it has arrived, or comes back."""
        if node in self._reports:
            self._reports[node].sent_ns += cost_ns
            self._others_ns += cost_ns

    def note_choice(self, index: int, cost_ns: int) -> tuple[NodeId, str]:
        """Add the cost of work for the candidate of that index. Return who gets it first, and who in the end.

        The latter is empty if it is the same.
        """
        if index >= len(self.names):
            distant = self._distant[index - len(self.names)]
            distant.sent_ns += cost_ns
            return distant.teller, distant.node
        node = self.names[index]
        self.note_turn(node)
        return node, ""

    def note_turn(self, node: NodeId) -> None:
        """Note that the policy has chosen this candidate."""
        self._turn += 1
        self._reports[node].chosen_at = self._turn

    def note_referral(self, now: int, node: NodeId, cost_ns: int) -> None:
        """Add the cost of a request to the load of `node` until its next report. It confirms nothing to us."""
        report = self._reports[node]
        left_ns = max(0, report.load_ns - (now - report.heard_at))
        self.note_load(now, node, left_ns + cost_ns)

    def reported_ns(self, node: NodeId) -> int:
        """Return the last load that `node` reported."""
        return self._reports[node].load_ns

    def average(self, own_ns: int) -> int:
        """Return the average wait, where `me` has `own_ns`."""
        return (self._others_ns + own_ns) // max(1, len(self.names))

    def bound_average(self, own_ns: int) -> int:
        """Return the average wait, but at most `CLAIM_MAX` times the median, as reports may be false."""
        waits = [
            report.load_ns + report.sent_ns for node, report in self._reports.items() if node != self._me
        ]
        waits = sorted([*waits, own_ns])
        return min(self.average(own_ns), CLAIM_MAX * waits[(len(waits) - 1) // 2])

    def see(self, now: int, node: NodeId) -> Candidate:
        """Return the present estimate for one candidate."""
        report = self._reports[node]
        if node == self._me:
            return Candidate(self._estimate_wait_ns(now), chosen_at=report.chosen_at)
        return Candidate(
            report.load_ns, now - report.heard_at, report.sent_ns, report.chosen_at, report.trust
        )

    def see_all(self, now: int, with_distant: bool = False) -> Sequence[Candidate]:
        """Return all candidates in the order of `names`, then distant ones. Each is computed when it is needed."""
        return _Candidates(self, now, self._distant if with_distant else ())

    def see_distant(self, distant: _Distant) -> Candidate:
        """Return the estimate for a distant peer, whose load is not reduced by the age of the report."""
        trust = self._reports[distant.teller].trust
        return Candidate(distant.load_ns, 0, distant.sent_ns, trust=trust)


class _Candidates(Sequence[Candidate]):
    def __init__(self, view: LoadView, now: int, distant: Sequence[_Distant]) -> None:
        self._view, self._now, self._distant = view, now, distant
        self._near = len(view.names)

    def __len__(self) -> int:
        return self._near + len(self._distant)

    @overload
    def __getitem__(self, index: int) -> Candidate: ...
    @overload
    def __getitem__(self, index: slice) -> Sequence[Candidate]: ...
    def __getitem__(self, index: int | slice) -> Candidate | Sequence[Candidate]:
        if isinstance(index, slice):
            return [self[one] for one in range(*index.indices(len(self)))]
        if index >= self._near:
            return self._view.see_distant(self._distant[index - self._near])
        return self._view.see(self._now, self._view.names[index])
