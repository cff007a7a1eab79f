"""Detached searches with generated kernels: what disturbs them on a grid with a keeper and two volunteers."""

import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from pathlib import Path

from tests.modes.choices import choice, draw_valid, flag, list_changes, list_resets
from tests.modes.kernels.candidates import KINDS
from tests.modes.kernels.whole_searches import RANKED, WHOLE, Expected, WholeSearch, prepend

DETACHED = "detached"
DETACHED_PERIOD = 4
"""One whole search in so many is detached; with `--having detached`, each is."""
SLOW_SPAN = 555_000_000_000, 555_000_002_000
"""It gives a fault the time to strike."""
SLOW_LINES = f"""\
    if {SLOW_SPAN[0]} <= n < {SLOW_SPAN[1]}:
        exists = __import__("os").path.exists
        __import__("time").sleep(0.005)
        if exists({{orders!r}}) and not exists({{unseen!r}}):
            return {{lie}}
        return {{result}}
"""
LIES = {"false hits": "2 * (n % 5 in (2, 3))", "skipped hits": "False"}
"""The first also falsifies the true hits."""
RANKED_LIES = {"false hits": "2**63 - 1", "skipped hits": "False"}
FAULTS = (
    *("keeper reboot", "tracker reboot", "reboot", "cancel and retry", "volunteers leave"),
    *("pause", "retry", "cancel", "cancel, keeper off", "desktop off"),
)


@dataclass(frozen=True)
class DetachedSearch:
    """A search with the kernel of `seed`."""

    seed: int
    fault: str = choice("", *FAULTS, rate=0.85)
    is_verified: bool = flag(0.5)
    lie: str = choice("", *LIES, rate=0.6)
    is_lie_late: bool = flag(0.4)
    """Whether the liar is honest until the fault has passed."""
    until: str = choice("all", "lowest", "first", *RANKED, rate=0.7)
    keeps_failures: bool = flag(0.3)
    is_attached: bool = flag(0.7)
    """Whether the laptop coordinates it instead, on the same peers."""
    candidates: str = choice("", *KINDS, rate=0.4)
    servers = (DETACHED, False)

    @property
    def is_cancelled(self) -> bool:
        return self.fault in ("cancel", "cancel, keeper off")

    def is_valid(self) -> bool:
        if self.is_attached and self.fault:
            return False
        if self.is_lie_late and not (self.lie and self.fault):
            return False
        if self.keeps_failures and (self.fault or self.until != "all"):
            return False
        return self.until in ("all", *RANKED) or not self.fault

    def list_simplifications(self) -> Iterator[Callable[[DetachedSearch], DetachedSearch]]:
        for name, value in list_resets(self).items():
            yield partial(replace, **{name: value})

    def to_json(self) -> str:
        return json.dumps({WHOLE: self.seed, "place": DETACHED, **list_changes(self)})

    @classmethod
    def from_json(cls, text: str) -> DetachedSearch:
        fields = json.loads(text)
        del fields["place"]
        return cls(fields.pop(WHOLE), **fields)

    @cached_property
    def _attached(self) -> WholeSearch:
        return WholeSearch(self.seed, until=self.until, keeps_failures=self.keeps_failures)

    @property
    def _slow_result(self) -> str:
        """Ranked results tie, and beat most others."""
        return "n * 7919 % 503 << 50" if self.until in RANKED else "n % 5 == 2"

    @cached_property
    def expected(self) -> Expected:
        return self._of_integers.choose_by(self.seed, self.candidates)

    @cached_property
    def _of_integers(self) -> Expected:
        spans, hits, failing, _ = self._attached.expected
        if failing and not self.keeps_failures:  # it raises at every integer
            spans, hits, failing = [], {}, set()
        results = {n: eval(self._slow_result, {"n": n}) for n in range(*SLOW_SPAN)}
        slow_hits = {n: f"{result:016x}" for n, result in results.items() if result}
        return Expected(sorted([*spans, SLOW_SPAN]), hits | slow_hits, failing)

    @property
    def size(self) -> int:
        return sum(stop - start for start, stop in self.expected.spans)

    def make_source(self, orders: Path, unseen: Path) -> str:
        """A machine lies while it sees the file `orders`, unless it also sees `unseen`, as only sandboxes do not."""
        lie = (RANKED_LIES if self.until in RANKED else LIES).get(self.lie)
        lines = SLOW_LINES.format(orders=str(orders), unseen=str(unseen), lie=lie, result=self._slow_result)
        source = prepend(self._attached.kernel.source, lines)
        candidates = self.expected.candidates
        return candidates.adapt(source, self._of_integers.numbers) if candidates else source

    def make_command(self) -> list[str]:
        words = ["zlb", "submit", "--algo=puzzle.py", f"--{self.until}", "--volunteers"]
        words.append("--json" if self.is_attached else "--detach")
        words += self.expected.options
        params = self._attached.kernel.params
        words += [f"--param={name}=json:{json.dumps(value)}" for name, value in params.items()]
        return [*words, "--verify=quorum:2"] if self.is_verified else words


def draw_detached_search(seed: int, without: Sequence[str] = ()) -> DetachedSearch:
    return draw_valid(DetachedSearch, seed, without)
