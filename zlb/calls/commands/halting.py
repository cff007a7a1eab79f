"""`--halt`: ends a run early, after a number of commands have failed or succeeded."""

from __future__ import annotations

import math
import re
import threading
from typing import Any, NamedTuple

from zlb.calls.client.map_delivery import MapDelivery
from zlb.calls.map.map_calls import MapCalls
from zlb.calls.packing.call_batch import Batch
from zlb.core.job_phase import Halted

_SHORT_FORMS = {"0": "never", "1": "soon,fail=1", "2": "now,fail=1"}


class HaltRule(NamedTuple):
    """The value of `--halt`: when a run ends early."""

    kills: bool
    """Whether running commands are killed, or may finish."""
    counts_failures: bool
    limit: float
    is_percent: bool

    def count_limit(self, total: int) -> int:
        return max(1, math.ceil(self.limit * total / 100 if self.is_percent else self.limit))


def parse_halt(text: str) -> HaltRule | None:
    """Raise `ValueError`."""
    text = _SHORT_FORMS.get(text, text)
    if text == "never":
        return None
    found = re.fullmatch(r"(now|soon),(fail|success)=([1-9][0-9]{0,9})(%?)", text)
    if not found or (found[4] and int(found[3]) > 100):
        raise ValueError(f"--halt takes now or soon, then fail=N, fail=N% or success=N, not {text!r}")
    return HaltRule(found[1] == "now", found[2] == "fail", int(found[3]), bool(found[4]))


class HaltingCalls(MapCalls):
    """A map that ends early by a `HaltRule`.

    It decides in the thread that ends a call, before the slot is filled again. No call waits in a busy slot.
    """

    def __init__(self, rule: HaltRule, jobs: int | None, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._jobs = jobs or math.inf
        self._rule = rule
        self._left = rule.count_limit(self.source.size or 0)
        self._counting = threading.Lock()
        self.has_halted = False
        self.buffer.is_alone = self.buffer.skips_cancelled = True

    def can_wait(self, ahead_ns: int) -> bool:
        return False

    def take(self) -> Batch | None:
        """A slot is free a moment before its call has been counted. With -j1, nothing may start in that moment."""
        if len(self._calls) >= self._jobs and not self._ready:
            self._is_queued = False  # `remove` queues this map again
            if len(self._calls) >= self._jobs:  # else another thread has just called it
                return None
        if batch := super().take():
            batch.may_hold = False  # further calls would start meanwhile
        return batch

    def deliver(self, first: int, delivery: MapDelivery, *files: Any) -> None:
        has_failed = bool(delivery.failed) or isinstance(delivery.results, BaseException)
        with self._counting:
            self._left -= has_failed == self._rule.counts_failures
            halts = self._left <= 0 and not self.has_halted
            self.has_halted |= halts
        if halts:
            if self.journal:
                self.journal.halt = Halted(has_succeeded=not self._rule.counts_failures)
            self.buffer.withdraw()
        super().deliver(first, delivery, *files)
        if halts:
            self.cancel(self._rule.kills)


def make_map(rule: HaltRule | None, jobs: int | None, *arguments: Any) -> MapCalls:
    """Return the map for the `arguments` of `MapCalls`. At most `jobs` of its calls run at once."""
    if rule is None:
        return MapCalls(*arguments)
    return HaltingCalls(rule, jobs, *arguments)
