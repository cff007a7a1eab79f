"""Searches with a kernel that carries state from one integer to the next, as a plain loop over its ranges does.

A search stops runs, repeats them and confirms each hit, and a resumed one begins in the middle. Any of that would
change such a kernel's state. So one `PlainLoop` calls it once for each integer, in order, and these read its record.
"""

from array import array
from bisect import bisect_left
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from zlb.kernels.function_kernel import FunctionKernel
from zlb.kernels.functions.user_function import UserFunction
from zlb.kernels.interface import Found, Hits, score_result
from zlb.kernels.long_integers import Position
from zlb.kernels.python_turns import python_turn
from zlb.kernels.stop_flags import PlainFlagSearch


class PlainLoop(PlainFlagSearch):
    """A loop over the ascending `spans` that goes on only as far as somebody asks; implements `Search`."""

    score = staticmethod(score_result)

    def __init__(
        self, kernel: UserFunction, values: tuple[Any, ...], spans: Sequence[tuple[int, int]]
    ) -> None:
        self._kernel, self._compute, self._spans = kernel, kernel.bind(values), spans
        self._next = 0
        """All integers of the spans below it have been computed."""
        self._numbers = array("Q")
        self._digests: list[bytes] = []
        """Of the hits so far. A digest is appended before its number, for the thread that confirms hits."""
        self._failure: BaseException | None = None
        """What `_next` has raised. It is not computed again."""
        self._named: set[int] = set()

    def search(self, start: int, stop: int, stop_flag: Any, hits_max: int, floor: int = 0) -> Found:
        with Position(self._kernel.name, self._named, self._kernel.name_candidate) as position, python_turn:
            self._advance(start, stop, stop_flag, hits_max, position)
        first = bisect_left(self._numbers, start)
        last = min(bisect_left(self._numbers, stop), first + hits_max)
        hits = Hits(self._numbers[first:last].tolist(), self._digests[first:last])
        if len(hits) == hits_max:
            return Found(self._numbers[last - 1] + 1, hits)
        if self._failure is not None and self._next < stop and not hits:
            raise self._failure
        return Found(max(start, min(stop, self._next)), hits)

    def check(self, n: int) -> bytes | None:
        """Return the digest of a hit. Only a checkpoint has hits that the loop has yet to reach."""
        if n >= self._next:
            self.search(n, n + 1, b"\0", 1)
        at = bisect_left(self._numbers, n)
        return self._digests[at] if self._numbers[at : at + 1].tolist() == [n] else None

    def _advance(self, start: int, stop: int, stop_flag: Any, hits_max: int, position: Position) -> None:
        """Go on until `stop`, or until there are `hits_max` hits from `start` on."""
        wanted = hits_max - len(self._numbers) + bisect_left(self._numbers, start)
        for low, high in self._spans:
            for n in position.follow_python(range(max(low, self._next), min(high, stop))):
                if stop_flag[0] or wanted <= 0 or self._failure is not None:
                    return
                try:
                    result = self._compute(n)
                    digest = self._kernel.pack(result) if result else None
                except (Exception, SystemExit) as error:  # noqa: BLE001 - `search` raises it, after the earlier hits
                    self._kernel.note_place(error, n)
                    self._next, self._failure = n, error
                    return
                if digest is not None:
                    self._digests.append(digest)
                    self._numbers.append(n)
                    wanted -= n >= start
                self._next = n + 1


class OrderedKernel(FunctionKernel):
    """A user's kernel for one search, in which it carries state."""

    is_ordered = True

    def __init__(
        self, kernel: FunctionKernel, params: Mapping[str, object], spans: Sequence[tuple[int, int]]
    ) -> None:
        super().__init__(kernel.function)
        self._loop = PlainLoop(kernel.for_search(params), kernel.read(params), spans)

    def checker(self, params: Mapping[str, object]) -> Callable[[int], bytes | None]:
        return self._loop.check

    def prepare(self, params: Mapping[str, object], *, is_prompt: bool = False) -> Any:
        return self._loop
