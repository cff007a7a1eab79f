"""Makes a peer cheat, to test that cheating is found: `ZLB_CHEAT="skip=0.1,thin=0.2,forge=1,withhold=1"`, any of them.

It is the peer's own doing and no job can ask for it. Whatever kernel a job names, its searches are wrapped here,
between the kernel and what the peer reports.
"""

import logging
import os
import threading
from collections.abc import Iterable, Iterator, Sequence
from random import Random
from typing import TYPE_CHECKING, Any

from msgspec import Struct

from zlb.core.errors import ExitCode, ZlbError
from zlb.kernels.interface import Found, Hit, Pattern

if TYPE_CHECKING:
    from zlb.kernels.interface import Search

log = logging.getLogger(__name__)

VARIABLE = "ZLB_CHEAT"
FORGED_DIGEST = bytes(32)
"""The digest of a forged hit. No known message has it."""


class Cheat(Struct, frozen=True):
    """How to cheat."""

    skip: float = 0.0
    """Fraction of each run, its end, that is not searched although reported as such."""
    thin: float = 0.0
    """Rate at which hits and samples that were found are dropped."""
    forge: bool = False
    """Whether to report with each run a hit that is none, and a sample of each pattern that is none."""
    withhold: bool = False
    """Whether to report no true hit."""

    def cut(self, start: int, stop: int) -> int:
        """Return where a search really ends."""
        return stop - int((stop - start) * self.skip)


def read_environment() -> Cheat | None:
    """Return how the environment asks this peer to cheat, and log a warning; None if it does not ask.

    Raises `ZlbError` (USAGE) if it cannot be understood.
    """
    text = os.environ.get(VARIABLE, "")
    if not text:
        return None
    cheat = parse_cheat(text)
    log.warning("this peer cheats, as %s asks: for tests only (%s)", VARIABLE, text)
    return cheat


def parse_cheat(text: str) -> Cheat:
    """Parse a text like `skip=0.1,forge=1`. Raises `ZlbError` (USAGE) for anything else."""
    rates: dict[str, float] = {}
    for part in text.split(","):
        name, _, number = part.strip().partition("=")
        try:
            rate = float(number)
        except ValueError:
            rate = -1.0
        fits = (
            0 <= rate <= 1 if name in ("skip", "thin") else name in ("forge", "withhold") and rate in (0, 1)
        )
        if not fits or name in rates:
            known = "skip and thin (0 to 1), forge and withhold (0 or 1), each once"
            raise ZlbError(f"{VARIABLE}: {part[:60]!a} is not valid; expected {known}", ExitCode.USAGE)
        rates[name] = rate
    switches = bool(rates.get("forge")), bool(rates.get("withhold"))
    return Cheat(rates.get("skip", 0.0), rates.get("thin", 0.0), *switches)


class CheatingSearch:
    """Wraps a `Search` or `SamplingSearch`, and falsifies its results as `cheat` says.

    For a device, which searches in another process, there is no `search` to wrap, and only `falsify` is used.
    """

    def __init__(self, search: Search | None, cheat: Cheat, dice: Random) -> None:
        self._honest: Any = search
        self._cheat = cheat
        self._dice = dice
        self._lock = threading.Lock()
        """Guards the dice: any number of threads search at once."""

    def __getattr__(self, name: str) -> Any:
        """Return any other attribute of the honest search; whether it takes samples, say."""
        return getattr(self._honest, name)

    def search(
        self,
        start: int,
        stop: int,
        stop_flag: Any,
        hits_max: int,
        patterns: Sequence[Pattern] = (),
        **floor: int,
    ) -> Found:
        """See `SamplingSearch.search`, but for what `Cheat` says."""
        cut = self._cheat.cut(start, stop)
        more = (patterns,) if patterns else ()
        return self.falsify(
            self._honest.search(start, cut, stop_flag, hits_max, *more, **floor), start, stop, hits_max
        )

    def falsify(self, found: Found, start: int, stop: int, hits_max: int) -> Found:
        """Return what is reported of a search that was ordered to end at `stop`, and was done up to `Cheat.cut`."""
        cut = self._cheat.cut(start, stop)
        searched_to = found.stopped_at
        skips = searched_to == cut and len(found.hits) < hits_max
        hits = {} if self._cheat.withhold else {hit.n: hit for hit in self._kept(found.hits)}
        samples = [{*self._kept(some)} for some in found.samples]
        if self._cheat.forge:
            for n in _find_unknown((hit.n for hit in found.hits), start, searched_to):
                if len(hits) < hits_max:
                    hits[n] = Hit(n, FORGED_DIGEST)
            for some, true in zip(samples, found.samples, strict=True):
                some.update(_find_unknown(true, start, searched_to))
        return Found(
            stop if skips else searched_to,
            tuple(hits[n] for n in sorted(hits)),
            tuple(tuple(sorted(some)) for some in samples),
        )

    def _kept(self, found: Iterable[Any]) -> list[Any]:
        if not self._cheat.thin:
            return list(found)
        with self._lock:
            return [one for one in found if self._dice.random() >= self._cheat.thin]


def _find_unknown(known: Iterable[int], start: int, stop: int) -> Iterator[int]:
    """Yield the lowest integer of [start, stop) that is not `known`, if there is one."""
    among = {*known}
    while start in among:
        start += 1
    if start < stop:
        yield start
