"""What a gateway knows of one server: its work, its speed, and whether it fails."""

from dataclasses import dataclass, field
from enum import Enum, auto
from heapq import heappop, heappush
from math import exp

from msgspec import Struct

from zlb.core.limits import GATEWAY_SILENCES_MAX, MS, SECOND
from zlb.core.timers import NEVER
from zlb.protocols.gateway.settings import ANY_REQUEST, RequestMatch
from zlb.protocols.gateway.silence import BackendSilence
from zlb.protocols.gateway.verdicts import Verdict

FAILURES_MAX = 5
"""Failures in a row after which a server gets no requests for a while."""
EJECTED_NS, EJECTED_NS_MAX = 2 * SECOND, 60 * SECOND
"""The first time; it doubles each time that the server fails again at once."""
SLOW_START_NS = 5 * SECOND
"""A server that is new, or returns, gets its full share after this time only: its caches are cold."""
FORGET_NS = 3 * SECOND
"""How long a slow server is avoided after it was last slow."""
ALL_ROUTES = ""
"""In place of a request class, the server as a whole."""
FAILED_SLOWNESS = 10.0
"""The greatest slowness. Also that of a failure, or a server that fails at once would look fast."""
ERROR_HOLD = 10
"""An error counts as a request in flight for this many average durations; else a server that fails at once would always
look idle. The time doubles with each further error in a row, up to `FORGET_NS`."""
WORSE, BETTER = 0.5, 0.1
"""Weight of a request that took longer, or shorter, than expected: trouble is believed sooner."""
MEMORY, WEIGHT_MEMORY = 0.5, 2.0
"""Lasting requests that a server does until another gateway's report counts for a third only. A balancer's weights can
use older reports, as they are averaged over seconds."""
SHARE_MEMORY_NS = 2 * SECOND
"""The time over which a balancer's weights are averaged. If they followed each long request, they would misdirect the
next ones."""
PEAK_MEMORY_NS = 10 * SECOND
"""The time after which a slow answer counts for a third."""
REPORT_NS = 2 * SECOND
"""How long an agent's measurements of CPU and memory are valid: twenty messages."""
CHECKS_FAILED_MAX, CHECKS_PASSED = 3, 2
"""Health checks in a row that fail until a server gets no requests, and that succeed until it gets some again."""
CPU_MAX = 0.9
"""A machine that is busier counts as one that leaves a request a tenth of its time."""
OUTLOOK_NS = 5 * MS
"""How long the slowly changing terms of a server's expected wait are reused, unless a report or an error arrives."""
NORMAL_MIN, NORMAL_MAX = 0.7, 1.3
"""Servers with a slowness in this range are equal, so that light traffic is spread over all of them."""
MEMORY_MAX = 0.95
"""A machine that uses more memory gets no requests: it may soon swap, or kill the server."""
REDIAL_NS = 500 * MS
"""Without health checks, how long queued requests leave a server alone that has taken no connection."""


class Readiness(Enum):
    """Why queued requests do not go to a server until its `unready_until`."""

    READY = auto()
    UNCHECKED = auto()
    """It is new or was draining, and awaits a health check."""
    UNREACHABLE = auto()
    """The last connection has failed. With health checks, only those try again: it may have to load first."""
    LOADING = auto()
    """Its health check answers 503."""


@dataclass(slots=True)
class PeakLatency:
    """The latency in ns. It rises at once with a slow answer, and falls slowly (Finagle's `PeakEwma`)."""

    _peak_ns: float = 0.0
    _at: int = 0

    def add(self, now: int, took_ns: int) -> None:
        """Add the latency of an answer."""
        if took_ns >= self._peak_ns:
            self._peak_ns = took_ns
        else:
            kept = exp((self._at - now) / PEAK_MEMORY_NS)
            self._peak_ns = took_ns + kept * (self._peak_ns - took_ns)
        self._at = now

    def find(self, now: int) -> float:
        """Return the present latency; 0 without answers. It falls with time, so that a slow server gets another try."""
        return self._peak_ns * exp((self._at - now) / PEAK_MEMORY_NS)


class Pending(Struct, gc=False):
    """A request in flight. Times in ns."""

    began: int
    cost_ns: int
    expected_ns: int
    """The expected duration, including all earlier requests of the server."""
    lasting_ns: int
    """See `RequestClasses`. What is late by less may have met a request that we did not know of."""
    head_at: int | None = None
    """When the response head arrived, if its body is still being sent."""

    def find_slowness(self, now: int) -> float:
        """Return the time it has taken by now, as a multiple of the expected time."""
        slowness = (now - self.began + self.lasting_ns) / (self.expected_ns + self.lasting_ns)
        return min(FAILED_SLOWNESS, slowness)


def _find_penalty(slowness: float) -> float:
    """Return the factor for a server's wait: 1.1 at slowness 2, 2 at 4, and 10 at 10.

    A slowness of 2 or 3 is often chance. Taken at face value, it would send requests past idle servers into queues.
    Values far below 1 are no chance: they belong to servers that work on many requests at once.
    """
    if slowness <= NORMAL_MAX:
        return min(1.0, slowness / NORMAL_MIN)
    return 1 + (slowness - 1) ** 2 / (FAILED_SLOWNESS - 1)


@dataclass(slots=True)
class CpuLook:
    """The CPU time of a machine at `at`, and what its server has done for us since. Times in ns."""

    at: int
    total_ns: int
    """The CPU time of all programs until then."""
    answered: dict[str, int] = field(default_factory=dict)
    """Requests of each class."""
    own_ns: int = 0
    all_ns: int = 0
    """Sums of the work that the server had from us and from all, each time that its agent reported."""


@dataclass(slots=True, weakref_slot=True, eq=False)
class Backend:
    """A server at `address` (HOST:PORT). Times in ns."""

    address: str
    since: int
    """When it came, or returned."""
    slots: int = 0
    """The limit on its requests from all gateways together; 0 for none."""
    weight: int = 1
    is_tls: bool = False
    matches: tuple[RequestMatch, ...] = (ANY_REQUEST,)
    host_headers: dict[RequestMatch, str] = field(default_factory=dict)
    """Of the lines that state one, in their order."""
    loading_ns: int = 0
    """How long a health check's 503 is believed to mean that it loads, as the check may be wrong; 0 without checks."""
    readiness: Readiness = Readiness.READY
    unready_until: int = 0
    in_flight: int = 0
    """The number of our requests whose response has not ended."""
    limits_streams: bool = True
    """Whether a request still counts against the gateway's limit once its response head has arrived."""
    websockets: int = 0
    """Our open WebSockets. They are no work that ends, so they count neither as load nor against a limit."""
    work_ns: int = 0
    """The cost of all its requests from us."""
    requests: dict[int, Pending] = field(default_factory=dict)
    """Requests that await their response head, oldest first."""
    streams: dict[int, Pending] = field(default_factory=dict)
    """Requests whose response body is being sent."""
    held_until: list[int] = field(default_factory=list)
    """A heap of the times until which recent errors count as requests."""
    errors: int = 0
    """The number of errors and failures since the last good answer."""
    slowness: float = 1.0
    """The duration of requests here as a multiple of the expected one."""
    slowness_at: int = 0
    silences: dict[str, BackendSilence] = field(default_factory=dict)
    """By request class, and for `ALL_ROUTES`. The one that grew last comes last."""
    latency: PeakLatency = field(default_factory=PeakLatency)
    last: int = 0
    """Number of the last request that it got."""
    streak: int = 0
    """The requests that it has got in its current turn of `round-robin`, which has `weight` requests."""
    failures: int = 0
    """The number of successive failures."""
    ejections: int = 0
    """The number of successive ejections."""
    ejected_until: int = 0
    is_draining: bool = False
    """Whether it gets no new clients, only those of its sessions."""
    is_down: bool = False
    """Whether it fails its health checks."""
    checks: int = 0
    """Checks in a row that said otherwise than `is_down`."""
    served: int = 0
    share: float = 1.0
    share_at: int = 0
    """See `average_share`."""
    answered_at: int = 0
    """When it last answered a request of ours, or of the proxy that we observe."""
    failed: int = 0
    heard: dict[str, tuple[int, int]] = field(default_factory=dict)
    """By gateway: when it reported, and its work for the server. Under an agent's name: work from elsewhere."""
    cpu: float = 0.0
    memory: float = 0.0
    """Shares that are in use on its machine, as its agent told at `reported_at`."""
    reported_at: int = -REPORT_NS
    cpu_look: CpuLook | None = None
    """The last one, if its agent tells CPU time."""
    extra_work_ns: int = 0
    penalty: float = 1.0
    outlook_until: int = 0
    """See `update_outlook`. Set it to 0 if they have changed much."""

    def update_outlook(self, now: int, average_ns: int, turnover_ns: int) -> None:
        """Compute the work from other sources and recent errors, and the factor by which its waits are longer.

        A choice compares many servers, and computing these for each would take longer than forwarding the request.
        """
        self.extra_work_ns = self.estimate_others(now, turnover_ns) + self.count_held(now) * average_ns
        self.penalty = _find_penalty(self.find_slowness(now) / self.find_strength(now))
        self.outlook_until = now + OUTLOOK_NS

    def begin(self, now: int, number: int, cost_ns: int, lasting_ns: int) -> None:
        """Note that it gets a request."""
        self.in_flight += 1
        self.work_ns += cost_ns
        expected_ns = self.work_ns
        if self.heard:
            expected_ns += self.estimate_others(now, lasting_ns)
        self.requests[number] = Pending(now, cost_ns, expected_ns, lasting_ns)
        self.last = number
        self.streak = (self.streak + 1) % self.weight

    def begin_body(self, now: int, number: int, average_ns: int) -> None:
        """Note that a response head has arrived. Until its body ends, the request weighs as much as an average one.

        The body's duration depends on the client and can be hours, so it affects neither costs nor slowness.
        """
        request = self.streams[number] = self.requests.pop(number)
        self.work_ns += average_ns - request.cost_ns
        request.cost_ns = average_ns
        request.head_at = now

    @property
    def limited(self) -> int:
        """How many of our requests count against the gateway's limit."""
        return self.in_flight if self.limits_streams else len(self.requests)

    def release(self, number: int) -> Pending:
        """Stop counting a request, and return it."""
        request = self.requests.pop(number, None) or self.streams.pop(number)
        self.in_flight -= 1
        self.work_ns -= request.cost_ns
        return request

    def judge(self, now: int, request: Pending, verdict: Verdict) -> int:
        """Learn from a request that has ended. Return its time to the response head."""
        head_at = now if request.head_at is None else request.head_at
        took_ns = head_at - request.began
        if verdict is Verdict.OK:
            self.served = self.served + 1
            self.errors = 0
            self.answered_at = now
            self._add_slowness(now, request.find_slowness(head_at))
            self.latency.add(now, took_ns)
        elif verdict is Verdict.REFUSED:
            self.served += 1
        else:
            self.failed = self.failed + 1
            self.errors = self.errors + 1
            self.latency.add(now, max(took_ns, round(FAILED_SLOWNESS * request.cost_ns)))
        if verdict is Verdict.FAILED:
            self._add_slowness(now, FAILED_SLOWNESS)
            self._on_failure(now)
        else:
            self.failures = self.ejections = 0
        return took_ns

    def count_unanswered(self, now: int, name: str, request: Pending, others_answered_at: int) -> None:
        """Add a request to the silence of the class `name`, or of `ALL_ROUTES`."""
        silence = self.silences.pop(name, None) or BackendSilence(request.began)
        silence.add(now, request.began, request.head_at is not None, others_answered_at)
        self.silences[name] = silence
        if len(self.silences) > GATEWAY_SILENCES_MAX:
            del self.silences[next(iter(self.silences))]

    def end_silences(self, name: str, is_whole: bool) -> None:
        """Note a response to a request of that class, or only its head."""
        for scope in (name, ALL_ROUTES):
            silence = self.silences.get(scope)
            if silence is not None and (is_whole or not silence.is_in_body):
                del self.silences[scope]

    def _is_silent(self, now: int, name: str) -> bool:
        return name in self.silences and now < self.silences[name].avoided_until

    def hold(self, now: int, verdict: Verdict, average_ns: int) -> None:
        """Go on counting a request that ended without a good answer: a refusal for as long as an average one takes."""
        hold_ns = average_ns
        if verdict is not Verdict.REFUSED:
            hold_ns *= ERROR_HOLD
            hold_ns = max(hold_ns, min(hold_ns << min(self.errors - 1, 20), FORGET_NS))
        self.outlook_until = 0
        self.count_held(now)  # drops expired ones, also under policies that never ask
        heappush(self.held_until, now + min(hold_ns, EJECTED_NS_MAX))

    def count_held(self, now: int) -> int:
        """Return how many recent errors still count as requests."""
        while self.held_until and self.held_until[0] <= now:
            heappop(self.held_until)
        return len(self.held_until)

    def keeps_failing(self, now: int) -> bool:
        """Return whether its last answers were all errors, and recent."""
        return self.errors >= FAILURES_MAX and self.count_held(now) > 0

    def _add_slowness(self, now: int, slowness: float) -> None:
        former = self.find_slowness(now)
        self.slowness = former + (WORSE if slowness > former else BETTER) * (slowness - former)
        self.slowness_at = now

    def observe(self, now: int, requests: int, served: int, cost_ns: int, slowness: float) -> None:
        """Take over the measurements of another proxy: how many requests the server has from it, and how slow it is.

        A server that has ended none for a while is at a long one, which likely takes as long again.
        """
        if served != self.served or not requests or not self.answered_at:
            self.served = served
            self.answered_at = now
        self.requests = dict.fromkeys(range(requests), Pending(now, cost_ns, cost_ns, cost_ns))
        self.in_flight = requests
        self.work_ns = requests * cost_ns + now - self.answered_at
        self.slowness = min(slowness, FAILED_SLOWNESS)
        self.slowness_at = now

    def find_slowness(self, now: int) -> float:
        """Return the present slowness: the last one, which fades with time, or that of the oldest pending request."""
        slowness = 1.0
        age_ns = now - self.slowness_at
        if age_ns < FORGET_NS:
            slowness += (self.slowness - 1.0) * (1.0 - age_ns / FORGET_NS)
        for oldest in self.requests.values():
            pending = oldest.find_slowness(now)
            return max(slowness, pending)
        return slowness

    def find_strength(self, now: int) -> float:
        """Return the share of its machine that requests can use: less while it starts, or while others use the CPU."""
        start = min(1.0, max(0.1, (now - self.since) / SLOW_START_NS))
        idle = 1 - min(self.cpu, CPU_MAX) if self.is_reported(now) else 1.0
        return start * idle

    def average_share(self, now: int, cost_ns: int, lasting_ns: int) -> float:
        """Return the part of a wait that is due to the requests of `observe`, averaged over the last seconds."""
        wait_ns = (
            self.work_ns + self.estimate_others(now, lasting_ns, WEIGHT_MEMORY) + cost_ns
        ) * self.find_slowness(now)
        kept = exp((self.share_at - now) / SHARE_MEMORY_NS)
        self.share = kept * self.share + (1 - kept) * (self.in_flight + 1) * cost_ns / wait_ns
        self.share_at = now
        return self.share

    def estimate_others(self, now: int, lasting_ns: int, memory: float = MEMORY) -> int:
        """Return how long it needs for its work from others.

        What they have told counts less with its age: most of that work is done by then, and if all believed old news,
        all would run after the same server. The weight is a bell curve: fresh reports keep it, and it has no tail.
        """
        if not self.heard:
            return 0
        memory_ns = memory * lasting_ns
        return round(
            sum(work_ns * exp(-(((now - at) / memory_ns) ** 2)) for at, work_ns in self.heard.values())
        )

    def count_requests(self, average_ns: int) -> float:
        """Return how many requests it has. Those of others are estimated from their work, at `average_ns` each."""
        return self.in_flight + sum(work_ns for _, work_ns in self.heard.values()) / average_ns

    def is_reported(self, now: int) -> bool:
        """Return whether `cpu` and `memory` are recent enough to count."""
        return now - self.reported_at < REPORT_NS

    def is_healthy(self, now: int, name: str = ALL_ROUTES) -> bool:
        """Return whether it works, also for requests of the class `name`, and has enough memory left."""
        return not self.find_fault(now, name)

    def find_fault(self, now: int, name: str = ALL_ROUTES, trusts_check: bool = True) -> str:
        """Return in one word why it gets no requests of the class `name`; empty if it works."""
        if self.is_down and trusts_check:
            return "down"
        if now < self.ejected_until:
            return "ejected"
        if self.silences and (self._is_silent(now, ALL_ROUTES) or self._is_silent(now, name)):
            return "silent"
        if self.memory > MEMORY_MAX and self.is_reported(now):
            return "full"
        return ""

    def describe_state(self, now: int) -> str:
        """Return `up`, or in one word why it gets fewer requests or none."""
        return self.find_fault(now) or ("draining" if self.is_draining else "up")

    @property
    def is_in_use(self) -> bool:
        """Whether we have requests or WebSockets open there."""
        return bool(self.in_flight or self.websockets)

    @property
    def first_host_header(self) -> str:
        """The `Host` for health checks, and for the lines that state none. Empty if no line does."""
        return next(iter(self.host_headers.values()), "")

    def await_check(self) -> None:
        if self.loading_ns:
            self.readiness = Readiness.UNCHECKED
            self.unready_until = NEVER

    def on_unreachable(self, now: int) -> None:
        self.readiness = Readiness.UNREACHABLE
        self.unready_until = NEVER if self.loading_ns else now + REDIAL_NS

    def on_connected(self) -> None:
        """Forgive a server that is back, or its slots would stay idle for as long again as it was away."""
        if self.readiness is Readiness.UNREACHABLE and self.slots:
            self.readiness = Readiness.READY
            self.unready_until = self.ejected_until = self.ejections = self.failures = self.errors = 0
            self.await_check()

    def on_check_status(self, now: int, status: int | None) -> None:
        """Note how a health check that has got a connection was answered, if at all."""
        is_still_loading = status is None and self.readiness is Readiness.LOADING
        if status != 503 and not is_still_loading:
            self.readiness = Readiness.READY
            self.unready_until = 0
        elif self.readiness is not Readiness.LOADING:
            self.readiness = Readiness.LOADING
            self.unready_until = now + self.loading_ns
        if self.count_requests(SECOND):  # a 503 then means that it is busy
            self.unready_until = min(self.unready_until, now)

    def on_check(self, now: int, is_ok: bool) -> None:
        """Note the result of a health check."""
        self.checks = self.checks + 1 if is_ok == self.is_down else 0
        if self.checks >= (CHECKS_PASSED if self.is_down else CHECKS_FAILED_MAX):
            self.is_down = not self.is_down
            self.checks = 0
            self.since = now

    def _on_failure(self, now: int) -> None:
        was_check_right = self.readiness is Readiness.LOADING and self.answered_at < self.unready_until
        if was_check_right:
            self.unready_until = now + self.loading_ns
        self.failures += 1
        if self.failures >= FAILURES_MAX:
            self.ejected_until = now + min(EJECTED_NS << min(self.ejections, 8), EJECTED_NS_MAX)
            self.since = self.ejected_until
            self.failures = 0
            self.ejections = self.ejections + 1
