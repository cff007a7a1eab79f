"""`--halt`: ends a run early, after a number of commands have failed or succeeded."""

import math
import re
import threading
from typing import NamedTuple

from zlb.core.call_progress import CallProgress
from zlb.core.job_phase import Halted

_SHORT_FORMS = {"0": "never", "1": "soon,fail=1", "2": "now,fail=1"}


class HaltRule(NamedTuple):
    """The value of `--halt`: when a run ends early."""

    kills: bool
    """Whether running commands are killed, or may finish."""
    counts_failures: bool
    limit: float
    is_percent: bool

    def count_matching(self, ended: int, failed: int) -> int:
        return failed if self.counts_failures else ended - failed

    def count_limit(self, total: int) -> int:
        return max(1, math.ceil(self.limit * total / 100 if self.is_percent else self.limit))

    @property
    def phase(self) -> Halted:
        """The phase in which it leaves a job."""
        return Halted(has_succeeded=not self.counts_failures)


def parse_halt(text: str) -> HaltRule | None:
    """Raise `ValueError`."""
    text = _SHORT_FORMS.get(text, text)
    if text == "never":
        return None
    found = re.fullmatch(r"(now|soon),(fail|success)=([1-9][0-9]{0,9})(%?)", text)
    if not found or (found[4] and int(found[3]) > 100):
        raise ValueError(f"--halt takes now or soon, then fail=N, fail=N% or success=N, not {text!r}")
    return HaltRule(found[1] == "now", found[2] == "fail", int(found[3]), bool(found[4]))


class HaltCounter:
    """The count by which a `HaltRule` ends one map. Its methods return True once, when the limit is reached.

    A resumed run ends where an undisturbed one would. So an item that has succeeded earlier counts when its turn comes,
    and a keeper's new runner takes over the failures of its round, which are in `earlier`.
    """

    def __init__(self, rule: HaltRule, earlier: CallProgress) -> None:
        self.rule = rule
        self.has_halted = False
        self._limit = rule.count_limit(earlier.total or 0)
        self._earlier_failures = earlier.failed
        self._started = 0
        self._counted = 0
        """The calls of this map that have ended as the rule says."""
        self._counted_earlier = 0
        """The same for the items that had ended before, as far as the map has come."""
        self._counting = threading.Lock()

    def count_start(self, number: int) -> bool:
        """Count the stored results before this item, which is about to start."""
        skipped = max(number - self._started, self._earlier_failures)
        self._started += 1
        self._counted_earlier = self.rule.count_matching(skipped, self._earlier_failures)
        return self._decide(0)

    def count_end(self, has_failed: bool) -> bool:
        return self._decide(self.rule.count_matching(1, has_failed))

    def count_rest(self, progress: CallProgress) -> bool:
        """Count the stored results after the last call of a complete map."""
        self._counted_earlier = self.rule.count_matching(progress.done, progress.failed) - self._counted
        return self._decide(0)

    def _decide(self, counted: int) -> bool:
        with self._counting:
            self._counted += counted
            if self.has_halted or self._counted + self._counted_earlier < self._limit:
                return False
            self.has_halted = True
            return True
