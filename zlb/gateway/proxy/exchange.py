"""Takes one request to a backend, and its response back to the client.

    READING ◄──► ROUTING ──► QUEUED ──► CONNECTING ──► AWAITING_HEAD ──► STREAMING ──► ENDED
                    ▲                        │               │
                    └──── another attempt ───┴───────────────┘

Only a body that chooses among models passes through `READING`.
`QUEUED` is skipped without slots, `CONNECTING` with an idle connection, and `STREAMING` if the response comes whole.
Every state can lead to `ENDED`. Before `STREAMING`, a failure becomes an error response. From then on, the client's
connection is ended instead, so that it does not take the response for complete.
"""

import asyncio
import re
from enum import Enum, auto
from time import monotonic_ns
from typing import Protocol

from zlb.gateway.access_log import Served
from zlb.gateway.proxy.abandoned import AbandonedRequest
from zlb.gateway.proxy.backend_connection import BackendConnection, Logins
from zlb.gateway.proxy.forwarding import Origin, encode_head, find_origin
from zlb.gateway.proxy.messages import WEBSOCKET_UPGRADE, announce_chunks, encode_chunk
from zlb.gateway.proxy.models import HeldBody, find_queried_model, make_model_list, refuse_model
from zlb.gateway.proxy.requests import EXPECT, ErrorResponse, HttpRequest
from zlb.gateway.proxy.responses import HttpResponse, ResponseReader, make_error
from zlb.gateway.proxy.server import OUT_OF_FILES, Proxy
from zlb.gateway.proxy.sessions import Sticky, StickySession
from zlb.gateway.proxy.websockets import WebSocketTunnel
from zlb.gateway.queue_driver import SlotWaiter
from zlb.protocols.gateway.backend import Readiness
from zlb.protocols.gateway.path_readings import AmbiguousTarget
from zlb.protocols.gateway.pools import BackendPool
from zlb.protocols.gateway.router import Route
from zlb.protocols.gateway.settings import RequestMatch, split_path
from zlb.protocols.gateway.slot_queue import QueuedRequest
from zlb.protocols.gateway.verdicts import Verdict, judge_status

CONTINUE_S = 0.25
"""How long a backend has to answer `Expect: 100-continue`. Some ignore it, so then we invite the upload ourselves."""
UNSENT_TRIES = 10
"""Backends that a request tries outside the retry budget while none accepts a connection. Such tries load nobody, but
each can take `CONNECT_S`."""
CLIENT_LEFT = 499
"""The status that nginx logs for a client that did not wait for its answer."""
CONNECTION_LOGIN = re.compile(rb"\n(?i:(?:proxy-)?authorization:\s*(?:ntlm|negotiate|kerberos))")
"""Finds credentials in a head that authenticate its connection, and not only this request."""
PROBE_PATHS = ("health",), ("healthz",)
"""Below the path of a pool."""
UNREACHABLE = ErrorResponse(502, "the server cannot be reached")


class ExchangeClient(Protocol):
    """What an exchange needs of its `ClientConnection`."""

    origin: Origin
    transport: asyncio.Transport
    is_reading: bool
    is_congested: bool
    logins: Logins

    def has_left(self) -> bool: ...

    def abort(self) -> None: ...

    def write(self, data: bytes) -> None: ...

    def limit_input(self) -> None: ...

    def end_response(self, now: int, rest: bytes, keep_alive: bool) -> None: ...

    def reset(self) -> None: ...

    def hand_over(self) -> bytes: ...


class ExchangeState(Enum):
    """What an exchange waits for, and what it holds meanwhile. `HttpExchange._release` gives that back."""

    ROUTING = auto()
    """Nothing. It is in this state only within a callback."""
    READING = auto()
    """The rest of the body. `_held` keeps it from now on, until it is sent or the exchange ends."""
    QUEUED = auto()
    """A slot. It holds `_queued`."""
    CONNECTING = auto()
    """A new connection. It holds `_route` and `_dialling`."""
    AWAITING_HEAD = auto()
    """The final response head. It holds `_route` and `_connection`, and forwards the upload."""
    STREAMING = auto()
    """The rest of a response whose head the client has got. It holds the same, and still forwards the upload."""
    ENDED = auto()


# A lookup in the class is slow.
ROUTING, READING, QUEUED, CONNECTING, AWAITING_HEAD, STREAMING, ENDED = ExchangeState


class HttpExchange:
    """A request and its response."""

    _queued: QueuedRequest[SlotWaiter]
    _pool: BackendPool
    _route: Route
    _dialling: asyncio.Task[None]
    _connection: BackendConnection
    _response: HttpResponse
    """Set when its head is sent to the client."""
    _probed: RequestMatch | None = None
    """Its entry in `Proxy.slotless_probes`, if it has one."""

    def __init__(self, proxy: Proxy, client: ExchangeClient, request: HttpRequest) -> None:
        self._proxy = proxy
        self._client = client
        self._request = request
        self._origin = client.origin
        if proxy.trusted_proxies:
            self._origin = find_origin(client.origin, request.controls, proxy.trusted_proxies)
        self._state = ROUTING
        self._arrived = self._waiting_since = self._active_at = monotonic_ns()
        """The wait for a slot begins only when a held body is whole."""
        self._tried: list[str] = []
        self._failure: ErrorResponse | None = None
        """How the last backend failed. The client gets this if no other is left."""
        self._session: StickySession | None = None
        self._held: HeldBody | None = None
        self._lists_models = False
        self._refusal: ErrorResponse | None = None
        """Set when a backend has refused to list its models. The request then waits for no other."""
        self._is_uploading = request.has_body
        """Whether the end of the request has yet to be written to a backend."""
        self._keep_alive = request.keep_alive
        self._body_bytes = 0

    # -- choosing a backend

    def dispatch(self) -> None:
        """Send the request to a backend that it has not tried, queue it, or answer with an error."""
        proxy = self._proxy
        request = self._request
        router = proxy.router
        now = monotonic_ns()
        if request.error is not None:
            self._answer_error(request.error)
            return
        try:
            pool = router.pools.find(request.host or b"", request.path, request.target)
        except AmbiguousTarget:
            self._answer_error(ErrorResponse(400, "the target is ambiguous: send it without #, . and .."))
            return
        if pool is None:
            self._answer_error(ErrorResponse(404, "no server is listed for this host and path"))
            return
        if pool.models and (pool := self._choose_model(now, pool)) is None:
            return
        self._pool = pool
        preferred = None
        if proxy.is_sticky or self._client.logins:
            preferred = self._find_preferred(now, pool)

        route = None
        needs_no_slot = request.is_websocket or self._lists_models or self._probed
        if pool.has_slots and needs_no_slot:
            avoided = self._tried + pool.list_unready(now)
            route = router.begin(now, request.method, request.path, avoided, preferred, pool)
        if route is None and (not pool.has_slots or request.is_websocket):
            route = router.begin(now, request.method, request.path, self._tried, preferred, pool)
        if route is not None:
            self._start(now, route)
        elif not (self._may_queue() and self._enter_queue(now, preferred)):
            why = "all servers are busy" if router.backends else "there is no server yet"
            self._answer_error(self._refusal or self._failure or ErrorResponse(503, why))

    def _choose_model(self, now: int, pool: BackendPool) -> BackendPool | None:
        """Return the backends for the request's model. None if it is refused, or dispatched again once it is read."""
        request = self._request
        if not request.has_body:
            self._lists_models = request.method == "GET" and request.path.endswith("/v1/models")
            if self._lists_models:
                return pool
            model = request.path.partition("/v1/models/")[2]
        elif self._held is not None:
            model = self._held.model
        else:
            self._state = READING
            self._held = HeldBody(self._proxy.body_budget)
            request.offers = request.offers.removeprefix(EXPECT)
            self._collect_body(self._held)
            return None
        model = model or find_queried_model(request.target, pool.models)
        if not (model or request.has_body):
            chosen = self._choose_without_model(now, pool)
            if chosen is not pool and self._may_probe_without_slot(now, pool, chosen):
                self._probed = pool.match
                self._proxy.slotless_probes.add(pool.match)
            return chosen
        part = pool.models.get(model) or pool.models.get("")
        if part is None:
            self._answer_error(refuse_model(model))
        elif self._held is not None and (error := self._held.assign(part.match)):
            self._answer_error(error)
            return None
        return part

    def _choose_without_model(self, now: int, pool: BackendPool) -> BackendPool:
        """Return the lines without a model, where uploads go, unless they are down or the client is bound elsewhere."""
        part = pool.models.get("")
        if part is None or not part.is_up(now, self._tried):
            return pool
        if self._request.method == "OPTIONS":
            return pool  # the preflight for a model must not wait for other lines' slots
        if self._find_login(now, part):
            return part
        if self._find_login(now, pool):
            return pool
        has_cookies = self._proxy.sticky is Sticky.COOKIE
        if has_cookies and self._find_preferred(now, pool) != self._find_preferred(now, part):
            return pool
        return part

    def _may_probe_without_slot(self, now: int, pool: BackendPool, part: BackendPool) -> bool:
        """Return whether this is a health probe that would wait for `part`, although the pool is not overloaded."""
        request = self._request
        if request.method not in ("GET", "HEAD") or self._probed or pool.match in self._proxy.slotless_probes:
            return False
        if split_path(request.path)[len(pool.match.segments) :] not in PROBE_PATHS:
            return False
        free = self._proxy.queue.core.list_free(now, pool)
        return bool(free) and not any(backend in part.backends for backend in free)

    def _collect_body(self, held: HeldBody) -> None:
        self._active_at = monotonic_ns()
        if error := held.collect(self._request):
            self._answer_error(error)
            return
        self._invite_upload()
        self._client.limit_input()
        if self._request.is_complete:
            self._state = ROUTING
            self._waiting_since = self._active_at
            self.dispatch()

    def _find_preferred(self, now: int, pool: BackendPool) -> str | None:
        """Return the backend of the client's login, or else of its session."""
        if self._proxy.is_sticky:
            self._session = StickySession(now, self._proxy.sticky, pool, self._request, self._origin)
        if self._client.logins and (address := self._find_login(now, pool)):
            return address
        return None if self._session is None else self._session.address

    def _find_login(self, now: int, pool: BackendPool) -> str | None:
        for backend, connection in self._client.logins.items():
            is_in_service = backend in pool.backends and not backend.is_draining
            if connection.is_open and is_in_service and pool.has_room(now, backend):
                return backend.address
        return None

    def _may_queue(self) -> bool:
        return self._pool.has_slots and not self._request.is_websocket and self._refusal is None

    def _enter_queue(self, now: int, preferred: str | None) -> bool:
        request = self._request
        queued = self._proxy.queue.core.enter(
            now, self, self._waiting_since, request.method, request.path, self._pool, self._tried, preferred
        )
        if queued is None:
            return False
        self._state = QUEUED
        self._queued = queued
        self._proxy.queue.schedule()
        return True

    def on_dequeued(self, route: Route | None) -> None:
        """Go on with a slot, or give up after the queue's timeout."""
        self._state = ROUTING
        del self._queued  # it refers back to us
        if route is None:
            is_outage = all(backend.readiness is Readiness.UNREACHABLE for backend in self._pool.backends)
            self._answer_error(
                UNREACHABLE if is_outage else ErrorResponse(503, "no slot became free in time")
            )
        elif not self._client.is_reading and self._client.has_left():
            self._proxy.end_route(monotonic_ns(), route, Verdict.INCOMPLETE)
            self._client.abort()
        else:
            self._start(monotonic_ns(), route)

    def reroute(self) -> None:
        """Leave the queue and choose a pool again, as the list of backends has changed. The request keeps its age."""
        self._release(None)
        self.dispatch()

    def _start(self, now: int, route: Route) -> None:
        self._route = route
        self._tried.append(route.backend.address)
        connection = self._proxy.backend_connections.take(
            now, route.backend, self._request.is_repeatable, self._client.logins
        )
        if connection is None:
            self._dial()
        else:
            self._send_head(now, connection)

    def _dial(self) -> None:
        self._state = CONNECTING
        self._dialling = self._proxy.loop.create_task(self._connect())

    async def _connect(self) -> None:
        try:
            connection = await self._proxy.backend_connections.connect(self._route.backend)
        except OSError as error:
            self._on_unreachable(error)
        else:
            self._send_head(monotonic_ns(), connection)

    def _on_unreachable(self, error: OSError) -> None:
        if error.errno in OUT_OF_FILES:
            self._proxy.report_lack_of_files()
            self._release(Verdict.INCOMPLETE)
            self._answer_error(ErrorResponse(503, "the gateway has too many connections"))
            return
        self._proxy.report_unreachable(self._route.backend, error)
        self._release(Verdict.FAILED)
        self._failure = UNREACHABLE
        # Nothing was sent and the body is still whole, so any request can go elsewhere, or wait for this backend.
        may_wait = self._may_queue() and self._route.backend.readiness is Readiness.UNREACHABLE
        if may_wait and monotonic_ns() - self._waiting_since < self._proxy.queue.core.timeout_ns:
            self._tried.pop()
        if len(self._tried) < UNSENT_TRIES or self._proxy.router.may_retry():
            self.dispatch()
        else:
            self._answer_error(self._failure)

    # -- the request

    def _send_head(self, now: int, connection: BackendConnection) -> None:
        request = self._request
        self._state = AWAITING_HEAD
        self._active_at = now
        self._connection = connection
        connection.exchange = self
        connection.reader.expect(request.method)
        head = encode_head(request, self._origin, self._client.origin.client, self._route.backend, self._pool)
        if request.fields and CONNECTION_LOGIN.search(head):
            connection.has_login = True
        if not self._is_uploading:
            self._proxy.loop.call_soon(connection.write, head)
            return
        if request.awaits_continue:
            self._proxy.loop.call_later(CONTINUE_S, self._invite_upload)
        connection.write(head + self._take_upload())
        if self._held is not None:
            self._forward_held()

    def on_upload(self) -> None:
        """Forward what has arrived of the body, if the backend can take it."""
        if self._state is ENDED:
            return
        if self._request.error is not None:
            self._give_up(Verdict.INCOMPLETE, self._request.error)
            return
        is_connected = self._state is AWAITING_HEAD or self._state is STREAMING
        if self._state is READING and self._held is not None:
            self._collect_body(self._held)
        elif is_connected and self._is_uploading and not self._connection.is_congested:
            self._active_at = monotonic_ns()
            if self._held is not None:
                self._forward_held()
            elif self._request.is_complete and self._route.backend.slots and self._client.has_left():
                self._client.abort()  # a large body has hidden that; without its end, the backend cannot start
            else:
                self._connection.write(self._take_upload())

    def _forward_held(self) -> None:
        while self._is_uploading and not self._connection.is_congested:
            self._connection.write(self._take_upload())

    def _take_upload(self) -> bytes:
        request = self._request
        if self._held is None:
            data = b"".join(request.body)
            request.body.clear()
            self._is_uploading = not request.is_complete
        else:
            data = self._held.take()
            self._is_uploading = bool(self._held.data)
        if not self._client.is_reading:
            self._client.limit_input()
        if request.is_chunked:
            return encode_chunk(data, not self._is_uploading, request.trailers)
        return data

    def _invite_upload(self) -> None:
        if self._state in (READING, AWAITING_HEAD) and self._request.awaits_continue:
            self._request.awaits_continue = False
            self._client.write(b"HTTP/1.1 100 Continue\r\n\r\n")

    # -- the response

    def on_response(self, reader: ResponseReader) -> None:
        """Pass on what has arrived of the response."""
        response = reader.response
        if response is None:
            if reader.has_continue:
                self._invite_upload()
            return
        if response.status == 101:
            self._open_tunnel(response)
            return
        now = self._active_at = monotonic_ns()
        head = b""
        if self._state is AWAITING_HEAD:
            if self._lists_models and self._replace_model_list(now, response):
                return
            if self._is_uploading and response.status < 300:
                self._invite_upload()
            if self._session is not None:
                response.head += self._session.encode_cookie(self._route.address)
            head = self._finish_head(response)
            if not response.is_complete:
                self._state = STREAMING
                self._proxy.router.begin_body(now, self._route)

        body = b"".join(response.body)
        response.body.clear()
        self._body_bytes += len(body)
        if self._is_chunked(response):
            body = encode_chunk(body, response.is_complete, response.trailers)
        if not response.is_complete:
            self._client.write(head + body)
            return

        if reader.is_reusable and self._is_request_consumed():
            self._proxy.backend_connections.keep(
                now, self._route.backend, self._connection, self._client.logins
            )
        else:
            self._connection.close()
        self._proxy.end_route(now, self._route, judge_status(response.status))
        self._end(now, response.status)
        self._proxy.loop.call_soon(self._client.end_response, now, head + body, self._keep_alive)

    def _replace_model_list(self, now: int, response: HttpResponse) -> bool:
        """List all models if this backend accepts the client, or else ask another. Return False to pass its answer."""
        pool = self._pool
        if response.status == 200 and pool.models:
            self._release(Verdict.OK)
            self._answer(make_model_list(pool.models, response))
            return True
        others = self._proxy.router.list_suitable(now, pool, self._route.request_class, self._tried, None)
        if response.status not in (401, 403, 404, 503) or not others:
            return False
        self._refusal = ErrorResponse(response.status, "no server has accepted the request", "refused")
        self._release(judge_status(response.status))
        self.dispatch()
        return True

    def _is_request_consumed(self) -> bool:
        """Return whether the backend will take the next bytes for a new request."""
        if self._request.has_body:
            return not self._is_uploading and not self._connection.transport.get_write_buffer_size()
        return not self._request.is_websocket  # some parsers stop at an upgrade, also if it is refused

    def _finish_head(self, response: HttpResponse) -> bytes:
        """Decide how the response is delimited, and whether the client's connection survives it. Return its head."""
        self._response = response
        request = self._request
        head = response.head
        if self._proxy.is_draining or request.error is not None:
            self._keep_alive = False
        if not request.is_complete and response.status >= 300:
            # The client may not send the rest, and its next request would be taken for it.
            self._keep_alive = False
        if self._is_chunked(response):
            head += announce_chunks(response.controls)
        elif not response.is_sized:
            self._keep_alive = False
        if not self._keep_alive:
            return head + b"Connection: close\r\n\r\n"
        if request.version != "1.1":
            return head + b"Connection: keep-alive\r\n\r\n"
        return head + b"\r\n"

    def _is_chunked(self, response: HttpResponse) -> bool:
        """Return whether the client gets the body in chunks. HTTP/1.0 has none, so the connection's end delimits it."""
        return not response.is_sized and self._request.version == "1.1"

    def _open_tunnel(self, response: HttpResponse) -> None:
        is_websocket = response.controls.get(b"upgrade", b"").lower() == b"websocket"
        if not (is_websocket and self._request.is_websocket):
            self.on_backend_failure("the server has switched protocols unasked")
            return
        head = response.head + WEBSOCKET_UPGRADE
        if self._session is not None:
            head += self._session.encode_cookie(self._route.address)
        now = monotonic_ns()
        self._connection.exchange = None
        self._proxy.end_route(now, self._route, Verdict.OK)
        self._end(now, response.status)
        from_client = self._client.hand_over()
        tunnel = WebSocketTunnel(
            self._proxy, self._route.backend, self._client.transport, self._connection.transport
        )
        tunnel.open(head + b"\r\n", from_client, b"".join(response.body))

    def on_client_congestion(self) -> None:
        if self._state is STREAMING:
            self._active_at = monotonic_ns()
            self._connection.set_reading(not self._client.is_congested)

    # -- failures

    def on_backend_closed(self, connection: BackendConnection, is_reset: bool) -> None:
        response = connection.reader.response
        # A backend that refuses an upload closes without reading it, which causes a reset.
        is_refusal = self._request.has_body and response is not None and response.status >= 300
        is_orderly = is_refusal or not is_reset
        if response is not None and response.ends_at_eof and is_orderly:
            response.is_complete = True
            self.on_response(connection.reader)
        elif response is None and connection.idle_since and self._request.is_repeatable:
            connection.close()  # perhaps the backend closed what it took for idle
            self._dial()
        else:
            self.on_backend_failure("the server closed the connection early")

    def on_backend_failure(self, why: str) -> None:
        self._failure = ErrorResponse(502, why)
        if self._state is AWAITING_HEAD and self._request.is_repeatable and self._proxy.router.may_retry():
            self._release(Verdict.FAILED)
            self.dispatch()
        else:
            self._give_up(Verdict.FAILED, self._failure)

    def on_client_left(self) -> None:
        if self._state is ENDED:
            return
        now = monotonic_ns()
        proxy = self._proxy
        verdict = self._judge_interruption()
        if self._state is AWAITING_HEAD and self._route.backend.slots and not self._request.is_websocket:
            deadline = self._active_at + proxy.idle_timeout_ns
            proxy.connections.add(AbandonedRequest(proxy, self._route, self._connection, deadline, verdict))
            # The backend would wait for the rest of an upload, whose head may be waiting for this pass to end.
            if self._is_uploading:
                proxy.loop.call_soon(self._connection.half_close)
        else:
            self._release(verdict, self._measure_stall(now))
        self._end(now, CLIENT_LEFT)

    def expire(self, now: int) -> None:
        """End an exchange that has transferred nothing for too long. The queue and `_connect` have their own limits."""
        idle_ns = now - self._active_at
        if idle_ns < self._proxy.idle_timeout_ns:
            return
        if self._state is STREAMING:  # a quiet event stream is no failure of the backend
            self._release(self._judge_interruption(), self._measure_stall(now))
            self._break_off()
        elif self._state in (READING, AWAITING_HEAD):
            if self._state is READING or (self._is_uploading and not self._connection.is_congested):
                self._give_up(Verdict.INCOMPLETE, ErrorResponse(408, "the request is incomplete"))
            elif self._lists_models:  # any other backend can answer
                self.on_backend_failure("the server did not answer")
            else:
                self._give_up(Verdict.FAILED, ErrorResponse(504, "the server did not answer"), idle_ns)

    def _judge_interruption(self) -> Verdict | None:
        is_withheld = (
            self._state is AWAITING_HEAD and self._is_uploading and not self._connection.is_congested
        )
        return None if self._request.is_complete and not is_withheld else Verdict.INCOMPLETE

    def _measure_stall(self, now: int) -> int:
        """Return for how long the backend has kept us waiting for more of the body."""
        if self._state is STREAMING and not self._client.is_congested:
            return now - self._active_at
        return 0

    def _give_up(self, verdict: Verdict, error: ErrorResponse, stalled_ns: int = 0) -> None:
        has_begun = self._state is STREAMING
        self._release(verdict, stalled_ns)
        if has_begun:
            self._break_off()
        else:
            self._answer_error(error)

    def _break_off(self) -> None:
        """End the client's connection in the middle of a response."""
        now = monotonic_ns()
        self._end(now, self._response.status)
        is_delimited = self._response.is_sized or self._is_chunked(self._response)
        if is_delimited and not self._client.is_congested:
            self._client.end_response(now, b"", keep_alive=False)
        else:
            self._client.reset()

    def _answer_error(self, error: ErrorResponse) -> None:
        self._answer(make_error(error))

    def _answer(self, response: HttpResponse) -> None:
        now = monotonic_ns()
        body = b"" if self._request.method == "HEAD" else b"".join(response.body)
        self._body_bytes = len(body)
        self._end(now, response.status)
        head = self._finish_head(response)
        self._client.end_response(now, head + body, self._keep_alive)

    # -- the end

    def _release(self, verdict: Verdict | None, stalled_ns: int = 0) -> None:
        """Give up the place in the queue, or the attempt at a backend."""
        state, self._state = self._state, ROUTING
        if state is ROUTING or state is READING:
            return
        if state is QUEUED:
            self._proxy.queue.core.leave(self._queued)
            del self._queued
            self._proxy.queue.schedule()
            return
        if state is CONNECTING:
            self._dialling.cancel()
            del self._dialling  # its traceback refers back to us
        else:
            self._connection.close()
        self._proxy.end_route(monotonic_ns(), self._route, verdict, stalled_ns)

    def _end(self, now: int, status: int) -> None:
        self._state = ENDED
        if self._probed:
            self._proxy.slotless_probes.discard(self._probed)
        if self._held is not None:
            self._held.discard()
        took_ns = now - self._arrived
        self._proxy.counts.add(status, took_ns)
        for log in self._proxy.logs:
            server = self._tried[-1] if self._tried else "-"
            log(Served(self._request, status, self._body_bytes, server, took_ns, self._origin.client))
