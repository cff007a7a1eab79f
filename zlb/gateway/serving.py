"""Runs a gateway until a signal ends it: the proxy, its status page and its connections with other gateways."""

import asyncio
import gc
import logging
import random
import signal
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import AsyncExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

from zlb.core import endpoints, humanize
from zlb.core.complaint import Complaint
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint
from zlb.core.limits import SECOND
from zlb.drivers.dns import with_own_address
from zlb.drivers.extras import describe_missing
from zlb.drivers.system.signals import ignore_hangup_without_terminal, list_stop_signals
from zlb.gateway.access_log import AccessLog, Log
from zlb.gateway.backend_list import BackendsFeed
from zlb.gateway.backend_watcher import BackendWatcher
from zlb.gateway.certificate import CertificateFiles
from zlb.gateway.gateway_directory import GatewayDirectory
from zlb.gateway.gateway_link import GatewayLink
from zlb.gateway.haproxy import Haproxy, serve_agent_checks
from zlb.gateway.health_checks import check_servers
from zlb.gateway.options import GatewayOptions
from zlb.gateway.port_sharing import empty_backlog, join_port
from zlb.gateway.proxy.client_connection import ClientConnection
from zlb.gateway.proxy.server import OUT_OF_FILES, Proxy
from zlb.gateway.status import describe_gateway, show_status
from zlb.membership.grid_membership import name_own_address
from zlb.protocols.gateway.policies import POLICIES
from zlb.protocols.gateway.router import PERIOD_NS, Router

Say = Callable[[str], None]
"""Gets a line for people."""
LOOK_S = 0.5
"""The time between two looks at the timeouts, the servers' states, and the files of servers and of the certificate."""
BACKLOG = 4096
"""Connections that the system queues during a burst. Further clients try again only after a second."""


def run_gateway(options: GatewayOptions, log: Log | None, say: Say, complain: Say) -> None:
    """Forward requests until a signal; then finish those under way. Raise `ZlbError` if it cannot start.

    `log` gets each request. `complain` gets a line about what goes wrong, `say` about all else.
    With `options.haproxy`, an HAProxy forwards the requests, and is told what we know.
    """

    async def serve() -> None:
        async with AsyncExitStack() as stack:
            await Gateway(stack, options, log, say, complain).run()

    logging.getLogger("aiohttp.server").addFilter(_is_our_fault)
    with asyncio.Runner(loop_factory=_make_loop) as runner:
        runner.run(serve())


def _make_loop() -> asyncio.AbstractEventLoop:
    try:
        import uvloop
    except ImportError:
        missing = describe_missing("gateway", "uvloop")
        logging.getLogger(__name__).warning("using asyncio's slower event loop: %s", missing)
        return asyncio.new_event_loop()
    return uvloop.new_event_loop()


class Gateway:
    """A router, a proxy, and what keeps both up to date. `stack` closes its parts, in its event loop."""

    def __init__(
        self, stack: AsyncExitStack, options: GatewayOptions, log: Log | None, say: Say, complain: Say
    ) -> None:
        self._stack = stack
        self._options = options
        self._say = say
        self._complain = complain
        self._complain_of_list = Complaint(complain)
        self._complain_of_certificate = Complaint(complain)
        self._list_port_sharers: Callable[[], list[Endpoint]] = list
        self._directory: GatewayDirectory | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self._finished = asyncio.Event()
        """Ends the background tasks. They run on while the proxy drains, as its requests still need slots."""

        feed = None
        if options.backends_feed is not None:
            feed = BackendsFeed(options.backends_feed, options.feed_peers, options.state_dir)
            stack.callback(feed.close)
        loading_ns = 0 if options.check is None else options.queue_timeout_ns
        self._router = Router(
            (),
            options.requests_max,
            random.Random(),
            POLICIES[options.policy],
            options.slots,
            loading_ns,
            options.limits_streams,
        )
        self._backends = BackendWatcher(options, feed, self._router, say, complain)
        self._certificate = None if options.certificate is None else CertificateFiles(*options.certificate)
        logs = [] if log is None else [log]
        self._access_log = None
        if options.access_log is not None:
            self._access_log = stack.enter_context(closing(AccessLog(options.access_log, complain)))
            logs.append(self._access_log.write)

        self._link = GatewayLink(
            options.gossip,
            options.peers,
            options.state_dir,
            self._router,
            options.accept_agents,
            options.queue_timeout_ns,
            say,
            complain,
        )
        stack.push_async_callback(asyncio.to_thread, self._link.close)
        stack.callback(self._link.queue.stop)
        self._proxy = Proxy(
            self._router,
            self._link.queue,
            logs,
            options.sticky,
            options.idle_timeout_ns,
            options.trusted_proxies,
            complain,
        )
        self._stopped = _stop_on_signals()

    async def run(self) -> None:
        """Start all services, and return at a signal or when a background task fails."""
        options = self._options
        asyncio.get_running_loop().set_exception_handler(self._on_loop_error)
        if options.trackers:
            await self._join_directory()
        self._stack.push_async_callback(self._finish_tasks)
        self._start_task(self._keep_up_to_date())
        if options.check is not None:
            self._start_task(check_servers(self._proxy, options.check, self._finished))
        if options.haproxy is None:
            lines = await self._serve_proxy()
        else:
            lines = await self._steer_haproxy(options.haproxy)
        if self._stopped.is_set():
            return
        for line in lines:
            self._say(line)
        self._say(f"other gateways join with --peer {with_own_address(self._link.endpoint)}")
        if named := name_own_address(options.state_dir, self._link.endpoint):
            self._say(f"or by this machine's name in the grid: --peer {named}")
        gc.freeze()  # or each full collection would stall all requests while it visits the imported modules
        await self._stopped.wait()

    def _start_task(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        task.add_done_callback(lambda _: self._stopped.set())
        self._tasks.append(task)

    async def _finish_tasks(self) -> None:
        self._finished.set()
        await asyncio.gather(*self._tasks)

    async def _join_directory(self) -> None:
        self._directory = await asyncio.to_thread(
            GatewayDirectory,
            self._options.trackers,
            self._options.state_dir,
            self._link.endpoint,
            self._link.try_dialling,
            self._complain,
        )
        self._stack.push_async_callback(asyncio.to_thread, self._directory.close)

    async def _serve_proxy(self) -> list[str]:
        """Open all ports. Return the lines that announce them, once a predecessor may be stopped."""
        options = self._options
        host, port = options.listen
        tls = None if self._certificate is None else self._certificate.context
        with _explain_taken(host, port):
            server = await asyncio.get_running_loop().create_server(
                lambda: ClientConnection(self._proxy),
                host,
                port,
                ssl=tls,
                backlog=BACKLOG,
                reuse_port=options.share_port,
                start_serving=False,
            )
        self._stack.push_async_callback(self._drain, server)
        address = min(endpoints.join_address(*bound.getsockname()[:2]) for bound in server.sockets)
        if options.share_port:
            sharing = join_port(options.state_dir, address, self._link.endpoint)
            self._list_port_sharers = self._stack.enter_context(sharing)
        await self._wait_for(self._can_serve)
        if self._stopped.is_set():
            return []
        lines = await self._serve_monitors()  # first, so that a successor which fails has taken no clients
        with _explain_taken(host, port):
            await server.start_serving()
        await self._wait_for(self._can_take_over)
        scheme = "https" if tls else "http"
        servers = humanize.count(len(self._router.backends), "server")
        return [f"{scheme}://{address} leads to {servers}", *lines]

    async def _wait_for(self, condition: Callable[[], bool]) -> None:
        while not (condition() or self._stopped.is_set()):
            await asyncio.sleep(PERIOD_NS / SECOND)

    def _can_serve(self) -> bool:
        """An open port means that requests are served. That needs backends, and with slots an arbiter."""
        if self._router.limits_digest:
            return self._link.queue.core.choice.arbiter is not None
        return bool(self._router.backends) or self._can_take_over()

    def _can_take_over(self) -> bool:
        """A predecessor on the same port may be the only link with other gateways and agents, until they dial us."""
        needs_links = self._router.limits_digest or self._options.accept_agents
        if self._options.share_port and needs_links:
            return self._link.queue.core.choice.is_eligible(time.monotonic_ns())
        return True

    async def _drain(self, server: asyncio.Server) -> None:
        """Accept no more connections, and wait for requests under way; say so if it takes time."""
        if self._options.share_port:
            await empty_backlog(server, self._complain)
        server.close()
        timeout_s = self._options.drain_timeout_ns / SECOND
        text = f"waiting up to {timeout_s:g} s for open requests; press Ctrl-C again to abort them"
        notice = asyncio.get_running_loop().call_later(2 * LOOK_S, self._say, text)
        await self._proxy.drain(timeout_s)
        notice.cancel()

    async def _steer_haproxy(self, path: Path) -> list[str]:
        options = self._options
        haproxy = Haproxy(path, options.haproxy_backend, self._router, options.names_backends, self._complain)
        await haproxy.begin()
        self._start_task(haproxy.run(self._finished))
        lines = await self._serve_monitors()
        servers = humanize.count(len(self._router.backends), "server")
        return [f"HAProxy's backend {haproxy.backend} has {servers}", *lines]

    async def _serve_monitors(self) -> list[str]:
        """Open the ports for agent checks and the status page. Return the lines that announce them."""
        options = self._options
        if options.agent_checks is not None:
            with _explain_taken(*options.agent_checks):
                checks = await serve_agent_checks(self._router, options.agent_checks)
            await self._stack.enter_async_context(checks)
        if options.status is None:
            return []
        address = await self._serve_status(*options.status)
        return [f"status at http://{address}"]

    async def _serve_status(self, host: str, port: int) -> str:
        async def answer(request: web.BaseRequest) -> web.StreamResponse:
            found = describe_gateway(self._router, self._link.queue.core, time.monotonic_ns())
            return show_status(found, self._proxy.counts, request)

        runner = web.ServerRunner(web.Server(answer))
        await runner.setup()
        self._stack.push_async_callback(runner.cleanup)
        with _explain_taken(host, port):
            await web.TCPSite(runner, host, port).start()
        return endpoints.join_address(*runner.addresses[0][:2])

    async def _keep_up_to_date(self) -> None:
        """Tell other gateways our loads, and do the periodic work."""
        look_at = 0.0
        while not (self._finished.is_set() or self._link.has_failed):
            self._link.tell()
            if time.monotonic() >= look_at:
                look_at = time.monotonic() + LOOK_S
                self._look(time.monotonic_ns())
            await asyncio.sleep(PERIOD_NS / SECOND)

    def _look(self, now: int) -> None:
        self._proxy.expire()
        if self._access_log is not None:
            self._access_log.flush()
        if self._directory is not None and self._router.limits_digest:
            self._directory.warn_if_apart(now, self._link.queue.core.count_totals().gateways)
        with _keep_previous(self._complain_of_list):
            self._backends.reload(now)
        self._backends.log_states(now)
        with _keep_previous(self._complain_of_certificate):
            if self._certificate is not None and self._certificate.reload():
                self._say(f"new certificate from {self._certificate.path}")
        for endpoint in self._list_port_sharers():
            self._link.try_dialling(endpoint)

    def _on_loop_error(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Say once if too many connections are open. asyncio would write a thousand tracebacks a second."""
        if getattr(context.get("exception"), "errno", None) in OUT_OF_FILES:
            self._proxy.report_lack_of_files()
        elif not _is_late_tls_write(context):
            loop.default_exception_handler(context)


@contextmanager
def _keep_previous(complain: Complaint) -> Iterator[None]:
    """Report once if a reload fails."""
    try:
        yield
    except ZlbError as error:
        complain(f"{error}; keeping the previous one")
    else:
        complain("")


def _stop_on_signals() -> asyncio.Event:
    """Return an event that SIGINT, SIGTERM and SIGHUP set; the next SIGINT kills this process.

    SIGHUP is ignored if it was, as under `nohup`, and without a terminal.
    """
    stopped, loop = asyncio.Event(), asyncio.get_running_loop()

    def on_signal() -> None:
        if not stopped.is_set():
            stopped.set()
            signal.signal(signal.SIGINT, signal.SIG_DFL)

    ignore_hangup_without_terminal()
    for number in list_stop_signals():
        loop.add_signal_handler(number, on_signal)
    return stopped


def _is_late_tls_write(context: dict[str, Any]) -> bool:
    """Return whether uvloop's TLS has written to its own closed socket, as it may when a client leaves early."""
    ending = f"{context.get('transport')!r}; the handler is closed"  # its `is_closing` is still false
    return context["message"] == "Fatal error on SSL protocol" and str(context["exception"]).endswith(ending)


def _is_our_fault(record: logging.LogRecord) -> bool:
    """Return whether an error is more than a malformed request, which was answered."""
    return not record.exc_info or not isinstance(record.exc_info[1], HttpProcessingError)


@contextmanager
def _explain_taken(host: str, port: int) -> Iterator[None]:
    """Raise `ZlbError` (BIND) if nobody can listen there."""
    try:
        yield
    except OSError as error:
        why = str(error.strerror).rpartition(": ")[2]  # asyncio puts the address in front once more
        raise ZlbError(f"cannot listen on {host}:{port}: {why}", ExitCode.BIND) from None
