"""What may befall each part of a detached search, and how the search must then get to its end.

Either it goes on by `ITSELF`, or `zlb status` gives a reason that has the cell's words, and a command. The keeper's
peer and the tracker run as services, so a killed one starts again. A process has no disk, key or release of its own:
there its machine is struck, except that a lost disk takes only that process's files.
"""

import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial

from tests.modes.choices import choice, draw_valid, flag, list_changes
from tests.modes.kernels.whole_searches import WHOLE, Expected, WholeSearch, prepend

BROKEN = "broken"
BROKEN_PERIOD, BROKEN_SEED = 8, 5
"""The seeds of whole searches with this remainder draw a cell; with `--having broken`, each does."""

ITSELF = ""
SILENT = "keeper does not answer"
NO_TRACKER = "no tracker answers"
FATES = "killed", "killed repeatedly", "hung", "disk full", "disk lost", "revoked", "older"
TABLE = {
    "laptop":             (ITSELF, ITSELF,    ITSELF,     ITSELF,     ITSELF,   "revoked", ITSELF),
    "keeper's peer":      (ITSELF, ITSELF,    SILENT,     ITSELF,     SILENT,   SILENT,    ITSELF),
    "runner":             (ITSELF, "crashed", "runner",   ITSELF,     SILENT,   SILENT,    ITSELF),
    "keeper's worker":    (ITSELF, ITSELF,    "confirm",  ITSELF,     ITSELF,   SILENT,    ITSELF),
    "tracker":            (ITSELF, ITSELF,    NO_TRACKER, NO_TRACKER, "backup", "backup",  ITSELF),
    "volunteer's peer":   (ITSELF, ITSELF,    ITSELF,     ITSELF,     ITSELF,   ITSELF,    ITSELF),
    "volunteer's worker": (ITSELF, ITSELF,    ITSELF,     ITSELF,     ITSELF,   ITSELF,    ITSELF),
}  # fmt: skip
CANCELLED = "search", "cancelled"
CELLS = [*((part, fate) for part in TABLE for fate in FATES), CANCELLED]

SLOW_START = 555_000_000_000
SLOW_PER_S = 200
"""The integers that one slot searches in a second, whatever the machine."""
SLOW_LINES = """\
    if {start} <= n < {stop}:
        __import__("time").sleep({pause})
        return n % 97 == 2
"""
STRIKE_S = 60
"""In a search with several failures: the time from one to the next."""


def find_reason(part: str, fate: str) -> str:
    return TABLE[part][FATES.index(fate)] if part in TABLE else ITSELF if part == "server" else fate


@dataclass(frozen=True)
class BrokenSearch:
    """A search with the kernel of `seed`, and `strikes` failures: that of the seed's cell, and then drawn ones."""

    seed: int
    is_verified: bool = flag(0.3)
    volunteers: int = choice(2, 3, rate=0.2)
    strikes: int = 1
    tabs: int = 0
    """With any, `lent_searcher.py` plays it."""

    @property
    def servers(self) -> tuple[str, int]:
        return BROKEN, self.volunteers

    def is_valid(self) -> bool:
        return True

    def list_simplifications(self) -> Iterator[Callable[[BrokenSearch], BrokenSearch]]:
        if self.is_verified:
            yield partial(replace, is_verified=False)

    def to_json(self) -> str:
        return json.dumps({WHOLE: self.seed, "place": BROKEN, **list_changes(self)})

    @classmethod
    def from_json(cls, text: str) -> BrokenSearch:
        fields = json.loads(text)
        del fields["place"]
        return cls(fields.pop(WHOLE), **fields)

    @property
    def cells(self) -> list[tuple[str, str]]:
        """A step that shares no factor with their number visits each cell once before any twice."""
        return [CELLS[(self.seed + 19 * strike) % len(CELLS)] for strike in range(self.strikes)]

    @property
    def _slow_span(self) -> tuple[int, int]:
        """It lasts about until the last failure has struck. Failures cost the machines a third of their time."""
        seconds = 12 + STRIKE_S * (self.strikes - 1) * 2 // 3
        slots = (self.volunteers + 1) // (2 if self.is_verified else 1)
        return SLOW_START, SLOW_START + seconds * slots * SLOW_PER_S

    @cached_property
    def _attached(self) -> WholeSearch:
        return WholeSearch(self.seed)

    @cached_property
    def expected(self) -> Expected:
        attached = self._attached.expected
        spans, hits = attached.spans, attached.hits
        if attached.failing:  # it raises at every integer
            spans, hits = [], {}
        slow_hits = {n: f"{1:016x}" for n in range(*self._slow_span) if n % 97 == 2}
        return Expected(sorted([*spans, self._slow_span]), hits | slow_hits, set())

    @property
    def size(self) -> int:
        return sum(stop - start for start, stop in self.expected.spans)

    @property
    def source(self) -> str:
        start, stop = self._slow_span
        return prepend(
            self._attached.kernel.source, SLOW_LINES.format(start=start, stop=stop, pause=1 / SLOW_PER_S)
        )

    def make_command(self) -> list[str]:
        words = ["zlb", "submit", "--algo=puzzle.py", "--all", "--volunteers", "--detach"]
        words += [f"--range={start}:{stop}" for start, stop in self.expected.spans]
        params = self._attached.kernel.params
        words += [f"--param={name}=json:{json.dumps(value)}" for name, value in params.items()]
        return [*words, "--verify=quorum:2" if self.is_verified else "--verify=none"]


def draw_broken_search(seed: int, without: Sequence[str] = ()) -> BrokenSearch:
    return draw_valid(BrokenSearch, seed, without)


RECONNECTS, TOLD = "reconnects", "told"
LENDING_TABLE = {
    "tab":             {"killed": ITSELF, "killed repeatedly": ITSELF, "hung": ITSELF, "disk lost": ITSELF,
                        "revoked": TOLD, "older": TOLD},
    "link":            {"killed": RECONNECTS, "revoked": TOLD, "older": TOLD},
    "server":          {"killed": RECONNECTS, "hung": ITSELF},
    "runner":          {"killed": RECONNECTS, "killed repeatedly": RECONNECTS},
    "keeper's worker": {"killed": ITSELF, "hung": ITSELF},
}  # fmt: skip
"""With browsers, the search always goes on by itself. A cell says what the visitor's tab does: it goes on, it
reconnects and keeps its credit, or it is told why it has stopped. The server is `zlb web`.
The hung worker is the one that reviews the tabs' results; `TABLE` has the one that confirms the peers' hits.
`tests/jobs/test_held_lending.py` plays these cells."""
