"""Controls an HAProxy through its runtime API: it forwards requests, and `Router` sets the weights of its servers.

HAProxy only sees its own requests. Weights tell it what those of other balancers and the servers' machines add.

Weights follow only sustained load. Reacting to each long request helps `random(2)` but hurts `leastconn`, which already
sees it.
"""

import asyncio
import csv
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from zlb.core.complaint import Complaint
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.limits import MS
from zlb.drivers.async_waits import wait_until
from zlb.drivers.system.sockets import open_unix_connection
from zlb.protocols.gateway.router import Router

ROUND_S = 0.2
"""The time between two readings of HAProxy's measurements. Weights that changed more often would let the load swing."""
ANSWER_S = 2.0
"""An HAProxy that takes longer to answer is gone."""
WEIGHT_CHANGE_MIN = 0.05
"""A weight that would change by a smaller share stays."""
PREFIX = "zlb-"
"""The prefix of names of servers that we have added, and may remove."""


class HaproxyServer(NamedTuple):
    """A server in the answer to `show stat`: its current requests, those of the last second, and how long they took."""

    name: str
    address: str
    status: str
    weight: int
    requests: int
    rate: int
    took_ns: int
    served: int


class Haproxy:
    """The servers of `backend` of the HAProxy at the socket `path`. An empty `backend` stands for the only one.

    With `adds_servers`, servers that `router` has and HAProxy lacks are added there, and removed once they are gone.
    Otherwise `router` gets those that HAProxy has.
    """

    def __init__(
        self, path: Path, backend: str, router: Router, adds_servers: bool, say: Callable[[str], None]
    ) -> None:
        self._path, self.backend, self._router = path, backend, router
        self._adds_servers, self._complain = adds_servers, Complaint(say)

    async def begin(self) -> None:
        """Find the backend. Raise `ZlbError` if HAProxy does not answer (UNREACHABLE), or if there are several."""
        lines = await self._read_stat("show stat")
        names = list(dict.fromkeys(line["pxname"] for line in lines if line["svname"] == "BACKEND"))
        if not self.backend and len(names) == 1:
            self.backend = names[0]
        if self.backend not in names:
            raise ZlbError(
                f"choose one of HAProxy's backends with --haproxy-backend: {', '.join(names)}", ExitCode.USAGE
            )
        await self.update(time.monotonic_ns())

    async def run(self, stopped: asyncio.Event) -> None:
        """Keep HAProxy up to date until `stopped`. Report once if it does not answer, and go on trying."""
        while not stopped.is_set():
            await wait_until(stopped, ROUND_S)
            try:
                await self.update(time.monotonic_ns())
                self._complain("")
            except ZlbError as error:
                self._complain(f"{error}; still trying")

    async def update(self, now: int) -> None:
        """Read HAProxy's measurements, and send it commands. Raise `ZlbError` if it does not answer."""
        lines = await self._read_stat(f"show stat {self.backend} 4 -1")
        # Slots of a server-template have no address until DNS fills them.
        servers = [_read_server(line) for line in lines if line["addr"]]
        addresses = list(dict.fromkeys(server.address for server in servers))
        if not self._adds_servers and addresses != [*self._router.backends]:
            self._router.set_backends(now, addresses)
        observe(self._router, now, servers)
        commands = plan_commands(self._router, now, self.backend, servers)
        for command in commands:
            answer = (await self._ask(command)).strip()
            is_busy = command.startswith("del ")  # a connection is still open: the next round tries again
            if answer and not is_busy and not answer.startswith("New server registered"):
                raise ZlbError(f"HAProxy refuses {command.partition(';')[0]!r}: {answer}", ExitCode.FAILED)

    async def _read_stat(self, command: str) -> list[dict[str, str]]:
        return list(csv.DictReader((await self._ask(command)).removeprefix("# ").splitlines()))

    async def _ask(self, command: str) -> str:
        try:
            async with asyncio.timeout(ANSWER_S):
                reader, writer = await open_unix_connection(self._path)
                try:
                    writer.write(f"{command}\n".encode())
                    return (await reader.read(-1)).decode(errors="replace")
                finally:
                    writer.close()
        except (OSError, TimeoutError) as error:
            why = getattr(error, "strerror", None) or "no answer"
            raise ZlbError(f"no HAProxy at {self._path}: {why}", ExitCode.UNREACHABLE) from None


def _read_server(line: dict[str, str]) -> HaproxyServer:
    weight, requests, rate, took_ms, served = (
        int(line[key] or 0) for key in ("uweight", "scur", "rate", "ttime", "stot")
    )
    return HaproxyServer(
        line["svname"], line["addr"], line["status"], weight, requests, rate, took_ms * MS, served
    )


def observe(router: Router, now: int, servers: list[HaproxyServer]) -> None:
    """Tell `router` how many requests each server has, and how slow it is compared with all servers."""
    seen = [one for one in servers if one.took_ns]
    weight = sum(one.rate + 1 for one in seen)
    average_ns = sum((one.rate + 1) * one.took_ns for one in seen) // weight if seen else MS
    router.classes.set_average(max(MS, average_ns))
    by_address: dict[str, list[HaproxyServer]] = {}
    for server in servers:
        by_address.setdefault(server.address, []).append(server)
    for backend in router.list_known():
        aliases = by_address.get(backend.address, [])
        took_ns = max((server.took_ns for server in aliases), default=0)
        slowness = (took_ns + MS) / (router.classes.average_ns + MS) if took_ns else 1.0
        requests = sum(server.requests for server in aliases)
        ended = sum(server.served for server in aliases) - requests
        backend.observe(now, requests, ended, router.classes.average_ns, slowness)


def plan_commands(router: Router, now: int, backend: str, servers: list[HaproxyServer]) -> list[str]:
    """Return the commands that add, remove and drain servers, and set weights from 1 to 100."""
    commands = []
    weights, drained = router.find_weights(now), router.find_drained(now)
    present = {server.address for server in servers}
    for address, weight in weights.items():
        if address not in present:
            name = f"{backend}/{PREFIX}{address.translate({91: None, 93: None})}"
            commands += [
                f"add server {name} {address} weight {weight} check",  # default-server does not apply
                f"enable server {name}",
                f"enable health {name}",
            ]
    for one in servers:
        if one.address not in weights:
            continue
        weight = weights[one.address]
        if abs(weight - one.weight) > WEIGHT_CHANGE_MIN * one.weight:
            commands.append(f"set weight {backend}/{one.name} {weight}")
        is_drained = one.status.startswith("DRAIN")
        if is_drained != (one.address in drained) and not one.status.startswith(("MAINT", "DOWN")):
            commands.append(f"set server {backend}/{one.name} state {'ready' if is_drained else 'drain'}")
    for one in servers:
        if one.address in weights or not one.name.startswith(PREFIX):
            continue
        name = f"{backend}/{one.name}"
        if one.requests:
            commands += [] if one.status.startswith("DRAIN") else [f"set server {name} state drain"]
        else:
            commands += [f"set server {name} state maint", f"del server {name}"]
    return commands


def answer_agent_check(router: Router, now: int, address: str) -> str:
    """Return the answer to an agent check of the server at `address`: its weight in per cent of the greatest one."""
    if address not in router.backends:
        return "up"  # we know nothing of it
    if address in router.find_drained(now):
        return "drain"
    return f"ready {router.find_weights(now)[address]}%"


async def serve_agent_checks(router: Router, where: tuple[str, int]) -> asyncio.Server:
    """Answer agent checks. Each of them sends the HOST:PORT of its server."""

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            async with asyncio.timeout(ANSWER_S):
                line = await reader.readline()
                text = answer_agent_check(router, time.monotonic_ns(), line.decode(errors="replace").strip())
                writer.write(f"{text}\n".encode())
                await writer.drain()
        except TimeoutError, ValueError, ConnectionError:  # no agent check: it gets no answer
            pass
        finally:
            writer.close()

    return await asyncio.start_server(answer, *where, limit=1024)
