"""The sockets of `--serve`. Connections share nothing with the grid's bus: they get work and submit shares."""

from __future__ import annotations

import asyncio
import itertools
import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import cast

from zlb.core import limits
from zlb.core.endpoints import join_address
from zlb.core.errors import ExitCode, ZlbError
from zlb.mining.events import StratumListening
from zlb.mining.rig import Rig
from zlb.protocols.mining.headers import HeaderTemplate, Solution
from zlb.protocols.mining.miner_session import AcceptedShare, MinerSession
from zlb.protocols.mining.stratum import StratumError

WORKER = "stratum miners"
"""Their name in the accounts. No node can have it, because of the space."""
TICK_S = 5.0


class StratumServer:
    def __init__(
        self, rig: Rig, difficulty: float, on_solution: Callable[[HeaderTemplate, Solution], None]
    ) -> None:
        self.rig, self.on_solution = rig, on_solution
        self.connections: set[_MinerConnection] = set()
        self.template: HeaderTemplate | None = None
        self.buffer = bytearray(limits.MINER_LINE_BYTES_MAX)
        """Small reads keep one connection from holding up the loop."""
        self._difficulty = difficulty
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
            time.monotonic_ns(), next(self._numbers), self.rig.status.chain, self._difficulty
        )
        return _MinerConnection(self, session)

    def _tick(self) -> None:
        for connection in self.connections:
            with connection.step() as session:
                session.on_tick(time.monotonic_ns())
        asyncio.get_running_loop().call_later(TICK_S, self._tick)


class _MinerConnection(asyncio.BufferedProtocol):
    transport: asyncio.Transport

    def __init__(self, server: StratumServer, session: MinerSession) -> None:
        self._server, self._session, self._rig = server, session, server.rig

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport, server = cast("asyncio.Transport", transport), self._server
        server.connections.add(self)
        self._rig.status.stratum_miners = len(server.connections)
        with self.step() as session:
            if len(server.connections) > limits.MINER_CONNECTIONS_MAX:
                raise StratumError(f"the server is full ({limits.MINER_CONNECTIONS_MAX:,} connections)")
            if server.template is not None:
                session.set_work(server.template)

    def connection_lost(self, error: Exception | None) -> None:
        self._server.connections.discard(self)
        self._rig.status.stratum_miners = len(self._server.connections)

    def get_buffer(self, size_hint: int) -> bytearray:
        return self._server.buffer

    def buffer_updated(self, count: int) -> None:
        with self.step() as session:
            for event in session.receive(time.monotonic_ns(), bytes(self._server.buffer[:count])):
                if isinstance(event, AcceptedShare):
                    self._rig.credit(WORKER, event.address, event.hashes)
                    self._server.on_solution(event.template, event.solution)
                else:
                    self._rig.count_share(event.outcome)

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
            host, *_ = self.transport.get_extra_info("peername") or ("an unknown address",)
            self._rig.report.warn_sparingly(
                f"dropped the Stratum miner at {host}: {failure or 'it does not read'}"
            )
            self.transport.abort()
