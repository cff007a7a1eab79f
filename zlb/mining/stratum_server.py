"""The sockets of `--serve`. Connections share nothing with the grid's bus: they get work and submit shares."""

import asyncio
import itertools
import os
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from ipaddress import ip_network
from typing import cast

from zlb.core import limits
from zlb.core.endpoints import join_address
from zlb.core.errors import ExitCode, ZlbError
from zlb.mining.events import StratumListening
from zlb.mining.options import SoloOptions
from zlb.mining.rig import Reporter, Rig
from zlb.protocols.mining.headers import HeaderTemplate, Solution
from zlb.protocols.mining.miner_session import EXTRANONCE_BYTES, AcceptedShare, MinerSession, RefusedShare
from zlb.protocols.mining.stratum import RejectCode, StratumError
from zlb.protocols.mining.window import STRATUM_WORKER

TICK_S = 5.0
SMALL_COINBASE_BYTES = 255
"""NerdMiner's firmware hashes no more of a coinbase, so its shares then look like random numbers."""
OnSolution = Callable[[HeaderTemplate, Solution], None]


class StratumServer:
    def __init__(
        self, rig: Rig, options: SoloOptions, on_solution: OnSolution, on_refused_block: OnSolution
    ) -> None:
        self.rig, self.on_solution, self.on_refused_block = rig, on_solution, on_refused_block
        self.report = Reporter(rig.report.emit)
        """With a budget of its own, so that strangers cannot crowd out other warnings."""
        self.per_network = Counter[str]()
        self.connections: set[_MinerConnection] = set()
        self.template: HeaderTemplate | None = None
        self.buffer = bytearray(limits.MINER_LINE_BYTES_MAX)
        """Small reads keep one connection from holding up the loop."""
        self._difficulties = options.share_difficulty, options.min_difficulty
        self._numbers = itertools.count(1)
        self._listener: asyncio.Server | None = None

    async def listen(self, host: str, port: int) -> None:
        loop = asyncio.get_running_loop()
        try:
            self._listener = await loop.create_server(
                self._accept, "0.0.0.0" if host == "*" else host, port, backlog=limits.BACKLOG
            )
        except (OSError, UnicodeError) as error:
            number = getattr(error, "errno", None) or 0
            reason = os.strerror(number) if number > 0 else "not an address of this machine"
            raise ZlbError(f"cannot listen on {join_address(host, port)}: {reason}", ExitCode.BIND) from None
        for listener in self._listener.sockets:
            self.rig.report.emit(
                StratumListening(f"stratum+tcp://{join_address(*listener.getsockname()[:2])}")
            )
        self._tick()

    def set_work(self, template: HeaderTemplate) -> None:
        self.template = template
        for connection in self.connections:
            with connection.step() as session:
                session.set_work(template)

    def close(self) -> None:
        if self._listener is not None:
            self._listener.close()
        for connection in self.connections:
            connection.transport.abort()

    def _accept(self) -> _MinerConnection:
        session = MinerSession(
            time.monotonic_ns(), next(self._numbers), self.rig.status.chain, *self._difficulties
        )
        return _MinerConnection(self, session)

    def _tick(self) -> None:
        for connection in self.connections:
            with connection.step() as session:
                session.on_tick(time.monotonic_ns())
        asyncio.get_running_loop().call_later(TICK_S, self._tick)


class _MinerConnection(asyncio.BufferedProtocol):
    transport: asyncio.Transport
    _host: str

    def __init__(self, server: StratumServer, session: MinerSession) -> None:
        self._server, self._session, self._rig = server, session, server.rig

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport, server = cast("asyncio.Transport", transport), self._server
        self._host, *_ = transport.get_extra_info("peername") or ("an unknown address",)
        # One IPv6 machine has a whole /64.
        self._network = str(ip_network((self._host, 64), strict=False)) if ":" in self._host else self._host
        server.connections.add(self)
        server.per_network[self._network] += 1
        self._rig.status.stratum_miners = len(server.connections)
        with self.step() as session:
            if len(server.connections) > limits.MINER_CONNECTIONS_MAX:
                raise StratumError(f"the server is full ({limits.MINER_CONNECTIONS_MAX:,} connections)")
            if server.per_network[self._network] > limits.MINER_CONNECTIONS_PER_HOST_MAX:
                raise StratumError(
                    f"its address has {limits.MINER_CONNECTIONS_PER_HOST_MAX:,} connections already"
                )
            if server.template is not None:
                session.set_work(server.template)

    def connection_lost(self, error: Exception | None) -> None:
        self._server.connections.discard(self)
        self._server.per_network[self._network] -= 1
        if not self._server.per_network[self._network]:
            del self._server.per_network[self._network]
        self._rig.status.stratum_miners = len(self._server.connections)

    def get_buffer(self, size_hint: int) -> bytearray:
        return self._server.buffer

    def buffer_updated(self, count: int) -> None:
        with self.step() as session:
            for event in session.receive(time.monotonic_ns(), bytes(self._server.buffer[:count])):
                if isinstance(event, AcceptedShare):
                    if event.hashes:
                        self._rig.credit(STRATUM_WORKER, event.address, event.hashes)
                    self._server.on_solution(event.template, event.solution)
                else:
                    self._on_refusal(event)

    def _on_refusal(self, share: RefusedShare) -> None:
        server, text = self._server, f"rejected a share of {share.user} at {self._host}: {share.reason}"
        if share.block is not None:
            server.on_refused_block(*share.block)
        self._rig.count_share("stale" if share.code is RejectCode.STALE else "rejected")
        size = len(server.template.coinbase(bytes(EXTRANONCE_BYTES))) if server.template else 0
        if share.code is RejectCode.LOW_DIFFICULTY and size > SMALL_COINBASE_BYTES:
            text += f"; small devices such as NerdMiner need --max-coinbase {SMALL_COINBASE_BYTES}"
        server.report.warn_sparingly(text)

    @contextmanager
    def step(self) -> Iterator[MinerSession]:
        """Send what the session produces. Disconnect if it fails, or if the miner does not read."""
        failure = ""
        try:
            yield self._session
        except StratumError as error:
            failure = str(error)
        if self.transport.is_closing():
            return
        self.transport.write(self._session.stream.take_output())
        if failure or self.transport.get_write_buffer_size() > limits.MINER_UNREAD_BYTES_MAX:
            self._server.report.warn_sparingly(
                f"dropped the Stratum miner at {self._host}: {failure or 'it does not read'}"
            )
            self.transport.abort()
