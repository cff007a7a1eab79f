"""What a client knows of the peers that may serve its requests, and why none does."""

from collections import deque
from collections.abc import Mapping
from typing import NamedTuple

from zlb.core.ids import NodeId
from zlb.core.labels import match_label
from zlb.core.limits import COUNT_MAX, MS
from zlb.core.task_origins import find_namesakes, is_same_origin
from zlb.protocols.balancing.policy import Candidate
from zlb.protocols.balancing.requests.unconfirmed import Unconfirmed
from zlb.protocols.membership.links import Links
from zlb.protocols.membership.permissions import Operation
from zlb.wire.request_messages import RequestsOffer, SentRequest, ServiceState

SUSPECT_NS = 1_500 * MS
"""A replica that has missed three polls gets no new request while another one answers."""
NAMES_SHOWN_MAX = 12
CLOCK_SAMPLES = 4
"""The latest offers by which a peer's clock is estimated. One of them will have come quickly."""


def takes_requests(links: Links, node: NodeId) -> bool:
    """Return whether a neighbour may see requests: it is no volunteer."""
    return links.is_linked(node) and links.permits(node, Operation.SUBMIT_TASKS)


class Wanted(NamedTuple):
    """What a request needs of a replica."""

    task: str
    labels: tuple[str, ...] = ()
    origin: str = ""
    """The task's module and name. Empty if the program has given only the name."""

    def suits(self, offer: RequestsOffer) -> bool:
        if self.task not in offer.tasks or not self.has_labels(offer):
            return False
        return is_same_origin(self.origin, self.find_origin(offer))

    def find_origin(self, offer: RequestsOffer) -> str:
        """Return which function a peer serves under this name; empty if it does not say."""
        return dict(zip(offer.tasks, offer.origins, strict=False)).get(self.task, "")

    def has_labels(self, offer: RequestsOffer) -> bool:
        return all(match_label(label, offer.labels) for label in self.labels)

    def __str__(self) -> str:
        if self.labels:
            return f"{self.task} with the labels {', '.join(self.labels)}"
        return self.task


class Replica:
    """A client's end of one session with a peer."""

    def __init__(self, now: int, offer: RequestsOffer) -> None:
        self.offer = offer
        self.began_at = now
        self.unconfirmed: Unconfirmed[SentRequest] = Unconfirmed()
        self.attempts: dict[int, int] = {}
        """The id of the request of each attempt that has no reply, oldest first."""
        self.load_ns = offer.load_ns
        self.is_doubted = False
        """Whether the session may be over, since another peer has dropped this client. Its next offer settles that."""
        self._heard_at = now
        self._clock_leads: deque[int] = deque(maxlen=CLOCK_SAMPLES)
        """How far its clock is ahead of ours at least, by each offer. The offer's time in transit is missing."""

    def translate_time(self, at: int) -> int:
        """Return a time on the peer's clock that is no later than `at` on ours."""
        return min(max(1, at + max(self._clock_leads)), COUNT_MAX)

    def on_offer(self, now: int, offer: RequestsOffer) -> None:
        self.offer = offer
        self._clock_leads.append(offer.clock_ns - now)
        self.is_doubted = False
        self.note_load(now, offer.load_ns)

    def doubt(self) -> None:
        """Count as silent until the next offer."""
        self.is_doubted = True

    def begin_attempt(self, now: int, sent: SentRequest, request: int) -> None:
        self.unconfirmed.add(now, sent)
        self.attempts[sent.number] = request

    def end_attempt(self, number: int) -> int:
        """Return the id of the request that a reply answers."""
        self.unconfirmed.confirm(str(number))
        return self.attempts.pop(number)

    def note_load(self, now: int, load_ns: int) -> None:
        self.load_ns = load_ns
        self._heard_at = now

    def is_silent(self, now: int) -> bool:
        return self.is_doubted or now - self._heard_at > SUSPECT_NS

    def see(self, now: int, cost_ns: int) -> Candidate:
        """Estimate its load from its last report and our own requests there."""
        sent_ns = len(self.attempts) * cost_ns // max(1, self.offer.workers)
        return Candidate(self.load_ns, now - self._heard_at, sent_ns)


class Absence(NamedTuple):
    """Why no replica takes a request now."""

    why: str
    may_end: bool
    """Whether a replica is likely to come, so that the request should wait."""


def explain_absence(
    wanted: Wanted, linked: Mapping[NodeId, Replica], former: Mapping[NodeId, RequestsOffer]
) -> Absence:
    """`former` has the last offer with tasks of each peer, including those that have left."""
    offers = {node: replica.offer for node, replica in linked.items() if wanted.has_labels(replica.offer)}
    possible = {node: offer for node, offer in offers.items() if wanted.suits(offer) or not offer.tasks}
    if namesakes := find_namesakes(map(wanted.find_origin, possible.values())):
        advice = "submit the function instead of its name, or rename one"
        return Absence(f"peers offer both {' and '.join(namesakes)}: {advice}", False)
    for node, offer in possible.items():
        if offer.state is ServiceState.IMPORTING:
            return Absence(f"{node} is still importing its tasks", True)
        if offer.state is ServiceState.RESTING:
            return Absence(f"{node} is resting or stopping", True)
    failures = [
        f"{node} cannot import its tasks: {offer.failure}"
        for node, offer in possible.items()
        if offer.state is ServiceState.FAILED
    ]
    for node, offer in former.items():
        if node not in linked and wanted.suits(offer):
            return Absence("; ".join([f"its replica {node} has left", *failures[:1]]), True)
    if failures:
        return Absence(failures[0], False)
    if others := sorted(set(filter(None, map(wanted.find_origin, offers.values())))):
        advice = "if that is the same task, submit its name"
        return Absence(f"the peers offer {others[0]}, and not {wanted.origin}: {advice}", False)
    tasks = sorted({task for replica in linked.values() for task in replica.offer.tasks})
    if wanted.task in tasks:
        return Absence("the peers that offer the task lack these labels", False)
    if tasks:
        more = ", ..." * (len(tasks) > NAMES_SHOWN_MAX)
        return Absence(f"the peers offer only {', '.join(tasks[:NAMES_SHOWN_MAX])}{more}", False)
    advice = "start one with zlb peer --tasks MODULE. It must not be a volunteer"
    return Absence(f"no peer offers any task: {advice}", False)
