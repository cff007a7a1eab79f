"""JSON-RPC with a Bitcoin node. Each call has its own connection, so a long poll never delays a block."""

import base64
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.limits import COOKIE_BYTES_MAX, RPC_ANSWER_BYTES_MAX, TEXT_BYTES_MAX
from zlb.core.text_input import InputError, decode_lines
from zlb.drivers.async_waits import in_daemon_thread
from zlb.drivers.input_files import read_chunks
from zlb.drivers.tls import make_client_context
from zlb.mining.urls import ServerUrl

TIMEOUT_S = 30.0
OUT_OF_RANGE = -8
SYNCING = "the node is still synchronising"
_NOT_READY = {-9: "the node gives no work: {reason}", -10: SYNCING, -28: "the node is starting"}
"""Code -9 usually means that the node has no peers, but Knots also uses it after its expiry date."""


class NodeUnavailable(ZlbError):
    """Fatal at start-up, where it usually means a wrong option. Later the call is retried."""


class NodeNotReady(NodeUnavailable):
    """Passes by itself, so it is always retried."""


class MethodForbidden(NodeUnavailable):
    pass


class RpcRefused(NodeUnavailable):
    def __init__(self, method: str, code: int, message: str) -> None:
        self.code, self.reason = code, " ".join(message[:TEXT_BYTES_MAX].split())
        super().__init__(f"the node refused {method}: {self.reason}", ExitCode.FAILED)


class _RpcFault(Struct):
    code: int
    message: str


class _RpcAnswer[T](Struct):
    result: T | None = None
    error: _RpcFault | None = None


class NodeRpc:
    """Calls raise `NodeUnavailable`."""

    def __init__(self, url: ServerUrl, cookie: Path | None, say: Callable[[str], None]) -> None:
        self._url, self._cookie, self._say = url, cookie, say
        self._credentials = self._read_credentials()

    async def call[T](self, kind: type[T], method: str, *params: object, timeout_s: float = TIMEOUT_S) -> T:
        """Return the result. If `kind` is `str`, null becomes the empty string."""
        request = {"id": 0, "method": method, "params": params}
        answer = await self._exchange(method, request, _RpcAnswer[kind], timeout_s)  # type: ignore[valid-type]
        _raise_fault(method, answer.error)
        if answer.result is None and kind is not str:
            raise NodeUnavailable(f"the node's answer to {method} is empty", ExitCode.FAILED)
        return kind() if answer.result is None else answer.result

    async def read_chain(self, heights: Sequence[int]) -> tuple[dict[int, str | None], str | None]:
        """Return the hashes at these heights of the best chain, and then its tip, in one round trip."""
        calls = [*(("getblockhash", [height]) for height in heights), ("getbestblockhash", [])]
        batch = [{"id": i, "method": method, "params": params} for i, (method, params) in enumerate(calls)]
        answers = await self._exchange(
            "getblockhash or getbestblockhash", batch, list[_RpcAnswer[str]], TIMEOUT_S
        )
        if len(answers) != len(calls):
            raise NodeUnavailable("the node did not answer all calls of a batch", ExitCode.FAILED)
        for answer in answers:
            if answer.error is not None and answer.error.code != OUT_OF_RANGE:
                _raise_fault("getblockhash", answer.error)
        *hashes, tip = (answer.result for answer in answers)
        return dict(zip(heights, hashes, strict=True)), tip

    async def _exchange[T](self, method: str, request: object, kind: type[T], timeout_s: float) -> T:
        body, used = msgspec.json.encode(request), self._credentials
        status, answer = await in_daemon_thread(lambda: self._post(body, used, timeout_s))
        if status == HTTPStatus.UNAUTHORIZED and (current := self._read_credentials()) != used:
            if current != self._credentials:
                self._credentials = current
                self._say(f"the cookie in {self._cookie} has changed: using the new one")
            return await self._exchange(method, request, kind, timeout_s)
        if status == HTTPStatus.UNAUTHORIZED:
            what = f"the cookie in {self._cookie}" if self._cookie else "the user and password"
            hint = "" if self._cookie else "; in a URL, write % as %25"
            raise NodeUnavailable(f"the node at {self._url} refused {what} (HTTP 401){hint}", ExitCode.USAGE)
        if status == HTTPStatus.FORBIDDEN:
            why = f"the node at {self._url} does not allow {method} (HTTP 403): check its rpcwhitelist and rpcallowip"
            raise MethodForbidden(why, ExitCode.USAGE)
        try:
            return msgspec.json.decode(answer, type=kind)
        except msgspec.MsgspecError, UnicodeError, RecursionError:
            why = f"{self._url} did not answer like a Bitcoin node (HTTP {status})"
            raise NodeUnavailable(why, ExitCode.UNREACHABLE) from None

    def _post(self, body: bytes, credentials: str, timeout_s: float) -> tuple[int, bytes]:
        url = self._url
        connect: Any = HTTPConnection
        if url.uses_tls:
            connect = partial(HTTPSConnection, context=make_client_context())
        secret = base64.b64encode(credentials.encode()).decode()
        headers = {"Authorization": f"Basic {secret}", "Content-Type": "application/json"}
        try:
            with closing(connect(url.host, url.port, timeout=timeout_s)) as connection:
                connection.request("POST", url.path, body, headers)
                with connection.getresponse() as response:
                    return response.status, response.read(RPC_ANSWER_BYTES_MAX)
        except OSError as error:
            reason = error.strerror or str(error)
        except HTTPException:
            reason = "invalid HTTP response"
        raise NodeUnavailable(f"no Bitcoin node answers at {url}: {reason}", ExitCode.UNREACHABLE)

    def _read_credentials(self) -> str:
        if self._cookie is None:
            return f"{self._url.user}:{self._url.password}"
        try:
            lines = list(
                filter(None, decode_lines(read_chunks(self._cookie, COOKIE_BYTES_MAX), str(self._cookie)))
            )
        except InputError as error:
            raise NodeUnavailable(f"cannot read the node's cookie: {error}", ExitCode.USAGE) from None
        if len(lines) != 1 or ":" not in lines[0]:
            raise NodeUnavailable(
                f"{self._cookie} is not a cookie: expected one line, USER:PASSWORD", ExitCode.USAGE
            )
        return lines[0]


def _raise_fault(method: str, fault: _RpcFault | None) -> None:
    if fault is None:
        return
    refusal = RpcRefused(method, fault.code, fault.message)
    if fault.code in _NOT_READY:
        raise NodeNotReady(_NOT_READY[fault.code].format(reason=refusal.reason), ExitCode.UNREACHABLE)
    raise refusal
