"""A *desk* prepares the programs of one search for browsers, and reviews their results."""

import time
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple, Protocol

import msgspec
from msgspec import Meta, Struct

from zlb.core import limits
from zlb.core.work import Hits, Searched, SearchRange
from zlb.kernels import load_kernel
from zlb.kernels.lent_orders import (
    Accepted,
    Answer,
    Caught,
    KernelResult,
    Offset,
    Order,
    Prepare,
    Prepared,
    Review,
    Undecided,
    Unusable,
)
from zlb.wire import values

if TYPE_CHECKING:
    from zlb.kernels.hashes.searching.webassembly import WasmProgram, WasmSearch

PROGRAMS_MAX = 8
"""A tab may still ask for one that has just been replaced."""
PREPARE_S, REVIEW_S = 120.0, 10.0
"""A longer order has met an endless integer, and its worker is replaced."""
RESTART_S = 2.0
MISFIT = Caught("sent a result that does not fit its slice")
Offsets = Annotated[list[Offset], Meta(max_length=limits.SAMPLES_PER_PART_MAX)]
Verdict = Searched | Caught | Unusable | Undecided
"""`Searched` lacks its time and its author."""


class HashResult(Struct):
    """What a browser says about its slice of a hash search."""

    stopped: Offset
    passed: Annotated[list[Offsets], Meta(max_length=1 + limits.PATTERNS_MAX)]


class Cut(NamedTuple):
    """The beginning of a run, as one browser gets it."""

    fields: dict[str, Any]
    """For the page's script."""
    work: Any
    """For the desk."""


class Desk:
    """A desk that has no programs.

    `prepare` and `review` may block, and share one thread. `cut` and `close` are for the search's thread.
    """

    def cut(self, work: SearchRange) -> Cut | None:
        """Return None if its first integer needs `prepare`."""
        return None

    def prepare(self, n: int) -> Unusable | None:
        return None

    def review(self, cut: Cut, text: str) -> Verdict:
        return Undecided()

    def get_program(self, name: str) -> bytes | None:
        """Return its JSON. It may block, and is for any thread."""
        return None

    def close(self) -> None:
        """End what `prepare` or `review` waits for."""


class UnusableDesk(Desk):
    """For a kernel of which it is known at once that browsers cannot run it."""

    def __init__(self, why: str) -> None:
        self._why = why

    def prepare(self, n: int) -> Unusable:
        return Unusable(self._why)


class HashDesk(Desk):
    """For a built-in hash. The coordinator checks the hits and the samples, as for any peer."""

    def __init__(self, kernel: str, params: bytes) -> None:
        """Raise `ValueError` or `RemoteProtocolError` for invalid parameters."""
        self._search = prepare_search(kernel, params)
        self._programs: dict[str, WasmProgram] = {}

    def cut(self, work: SearchRange) -> Cut:
        prepared = self._search.prepare_slice(work.start, work.stop, work.hits_max, work.patterns)
        _keep(self._programs, prepared.program.name, prepared.program)
        return Cut(prepared.fields, prepared)

    def review(self, cut: Cut, text: str) -> Verdict:
        try:
            result = msgspec.json.decode(text, type=HashResult)
            stopped_at, hits, samples = self._search.read_result(cut.work, result.stopped, result.passed)
        except ValueError, msgspec.MsgspecError:
            return MISFIT
        return Searched(stopped_at, hits, 0, samples)

    def has_program(self, name: str) -> bool:
        return name in self._programs

    def get_program(self, name: str) -> bytes | None:
        program = self._programs.get(name)
        return program.json if program else None


class WorkerGone(Exception):
    """Raised if the worker that has the kernel was killed, or has taken too long."""


class KernelWorker(Protocol):
    """The process that has a `LentKernel`."""

    def ask(self, order: bytes, seconds: float) -> bytes | str:
        """Return the answer, or a text that says why the kernel cannot run there. Raise `WorkerGone`."""
        ...

    def close(self) -> None: ...


class KernelDesk(Desk):
    """For a user's kernel."""

    def __init__(self, worker: KernelWorker) -> None:
        self._worker = worker
        self._current: tuple[Prepared, ...] = ()
        self._bodies: dict[str, bytes] = {}

    def cut(self, work: SearchRange) -> Cut | None:
        program = next((one for one in self._current if one.start <= work.start < one.stop), None)
        if program is None:
            return None
        piece = program.cut(work.start, work.stop, work.hits_max)
        start = str(piece.start)  # JavaScript's numbers have 53 bits
        return Cut(msgspec.structs.asdict(piece) | {"start": start}, piece)

    def prepare(self, n: int) -> Unusable | None:
        answer = self._order(Prepare(n), PREPARE_S)
        if isinstance(answer, Prepared):
            _keep(self._bodies, answer.name, answer.json)
            self._current = (answer, *self._current[: PROGRAMS_MAX // 2])
        elif isinstance(answer, Undecided):
            time.sleep(RESTART_S)
        return answer if isinstance(answer, Unusable) else None

    def review(self, cut: Cut, text: str) -> Verdict:
        try:
            result = msgspec.json.decode(text, type=KernelResult)
        except msgspec.MsgspecError:
            return MISFIT
        answer = self._order(Review(cut.work, result), REVIEW_S)
        assert not isinstance(answer, Prepared)
        if isinstance(answer, Undecided) or (isinstance(answer, Accepted) and answer.is_outdated):
            self._current = ()
        if isinstance(answer, Accepted):
            return Searched(answer.stopped_at, Hits.of(answer.hits), 0)
        return answer

    def get_program(self, name: str) -> bytes | None:
        return self._bodies.get(name)

    def close(self) -> None:
        self._worker.close()

    def _order(self, order: Order, seconds: float) -> Answer:
        try:
            reply = self._worker.ask(msgspec.msgpack.encode(order), seconds)
        except WorkerGone:
            return Undecided()
        answer: Answer = (
            Unusable(reply) if isinstance(reply, str) else msgspec.msgpack.decode(reply, type=Answer)
        )
        return answer


def prepare_search(kernel_name: str, params: bytes) -> WasmSearch:
    from zlb.kernels.hashes.kernel import HashKernel
    from zlb.kernels.hashes.searching.webassembly import WasmSearch  # imports llvmlite

    kernel = load_kernel(kernel_name)
    assert isinstance(kernel, HashKernel)
    return WasmSearch(kernel.puzzle(values.unpack(params)))


def _keep(programs: dict[str, Any], name: str, program: object) -> None:
    """Other threads only look names up."""
    programs.setdefault(name, program)
    if len(programs) > PROGRAMS_MAX:
        del programs[next(iter(programs))]
