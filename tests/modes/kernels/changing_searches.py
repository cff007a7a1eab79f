"""Searches whose program changes its kernel's state: between two searches, before a resume, or after installing it.

The oracle is a plain loop in the same process, just before each search. A warning excuses no difference. An error does
only if the scenario has something that cannot be copied or sent, and the error says so.
"""

import json
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial

from tests.compat.releases import PREVIOUS
from tests.modes.choices import choice, draw_valid, flag, list_changes, list_resets
from tests.modes.grids import Shape
from tests.modes.kernels.carried_states import CARRIED, INDEPENDENT, UNSENDABLE, write_stateful_kernel
from tests.modes.kernels.kernel_states import QUIRKS, ROUTES, SETTINGS, write_kernel
from tests.modes.machines import Lab
from tests.modes.outcomes import Difference
from tests.modes.processes import Stuck, Terminal
from tests.modes.trial import Verdict

CHANGING = "changing"
CHANGING_PERIOD = 10
"""One seed in so many is also played as such a search; with `--having changing`, each is, and only as that."""
PEER_KINDS = {"local": "", "peers": "far", "dask": "dask"}
STAYS = "only in your own process|differs between processes|cannot send|cannot search with their installed"
STALE = "another version of kernel"
PROGRAM = """
import decimal, json, sys

values, is_by_name, grid_options, search_options = json.loads(sys.argv[1])
decimal.getcontext().prec = 28 + 9 * ("Decimal" in puzzle.function.__code__.co_names)
numbers, searches = range(6000), []
with zlb.Grid(**grid_options) as grid:
    for value in values:
        wanted = [n for n in numbers if puzzle(n)]
        puzzle(0)  # so that each run begins with the same stores
        try:
            job = grid.search("puzzle" if is_by_name else puzzle, numbers, until="all", **search_options)
        except (TypeError, ValueError) as error:
            job = error
        searches.append((wanted, job))
        if value is not None:
            change(value)
    for wanted, job in searches:
        try:
            found = str(job) if isinstance(job, Exception) else sorted(hit.n for hit in job.result())
        except zlb.JobFailed as error:
            found = str(error)
        print(json.dumps([wanted, found]))
"""
STATEFUL_PROGRAM = """
import json, os, sys

numbers = range(6000)
reading, writing = os.pipe()
if not os.fork():  # the loop must not change the state with which the search begins
    os.write(writing, json.dumps([n for n in numbers if puzzle(n)]).encode())
    os._exit(0)
os.close(writing)
wanted = json.load(open(reading))
with zlb.Grid(**json.loads(sys.argv[1])[2]) as grid:
    try:
        found = sorted(hit.n for hit in grid.search(puzzle, numbers, until="all").result())
    except (TypeError, ValueError, zlb.JobFailed) as error:
        found = str(error)
print(json.dumps([wanted, found]))
"""


@dataclass(frozen=True)
class ChangingSearch:
    """A program with the kernel that `write_kernel` makes of the first three choices."""

    seed: int
    route: str = choice(*ROUTES, rate=0.8)
    setting: str = choice(*SETTINGS, rate=0.9)
    quirk: str = choice(*QUIRKS, rate=0.6)
    place: str = choice("local", "peers", "peers", "peers", "dask", rate=0.55)
    is_module: bool = flag(0.5)
    fault: str = choice(
        "", "edited", "restarted", "installed", "installed", "stale", "stale", "old peer", rate=0.6
    )
    """The checkpoint is `edited` or `restarted` after an edit. One peer has a `stale` version, or an `old` zlb."""
    is_changed: bool = flag(0.7)
    """Whether the setting changes as soon as a search has begun."""
    is_by_name: bool = flag(0.4)
    state: str = choice("", *CARRIED, *INDEPENDENT, rate=0.5)
    """If set, the kernel is this one of `carried_states.py` instead."""

    @property
    def servers(self) -> tuple:
        return self.place, self.is_installed or self.fault == "old peer"

    @property
    def is_installed(self) -> bool:
        return self.fault in ("installed", "stale")

    @property
    def has_checkpoint(self) -> bool:
        return self.fault in ("edited", "restarted")

    def is_valid(self) -> bool:
        if (self.is_installed or self.fault == "old peer") and self.place != "peers":
            return False
        if self.is_changed and self.has_checkpoint:
            return False
        if self.state and (self.fault or self.is_changed):
            return False
        return self.is_installed or not self.is_by_name

    def list_simplifications(self) -> Iterator[Callable[[ChangingSearch], ChangingSearch]]:
        for name, value in list_resets(self).items():
            yield partial(replace, **{name: value})

    def to_json(self) -> str:
        return json.dumps({CHANGING: self.seed, **list_changes(self)})

    @classmethod
    def from_json(cls, text: str) -> ChangingSearch:
        fields = json.loads(text)
        return cls(fields.pop(CHANGING), **fields)

    def write(self, value: int) -> str:
        if self.state:
            return f"{write_stateful_kernel(self.state)}change = None\n"
        return write_kernel(self.route, self.setting, self.quirk, value)

    def list_excuses(self) -> list[str]:
        """Return the patterns of the errors that may end a search."""
        if self.state:
            is_refused = self.state in CARRIED and self.place == "dask"
            may_stay = self.state in UNSENDABLE and self.place != "local"
            return ["reads `state"] * is_refused + [STAYS] * may_stay
        setting, quirk = SETTINGS[self.setting], QUIRKS[self.quirk]
        is_copied = quirk.is_copied and not setting.may_fail
        excuses = []
        if self.is_changed and not is_copied:
            excuses.append("changed during the search")
        if self.place != "local" and (quirk.may_stay or self.setting in ("hash object", "deep")):
            excuses.append(STAYS)
        if self.is_by_name:
            excuses += [STAYS, STALE]
        if self.fault == "edited":
            excuses.append("written before a change|cannot compare")
        return excuses


def draw_changing_search(seed: int, without: Sequence[str] = ()) -> ChangingSearch:
    return draw_valid(ChangingSearch, seed, without)


class ChangingSearcher:
    """Plays such searches."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab

    def try_search(self, search: ChangingSearch) -> Verdict:
        lab = self.lab
        try:
            self._begin(search)
            differences = []
            if search.has_checkpoint:
                differences += self._run(search, value=0)
            differences += self._run(search, value=1)
        except Stuck as error:
            differences = [Difference("progress", "an end", str(error), said=str(error))]
        remark = ", ".join(filter(None, (f"changing searches: {search.place}", search.fault)))
        verdict = Verdict(differences, script=lab.make_script(), remark=remark)
        lab.end(is_tidy=not differences and not search.servers[1])
        return verdict

    def stop(self) -> None:
        pass

    def _begin(self, search: ChangingSearch) -> None:
        lab = self.lab
        lab.begin(PEER_KINDS[search.place], Shape(peers=2))
        if search.fault == "old peer":
            lab.peers[-1].release = PREVIOUS
            lab.peers[-1].start()
        if not search.is_installed:
            return
        self._install(lab.project, search.write(1))
        for peer in lab.peers:
            is_stale = search.fault == "stale" and peer is lab.peers[0]
            site = peer.machine.home / "site"
            self._install(site, search.write(0 if is_stale else 1))
            peer.start(PYTHONPATH=str(site))

    def _install(self, site, source: str) -> None:
        lab = self.lab
        lab.make_folders(site / "puzzle-1.dist-info")
        lab.write(site / "puzzle-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: puzzle\nVersion: 1\n")
        lab.write(site / "puzzle-1.dist-info/entry_points.txt", "[zlb.kernels]\npuzzle = puzzle:puzzle\n")
        lab.write(site / "puzzle.py", source)

    def _run(self, search: ChangingSearch, value: int) -> list[Difference]:
        lab = self.lab
        source = search.write(value)
        if search.is_module or search.is_installed:
            lab.write(lab.project / "puzzle.py", source)
            source = "import zlb\nfrom puzzle import change, puzzle\n"
        lab.write(lab.project / "main.py", source + (STATEFUL_PROGRAM if search.state else PROGRAM))
        cluster = lab.grid if search.place == "dask" else None
        grid_options = {"engine": cluster.address} if cluster else {}
        options = {"checkpoint": "saved.checkpoint"} if search.has_checkpoint else {}
        if search.fault == "restarted":
            options["if_changed"] = "restart"
        given = [2, 3] if search.is_changed else [None], search.is_by_name, grid_options, options
        variables = {**(cluster.variables if cluster else {}), "PYTHONHASHSEED": "random"}
        ended = lab.run(["python", "-B", "main.py", json.dumps(given)], Terminal(lab.project, variables))
        results = [json.loads(line) for line in ended.stdout.splitlines()]
        if ended.code or len(results) != len(given[0]):
            return [Difference("exit code", 0, ended.code, said=ended.stderr)]
        differences = []
        for wanted, found in results:
            is_excused = isinstance(found, str) and any(
                re.search(one, found) for one in search.list_excuses()
            )
            if found != wanted and not is_excused:
                differences.append(Difference("hits", wanted[:9], found[:400], said=ended.stderr))
        return differences
