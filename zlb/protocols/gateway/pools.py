"""Groups backends into pools by host, path and model, and says which backends of a pool may get a request."""

import random
from collections.abc import Collection, Iterable, Iterator
from functools import cached_property
from hashlib import blake2b
from itertools import accumulate, chain, islice
from math import log

from zlb.protocols.gateway.backend import Backend, Readiness
from zlb.protocols.gateway.path_readings import DOT_SEGMENT, AmbiguousTarget, list_readings
from zlb.protocols.gateway.settings import ANY_REQUEST, RequestMatch, normalise_host, split_path

HEALTH_SAMPLE = 128
"""The number of random backends from which it is judged whether most have failed."""


def name_session(address: str) -> str:
    """Return the name of a server in cookies. It is the same at all gateways, and hides the address."""
    return blake2b(address.encode(), digest_size=8, person=b"zlb session").hexdigest()


class BackendPool:
    """The backends that serve one host and path, or one model there. A new list of backends brings new pools."""

    def __init__(
        self, match: RequestMatch, backends: list[Backend], requests_max: int, rng: random.Random
    ) -> None:
        self.match = match
        self.backends = backends
        self.models: dict[str, BackendPool] = {}
        """Its parts, if any line names a model. The other lines are under ""."""
        self.host_headers = {
            backend: self._find_host_header(backend).encode() for backend in backends if backend.host_headers
        }
        """What replaces the client's `Host`."""
        self.has_slots = any(backend.slots for backend in backends)
        self._requests_max = requests_max
        self._rng = rng
        self._ring = rng.sample(backends, len(backends))
        """The backends in a random order, which changes a little with each draw."""
        self._cumulative_weights: list[int] = []
        """Empty if all weights are equal."""
        if len({backend.weight for backend in backends}) > 1:
            self._cumulative_weights = list(accumulate(backend.weight for backend in backends))

    def _find_host_header(self, backend: Backend) -> str:
        line = self.match
        if line not in backend.matches:  # the pool spans models, and each line of this backend names one
            line = next(match for match in backend.matches if match._replace(model="") == self.match)
        return backend.host_headers.get(line, backend.first_host_header)

    @cached_property
    def _sessions(self) -> dict[str, Backend]:
        return {name_session(backend.address): backend for backend in self.backends}

    def find_session(self, now: int, name: str) -> str | None:
        """Return the backend that cookies call so, if it can take a request."""
        backend = self._sessions.get(name)
        if backend is None or not self.has_room(now, backend):
            return None
        return backend.address

    def find_hashed(self, now: int, key: str) -> str | None:
        """Return the backend for all requests with that key; the same at all gateways.

        When a backend comes or goes, only its own clients move (Thaler and Ravishankar 1998).
        """

        def score(backend: Backend) -> float:
            digest = blake2b(f"{backend.address} {key}".encode()).digest()
            uniform = (int.from_bytes(digest[:8]) + 1) / 2**64
            return log(uniform) / backend.weight

        for backend in sorted(self.backends, key=score, reverse=True):
            if not backend.is_draining and self.has_room(now, backend):
                return backend.address
        return None

    def has_room(self, now: int, backend: Backend) -> bool:
        """Return whether a backend can take another request of a sticky session. A session leaves one that fails."""
        if backend.limited >= self._requests_max or backend.find_fault(now, trusts_check=False):
            return False
        return not backend.is_down or self._is_all_down()

    def is_up(self, now: int, avoided: Collection[str]) -> bool:
        """Return whether any backend works and takes new clients, however busy it is."""
        for backend in self.backends:
            is_away = backend.is_draining or now < backend.unready_until or backend.address in avoided
            if not (is_away or backend.find_fault(now)):
                return True
        return False

    def list_unready(self, now: int) -> list[str]:
        return [backend.address for backend in self.backends if now < backend.unready_until]

    def expects_backend(self, now: int, avoided: Collection[str]) -> bool:
        """Return whether a backend is at some stage of a restart, so that waiting for it makes sense."""
        untried = (backend for backend in self.backends if backend.address not in avoided)
        if avoided:  # the request has failed, and its error must not wait for a backend that may never return
            in_service = (backend for backend in untried if not backend.is_draining)
            untried = (backend for backend in in_service if backend.readiness is not Readiness.UNREACHABLE)
        return any(backend.is_draining or now < backend.unready_until for backend in untried)

    def draw(self, now: int, name: str, avoided: Collection[str], count: int) -> Iterator[Backend]:
        """Yield up to `count` backends that may get a request of the class `name`, in random order.

        The first is drawn by weight. Each is checked on demand, as most choices need only a few.
        """
        ring = self._ring
        size = len(ring)
        if not size:
            return
        if self._cumulative_weights:
            (first,) = self._rng.choices(self.backends, cum_weights=self._cumulative_weights)
            start = ring.index(first)
        else:
            start = int(self._rng.random() * size)
        if size > 2:  # one swap makes the second backend independent of the first, and keeps the ring mixed
            second = start + 1 - size
            other = second + int(self._rng.random() * (size - 1))
            ring[second], ring[other] = ring[other], ring[second]

        requests_max = self._requests_max
        is_all_down = have_most_failed = None  # computed at most once, and only if a backend is unhealthy
        for index in range(start - size, start):
            backend = ring[index]
            if backend.is_draining or backend.limited >= requests_max or backend.address in avoided:
                continue
            if backend.is_down:
                if is_all_down is None:
                    is_all_down = self._is_all_down()
                if not is_all_down:
                    continue
            elif backend.find_fault(now, name):
                if have_most_failed is None:
                    have_most_failed = self._have_most_failed(now, name, avoided)
                if not have_most_failed:
                    continue
            yield backend
            count -= 1
            if not count:
                return

    def _is_all_down(self) -> bool:
        """Return whether no backend passes its health checks. Then all are used, as the check may be wrong."""
        return all(backend.is_down or backend.is_draining for backend in self._ring)

    def _have_most_failed(self, now: int, name: str, avoided: Collection[str]) -> bool:
        """Return whether requests fail on over half of the backends that pass their health checks.

        Then all of those are used, as the fault is likely elsewhere.
        """
        in_service = (backend for backend in self._ring if not (backend.is_down or backend.is_draining))
        untried = (backend for backend in in_service if backend.address not in avoided)
        health = [backend.is_healthy(now, name) for backend in islice(untried, HEALTH_SAMPLE)]
        return 2 * sum(health) < len(health)


class PoolTable:
    """The pools of a gateway. A match with a host beats any without one, and then the longest path wins."""

    def __init__(self, backends: Iterable[Backend], requests_max: int, rng: random.Random) -> None:
        members: dict[RequestMatch, dict[str, list[Backend]]] = {}
        for backend in backends:
            for match in backend.matches:
                members.setdefault(match._replace(model=""), {}).setdefault(match.model, []).append(backend)
        self._pools: dict[RequestMatch, BackendPool] = {}
        for match, by_model in members.items():
            everyone = list(dict.fromkeys(chain(*by_model.values())))
            pool = self._pools[match] = BackendPool(match, everyone, requests_max, rng)
            if any(by_model):
                for model, part in by_model.items():
                    pool.models[model] = BackendPool(match._replace(model=model), part, requests_max, rng)
        self._depth = max((len(match.segments) for match in members), default=0)
        self.default = self._pools.get(ANY_REQUEST) or BackendPool(ANY_REQUEST, [], requests_max, rng)
        """The backends that name neither a host nor a path."""
        self._has_matches = any(match != ANY_REQUEST for match in members)

    def find(self, host: bytes, path: str, target: bytes) -> BackendPool | None:
        """Return the pool for a `Host` header and the percent-decoded path of `target`; None if none matches.

        Raise `AmbiguousTarget` if that depends on how the target is read.
        """
        if not self._has_matches:
            return self.default
        name = normalise_host(host.decode())
        pool = self._match(name, split_path(path))
        if pool is None or not self._depth:
            return pool
        if b"#" in target:
            raise AmbiguousTarget
        if DOT_SEGMENT.search(path):
            readings = list_readings(target.partition(b"?")[0].decode(errors="replace"))
            if any(self._match(name, reading) is not pool for reading in readings):
                raise AmbiguousTarget
        return pool

    def _match(self, host: str, segments: tuple[str, ...]) -> BackendPool | None:
        for name in (host, ""):
            for depth in range(min(len(segments), self._depth), -1, -1):
                if pool := self._pools.get(RequestMatch(name, segments[:depth])):
                    return pool
        return None
