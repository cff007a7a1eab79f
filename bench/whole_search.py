"""Times whole `zlb submit --all` commands, with few hits and with many, beside a plain hashlib loop.

Each command searches 2^POWER integers and writes its hits to a file, in its own process or on two warm peers. Its time
includes the start of Python. The loop tests the first 2^20 of them on one core, and its time is scaled up to the whole
range. The command's hits must agree with the loop's there. Checkouts take turns, since the machine's speed drifts.
"""

from __future__ import annotations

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
from support import common, grids

from zlb.drivers.runtime import count_cores

LOOP_POWER = 20
DIFFICULTIES = 20, 9
PLACES = "local", "two peers"
WARM_UP_RUNS = 3
"""Peers load numba after a few seconds of hashing."""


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

    def search(self, place: str, power: int, difficulty: int) -> None:
        goal = f"--range=0:2**{power}", f"--difficulty={difficulty}", "--all", "--quiet"
        command = sys.executable, "-P", "-m", "zlb", "submit", *self._options[place], *goal
        with self.output.open("wb") as output:
            subprocess.run(command, env=self._variables, stdout=output, check=True)

    def read_hits(self, below: int) -> set[str]:
        return {line for line in self.output.read_text().splitlines() if int(line.split()[0]) < below}


@contextmanager
def open_checkout(root: Path, power: int) -> Iterator[Checkout]:
    with ExitStack() as cleanup:
        folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        with patch.dict(os.environ, PYTHONPATH=str(root)):
            peers = cleanup.enter_context(grids.running_peers(2, max(1, count_cores() // 2), folder))
        checkout = Checkout(root, folder, [peer.endpoint for peer in peers])
        for place in PLACES * WARM_UP_RUNS:
            checkout.search(place, power, DIFFICULTIES[0])
        yield checkout


@click.command(help=__doc__)
@common.options(rounds=3, seconds=0.0, of="Not used: the range decides the duration.")
@click.option("--power", default=26, show_default=True, type=click.IntRange(1, 40))
@click.option(
    "--against", type=click.Path(exists=True, path_type=Path), metavar="DIR", help="Another checkout."
)
def main(rounds: int, seconds: float, save: bool, power: int, against: Path | None) -> None:
    roots = [common.HERE.parent, *([against.resolve()] if against else [])]
    loop_count = 2 ** min(power, LOOP_POWER)
    times: defaultdict[str, defaultdict[str, list[float]]] = defaultdict(partial(defaultdict, list))
    """By row and column."""
    with ExitStack() as cleanup:
        checkouts = [cleanup.enter_context(open_checkout(root, power)) for root in roots]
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
    print("seconds: median (least - greatest)")
    columns = list(next(iter(times.values())))
    common.print_table(("", *columns), ([name, *map(describe, row.values())] for name, row in times.items()))
    if save:
        common.record("whole_search", {"rounds": rounds, "power": power}, {"seconds": times})


def describe(times: list[float]) -> str:
    return f"{statistics.median(times):.2f} ({min(times):.2f} - {max(times):.2f})"


if __name__ == "__main__":
    main()
