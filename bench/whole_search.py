"""Times whole `zlb submit` commands, in their own process or on two warm peers, including the start of Python.

`ranges` searches 2^POWER integers with few hits and with many, beside a plain hashlib loop. The loop tests the first
2^20 of them on one core, and its time is scaled up to the whole range. The command's hits must agree with the loop's.

`words` searches lists, beside John the Ripper with one process per core. The longest takes 770 MB of temporary space.

`keccak` compares the two hashes that differ only in their padding, on a range with many hits.

Contenders take turns, since the machine's speed drifts.
"""

import hashlib
import os
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from unittest.mock import patch

import click
from support import common, grids, word_races

from zlb.core.errors import ExitCode
from zlb.drivers.runtime import count_cores

SUBMIT = sys.executable, "-P", "-m", "zlb", "submit"
LOOP_POWER = 20
DIFFICULTIES = 20, 9
PLACES = "local", "two peers"
WARM_UP_RUNS = 3
"""Peers load numba after a few seconds of hashing."""
PARTS = "ranges", "words", "keccak"
Table = defaultdict[str, defaultdict[str, list[float]]]
"""The figures of all rounds, by row and column."""


def search_plainly(count: int, difficulty: int) -> set[str]:
    """Return the lines that `zlb submit` prints for the first `count` integers."""
    mask = 2**difficulty - 1
    lines = set()
    for n in range(count):
        digest = hashlib.sha256(b"%d" % n).digest()
        if not int.from_bytes(digest[-4:]) & mask:
            lines.add(f"{n}\t{digest.hex()}")
    return lines


class Checkout:
    """One version of zlb, with its own state directory and two running peers."""

    def __init__(self, root: Path, folder: Path, endpoints: list[str]) -> None:
        self.name = "zlb" if root == common.HERE.parent else str(root)
        self.output = folder / "hits"
        self._variables = os.environ | {"PYTHONPATH": str(root), "ZLB_STATE_DIR": str(folder)}
        self._options = {"local": ["--local"], "two peers": [f"--peer={one}" for one in endpoints]}

    def search(self, place: str, power: int, difficulty: int, algo: str = "sha256") -> None:
        goal = f"--algo={algo}", f"--range=0:2**{power}", f"--difficulty={difficulty}", "--all", "--quiet"
        command = *SUBMIT, *self._options[place], *goal
        with self.output.open("wb") as output:
            subprocess.run(command, env=self._variables, stdout=output, check=True)

    def search_words(self, race: word_races.WordRace, words: Path) -> word_races.Cost:
        goal = f"--words={words}", f"--algo={race.algo}", f"--digest={race.digest}"
        exit_code = ExitCode.FOUND if race.has_hit else ExitCode.EXHAUSTED
        with tempfile.TemporaryDirectory() as empty:
            variables = self._variables if race.has_cache else self._variables | {"ZLB_KERNEL_DIR": empty}
            return word_races.measure([*SUBMIT, *self._options[race.place], *goal], variables, exit_code)

    def read_hits(self, below: int) -> set[str]:
        return {line for line in self.output.read_text().splitlines() if int(line.split()[0]) < below}


@contextmanager
def open_checkout(root: Path) -> Iterator[Checkout]:
    with ExitStack() as cleanup:
        folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        with patch.dict(os.environ, PYTHONPATH=str(root)):
            peers = cleanup.enter_context(grids.running_peers(2, max(1, count_cores() // 2), folder))
        yield Checkout(root, folder, [peer.endpoint for peer in peers])


def time_ranges(times: Table, checkouts: list[Checkout], rounds: int, power: int) -> None:
    for checkout in checkouts:
        for place in PLACES * WARM_UP_RUNS:
            checkout.search(place, power, DIFFICULTIES[0])
    loop_count = 2 ** min(power, LOOP_POWER)
    for difficulty in DIFFICULTIES * rounds:
        expected = search_plainly(loop_count, difficulty)
        loop_s = common.time_call(partial(search_plainly, loop_count, difficulty))
        for place in PLACES:
            row = times[f"difficulty {difficulty}, {place}"]
            for checkout in checkouts:
                row[checkout.name].append(
                    common.time_call(partial(checkout.search, place, power, difficulty))
                )
                if checkout.read_hits(loop_count) != expected:
                    raise click.ClickException(f"{checkout.name} and hashlib have found different hits")
            row["hashlib loop"].append(loop_s * 2**power / loop_count)


def time_words(times: Table, checkouts: list[Checkout], rounds: int, words: int, john: Path | None) -> None:
    ours, *others = checkouts
    for race in word_races.list_races(words):
        path = word_races.write_list(ours.output.parent, race.words)
        ours.search_words(race, path)  # compiles
        row = times[race.name]
        for _ in range(rounds):
            cost = ours.search_words(race, path)
            row[ours.name].append(cost.seconds)
            row["MB beyond the list"].append(cost.megabytes - path.stat().st_size / 1e6)
            if john and race.with_john:
                row["John"].append(word_races.run_john(john, race, path).seconds)
            for checkout in others if race.with_others else ():
                row[checkout.name].append(checkout.search_words(race, path).seconds)


def time_keccak(times: Table, checkout: Checkout, rounds: int, power: int) -> None:
    searches = {
        algo: partial(checkout.search, "local", power, 10, algo) for algo in ("sha3_256", "keccak256")
    }
    for search in searches.values():
        search()  # compiles
    for algo, search in list(searches.items()) * rounds:
        times[f"2^{power} integers, difficulty 10, {algo}"][checkout.name].append(common.time_call(search))


@click.command(help=__doc__)
@click.argument("parts", nargs=-1, type=click.Choice(PARTS))
@common.options(rounds=3, seconds=0.0, of="Not used: the range or the list decides the duration.")
@click.option("--power", default=26, show_default=True, type=click.IntRange(1, 40))
@click.option("--words", default=14_000_000, show_default=True, type=click.IntRange(1), help="Of most lists.")
@click.option(
    "--john", type=click.Path(exists=True, resolve_path=True, path_type=Path), help="A jumbo build's john."
)
@click.option(
    "--against", type=click.Path(exists=True, path_type=Path), metavar="DIR", help="Another checkout."
)
def main(
    parts: tuple[str, ...],
    rounds: int,
    seconds: float,
    save: bool,
    power: int,
    words: int,
    john: Path | None,
    against: Path | None,
) -> None:
    parts = parts or PARTS
    roots = [common.HERE.parent, *([against.resolve()] if against else [])]
    times: Table = defaultdict(partial(defaultdict, list))
    with ExitStack() as cleanup:
        checkouts = [cleanup.enter_context(open_checkout(root)) for root in roots]
        if "ranges" in parts:
            time_ranges(times, checkouts, rounds, power)
        if "words" in parts:
            time_words(times, checkouts, rounds, words, john)
        if "keccak" in parts:
            time_keccak(times, checkouts[0], rounds, min(power, 22))
    print("seconds: median (least - greatest)")
    columns = list(dict.fromkeys(column for row in times.values() for column in row))
    rows = ([name, *(describe(row.get(column, [])) for column in columns)] for name, row in times.items())
    common.print_table(("", *columns), rows)
    if save:
        common.record("whole_search", {"rounds": rounds, "power": power, "words": words}, {"seconds": times})


def describe(times: list[float]) -> str:
    if not times:
        return ""
    return f"{statistics.median(times):.2f} ({min(times):.2f} - {max(times):.2f})"


if __name__ == "__main__":
    main()
