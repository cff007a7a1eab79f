"""What does checking cost, and whom does it accuse?

Two questions:

* honest: a million subjobs of honest workers, of all sizes, judged as a coordinator judges them: how many are accused?
  Words of integers are those of the simulator (SplitMix64); each worker does a thousand subjobs. At 64 shares a subjob
  the count test alone is also asked about a hundred million (`counts`), with shares drawn by Poisson's law.
* cost: the rate of `zlb-submit --all` with `--verify shares` over that with `none`, on a peer of its own: both at the
  same time, a core each, then the other way round. With `--peer`, `none`, `shares` and `spot` take turns on these
  peers; `new` is a job of strangers, `known` one of peers that have passed a thousand checks. What a coordinator spends
  on one subjob is told in microseconds.
"""

import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import click
import numpy as np
from support import common, grids

from zlb.core.config import Method
from zlb.drivers.runtime import count_cores
from zlb.kernels.hashes.kernel import SHA256
from zlb.kernels.interface import Pattern
from zlb.protocols.search.verification.samples import SHARES, CountTest, SampleChecker
from zlb.sim.engine.known_hits import samples, word

SIZES = (16, 300, 4_096, 20_000)
"""Integers in a subjob; half of them are reported in two pieces."""
A_WORKER = 1_000
"""Subjobs of one worker."""
WARM_UP = ":2^20"
"""Of a first job, in which kernels are compiled."""


def honest(subjobs: int, seed: int) -> dict[str, int]:
    """Accusations, of so many subjobs."""
    dice = random.Random(seed)
    sample_checker = SampleChecker(word, Method.SHARES, dice)
    accused, at = 0, 0
    test = CountTest()
    for number in range(subjobs):
        if number % A_WORKER == 0:
            test = CountTest()
        size = SIZES[number % len(SIZES)]
        span = (at, at + size)
        at += size
        request = sample_checker.draw_request([span], dice.choice([0.0, size, size / 3]))
        cut = dice.randrange(*span) if number % 2 else span[1]
        for piece in ((span[0], cut), (cut, span[1])):
            if piece[0] < piece[1]:
                found = samples(request.patterns, *piece)
                accused += bool(sample_checker.find_fault(request, test, [piece], found))
    return {"subjobs": subjobs, "accused": accused}


def counts(subjobs: int, seed: int) -> dict[str, int]:
    """How many of so many subjobs with `SHARES` expected shares the count test would accuse their workers of."""
    generator = np.random.default_rng(seed)
    accused = 0
    for _ in range(subjobs // A_WORKER):
        test = CountTest()
        for shares in generator.poisson(SHARES, A_WORKER).tolist():
            if test.count(shares, SHARES):
                accused += 1
                break
    return {"subjobs": subjobs, "accused": accused}


def spent_us() -> dict[str, float]:
    """Time a coordinator needs to draw the samples of a subjob, and to check those of a second's work."""
    sample_checker = SampleChecker(SHA256.sampler({"difficulty": 32}), Method.SHARES, random.SystemRandom())
    size = 1 << 22
    request = sample_checker.draw_request([(0, size)], size)
    prepared, flag = SHA256.prepare({"difficulty": 32}), np.zeros(1, dtype=np.uint8)
    found = prepared.search(0, size, flag, 4096, [Pattern(*one) for one in request.patterns])
    return {
        "drawing": microseconds(lambda: sample_checker.draw_request([(0, size)], size)),
        "checking": microseconds(
            lambda: sample_checker.find_fault(request, CountTest(), [(0, size)], found.samples)
        ),
        "samples": float(sum(map(len, found.samples))),
    }


def microseconds(act: Callable[[], object], rounds: int = 200) -> float:
    """Microseconds of one call, the median of many."""
    times = []
    for _ in range(rounds):
        began = time.perf_counter()
        act()
        times.append(time.perf_counter() - began)
    return statistics.median(times) * 1e6


def started(
    verify: str, size: str, peers: list[str], state: Path, core: int | None = None
) -> subprocess.Popen[str]:
    """A job that runs, on one core only if told so."""
    where = [part for peer in peers for part in ("--peer", peer)] if peers else ["--local"]
    options = ["-d", "40", "--all", "-r", size, "--json", "--verify", verify, *where]
    return subprocess.Popen(
        [
            *(["taskset", "-c", str(core)] if core is not None else []),
            sys.executable,
            "-m",
            "zlb.cli.commands.submit",
            *options,
        ],
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
        env={**os.environ, "ZLB_STATE_DIR": str(state)},
    )


def rate_of(job: subprocess.Popen[str]) -> float:
    """Integers a second, once it has ended."""
    out, _ = job.communicate()
    if job.returncode:
        raise subprocess.CalledProcessError(job.returncode, job.args)
    return float(json.loads(out.splitlines()[-1])["hashrate"])


def throughput(verify: str, size: str, peers: list[str], state: Path) -> float:
    """Integers a second of one job."""
    return rate_of(started(verify, size, peers, state))


def side_by_side(rounds: int, size: str) -> list[float]:
    """The rate with `shares` over that with `none`: both at once on a core each, then the other way round, so that
    whatever else the host does slows down both."""
    ratios = []
    with tempfile.TemporaryDirectory() as folder:
        state = Path(folder)
        throughput("shares", WARM_UP, [], state)
        for _ in range(rounds):
            product = 1.0
            for core in (0, 1):
                jobs = [
                    started(way, size, [], state, at) for way, at in (("none", core), ("shares", 1 - core))
                ]
                none, shares = map(rate_of, jobs)
                product *= shares / none
            ratios.append(product**0.5)
    return ratios


def cost(rounds: int, size: str, peers: list[str]) -> dict[str, list[float]]:
    """Throughputs by way of checking, interleaved. `known`: the submitter remembers that its peers are right."""
    found: dict[str, list[float]] = {}
    with tempfile.TemporaryDirectory() as folder:
        known, rates = Path(folder) / "known", Path(folder) / "new"
        for state in (known, rates):
            throughput("none", WARM_UP, peers, state)
        ways = ["none", "shares", "spot new", "spot known"]
        for number in range(rounds):
            for way in ways:
                verify, _, trust = way.partition(" ")
                state = known if trust == "known" else rates
                for forgotten in [] if trust == "known" else [state / "trust.json"]:
                    forgotten.unlink(missing_ok=True)
                if trust == "known" and number == 0:
                    for _ in range(3):
                        throughput("shares", size, peers, state)
                found.setdefault(way, []).append(throughput(verify, size, peers, state))
    return found


@click.command(help=__doc__, context_settings={"show_default": True})
@common.options(rounds=5, seconds=10.0, of="Of each job; for each, 100,000 honest subjobs are judged.")
@click.option("--peer", "peers", multiple=True, help="Peers that run; without any, one in each process.")
def main(rounds: int, seconds: float, peers: tuple[str, ...], save: bool) -> None:
    """Judge honest workers, and time jobs with and without checks."""
    subjobs = int(100_000 * seconds)
    judged = {"honest": honest(subjobs, 1), "counts": counts(100 * subjobs, 1)}
    spent = spent_us()
    print(judged, {name: round(value, 1) for name, value in spent.items()})
    result: dict[str, object] = {**judged, "us": spent}
    size = f":{int(grids.bare_rate(count_cores() if peers else 1, min(seconds, 0.5)) * seconds)}"
    if not peers:
        result["side_by_side"] = ratios = side_by_side(rounds, size)
        error = statistics.stdev(ratios) / rounds**0.5 if rounds > 1 else 0.0
        middle, mean = statistics.median(ratios), statistics.mean(ratios)
        print(f"shares over none: median {middle:.3f}, mean {mean:.3f} +- {error:.3f}")
    else:
        found = cost(rounds, size, list(peers))
        base = statistics.median(found["none"])
        for way, rates in found.items():
            print(
                f"{way:12} {statistics.median(rates) / 1e6:8.2f} M/s  {statistics.median(rates) / base:6.3f}"
            )
        result["cost"] = found
    if save:
        common.record("checking", {"range": size, "peers": len(peers)}, result)


if __name__ == "__main__":
    main()
