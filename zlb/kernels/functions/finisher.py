"""Turns the batches of compiled code into hits. Python computes the integers that they leave to it."""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any

from zlb.kernels.functions.loop_choice import LoopChoice
from zlb.kernels.functions.loops import Batch
from zlb.kernels.functions.references import list_stored_keys
from zlb.kernels.functions.user_function import DIGEST, NUMBERS, Digests, UserFunction
from zlb.kernels.interface import Hits


class BatchFinisher:
    """Python's part of one search. A *prompt* search, as a job's is, undoes its private stores."""

    def __init__(
        self, kernel: UserFunction, values: tuple[Any, ...], choice: LoopChoice, is_prompt: bool
    ) -> None:
        self.compute = kernel.bind(values)
        self._kernel = kernel
        self._choice = choice
        self._is_prompt = is_prompt
        self._unsealed: dict[Any, dict[str, Any]] = {}
        self._stored = list_stored_keys(kernel.function)
        """For these two, see `Stores.undo_after`."""

    def undo_stores(self, compute: Callable[[int], Any]) -> Callable[[int], Any]:
        return self._choice.stores.undo_after(compute, self._unsealed, self._stored)

    def finish(
        self,
        batch: Batch,
        integers: Iterator[int],
        flag: memoryview,
        hits: Hits,
        hits_max: int,
        floor: int = 0,
    ) -> int:
        """Add the hits of a batch, and return the first integer that is not tested."""
        known = {n: result for n, result in zip(batch.integers, batch.results, strict=False) if result > 0}
        compute = partial(self._look_up, known) if known else self.compute
        if self._is_prompt:
            compute = self.undo_stores(compute)
        found: list[int] = []
        digests: list[bytes] = []
        packed = Digests(self._kernel.pack)
        wanted = hits_max - len(hits)
        stopped_at = batch.stopped_at
        for n in integers:  # every step here costs a cheap kernel in Python a few percent
            if flag[0] and n not in known:
                stopped_at = n
                break
            try:
                if not (result := compute(n)) or (type(result) is int and 0 < result <= floor):
                    continue
                digests.append(
                    packed[result] if type(result) in NUMBERS else self._kernel.pack(result) or b""
                )
            except (Exception, SystemExit) as error:
                self._kernel.note_place(error, n)
                raise
            found.append(n)
            if len(found) == wanted:
                stopped_at = n + 1
                break
        hits.extend(Hits(found, digests))
        return stopped_at

    def take_hits(self, batch: Batch, hits: Hits, hits_max: int) -> int:
        """Like `finish`, if Python has nothing to compute. Dense hits would cost more than their search."""
        wanted = hits_max - len(hits)
        results = batch.results[:wanted]
        digests: Iterable[bytes] = map(DIGEST.pack, results)
        if results and results.count(results[0]) == len(results):  # as of a kernel that returns True
            digests = [DIGEST.pack(results[0])] * len(results)
        hits.extend(Hits(batch.integers[: len(results)], digests))
        return batch.integers[wanted - 1] + 1 if len(hits) == hits_max else batch.stopped_at

    def _look_up(self, known: dict[int, int], n: int) -> Any:
        return known.get(n) or self.compute(n)
