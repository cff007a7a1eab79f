"""The server side of one Stratum v1 connection. The user name is a payout address, optionally with `.worker`.

The coinbase's extranonce is: job number | extranonce1 (the connection) | extranonce2 (the miner's choice). A header is
therefore valid for one job of one connection only. It cannot be replayed, or counted at another job's difficulty.
"""

from collections.abc import Iterator
from typing import Any, NamedTuple

from zlb.core import limits
from zlb.protocols.mining.addresses import parse_address
from zlb.protocols.mining.headers import (
    BIP320_MASK,
    HeaderTemplate,
    Solution,
    difficulty_of,
    expected_hashes,
    target_for,
)
from zlb.protocols.mining.share_credit import CreditFloor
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
from zlb.protocols.mining.templates import TIME_ROLL_S_MAX
from zlb.protocols.mining.vardiff import DIFFICULTY_MIN, Vardiff

JOB_NUMBER_BYTES, EXTRANONCE1_BYTES, EXTRANONCE2_BYTES = 4, 4, 8
EXTRANONCE_BYTES = JOB_NUMBER_BYTES + EXTRANONCE1_BYTES + EXTRANONCE2_BYTES


class AcceptedShare(NamedTuple):
    address: str
    hashes: int
    """0 if it misses the job's credit difficulty; see `share_credit`."""
    template: HeaderTemplate
    solution: Solution


class RefusedShare(NamedTuple):
    user: str
    code: RejectCode
    reason: str
    block: tuple[HeaderTemplate, Solution] | None
    """Set if it meets the network's target. It earns nothing, but may still be a valid block."""


class _IssuedJob(NamedTuple):
    template: HeaderTemplate
    difficulty: float
    credit_difficulty: float
    seen: set[int]


class _Refusal(Exception):
    def __init__(self, code: RejectCode, reason: str) -> None:
        super().__init__(reason)
        self.code = code


class _Authorize(StratumParams):
    user: Label


class _Configure(StratumParams):
    extensions: list[Label]
    options: dict[str, Any] | None = None


class _SubmitShare(StratumParams):
    user: Label
    job: Label
    extranonce: Hex
    time: Hex4
    nonce: Hex4
    version: Hex4 | None = None

    @property
    def rolled(self) -> int:
        return int(self.version or "0", 16)


class MinerSession:
    """After each call, the owner sends `stream.take_output()`. `number` is unique among connections, and not 0."""

    def __init__(self, now: int, number: int, chain: str, difficulty: float, minimum: float = 0.0) -> None:
        self.stream = StratumStream(limits.MINER_LINE_BYTES_MAX)
        self.users: dict[str, str] = {}
        """Payout addresses by authorized user name."""
        self._chain = chain
        self._extranonce1 = number.to_bytes(EXTRANONCE1_BYTES)
        self._vardiff = Vardiff(now, difficulty, minimum)
        self._floor = CreditFloor()
        self._subscribed = False
        self._template: HeaderTemplate | None = None
        self._jobs: dict[str, _IssuedJob] = {}
        """The latest jobs, including stale ones."""
        self._job_number = 0
        self._mask = BIP320_MASK
        """Rental proxies roll versions without sending `mining.configure`."""
        self._active_at = now
        self._wasted = 0
        """Requests since the last accepted share."""

    def set_work(self, template: HeaderTemplate) -> None:
        self._template = template
        self._vardiff.network_difficulty = difficulty_of(template.block_target)
        self._issue_job()

    def on_tick(self, now: int) -> None:
        is_ready = self._subscribed and self.users
        if now - self._active_at > (limits.MINER_IDLE_NS_MAX if is_ready else limits.STRATUM_LOGIN_NS_MAX):
            raise StratumError("no valid share for too long" if is_ready else "no login in time")
        self._vardiff.retarget(now)
        self._issue_job()

    def receive(self, now: int, data: bytes) -> Iterator[AcceptedShare | RefusedShare]:
        for message in self.stream.receive(data):
            self._wasted += 1
            if self._wasted > limits.MINER_REQUESTS_WASTED_MAX:
                raise StratumError("too many requests without a valid share")
            if message.method == "mining.submit":
                yield self._on_submit(now, message)
            elif message.method:
                try:
                    self.stream.send(id=message.id, result=self._answer(now, message), error=None)
                except _Refusal as refusal:
                    self._refuse(message, refusal)
                    if message.method == "mining.authorize" and not self.users:
                        raise StratumError(str(refusal)) from None
            self._issue_job()

    def _refuse(self, message: StratumMessage, refusal: _Refusal) -> None:
        self.stream.send(id=message.id, result=False, error=[refusal.code, str(refusal), None])

    def _answer(self, now: int, message: StratumMessage) -> object:
        method, params = message.method, message.params
        match method:
            case "mining.subscribe":
                self._subscribed, session = True, self._extranonce1.hex()
                topics = [["mining.set_difficulty", session], ["mining.notify", session]]
                return [topics, session, EXTRANONCE2_BYTES]
            case "mining.configure":
                return self._configure(read_params(params, _Configure, method))
            case "mining.authorize":
                self._authorize(read_params(params, _Authorize, method).user)
            case "mining.suggest_difficulty" if params != [0]:
                self._floor.suggested = difficulty = read_params(params, DifficultyParams, method).difficulty
                if self._job_number <= 1:  # later it would let a miner undo each retarget
                    self._vardiff.set(now, difficulty)
            case "mining.extranonce.subscribe" | "mining.suggest_difficulty" | "mining.ping":
                pass
            case _:
                raise _Refusal(RejectCode.OTHER, "unknown method")
        return True

    def _configure(self, request: _Configure) -> dict[str, object]:
        answer: dict[str, object] = dict.fromkeys(request.extensions, False)
        if "version-rolling" in answer:
            wanted = (request.options or {}).get("version-rolling.mask", "ffffffff")
            (mask,) = read_params([wanted], tuple[Hex4], "version mask")
            self._mask = int(mask, 16) & BIP320_MASK
            answer |= {"version-rolling": True, "version-rolling.mask": f"{self._mask:08x}"}
        return answer

    def _authorize(self, user: str) -> None:
        if user not in self.users and len(self.users) >= limits.MINER_USERS_MAX:
            raise _Refusal(RejectCode.UNAUTHORIZED, "too many users on one connection")
        try:
            self.users[user] = parse_address(user.partition(".")[0], self._chain).text
        except ValueError as error:
            raise _Refusal(
                RejectCode.UNAUTHORIZED, f"the user name must be a payout address ({error})"
            ) from None

    def _issue_job(self) -> None:
        """Send a job if the work or the difficulty has changed, or the current job has many shares."""
        template, difficulty = self._template, self._vardiff.job_difficulty
        if template is None or not (self._subscribed and self.users):
            return
        last = next(reversed(self._jobs.values()), None)
        if last is not None and last.template.previous != template.previous:
            last = None
        credit_difficulty = max(difficulty, self._floor.difficulty)
        if last is None or last.difficulty != difficulty:
            self.stream.send(id=None, method="mining.set_difficulty", params=[difficulty])
        elif (
            last.template is template
            and last.credit_difficulty == credit_difficulty
            and len(last.seen) < limits.MINER_SHARES_PER_JOB_MAX // 2
        ):
            return
        self._job_number += 1
        number = self._job_number.to_bytes(JOB_NUMBER_BYTES)
        self._jobs[number.hex()] = _IssuedJob(template, difficulty, credit_difficulty, set())
        if len(self._jobs) > limits.MINING_TEMPLATES_MAX:
            del self._jobs[next(iter(self._jobs))]
        notify = NotifyParams.of(
            number.hex(), template._replace(before=template.before + number), last is None
        )
        self.stream.send(id=None, method="mining.notify", params=notify)

    def _on_submit(self, now: int, message: StratumMessage) -> AcceptedShare | RefusedShare:
        share = read_params(message.params, _SubmitShare, "mining.submit")
        try:
            accepted = self._check_share(now, share)
        except _Refusal as refusal:
            self._refuse(message, refusal)
            return RefusedShare(share.user, refusal.code, str(refusal), self._salvage_block(share))
        self.stream.send(id=message.id, result=True, error=None)
        return accepted

    def _check_share(self, now: int, share: _SubmitShare) -> AcceptedShare:
        if not self._subscribed:
            raise _Refusal(RejectCode.NOT_SUBSCRIBED, "not subscribed")
        if share.user not in self.users:
            raise _Refusal(RejectCode.UNAUTHORIZED, "unauthorized worker")
        job = self._jobs.get(share.job)
        is_current = job and self._template and job.template.previous == self._template.previous
        if job is None or not is_current or len(job.seen) >= limits.MINER_SHARES_PER_JOB_MAX:
            raise _Refusal(RejectCode.STALE, "stale share")
        if len(share.extranonce) != 2 * EXTRANONCE2_BYTES:
            raise _Refusal(RejectCode.OTHER, f"extranonce2 must have {EXTRANONCE2_BYTES} bytes")
        if not 0 <= int(share.time, 16) - job.template.time <= TIME_ROLL_S_MAX:
            raise _Refusal(RejectCode.OTHER, "time out of range")
        if share.rolled & ~self._mask:
            raise _Refusal(RejectCode.OTHER, "version bits outside the mask")
        solution = self._build_solution(job, share)
        value = solution.value
        if value > target_for(job.difficulty):
            raise _Refusal(RejectCode.LOW_DIFFICULTY, "low difficulty share")
        if value in job.seen:
            raise _Refusal(RejectCode.DUPLICATE, "duplicate share")
        job.seen.add(value)
        self._active_at, self._wasted = now, 0
        target = target_for(job.credit_difficulty)
        hashes = expected_hashes(target) if value <= target else 0
        self._floor.add_share(job.difficulty, difficulty_of(value))
        self._vardiff.add_share(job.difficulty)
        self._vardiff.retarget(now)
        return AcceptedShare(self.users[share.user], hashes, job.template, solution)

    def _salvage_block(self, share: _SubmitShare) -> tuple[HeaderTemplate, Solution] | None:
        job = self._jobs.get(share.job)
        is_negative = share.rolled >> 31
        if job is None or len(share.extranonce) != 2 * EXTRANONCE2_BYTES or is_negative:
            return None
        target = job.template.block_target
        if difficulty_of(target) < DIFFICULTY_MIN:
            # on regtest, every second piece of garbage would be a block
            target = min(target, target_for(job.difficulty))
        solution = self._build_solution(job, share)
        return (job.template, solution) if solution.value <= target else None

    def _build_solution(self, job: _IssuedJob, share: _SubmitShare) -> Solution:
        extranonce = bytes.fromhex(share.job) + self._extranonce1 + bytes.fromhex(share.extranonce)
        changed = job.template._replace(time=int(share.time, 16), version=job.template.version | share.rolled)
        return Solution(changed.header(extranonce, int(share.nonce, 16)), extranonce)
