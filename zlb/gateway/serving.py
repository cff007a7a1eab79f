"""Runs a gateway until a signal ends it: the proxy, its status page and its connections with other gateways."""

from __future__ import annotations

import asyncio
import errno
import logging
import random
import signal
import ssl
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import AsyncExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from aiohttp import ClientError, ClientSession, ClientTimeout, web
from aiohttp.http_exceptions import HttpProcessingError
from yarl import URL

from zlb.core import endpoints, humanize
from zlb.core.complaint import Complaint
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint
from zlb.core.limits import SECOND
from zlb.drivers.async_waits import wait_until
from zlb.drivers.dns import with_own_address
from zlb.drivers.system.directories import default_state_dir
from zlb.drivers.system.signals import ignore_hangup_without_terminal, list_stop_signals
from zlb.gateway.access_log import AccessLog, Log, Served
from zlb.gateway.backend_list import BackendList, BackendsFeed, BackendsFile
from zlb.gateway.certificate import CertificateFiles
from zlb.gateway.forwarding import Network
from zlb.gateway.gateway_directory import GatewayDirectory
from zlb.gateway.gateway_link import GatewayLink
from zlb.gateway.haproxy import Haproxy, serve_agent_checks
from zlb.gateway.proxy import Proxy, ProxyServer, Sticky
from zlb.gateway.status import AnswerCounts, show_status
from zlb.gateway.upstream import SILENCE_S
from zlb.protocols.gateway.backend import SLOW_START_NS, Backend
from zlb.protocols.gateway.policies import DEFAULT_POLICY, POLICIES
from zlb.protocols.gateway.router import PERIOD_NS, Router

Say = Callable[[str], None]
"""Gets a line for people."""
ANY_LOCAL_PORT = Endpoint("tcp://127.0.0.1:*")
LOOK_S = 0.5
"""The time between two looks at the files of servers and of the certificate."""
IDLE_S = 75.0
"""How long a connection may be open without a request, or with an incomplete head."""
DRAIN_S = 30.0
"""How long requests may still take when the gateway ends."""
CHECK_EVERY_S = 2.0
CHECK_TIMEOUT_S = 2.0
CHECKS_AT_ONCE = 100
"""With more servers than answer within `CHECK_EVERY_S`, each is asked less often."""


@dataclass(frozen=True, slots=True)
class GatewayOptions:
    """Where a gateway listens, and where it sends requests. Files may change at any time."""

    listen: tuple[str, int]
    backends: tuple[str, ...]
    backends_file: Path | None = None
    backends_feed: str | None = None
    feed_peers: tuple[Endpoint, ...] = ()
    """Nodes that know the feed; none: this machine publishes it."""
    status: tuple[str, int] | None = None
    gossip: Endpoint = ANY_LOCAL_PORT
    peers: tuple[Endpoint, ...] = ()
    trackers: tuple[Endpoint, ...] = ()
    """Trackers that know other gateways."""
    state_dir: Path = field(default_factory=default_state_dir)
    requests_max: int = 256
    policy: str = DEFAULT_POLICY
    accept_agents: bool = False
    """Whether servers may come with their agents."""
    check: str | None = None
    """The path that health checks ask for."""
    sticky: Sticky = Sticky.NO
    access_log: Path | None = None
    certificate: tuple[Path, Path] | None = None
    """Files of the certificate and of its key, perhaps the same."""
    share_port: bool = False
    """Whether other processes may listen at the same place."""
    haproxy: Path | None = None
    """The socket of an HAProxy that forwards requests in place of this process."""
    haproxy_backend: str = ""
    agent_checks: tuple[str, int] | None = None
    """Where to answer the agent checks of HAProxy."""
    idle_timeout_s: float = SILENCE_S
    trusted_proxies: tuple[Network, ...] = ()
    """Addresses whose `X-Forwarded-*` headers are believed."""


class Gateway:
    """A router, a proxy, and what keeps both up to date. Has to be created in an event loop."""

    def __init__(
        self, options: GatewayOptions, feed: BackendsFeed | None, log: Log, say: Say, complain: Say
    ) -> None:
        self.options, self._feed, self._say, self._complain = options, feed, say, Complaint(complain)
        self._file = None if options.backends_file is None else BackendsFile(options.backends_file)
        self._backends = self._read_backends()
        self.router = Router((), options.requests_max, random.Random(), POLICIES[options.policy])
        self.router.set_backends(-SLOW_START_NS, *self._backends)  # all are new: none needs to be spared
        self.counts = AnswerCounts()
        self._logs = [self.counts.add, log]
        self.access_log = None if options.access_log is None else AccessLog(options.access_log, complain)
        if self.access_log is not None:
            self._logs.append(self.access_log.write)
        self.certificate = None if options.certificate is None else CertificateFiles(*options.certificate)
        self.proxy = Proxy(
            self.router, self._log, options.sticky, options.idle_timeout_s, options.trusted_proxies
        )

    async def close(self) -> None:
        """Close the connections with servers, and the access log."""
        await self.proxy.close()
        if self.access_log is not None:
            self.access_log.close()

    async def show_status(self, request: web.BaseRequest) -> web.StreamResponse:
        """Answer requests for the status page."""
        return show_status(self.router, self.counts, time.monotonic_ns(), request)

    async def keep_up_to_date(self, link: GatewayLink, stopped: asyncio.Event) -> None:
        """Tell other gateways our loads, and reload files that have changed, until `stopped`."""
        look_at = time.monotonic() + LOOK_S
        while not stopped.is_set():
            link.tell()
            if time.monotonic() >= look_at:
                look_at = time.monotonic() + LOOK_S
                self._follow_files()
                self.proxy.upstream.expire()
            await wait_until(stopped, PERIOD_NS / SECOND)

    def _log(self, served: Served) -> None:
        for log in self._logs:
            log(served)

    def _read_backends(self) -> BackendList:
        lists = [BackendList(self.options.backends)]
        lists += [source.read() for source in (self._file, self._feed) if source is not None]
        return BackendList(
            tuple(address for one in lists for address in one.addresses),
            frozenset().union(*(one.draining for one in lists)),
        )

    def _follow_files(self) -> None:
        """Apply changed files and feeds. Report an invalid one once, and keep the old content."""
        try:
            if self._file is not None:
                self._file.look(time.monotonic_ns())
            found = self._read_backends()
            if found != self._backends:
                if not (found.addresses or self.options.accept_agents):  # more likely a mistake than a wish
                    raise ZlbError("the list of servers is empty", ExitCode.USAGE)
                self.router.set_backends(time.monotonic_ns(), *found)
                self._backends = found
                self._say(
                    f"{humanize.count(len(self.router.backends), 'server')}, {len(found.draining)} of them draining"
                )
            if self.certificate is not None and self.certificate.reload():
                self._say(f"new certificate from {self.certificate.path}")
            self._complain("")
        except ZlbError as error:
            self._complain(f"{error}; keeping the previous one")


async def _serve_proxy(stack: AsyncExitStack, gateway: Gateway, options: GatewayOptions, say: Say) -> str:
    """Listen for clients until `stack` is closed. Return where."""
    tls = None if gateway.certificate is None else gateway.certificate.context
    runner = web.ServerRunner(
        ProxyServer(
            gateway.proxy.handle, handler_cancellation=True, auto_decompress=False, keepalive_timeout=IDLE_S
        ),
        shutdown_timeout=DRAIN_S,
    )
    stack.push_async_callback(_finish_requests, runner, say)
    stack.push_async_callback(gateway.proxy.close_websockets)
    return await _listen(runner, *options.listen, tls, options.share_port)


async def run_gateway(options: GatewayOptions, log: Log, say: Say, complain: Say) -> None:
    """Forward requests until a signal; then finish those under way. Raise `ZlbError` if it cannot start.

    `complain` gets a line about what goes wrong, `say` about all else.
    With `options.haproxy`, an HAProxy forwards them, and is told what we know.
    """
    logging.getLogger("aiohttp.server").addFilter(_is_our_fault)
    _explain_lack_of_files(complain)
    async with AsyncExitStack() as stack:
        feed = None
        if options.backends_feed is not None:
            feed = stack.enter_context(
                closing(BackendsFeed(options.backends_feed, options.feed_peers, options.state_dir))
            )
        gateway = Gateway(options, feed, log, say, complain)
        proxy, router = gateway.proxy, gateway.router
        link = GatewayLink(
            options.gossip, options.peers, options.state_dir, router, options.accept_agents, say
        )
        await proxy.start()
        stopped = _stop_on_signals()
        stack.push_async_callback(asyncio.to_thread, link.close)
        if options.trackers:
            find = partial(
                GatewayDirectory,
                options.trackers,
                options.state_dir,
                link.endpoint,
                link.try_dialling,
                complain,
            )
            stack.push_async_callback(asyncio.to_thread, (await asyncio.to_thread(find)).close)
        stack.push_async_callback(gateway.close)
        tasks: list[Callable[[], Coroutine[Any, Any, None]]] = [
            partial(gateway.keep_up_to_date, link, stopped)
        ]
        if options.haproxy is None:
            where = await _serve_proxy(stack, gateway, options, say)
            say(f"{where} leads to {humanize.count(len(router.backends), 'server')}")
        else:
            adds_servers = bool(
                options.backends or options.backends_file or options.backends_feed or options.accept_agents
            )
            haproxy = Haproxy(options.haproxy, options.haproxy_backend, router, adds_servers, complain)
            await haproxy.begin()
            tasks.append(partial(haproxy.run, stopped))
            say(f"HAProxy's backend {haproxy.backend} has {humanize.count(len(router.backends), 'server')}")
        if options.agent_checks is not None:
            with _explain_taken(*options.agent_checks):
                checks = await serve_agent_checks(router, options.agent_checks)
            await stack.enter_async_context(checks)
        if options.status is not None:
            runner = web.ServerRunner(web.Server(gateway.show_status))
            stack.push_async_callback(runner.cleanup)
            say(f"status at {await _listen(runner, *options.status)}")
        say(f"other gateways join with --peer {with_own_address(link.endpoint)}")
        if options.check is not None:
            tasks.append(partial(check_servers, router, proxy.session, options.check, stopped))
        await asyncio.gather(*(task() for task in tasks))


def _explain_lack_of_files(complain: Say) -> None:
    """Say once if too many connections are open. asyncio would write a thousand tracebacks a second."""
    told = False

    def on_error(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        nonlocal told
        if getattr(context.get("exception"), "errno", None) not in (errno.EMFILE, errno.ENFILE):
            loop.default_exception_handler(context)
        elif not told:
            told = True
            complain("too many connections: this process may not open more files; raise ulimit -n")

    asyncio.get_running_loop().set_exception_handler(on_error)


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


async def _finish_requests(runner: web.ServerRunner, say: Say) -> None:
    """Accept no more connections, and wait for requests under way; say so if it takes time."""
    text = f"waiting up to {DRAIN_S:.0f} s for open requests; press Ctrl-C again to abort them"
    told = asyncio.get_running_loop().call_later(LOOK_S, say, text)
    await runner.cleanup()
    told.cancel()


def _is_our_fault(record: logging.LogRecord) -> bool:
    """Return whether an error is more than a malformed request, which was answered."""
    return not record.exc_info or not isinstance(record.exc_info[1], HttpProcessingError)


async def _listen(
    runner: web.ServerRunner,
    host: str,
    port: int,
    tls: ssl.SSLContext | None = None,
    share_port: bool = False,
) -> str:
    """Accept connections at `host` and `port`. Return the URL."""
    await runner.setup()
    with _explain_taken(host, port):
        await web.TCPSite(runner, host, port, ssl_context=tls, reuse_port=share_port or None).start()
    host, port = runner.addresses[0][:2]
    return f"http{'s' if tls else ''}://{endpoints.join_address(host, port)}"


@contextmanager
def _explain_taken(host: str, port: int) -> Iterator[None]:
    """Raise `ZlbError` (BIND) if nobody can listen there."""
    try:
        yield
    except OSError as error:
        why = str(error.strerror).rpartition(": ")[2]  # asyncio puts the address in front once more
        raise ZlbError(f"cannot listen on {host}:{port}: {why}", ExitCode.BIND) from None


async def check_servers(router: Router, session: ClientSession, path: str, stopped: asyncio.Event) -> None:
    """Request `path` from every server every two seconds, until `stopped`. Status codes below 400 are good."""
    slots = asyncio.Semaphore(CHECKS_AT_ONCE)

    async def check(backend: Backend) -> None:
        async with slots:
            url = URL(f"http://{backend.address}{path}", encoded=True)
            try:
                async with session.get(
                    url, allow_redirects=False, timeout=ClientTimeout(CHECK_TIMEOUT_S)
                ) as answer:
                    is_ok = answer.status < 400
            except (ClientError, TimeoutError, OSError):
                is_ok = False
        backend.on_check(time.monotonic_ns(), is_ok)

    loop = asyncio.get_running_loop()
    while not stopped.is_set():
        next_at = loop.time() + CHECK_EVERY_S
        await asyncio.gather(*(check(backend) for backend in router.backends.values()))
        with suppress(TimeoutError):
            async with asyncio.timeout_at(next_at):
                await stopped.wait()
