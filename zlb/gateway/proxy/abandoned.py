"""Keeps the slot of a request whose client has left, because the backend may still work on it."""

from time import monotonic_ns

from zlb.gateway.proxy.backend_connection import BackendConnection
from zlb.gateway.proxy.responses import ResponseReader
from zlb.gateway.proxy.server import Proxy
from zlb.protocols.gateway.router import Route
from zlb.protocols.gateway.verdicts import Verdict


class AbandonedRequest:
    """A request without a client. Its connection stays open: most backends answer a close with a close, and work on.

    It ends at the response head, at a close or at `deadline`. Without a head, the backend gets `verdict`.
    """

    def __init__(
        self,
        proxy: Proxy,
        route: Route,
        connection: BackendConnection,
        deadline: int,
        verdict: Verdict | None,
    ) -> None:
        self._proxy = proxy
        self._route = route
        self._connection = connection
        self._deadline = deadline
        self._verdict = verdict
        connection.exchange = self

    def on_response(self, reader: ResponseReader) -> None:
        if reader.response is not None:
            self._verdict = Verdict.INCOMPLETE  # an error may only say that the upload was cut short
            self.abort()

    def on_upload(self) -> None:
        """Nothing more is sent."""

    def on_backend_failure(self, why: str) -> None:
        self.abort()

    def on_backend_closed(self, connection: BackendConnection, is_reset: bool) -> None:
        self.abort()

    def expire(self, now: int) -> None:
        if now >= self._deadline:
            self.abort()

    def abort(self) -> None:
        self._proxy.connections.remove(self)
        self._connection.close()
        self._proxy.end_route(monotonic_ns(), self._route, self._verdict)
