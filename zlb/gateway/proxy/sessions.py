"""Keeps a client on one backend of a pool. Every gateway finds the same one, without sharing any state."""

from enum import StrEnum

from zlb.gateway.proxy.forwarding import Origin
from zlb.gateway.proxy.requests import HttpRequest
from zlb.protocols.gateway.pools import BackendPool, name_session
from zlb.protocols.gateway.settings import ANY_REQUEST

SESSION_COOKIE = "zlb-server"


class Sticky(StrEnum):
    """How clients stay with their server: not at all, by a cookie, or by their address."""

    NO = "no"
    COOKIE = "cookie"
    ADDRESS = "address"


class StickySession:
    """The session of one request. `address` is its backend; None if it has none, or that one cannot answer."""

    def __init__(
        self, now: int, kind: Sticky, pool: BackendPool, request: HttpRequest, origin: Origin
    ) -> None:
        self._kind = kind
        self._is_secure = origin.scheme == "https"
        self._cookie = SESSION_COOKIE
        if pool.match != ANY_REQUEST:  # or the pools of one site would overwrite each other's cookie
            self._cookie += f"-{name_session(str(pool.match))}"
        if kind is Sticky.COOKIE:
            self.address = pool.find_session(now, self._read_cookie(request))
        else:
            self.address = pool.find_hashed(now, origin.client)

    def _read_cookie(self, request: HttpRequest) -> str:
        for pair in reversed(";".join(request.list_values(b"cookie")).split(";")):
            name, _, value = pair.partition("=")
            if name.strip() == self._cookie:
                return value.strip(' "')
        return ""

    def encode_cookie(self, address: str) -> bytes:
        """Return the header line that binds the client to the backend which has answered, if it needs one."""
        if self._kind is not Sticky.COOKIE or address == self.address:
            return b""
        cookie = f"{self._cookie}={name_session(address)}; Path=/; HttpOnly; SameSite=Lax"
        if self._is_secure:
            cookie += "; Secure"
        return f"Set-Cookie: {cookie}\r\n".encode()
