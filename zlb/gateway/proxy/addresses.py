"""Looks up the addresses of a backend, and keeps them for when the name server is slow or down."""

import asyncio
import socket

LOOKUP_S = 15.0
"""How long a connection waits for the first addresses. Resolvers try their next server after 5 s."""
REFRESH_S = 0.1
"""How long it waits for newer ones. With a fast name server, a backend that has moved is thus followed at once."""


class HostAddresses:
    """The addresses of one backend. Concurrent connections share a lookup, which outlasts their patience."""

    def __init__(self, host: str) -> None:
        self._host = host
        self._known: list[str] = []
        self._lookup: asyncio.Task[None] | None = None
        self._began_s = 0.0
        self._problem = "the name server does not answer"
        self.failed_at: dict[str, float] = {}
        """When each address last took no connection. `BackendConnections.dial` records it, by the event loop's
        clock."""

    async def find(self) -> list[str]:
        """Return the addresses, with those that have failed last. Raise `OSError` if there is none."""
        if self._known == [self._host]:
            return self._known
        loop = asyncio.get_running_loop()
        if self._lookup is None or self._lookup.done():
            self._lookup = loop.create_task(self._look_up())
            self._began_s = loop.time()
        patience_s = self._began_s + REFRESH_S - loop.time() if self._known else LOOKUP_S
        await asyncio.wait([self._lookup], timeout=max(0, patience_s))
        if not self._known:
            raise OSError(self._problem)
        self.failed_at = {address: self.failed_at.get(address, 0) for address in self._known}
        return sorted(self.failed_at, key=self.failed_at.__getitem__)

    async def _look_up(self) -> None:
        try:
            found = await asyncio.get_running_loop().getaddrinfo(self._host, 0, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError) as error:  # the latter for a name such as "a..b"
            self._problem = f"its name cannot be resolved: {error}"
            if getattr(error, "errno", None) == socket.EAI_NONAME:  # its address may be another machine's now
                self._known = []
        else:  # `getnameinfo` keeps the zone of an IPv6 address
            numeric = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV
            self._known = [socket.getnameinfo(address, numeric)[0] for *_, address in found]
