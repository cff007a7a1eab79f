"""Chooses the server of each request: the one with the least work, counting the work from all gateways.

Work is counted in time, not in requests: a report that takes a second weighs as much as a hundred small pages.
"""

import random
import sys
from collections.abc import Collection, Iterable, Mapping
from hashlib import blake2b
from itertools import chain, islice
from statistics import median

from msgspec import Struct

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.limits import GATEWAY_BACKENDS_MAX, MS, SECOND
from zlb.protocols.gateway.backend import ALL_ROUTES, SLOW_START_NS, Backend, CpuLook, Pending, Readiness
from zlb.protocols.gateway.policies import COOPERATIVE, GatewayPolicy, Request
from zlb.protocols.gateway.pools import BackendPool, PoolTable
from zlb.protocols.gateway.request_classes import RequestClasses, find_class
from zlb.protocols.gateway.settings import ANY_REQUEST, BackendSettings
from zlb.protocols.gateway.verdicts import Verdict
from zlb.wire.gateway_messages import BackendUse, BackendWork, GatewayLoad, ServerLoad

PERIOD_NS = 20 * MS
"""The shortest time between two reports to other gateways. They help if it is at most about two service times."""
REPEAT_NS_MAX = 200 * MS
"""An unchanged report is repeated after this time at the latest, for gateways that are new or have missed it."""
CPU_LOOK_NS = SECOND
"""The time between two readings of a machine's CPU time: most requests begin and end within it."""
RETRIES = 0.2
"""Retries for each request: when all servers fail, more would only add to their load."""
RETRIES_SAVED_MAX = 10.0
CHANCE = 3.0
"""How much equal servers differ for seconds by chance, as some get the long requests."""
CONTESTED = 0.25
"""Gateways compete for idle servers once the others keep more than this share of all servers busy."""


class Route(Struct, gc=False):
    """A request on its way: its number, its class and its server."""

    number: int
    request_class: str
    backend: Backend

    @property
    def address(self) -> str:
        return self.backend.address


class Router:
    """A load balancer that chooses servers by `policy`. Each gets at most `requests_max` requests at a time from us.

    `slots` is the shared limit of servers that have none of their own. `SlotQueue` enforces those limits.
    `loading_ns` is given if servers have health checks: see `Backend`, also for `limits_streams`.
    """

    def __init__(
        self,
        addresses: Iterable[str],
        requests_max: int,
        rng: random.Random,
        policy: GatewayPolicy = COOPERATIVE,
        slots: int = 0,
        loading_ns: int = 0,
        limits_streams: bool = True,
    ) -> None:
        self.backends: dict[str, Backend] = {}
        self._removed: dict[str, Backend] = {}
        """Servers that had open requests when they left the list. Those still take slots, also if a server returns."""
        self._slots = slots
        self._loading_ns = loading_ns
        self._limits_streams = limits_streams
        self.classes = RequestClasses()
        self.requests_max = requests_max
        self._rng = rng
        self._policy = policy
        self._count = 0
        self._last_answer_at = -1
        """When a response head last came from any server."""
        self._reports = 0
        self._reported: tuple[BackendWork, ...] = ()
        self._repeat_at = 0
        self._heard: dict[str, int] = {}
        """The number of the last message of each gateway."""
        self._busy: dict[str, tuple[str, ...]] = {}
        """Servers that had work from a gateway when it sent that. Of 10,000 servers few change with each message."""
        self._retries = RETRIES_SAVED_MAX
        self._named: tuple[str, ...] = ()
        self._draining: frozenset[str] = frozenset()
        self._settings: Mapping[str, BackendSettings] = {}
        self._announced: dict[str, str] = {}
        """Servers that came with their agents, by agent."""
        self.set_backends(-SLOW_START_NS, addresses)  # all are new: none needs a slow start

    def set_backends(
        self,
        now: int,
        addresses: Iterable[str],
        draining: Iterable[str] = (),
        settings: Mapping[str, BackendSettings] | None = None,
    ) -> None:
        """Use these servers from now on, and those of `announce`. Others finish their requests.

        Those `draining` get only requests of their sessions. Raise `ZlbError` (USAGE) if there are too many.
        """
        named = tuple(dict.fromkeys(addresses))
        if len(named) > GATEWAY_BACKENDS_MAX:
            text = (
                f"{len(named):,} servers are listed, but a gateway supports at most {GATEWAY_BACKENDS_MAX:,}"
            )
            raise ZlbError(text, ExitCode.USAGE)
        self._named = named
        self._draining = frozenset(draining)
        self._settings = settings or {}
        self._update_backends(now)

    def announce(self, now: int, agent: str, address: str) -> None:
        """Use the server at `address` until its agent is forgotten."""
        if self._announced.get(agent) != address:
            self._announced[agent] = address
            self._update_backends(now)

    def list_known(self) -> list[Backend]:
        """Return the listed servers, and the removed ones that are still in use. Any other would be new."""
        return [*self.backends.values(), *(one for one in self._removed.values() if one.is_in_use)]

    def _update_backends(self, now: int) -> None:
        wanted = list(dict.fromkeys((*self._named, *self._announced.values())))[:GATEWAY_BACKENDS_MAX]
        known = {backend.address: backend for backend in self.list_known()}
        self.backends = {address: known.get(address) or Backend(address, now) for address in wanted}
        removed = [backend for address, backend in known.items() if address not in self.backends]
        self._removed = {backend.address: backend for backend in removed if backend.is_in_use}
        for backend in self._removed.values():
            backend.heard.clear()
        self._all = list(self.backends.values())
        for backend in self._all:
            settings = self._settings.get(backend.address, BackendSettings())
            backend.slots = settings.slots or self._slots
            backend.weight = settings.weight or 1
            backend.is_tls = settings.is_tls
            backend.matches = settings.matches
            backend.host_headers = dict(settings.host_headers)
            backend.loading_ns = self._loading_ns
            backend.limits_streams = self._limits_streams
            has_returned = backend.is_draining and backend.address not in self._draining
            if backend.address not in known or has_returned:
                backend.await_check()
            backend.is_draining = backend.address in self._draining
        self.pools = PoolTable(self._all, self.requests_max, self._rng)
        limits = sorted(f"{backend.address} {backend.slots}\n" for backend in self._all if backend.slots)
        self.limits_digest = blake2b("".join(limits).encode(), digest_size=8).digest() if limits else b""
        """Equal at gateways that have the same slots for the same servers, and empty without any."""
        self._update_contest()

    def _update_contest(self) -> None:
        self._is_contested = sum(map(len, self._busy.values())) > CONTESTED * len(self._all)

    def begin(
        self,
        now: int,
        method: str,
        path: str,
        avoided: Collection[str] = (),
        preferred: str | None = None,
        pool: BackendPool | None = None,
    ) -> Route | None:
        """Choose a server for a request: `preferred`, if given, else none of `avoided`. None if all are full."""
        if self._retries < RETRIES_SAVED_MAX:
            self._retries += RETRIES
        if pool is None:
            pool = self.pools.default
        classes = self.classes
        name = find_class(method, path, pool.match.host)
        cost_ns = classes.estimate(name)
        if preferred is not None and preferred not in avoided:
            chosen = self.backends[preferred]
        else:
            drawn = pool.draw(now, name, avoided, self._policy.draws)
            first = next(drawn, None)
            if first is None:
                return None
            request = Request(now, cost_ns, classes.average_ns, classes.turnover_ns, self._is_contested)
            chosen = self._policy.choose(chain((first,), drawn), request)
        self._count += 1
        chosen.begin(now, self._count, cost_ns, classes.lasting_ns)
        return Route(self._count, name, chosen)

    def list_suitable(
        self, now: int, pool: BackendPool, name: str, avoided: Collection[str], preferred: str | None
    ) -> list[Backend]:
        """Return the servers whose slots a waiting request of the class `name` may take, in random order."""
        if preferred is not None and preferred not in avoided:
            backend = self.backends[preferred]
            if pool.has_room(now, backend):
                if now >= backend.unready_until:
                    return [backend]
                if backend.readiness is not Readiness.UNREACHABLE:
                    return []
        avoided = {*avoided, *pool.list_unready(now)}
        available = list(pool.draw(now, name, avoided, len(pool.backends)))
        # A server that fails at once always has a free slot, and would empty the queue.
        return [backend for backend in available if not backend.keeps_failing(now)] or available

    def find_favourite(self, now: int, backends: list[Backend]) -> Backend:
        """Return the server that the policy would choose for an average request."""
        average_ns = self.classes.average_ns
        request = Request(now, average_ns, average_ns, self.classes.turnover_ns)
        return self._policy.choose(backends[: self._policy.draws], request)

    def list_uses(self) -> tuple[BackendUse, ...]:
        """Return what this gateway has open, for each server that has anything."""
        uses = (
            BackendUse(backend.address, backend.in_flight, backend.websockets)
            for backend in self.list_known()
            if backend.is_in_use
        )
        return tuple(islice(uses, GATEWAY_BACKENDS_MAX))

    def begin_body(self, now: int, route: Route) -> None:
        """Note that the response head has arrived, and its body is still to come."""
        self._last_answer_at = now
        route.backend.end_silences(route.request_class, is_whole=False)
        route.backend.begin_body(now, route.number, self.classes.average_ns)

    def end(self, now: int, route: Route, verdict: Verdict | None, stalled_ns: int = 0) -> None:
        """Note that a request is over. `verdict` is None if the client did not wait for the whole answer.

        If it timed out, or ended while we awaited more of the body, `stalled_ns` is how long that wait had lasted.
        """
        backend = route.backend
        request = backend.release(route.number)
        if verdict is Verdict.INCOMPLETE:
            return
        if verdict is None:
            self._on_abandoned(now, backend, route.request_class, request, stalled_ns)
            return
        if verdict is not Verdict.FAILED:
            if backend.silences:
                backend.end_silences(route.request_class, is_whole=True)
            if request.head_at is None:
                self._last_answer_at = now
        elif stalled_ns:  # answers on other routes may keep it from being ejected
            self._count_against_route(now, backend, route.request_class, request)
        took_ns = backend.judge(now, request, verdict)
        if verdict is Verdict.OK:
            self.classes.learn(route.request_class, took_ns, now - request.began - took_ns)
            self.classes.note_completion(now, route.request_class, now - request.began)
            if backend.cpu_look is not None:
                answered = backend.cpu_look.answered
                answered[route.request_class] = answered.get(route.request_class, 0) + 1
        elif verdict is not Verdict.REFUSED or route.request_class in self.classes:
            # A refusal counts only for routes that have worked somewhere, not for a scanner's 404s.
            backend.hold(now, verdict, self.classes.average_ns)

    def _on_abandoned(self, now: int, backend: Backend, name: str, request: Pending, stalled_ns: int) -> None:
        """Count a request whose client has left as unanswered, unless any server would have taken that long."""
        if request.head_at is None:
            waited_ns = now - request.began
            if waited_ns > backend.latency.find(now):  # a lower bound on the latency
                backend.latency.add(now, waited_ns)
            if waited_ns <= request.cost_ns:
                return
            others_answered_at = self._last_answer_at
        else:
            # A body's duration depends on the client, so only the server's last pause counts.
            completion = self.classes.completions.get(name)
            if completion is None or stalled_ns <= completion.usual_ns:
                return
            others_answered_at = completion.at
        backend.count_unanswered(now, ALL_ROUTES, request, others_answered_at)
        self._count_against_route(now, backend, name, request)

    def _count_against_route(self, now: int, backend: Backend, name: str, request: Pending) -> None:
        if completion := self.classes.completions.get(name):
            backend.count_unanswered(now, name, request, completion.at)

    def find_weights(self, now: int) -> dict[str, int]:
        """Return the share of requests for each server, from 1 to 100, for a balancer that knows only its own.

        Such a balancer compares (own requests + 1) / weight. Servers that differ by no more than `CHANCE` are equal.
        """
        if not self.backends:
            return {}
        cost_ns = self.classes.average_ns
        lasting_ns = self.classes.lasting_ns
        shares = [one.average_share(now, cost_ns, lasting_ns) for one in self._all]
        least = median(shares) / CHANCE
        weights = [
            min(1.0, share / least) * one.find_strength(now) * one.weight
            for share, one in zip(shares, self._all, strict=True)
        ]
        greatest = max(weights)
        return {
            one.address: max(1, round(100 * weight / greatest))
            for weight, one in zip(weights, self._all, strict=True)
        }

    def find_drained(self, now: int) -> frozenset[str]:
        """Return the servers that another balancer should give no new clients. It has its own limits and pools."""
        everything = BackendPool(ANY_REQUEST, self._all, sys.maxsize, self._rng)
        usable = {backend.address for backend in everything.draw(now, ALL_ROUTES, (), len(self._all))}
        return frozenset(self.backends) - usable

    def may_retry(self) -> bool:
        """Return whether to ask another server after a failure. The number of such retries is limited."""
        if self._retries < 1:
            return False
        self._retries -= 1
        return True

    def report(self, now: int) -> GatewayLoad | None:
        """Return our loads for other gateways, or None if they know them: n gateways exchange n² messages a round.

        Receivers discount work by the age of its report, so work that lasts is reported again before it fades.
        """
        works = tuple(BackendWork(one.address, one.work_ns) for one in self._all if one.work_ns)
        if works == self._reported and now < self._repeat_at:
            return None
        self._reports = self._reports + 1
        self._reported = works
        self._repeat_at = now + (
            min(self.classes.turnover_ns // 2, REPEAT_NS_MAX) if works else REPEAT_NS_MAX
        )
        return GatewayLoad(self._reports, works, self.classes.describe())

    def hear(self, now: int, gateway: str, message: GatewayLoad) -> None:
        """Take in the loads of another gateway."""
        if message.sequence <= self._heard.get(gateway, 0):
            return
        self._heard[gateway] = message.sequence
        self.classes.hear(message.costs)
        works = dict.fromkeys(self._busy.get(gateway, ()), 0)
        works |= {told.address: told.work_ns for told in message.works}
        self._busy[gateway] = tuple(told.address for told in message.works)
        self._update_contest()
        for address, work_ns in works.items():
            backend = self.backends.get(address)
            if backend is None:
                continue
            backend.outlook_until = 0
            if work_ns:
                backend.heard[gateway] = now, work_ns
            else:
                backend.heard.pop(gateway, None)

    def hear_agent(self, now: int, agent: str, message: ServerLoad) -> None:
        """Take in the load of a server from its agent. Requests that no gateway knows of count as average ones."""
        if message.sequence <= self._heard.get(agent, 0):
            return
        self._heard[agent] = message.sequence
        backend = self.backends.get(message.address)
        if backend is None:
            return
        backend.cpu = message.cpu
        backend.memory = message.memory
        backend.reported_at = now
        backend.outlook_until = 0
        if message.cpu_ns is not None:
            self._learn_cpu(now, backend, message.cpu_ns)
        backend.heard.pop(agent, None)
        unknown = (message.requests or 0) - backend.count_requests(self.classes.average_ns)
        if unknown > 0:
            backend.heard[agent] = now, round(unknown * self.classes.average_ns)

    def _learn_cpu(self, now: int, backend: Backend, total_ns: int) -> None:
        """Estimate the cost of requests from the CPU time that a machine has used.

        The share of other gateways is that of their work.
        """
        look = backend.cpu_look
        if look is not None:
            look.own_ns += backend.work_ns
            look.all_ns += backend.work_ns + sum(work_ns for _, work_ns in backend.heard.values())
            passed_ns = now - look.at
            if passed_ns < CPU_LOOK_NS:
                return
            if look.answered and passed_ns < 2 * CPU_LOOK_NS and total_ns >= look.total_ns:
                share = look.own_ns / look.all_ns if look.all_ns else 1.0
                self.classes.learn_cpu(look.answered, share * (total_ns - look.total_ns), passed_ns)
        backend.cpu_look = CpuLook(now, total_ns)

    def forget(self, now: int, gateway: str) -> None:
        """Forget a gateway or an agent that is gone."""
        self._heard.pop(gateway, None)
        self._busy.pop(gateway, None)
        self._update_contest()
        if self._announced.pop(gateway, None) is not None:
            self._update_backends(now)
        for backend in self.backends.values():
            backend.heard.pop(gateway, None)
