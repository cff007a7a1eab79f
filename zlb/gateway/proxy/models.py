"""Holds a request's body until its `model` has chosen the backends, and writes the answers of OpenAI's API."""

import json
import re
from codecs import BOM_UTF8
from collections.abc import Container, Iterable
from urllib.parse import unquote

import msgspec

from zlb.core.limits import (
    GATEWAY_BODIES_BYTES_MAX,
    GATEWAY_BODY_BYTES_MAX,
    GATEWAY_BODY_KEYS_MAX,
    GATEWAY_BUFFER_BYTES_MAX,
    GATEWAY_MODEL_BYTES_MAX,
    GATEWAY_NAME_BYTES_MAX,
)
from zlb.gateway.proxy.requests import ErrorResponse, HttpRequest
from zlb.gateway.proxy.responses import JSON, HttpResponse, make_response
from zlb.protocols.gateway.settings import RequestMatch

QUERY_MODEL = re.compile(rb"(?:^|&)model=([^&]+)")
FOR_UPLOADS = "for uploads, the gateway needs a backend line with their path= and without model="
TOO_LARGE = ErrorResponse(
    413, f"the body exceeds {GATEWAY_BODY_BYTES_MAX >> 20} MiB; {FOR_UPLOADS}", "request_too_large"
)
NO_MEMORY = ErrorResponse(503, "too many large requests are waiting", "server_overloaded")
NO_MODEL = ErrorResponse(
    400, f'the body must be a JSON object with a string as "model"; {FOR_UPLOADS}', "model_missing"
)
AMBIGUOUS = ErrorResponse(
    400, 'the JSON is invalid, repeats "model", or has too many keys', "model_ambiguous"
)


class BodyBudget:
    """The bytes of all held bodies, and of those for each pool. None stands for bodies that are still arriving."""

    def __init__(self) -> None:
        self.total = 0
        self.by_pool: dict[RequestMatch | None, int] = {}

    def add(self, pool: RequestMatch | None, size: int) -> None:
        self.total += size
        if remaining := self.by_pool.pop(pool, 0) + size:
            self.by_pool[pool] = remaining


class HeldBody:
    """A body in memory. What exceeds a connection's usual buffer is charged to `budget`, so small ones always fit."""

    def __init__(self, budget: BodyBudget) -> None:
        self._budget = budget
        self._charged = 0
        self._pool: RequestMatch | None = None
        self.data = bytearray()
        self.model = ""
        """Empty until the body is whole, and if it names none."""

    def collect(self, request: HttpRequest) -> ErrorResponse | None:
        """Take what has arrived of the body, and read the model at its end. Return why the request is refused."""
        self.data += b"".join(request.body)
        request.body.clear()
        if max(len(self.data), request.announced_bytes) > GATEWAY_BODY_BYTES_MAX:
            return TOO_LARGE
        if not request.is_complete:
            return self.assign(None)
        model = find_model(self.data)
        if model is None:
            return AMBIGUOUS
        self.model = model
        return None

    def assign(self, pool: RequestMatch | None) -> ErrorResponse | None:
        """Charge the body to the pool that it waits for. Return an error if it does not fit."""
        self._charge(pool)
        is_spent = self._budget.total > GATEWAY_BODIES_BYTES_MAX
        if self._charged and (is_spent or self._budget.by_pool[pool] > GATEWAY_MODEL_BYTES_MAX):
            return NO_MEMORY
        return None

    def take(self) -> bytes:
        """Remove the next piece. A transport would keep copies of the whole outside the budget."""
        piece = bytes(self.data[:GATEWAY_BUFFER_BYTES_MAX])
        del self.data[:GATEWAY_BUFFER_BYTES_MAX]
        self._charge(self._pool)
        return piece

    def discard(self) -> None:
        self.data = bytearray()
        self._charge(self._pool)

    def _charge(self, pool: RequestMatch | None) -> None:
        excess = max(0, len(self.data) - GATEWAY_BUFFER_BYTES_MAX)
        if excess or self._charged:
            self._budget.add(self._pool, -self._charged)
            self._budget.add(pool, excess)
        self._pool = pool
        self._charged = excess


class _JsonKey(str):
    """A type that msgspec does not know, so that it shows each key to a hook, also a repeated one."""


def find_model(body: bytearray) -> str | None:
    """Return the top-level `model`; empty without one, and None if servers might disagree. No other value is built."""
    names: list[str] = []

    def note_key(_: type, name: str) -> _JsonKey:
        names.append(name.lower())  # Go's parser, as in Ollama, ignores the case
        if len(names) > GATEWAY_BODY_KEYS_MAX:
            raise ValueError
        return _JsonKey(name)

    start = len(BOM_UTF8) if body.startswith(BOM_UTF8) else 0
    try:
        fields = msgspec.json.decode(
            memoryview(body)[start:], type=dict[_JsonKey, msgspec.Raw], dec_hook=note_key
        )
        model = msgspec.json.decode(fields[_JsonKey("model")], type=str)
    except msgspec.ValidationError, UnicodeError, KeyError:
        model = ""
    except msgspec.DecodeError, RecursionError:
        if names and b'"model"' in body:  # many servers accept NaN, or half of a surrogate pair
            return None
        model = ""
    if names.count("model") > 1 or len(names) > GATEWAY_BODY_KEYS_MAX:
        return None
    return model[: GATEWAY_NAME_BYTES_MAX + 1]  # no listed name is that long


def find_queried_model(target: bytes, listed: Container[str]) -> str:
    """Return the first `model` in the query that is listed, or "". Other values may mean something else."""
    for value in QUERY_MODEL.findall(target.partition(b"?")[2]):
        if (model := unquote(value)) in listed:
            return model
    return ""


def refuse_model(model: str) -> ErrorResponse:
    if not model:
        return NO_MODEL
    return ErrorResponse(404, f"the model {model!r} does not exist", "model_not_found")


def make_model_list(models: Iterable[str], accepted: HttpResponse) -> HttpResponse:
    """Return the answer to `GET /v1/models`. Browsers need the CORS headers of the backend's own."""
    entries = [{"id": model, "object": "model", "created": 0, "owned_by": "zlb"} for model in models if model]
    response = make_response(200, JSON, json.dumps({"object": "list", "data": entries}))
    for line in accepted.head.splitlines(keepends=True):
        if line.lower().startswith((b"access-control-", b"vary:")):
            response.head += line
    return response
