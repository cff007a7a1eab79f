"""Whole searches with generated kernels: where they run, what disturbs them, and what plain Python finds."""

import json
import re
import warnings
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from itertools import groupby
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from tests.modes.choices import choice, draw_valid, flag, list_changes, list_resets
from tests.modes.kernels.candidates import KINDS, DrawnCandidates, draw_candidates
from tests.modes.kernels.programs import DrawnKernel, draw_kernel
from tests.modes.kernels.texts import TEXT_PARAMETERS
from zlb.kernels.state.carried_state import find_carried_state

WHOLE = "whole"
WHOLE_PERIOD = 50
"""One seed in so many is also played as a whole search; with `--having whole`, each is, and only as that."""
RANKED = "best", "records"
SPANS_MAX = 6
"""A Python client runs one search for each."""
RESULT_END = 2**63
ODD_MACHINE = "desk2"
ENDLESS = 777_000_000_300
ENDLESS_SPAN = ENDLESS - 300, ENDLESS + 3
"""It is searched first. The searches that follow it must not notice."""
ENDLESS_TIMEOUT_S = 3
LONG_SPAN = 10**9, 10**9 + 20_000_000
"""Python needs many times as long for these as compiling does. None is a hit."""
SEALED_WITH_REPR = "class Sealed:\n    def __repr__(self):\n        return 'Sealed'\n\n"
LONG_LINES = f"""\
    if n < {LONG_SPAN[1]}:
        return hashlib.md5(str(n).encode()).digest()[:9] == bytes(9)
"""
SLOW_SPAN = 888_000_000_000, 888_000_000_100
SLOW_BEGINS = "the slow integer begins"
SLOW_LINES = f"""\
    if {SLOW_SPAN[0]} <= n < {SLOW_SPAN[1]}:
        if n == {SLOW_SPAN[1] - 1}:
            print({SLOW_BEGINS!r}, file=__import__("sys").stderr, flush=True)
            __import__("time").sleep(30)
        __import__("time").sleep(0.2)
        return 0
"""
"""The last integer outlasts a slice's usual deadline. The others give each machine the time to start."""
ON_ODD_MACHINE = f'if __import__("socket").gethostname() == "{ODD_MACHINE}":'
NEVER_ENDS = f"""\
    if {ENDLESS_SPAN[0]} <= n < {ENDLESS_SPAN[1]}:
        while n == {ENDLESS}:
            pass
        return 0
"""
FAULTY_LINES = {
    "machine raises": f"    {ON_ODD_MACHINE}\n        raise MemoryError\n",
    "slow start": f'    {ON_ODD_MACHINE}\n        __import__("time").sleep(3600)\n',
    "endless": NEVER_ENDS,
    "endless, Ctrl-C": NEVER_ENDS,
}
"""What a fault puts at the start of the kernel."""
PROGRAM = """
import json, sys, zlb

spans, params, until, verify, has_checkpoint, options, endless, timeout, axes = json.loads(sys.argv[1])
with zlb.Grid(**options) as grid:
    if endless:
        job = grid.search(puzzle, range(*endless), until="all", verify=verify, timeout=timeout, **params)
        try:
            sys.exit(f"the endless search has returned {job.result()}")
        except TimeoutError if timeout else KeyboardInterrupt:
            job.cancel()
    for start, stop in spans:
        checkpoint = f"{start}.checkpoint" if has_checkpoint else None
        numbers = [range(*axis) for axis in axes] or range(start, stop)
        job = grid.search(puzzle, numbers, until=until, verify=verify, checkpoint=checkpoint, **params)
        try:
            hits = job.result()
        except zlb.JobFailed as error:
            print(error, file=sys.stderr)
            sys.exit(6)
        for hit in hits:
            print(json.dumps({"event": "hit", "n": str(hit.n), "digest": hit.digest.hex(), "text": hit.word}))
        if hits and until != "all":
            break
"""


class Expected(NamedTuple):
    """What plain Python makes of the integers in `spans`."""

    spans: list[tuple[int, int]]
    hits: dict[int, str]
    """The digest of each, in hex."""
    failing: set[int]
    candidates: DrawnCandidates | None = None
    """What the integers stand for, if they are indices."""

    @property
    def numbers(self) -> list[int]:
        return [n for span in self.spans for n in range(*span)]

    @property
    def options(self) -> list[str]:
        if self.candidates:
            return self.candidates.options
        return [f"--range={start}:{stop}" for start, stop in self.spans]

    def choose_by(self, seed: int, kind: str) -> Expected:
        """Return what the kernel finds after `adapt`, among candidates of that kind, if there is one."""
        if not kind:
            return self
        numbers = self.numbers
        candidates = draw_candidates(seed, kind, len(numbers))
        chosen = [numbers[mixed % len(numbers)] for mixed in candidates.mixed]
        hits = {index: self.hits[n] for index, n in enumerate(chosen) if n in self.hits}
        failing = {index for index, n in enumerate(chosen) if n in self.failing}
        return Expected([(0, len(chosen))], hits, failing, candidates)


@dataclass(frozen=True)
class WholeSearch:
    """A search with the kernel of `seed`."""

    seed: int
    place: str = choice(
        "local", "peers", "peers", "volunteers", "dask", "dask", "peers", "volunteers", "ray", rate=0.8
    )
    client: str = choice("command", "script", "module", rate=0.6)
    until: str = choice("all", "lowest", "first", *RANKED, rate=0.4)
    fault: str = choice("", "peer killed", "resumed", "old peer", "old peer", *FAULTY_LINES, rate=0.8)
    is_verified: bool = flag(0.25)
    keeps_failures: bool = flag(0.15)
    """Whether the integers at which the kernel raises are searched too."""
    is_long: bool = flag(0.5)
    """Whether `LONG_SPAN` comes first. A short search with text would end before it is compiled."""
    is_slow: bool = flag(0.8)
    """Whether `SLOW_SPAN` is searched too. Its slow integer must be computed only once."""
    candidates: str = choice("", *KINDS, rate=0.4)

    @property
    def servers(self) -> tuple:
        return self.place, self.fault in ("peer killed", "old peer")

    @property
    def verify(self) -> str | None:
        if not self.is_verified:
            return None
        return "spot" if self.place == "volunteers" else "quorum:2"

    @property
    def is_endless(self) -> bool:
        return self.fault.startswith("endless")

    def is_valid(self) -> bool:
        if self.fault in ("machine raises", "slow start") and (self.place != "peers" or self.is_verified):
            return False
        if self.fault == "old peer" and self.place != "peers":
            return False
        if self.is_long and (
            self.fault in FAULTY_LINES or self.keeps_failures or TEXT_PARAMETERS not in self._drawn.source
        ):
            return False
        if self.is_endless and self.place in ("dask", "ray"):  # their workers' threads cannot be ended
            return False
        if self.fault == "peer killed" and (self.place not in ("peers", "dask") or self.is_verified):
            return False
        if self.is_verified and self.place not in ("peers", "volunteers"):
            return False
        if self.is_long and self.until in RANKED and self.client != "command":  # that makes two searches
            return False
        if self.is_slow and (self.place, self.until, self.fault, self.verify) != ("peers", "all", "", None):
            return False
        if self.candidates and (self.is_long or self.is_slow or self.is_endless):
            return False
        if self.keeps_failures and self.fault:
            return False
        return self.until == "all" or not (self.keeps_failures or self.fault == "resumed")

    def list_simplifications(self) -> Iterator[Callable[[WholeSearch], WholeSearch]]:
        for name, value in list_resets(self).items():
            yield partial(replace, **{name: value})

    def to_json(self) -> str:
        return json.dumps({WHOLE: self.seed, "place": self.place, **list_changes(self)})

    @classmethod
    def from_json(cls, text: str) -> WholeSearch:
        fields = json.loads(text)
        return cls(fields.pop(WHOLE), **fields)

    @cached_property
    def _drawn(self) -> DrawnKernel:
        """A kernel whose results depend on earlier integers has no oracle on several machines, so it starts afresh."""
        drawn = draw_kernel(self.seed)
        if "def reset_state" not in drawn.source:
            return drawn
        afresh = replace(drawn, source=prepend(drawn.source, "    reset_state()\n"))
        numbers = [n for span in drawn.spans for n in range(*span)]
        expected = _call_plainly(afresh, numbers)
        is_stateless = all(_call_plainly(drawn, order) == expected for order in (numbers, numbers[::-1]))
        return drawn if is_stateless and not _needs_order(drawn.source) else afresh

    @cached_property
    def kernel(self) -> DrawnKernel:
        """JSON has no bytes. A kernel that may write an object's address would be refused for other machines."""
        source = self._drawn.source.replace("class Sealed:\n", SEALED_WITH_REPR)
        spans = self._drawn.spans
        params = {name: value for name, value in self._drawn.params.items() if name != "salt"}
        if self.is_long:
            source, spans = prepend(source, LONG_LINES), [(LONG_SPAN[1], LONG_SPAN[1] + 70)]
        return replace(self._drawn, source=source, params=params, spans=spans)

    @cached_property
    def expected(self) -> Expected:
        return self._of_integers.choose_by(self.seed, self.candidates)

    @cached_property
    def _of_integers(self) -> Expected:
        numbers = [n for span in self.kernel.spans for n in range(*span)]
        digests = _call_plainly(self.kernel, numbers, self.until in RANKED)
        searched = sorted(n for n, digest in digests.items() if self.keeps_failures or digest is not None)
        runs = [list(run) for _, run in groupby(enumerate(searched), lambda pair: pair[1] - pair[0])]
        ranks_each_span = self.until in RANKED and self.client != "command"
        longest = sorted(runs, key=len)[-1 if ranks_each_span else -SPANS_MAX :]
        spans = sorted((run[0][1], run[-1][1] + 1) for run in longest)
        if not spans:  # it raises at every integer
            return replace(self, keeps_failures=True)._of_integers
        numbers = [n for span in spans for n in range(*span)]
        hits = {n: digests[n] for n in numbers if digests[n]}
        if self.is_long:
            joins = spans[0][0] == LONG_SPAN[1]
            spans = [(LONG_SPAN[0], spans[0][1]), *spans[1:]] if joins else [LONG_SPAN, *spans]
        if self.is_slow:
            spans = sorted([*spans, SLOW_SPAN])
        return Expected(spans, hits, {n for n in numbers if digests[n] is None})

    @property
    def files(self) -> dict[str, str]:
        source = prepend(self.kernel.source, FAULTY_LINES.get(self.fault, "") + SLOW_LINES * self.is_slow)
        if self.client == "command":  # whose stdout must remain JSON
            source = prepend(
                source, f"    if n == {self._of_integers.spans[0][0]}:\n        print('begun')\n"
            )
        if candidates := self.expected.candidates:
            source = candidates.adapt(source, self._of_integers.numbers)
        if self.client == "script":
            return {"main.py": source + PROGRAM}
        return {"puzzle.py": source, "main.py": f"from puzzle import puzzle\n{PROGRAM}"}

    def make_command(self, engine: str, is_endless: bool = False) -> list[str]:
        """If it `is_endless`, a command searches only `ENDLESS_SPAN`, and a program does that first."""
        has_checkpoint = self.fault == "resumed"
        timeout = ENDLESS_TIMEOUT_S if is_endless and self.fault == "endless" else None
        if self.client != "command":
            options = {"engine": engine} if engine else {"volunteers": self.place == "volunteers"}
            params, axes = self.kernel.params, []
            if candidates := self.expected.candidates:
                axes = [(axis.start, axis.stop, axis.step) for axis in candidates.ranges]
                params = params if axes else params | {"mask": candidates.mask}
            given = self.expected.spans, params, self.until, self.verify, has_checkpoint, options
            return ["python", "main.py", json.dumps([*given, is_endless and ENDLESS_SPAN, timeout, axes])]
        words = ["zlb", "submit", "--algo=puzzle.py", f"--{self.until}", "--json"]
        words += ["--range={}:{}".format(*ENDLESS_SPAN)] if is_endless else self.expected.options
        words += [f"--param={name}=json:{json.dumps(value)}" for name, value in self.kernel.params.items()]
        if engine:
            words.append(f"--engine={engine}")
        if self.place == "volunteers":
            words.append("--volunteers")
        if self.verify:
            words.append(f"--verify={self.verify}")
        if timeout:
            words.append(f"--timeout={timeout}s")
        if has_checkpoint:
            words.append("--checkpoint=all.checkpoint")
        return words


def draw_whole_search(seed: int, without: Sequence[str] = ()) -> WholeSearch:
    return draw_valid(WholeSearch, seed, without)


def prepend(source: str, lines: str) -> str:
    return re.sub(r"def puzzle\(.*\n", lambda head: head[0] + lines, source)


def _needs_order(source: str) -> bool:
    """Return whether zlb refuses other machines, as it does if a store may matter that happens not to."""
    with TemporaryDirectory() as folder:
        path = Path(folder, "puzzle.py")
        path.write_text(source)
        names = {"__name__": "puzzle"}
        exec(compile(source, path, "exec"), names)
        return bool(find_carried_state(names["puzzle"], "puzzle".__eq__))


def _call_plainly(kernel: DrawnKernel, numbers: list[int], is_ranked: bool = False) -> dict[int, str | None]:
    """Return each integer's digest: empty if it is no hit, and None if it must fail the search."""
    names = {"__name__": "puzzle"}
    exec(kernel.source, names)
    function = partial(names["puzzle"].function, **kernel.params)
    with warnings.catch_warnings(action="ignore"):  # NumPy's, of integers that wrap
        return {n: _find_digest(function, n, is_ranked) for n in numbers}


def _find_digest(function: Callable[[int], object], n: int, is_ranked: bool) -> str | None:
    try:
        value = function(n)
        if not value:
            return ""
        number = int(value)
    except Exception:  # noqa: BLE001 - generated code may raise anything
        return None
    if is_ranked and number != value:
        return None
    return f"{number:016x}" if value > 0 and number < RESULT_END else None
