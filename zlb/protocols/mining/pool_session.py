"""The client side of one Stratum v1 connection, with version rolling (BIP 310) and `mining.set_extranonce`."""

import itertools
from collections.abc import Iterator
from typing import Annotated, Any, NamedTuple

from msgspec import Meta

from zlb.core import limits
from zlb.protocols.mining.headers import BIP320_MASK, HeaderTemplate, Solution, target_for
from zlb.protocols.mining.stratum import (
    DifficultyParams,
    Hex,
    Hex4,
    Label,
    NotifyParams,
    RejectCode,
    StratumError,
    StratumMessage,
    StratumParams,
    StratumStream,
    read_params,
)
from zlb.version import __version__

USER_AGENT = f"zlb/{__version__}"
ExtranonceSize = Annotated[int, Meta(ge=0, le=100)]


class LoginRefused(StratumError):
    pass


class PoolJob(NamedTuple):
    """A job with the settings that were in force when it arrived. `template.before` ends with extranonce1."""

    id: str
    template: HeaderTemplate
    extranonce_size: int
    target: int
    version_mask: int
    generation: int
    """Grows whenever the pool invalidates its earlier jobs."""


class ShareVerdict(NamedTuple):
    outcome: str
    """`accepted`, `stale` or `rejected`."""
    reason: str = ""


class PoolRedirect(NamedTuple):
    host: str
    port: int
    wait_s: float = 0


class PoolMessage(NamedTuple):
    text: str


PoolEvent = PoolJob | ShareVerdict | PoolRedirect | PoolMessage


class _Subscribed(StratumParams):
    subscriptions: Any
    extranonce: Hex
    size: ExtranonceSize


class _SetExtranonce(StratumParams):
    extranonce: Hex
    size: ExtranonceSize


class _SetMask(StratumParams):
    mask: Hex4


class _Reconnect(StratumParams):
    host: Label = ""
    port: Annotated[int, Meta(ge=0, le=65535)] = 0
    wait_s: Annotated[float, Meta(ge=0)] | None = None


class PoolSession:
    """After each call, the owner sends `stream.take_output()`."""

    def __init__(self, user: str, password: str) -> None:
        self.stream = StratumStream(limits.POOL_LINE_BYTES_MAX)
        self._user, self._password = user, password
        self._ids = itertools.count(1)
        self._pending: dict[str, str] = {}
        """The methods of unanswered requests, by id."""
        self._authorized = False
        self._extranonce: _Subscribed | _SetExtranonce | None = None
        self._difficulty, self._mask, self._generation = 1.0, 0, 0
        self._notified: NotifyParams | None = None
        """A job that waits for the handshake to finish."""
        self._job: PoolJob | None = None
        self._suggested_at: float | None = None
        """The difficulty at which a fraction was suggested. If the next job has it too, the pool has ignored that."""
        rolling = {"version-rolling.mask": f"{BIP320_MASK:08x}", "version-rolling.min-bit-count": 2}
        self._request("mining.configure", ["version-rolling"], rolling)
        self._request("mining.subscribe", USER_AGENT)

    @property
    def awaits_verdict(self) -> bool:
        return "mining.submit" in self._pending.values()

    def receive(self, data: bytes) -> Iterator[PoolEvent]:
        for message in self.stream.receive(data):
            before = self._job
            event = self._on_request(message) if message.method else self._on_response(message)
            if event is not None:
                yield event
            self._update_job()
            if self._job is not None and self._job != before:
                yield self._job

    def submit(self, job: PoolJob, share: Solution) -> bool:
        """Send a share, unless it is stale. Return whether it was sent."""
        version, nonce = (int.from_bytes(part, "little") for part in (share.header[:4], share.header[76:]))
        if job.generation != self._generation or (version ^ job.template.version) & ~self._mask:
            return False
        if len(self._pending) >= limits.SHARES_UNANSWERED_MAX:
            raise StratumError(f"{limits.SHARES_UNANSWERED_MAX:,} shares are unanswered")
        numbers = [job.template.time, nonce, *([version & self._mask] if self._mask else [])]
        self._request(
            "mining.submit", self._user, job.id, share.extranonce.hex(), *(f"{n:08x}" for n in numbers)
        )
        return True

    def suggest_difficulty(self, difficulty: float) -> None:
        """Pools may ignore it, or refuse the method.

        ckpool reads only integers, and public-pool only the first suggestion. So a fraction goes first, and 1 follows.
        """
        if difficulty >= 1:
            self._request("mining.suggest_difficulty", round(difficulty))
        else:
            self._request("mining.suggest_difficulty", float(f"{difficulty:.3g}"))
            self._suggested_at = self._difficulty

    def _request(self, method: str, *params: object) -> None:
        number = next(self._ids)
        self._pending[str(number)] = method
        self.stream.send(id=number, method=method, params=params)

    def _on_response(self, message: StratumMessage) -> PoolEvent | None:
        method, result = self._pending.pop(str(message.id), None), message.result
        succeeded = bool(result) and not message.error
        match method:
            case "mining.configure" if isinstance(result, dict) and result.get("version-rolling") is True:
                self._set_mask([result.get("version-rolling.mask")], method)
            case "mining.subscribe" if succeeded:
                self._extranonce = read_params(result, _Subscribed, f"answer to {method}")
                self._request("mining.authorize", self._user, self._password)
            case "mining.subscribe":
                raise StratumError(f"the subscription was refused: {self._read_error(message)[1]}")
            case "mining.authorize" if succeeded:
                self._authorized = True
                self._request("mining.extranonce.subscribe")
            case "mining.authorize":
                raise LoginRefused(f"the login was refused: {self._read_error(message)[1]}")
            case "mining.submit" if succeeded:
                return ShareVerdict("accepted")
            case "mining.submit":
                code, reason = self._read_error(message)
                is_stale = code == RejectCode.STALE or "stale" in reason.lower()
                return ShareVerdict("stale" if is_stale else "rejected", reason)
        return None

    def _on_request(self, message: StratumMessage) -> PoolEvent | None:
        method, params = message.method, message.params or []
        match method:
            case "mining.notify":
                self._notified = read_params(params, NotifyParams, method)
                if self._suggested_at == self._difficulty and self._difficulty > 1:
                    self.suggest_difficulty(1)
                self._suggested_at = None
            case "mining.set_difficulty":
                self._difficulty = read_params(params, DifficultyParams, method).difficulty
            case "mining.set_extranonce":
                self._extranonce = read_params(params, _SetExtranonce, method)
            case "mining.set_version_mask":
                self._set_mask(params, method)
            case "client.reconnect":
                redirect = read_params(params, _Reconnect, method)
                return PoolRedirect(redirect.host, redirect.port, redirect.wait_s or 0)
            case "client.show_message" if isinstance(params, list) and params:
                return PoolMessage(self._quote(params[0]))
            case "client.get_version":
                self.stream.send(id=message.id, result=USER_AGENT, error=None)
            case "mining.ping":
                self.stream.send(id=message.id, result="pong", error=None)
            case _ if message.id is not None:
                self.stream.send(id=message.id, result=None, error=[RejectCode.OTHER, "unknown method", None])
        return None

    def _set_mask(self, params: object, method: str) -> None:
        """Unlike the difficulty and the extranonce, a mask applies to the current job."""
        self._mask = int(read_params(params, _SetMask, method).mask, 16) & BIP320_MASK
        if self._job is not None:
            self._job = self._job._replace(version_mask=self._mask)

    def _update_job(self) -> None:
        if self._notified is None or self._extranonce is None or not self._authorized:
            return
        notified, self._notified = self._notified, None
        template = notified.to_template()
        template = template._replace(before=template.before + bytes.fromhex(self._extranonce.extranonce))
        self._generation += (
            notified.clean or not self._job or self._job.template.previous != template.previous
        )
        target = target_for(self._difficulty)
        self._job = PoolJob(
            notified.job, template, self._extranonce.size, target, self._mask, self._generation
        )

    def _read_error(self, message: StratumMessage) -> tuple[object, str]:
        match message.error or message.reject_reason:
            case [code, text, *_] | {"code": code, "message": text}:
                return code, self._quote(text)
            case text:
                return None, self._quote(text)

    def _quote(self, text: object) -> str:
        """Make the pool's text fit for a log. A one-character password is a placeholder, by convention `x`."""
        if not isinstance(text, str):
            return "no reason given"
        if len(self._password) > 1:
            text = text.replace(self._password, "***")
        return " ".join(text[: limits.TEXT_BYTES_MAX].split())
