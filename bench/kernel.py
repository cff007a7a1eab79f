"""How fast kernels hash, next to hashlib, OpenSSL, the CPU's own limit, and a native miner if there is one.

    .venv/bin/python bench/kernel.py                       all figures: 5 rounds, a minute
    .venv/bin/python bench/kernel.py --rounds 9 --only sha256d
    .venv/bin/python bench/kernel.py --native PATH         a cpuminer, run with --benchmark
    .venv/bin/python bench/kernel.py --hashcat --rounds 3  eleven puzzles against hashcat: four minutes
    .venv/bin/python bench/kernel.py --all-cores --seconds 1.5 --native PATH --old TREE
                                                           both rivals and an older zlb, by the clock: three minutes

Every round measures everything once, and a ratio is taken within a round: what slows the machine slows both. Figures
are medians. One thread is timed by its own CPU time, so that other programs hardly count; several by the clock.
"""

import hashlib
import os
import platform
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from itertools import permutations
from pathlib import Path
from typing import Any, cast

import click
import numba
import numpy as np
from msgspec.structs import replace
from support import all_cores, hashcat
from support.common import HERE, median_spread, options, print_table, record
from support.vector_bound import (
    bound_a_second,
    count_instructions,
    count_slots,
    operations_a_hash,
    operations_a_second,
    sha_headers_a_second,
)

from zlb.drivers.runtime import count_cores
from zlb.kernels import load_kernel
from zlb.kernels.hashes import numba_functions
from zlb.kernels.hashes.codegen.message_rows import Layout
from zlb.kernels.hashes.codegen.search_loop import LoopSpec
from zlb.kernels.hashes.functions.fips180 import SHA256
from zlb.kernels.hashes.puzzle import Puzzle
from zlb.kernels.hashes.searching import variant_trials
from zlb.kernels.hashes.searching.candidates_compiled import CompiledFinder
from zlb.kernels.hashes.searching.search import HashSearch
from zlb.kernels.interface import Pattern
from zlb.kernels.targets import native

HEADER = bytes(range(76))
FIRST = 2**31
NO_HIT = 1 << 40
HASHLIB_COUNT = 400_000
LOOP_COUNT, BOUND_PAIRS = 1 << 19, 8
"""A loop and its bound are measured in short turns, and the best of each counts: a busy neighbour slows
them by different amounts."""
BATCH = 256
OPENSSL_BYTES = 16384
BLOCK_BYTES = 64
NATIVE, NATIVE_S = "native sha256d", 2

HEADER_PUZZLE = {"prefix": HEADER, "encoding": "u32le", "match": "bitcoin", "difficulty": 120}
WAYS = (*[path.name for path in native.list_supported()], native.NUMBA)
PATTERNS = tuple(Pattern(0xFFFFFFF, n) for n in range(4))
ENCODINGS = ("u32be", "u32le", "u64be", "u64le", "dec", "hex")
HEADLINE = ("sha256d", "sha256d, 4 versions", "sha256d by numba", "sha256 u32be", "sha256_batch")

Measure = Callable[[], float]
"""One measurement: hashes (or compressions) a second."""


@dataclass(frozen=True)
class Figure:
    """A line of the table: one measure over another."""

    name: str
    of: str
    over: str
    factor: float = 1.0


class Searching:
    """Measures one kernel on one puzzle, on one or more threads, for about so many `seconds`.

    Several threads are timed by `clock`.
    """

    seconds = 0.25

    def __init__(
        self,
        kernel: str,
        params: dict[str, object],
        *,
        path: str | None = None,
        threads: int = 1,
        patterns: tuple[Pattern, ...] = (),
        first: int = FIRST,
        clock: Callable[[], float] = time.perf_counter,
    ) -> None:
        self._clock = time.thread_time if threads == 1 else clock
        self._kernel, self._params, self._path = kernel, params, path
        self._first, self._threads, self._patterns = first, threads, patterns
        self._pool = ThreadPoolExecutor(threads)
        self._count = 1 << 18

    def compile(self) -> None:
        """Compile the search, and choose how many integers take about `seconds`."""
        before = os.environ.get(native.VARIABLE)
        if self._path:
            os.environ[native.VARIABLE] = self._path
        try:
            self._search = cast("HashSearch", load_kernel(self._kernel).prepare(self._params))
        finally:
            if self._path:
                del os.environ[native.VARIABLE]
            if before is not None:
                os.environ[native.VARIABLE] = before
        self._search.expect_long_run()
        self._rate()  # the first call compiles
        self._count = int(max(self._rate() for _ in range(3)) * self.seconds / self._threads)

    def __call__(self) -> float:
        """Integers a second; a CPU that has idled takes some time to be itself again, which does not count."""
        list(self._pool.map(lambda thread: self._run(thread, self._count // 4), range(self._threads)))
        return self._rate()

    def _rate(self) -> float:
        started = self._clock()
        if self._threads == 1:
            self._run(0, self._count)
        else:
            list(self._pool.map(lambda thread: self._run(thread, self._count), range(self._threads)))
        return self._count * self._threads / (self._clock() - started)

    def _run(self, thread: int, count: int) -> None:
        first = self._first + thread * self._count
        flag = np.zeros(1, np.uint8)
        if self._patterns:
            self._search.search(first, first + count, flag, NO_HIT, self._patterns)
        else:
            self._search.search(first, first + count, flag, NO_HIT)


def hashlib_loop() -> float:
    """SHA-256 of four bytes, as a Python programmer would write it."""
    sha256 = hashlib.sha256
    started = time.thread_time()
    for n in range(FIRST, FIRST + HASHLIB_COUNT):
        sha256(n.to_bytes(4, "big")).digest()
    return HASHLIB_COUNT / (time.thread_time() - started)


def hashlib_header_loop() -> float:
    """SHA-256d of a block header, likewise."""
    sha256 = hashlib.sha256
    started = time.thread_time()
    for n in range(FIRST, FIRST + HASHLIB_COUNT):
        sha256(sha256(HEADER + n.to_bytes(4, "little")).digest()).digest()
    return HASHLIB_COUNT / (time.thread_time() - started)


@numba.njit(nogil=True)
def sum_last_bytes(first: int, count: int) -> int:
    """SHA-256 of four bytes in a numba function of one's own."""
    message, total = np.empty(4, np.uint8), 0
    for n in range(first, first + count):
        for place in range(4):
            message[place] = n >> 8 * place
        total += numba_functions.sha256(message)[31]
    return total


@numba.njit(nogil=True)
def sum_last_bytes_in_batches(first: int, count: int) -> int:
    messages, digests, total = np.empty((BATCH, 4), np.uint8), np.empty((BATCH, 32), np.uint8), 0
    for start in range(first, first + count, BATCH):
        for row in range(BATCH):
            for place in range(4):
                messages[row, place] = start + row >> 8 * place
        numba_functions.sha256_batch(messages, digests)
        for row in range(BATCH):
            total += digests[row, 31]
    return total


def numba_loop(function: Callable[[int, int], int], count: int) -> float:
    """Return the hashes a second of one of the two functions above."""
    function(FIRST, 1)  # compiles
    started = time.thread_time()
    function(FIRST, count)
    return count / (time.thread_time() - started)


def openssl() -> float:
    """Compressions a second of `openssl speed`, which is what a C program gets."""
    command = ["openssl", "speed", "-seconds", "1", "-bytes", str(OPENSSL_BYTES), "-evp", "sha256"]
    told = subprocess.run(command, capture_output=True, text=True, check=True)
    found = re.search(r"sha256\s+([\d.]+)k", told.stdout)
    assert found, told.stdout
    return float(found[1]) * 1000 / BLOCK_BYTES


def time_miner(path: str) -> float:
    """Hashes a second of CPU time of a cpuminer or cpuminer-opt, for sha256d on one thread: they count by the clock."""
    command = [path, "--benchmark", "-a", "sha256d", "-t", "1", "-s", "1"]
    if "--hash-meter" in subprocess.run([path, "--help"], capture_output=True, text=True, check=False).stdout:
        command.append("--hash-meter")
    rates: list[float] = []
    printed, began_ns, began_used_ns = "", 0, 0
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as miner:
        assert miner.stdout is not None
        for line in miner.stdout:
            printed += line
            found = re.search(r"thread 0.* ([\d.]+) ([kMG]?)h(ash)?/s", line, re.IGNORECASE)
            if not found:
                continue
            now_ns, used_ns = time.monotonic_ns(), measure_cpu_ns(miner.pid)
            if not began_ns:  # the first report is of a short trial
                began_ns, began_used_ns = now_ns, used_ns
                continue
            rates.append(float(found[1]) * all_cores.UNITS[found[2]])
            if used_ns - began_used_ns >= NATIVE_S * 1e9:
                miner.kill()
                return statistics.median(rates) * (now_ns - began_ns) / (used_ns - began_used_ns)
    raise click.UsageError(f"{path} reported no hashes: {printed[-200:]!a}")


def measure_cpu_ns(pid: int) -> int:
    """Return the CPU time of all threads of a process so far (Linux)."""
    return sum(int(one.read_text().split()[0]) for one in Path(f"/proc/{pid}/task").glob("*/schedstat"))


def measures(native_path: str | None) -> dict[str, Measure]:
    """Everything that is measured in a round, by name."""
    found: dict[str, Measure] = {
        "hashlib sha256": hashlib_loop,
        "hashlib sha256d": hashlib_header_loop,
        "sha256 in a numba function": partial(numba_loop, sum_last_bytes, HASHLIB_COUNT),
        "sha256_batch": partial(numba_loop, sum_last_bytes_in_batches, BATCH << 14),
        "sha256d": Searching("sha256d", HEADER_PUZZLE),
        "sha256d, 2 threads": Searching("sha256d", HEADER_PUZZLE, threads=2),
        "sha256, 2 threads": Searching("sha256", {"encoding": "u32be", "difficulty": 120}, threads=2),
        "sha256 all at 8 bits": Searching("sha256", {"encoding": "u32be", "difficulty": 8}),
        "sha1": Searching(
            "sha1", {"prefix": b"1:20:261121:a@b::0123456789abcdef:", "match": "leading", "difficulty": 120}
        ),
    }
    for versions in (2, 4):
        found[f"sha256d, {versions} versions"] = Searching("sha256d", {**HEADER_PUZZLE, "versions": versions})
    for encoding in ENCODINGS:
        found[f"sha256 {encoding}"] = Searching("sha256", {"encoding": encoding, "difficulty": 120})
    found["sha256 u32be behind 32 bytes"] = Searching(
        "sha256", {"prefix": bytes(32), "encoding": "u32be", "difficulty": 120}
    )
    for way in WAYS:
        for kernel, params in (
            ("sha256d", HEADER_PUZZLE),
            ("sha256", {"encoding": "u32be", "difficulty": 120}),
        ):
            found[f"{kernel} by {way}"] = Searching(kernel, params, path=way)
            found[f"{kernel} by {way}, 4 patterns"] = Searching(kernel, params, path=way, patterns=PATTERNS)
    path = variant_trials.find_fastest(SHA256)
    if not path.sha:
        found["vector operations"] = lambda: operations_a_second(path) * path.lanes
    # Four words of one message lie in a vector of the SHA instructions.
    for one in native.list_supported():
        bound = (
            partial(sha_headers_a_second, replace(one, lanes=4))
            if one.sha
            else partial(operations_a_second, one)
        )
        found[f"instructions by {one.name}"] = bound
    if shutil.which("openssl"):
        found["openssl"] = openssl
    if native_path:
        found[NATIVE] = lambda: time_miner(native_path)
    return found


def figures(names: Iterable[str]) -> list[Figure]:
    """Return the ratios that can be taken of the measures with these names."""
    header = sum(operations_a_hash(True, 3, 7).values())
    first = sum(operations_a_hash(False, 0, 7).values())
    ninth = sum(operations_a_hash(False, 8, 7).values())
    wanted = [
        Figure("sha256d header / hashlib loop", "sha256d", "hashlib sha256d"),
        Figure("sha256d header / openssl halved", "sha256d", "openssl", 2),
        Figure("2 versions / sha256d", "sha256d, 2 versions", "sha256d"),
        Figure("4 versions / sha256d", "sha256d, 4 versions", "sha256d"),
        Figure("sha256 u32be / hashlib loop", "sha256 u32be", "hashlib sha256"),
        Figure("sha256 u64be / hashlib loop", "sha256 u64be", "hashlib sha256"),
        Figure("sha256 u32be / openssl", "sha256 u32be", "openssl"),
        Figure("sha256 u64be / openssl", "sha256 u64be", "openssl"),
        Figure("sha256d: share of the vector bound", "sha256d", "vector operations", header),
        Figure("sha256 u32be: share of the vector bound", "sha256 u32be", "vector operations", first),
        Figure("... behind 32 bytes", "sha256 u32be behind 32 bytes", "vector operations", ninth),
        Figure("2 threads / 1, sha256d", "sha256d, 2 threads", "sha256d"),
        Figure("2 threads / 1, sha256", "sha256, 2 threads", "sha256 u32be"),
        Figure("all hits at 8 bits / none", "sha256 all at 8 bits", "sha256 u32be"),
        Figure("numba kernel / direct loop", "sha256d by numba", "sha256d"),
        Figure("own kernel with sha256_batch / built-in", "sha256_batch", "sha256 u32be"),
        Figure("sha256d / native miner", "sha256d", NATIVE),
        Figure("sha256d, 4 versions / native miner", "sha256d, 4 versions", NATIVE),
    ]
    wanted += [Figure(f"{name} / u32be", f"sha256 {name}", "sha256 u32be") for name in ENCODINGS[1:]]
    wanted += [
        Figure(f"{name} / hashlib loop", name, "hashlib sha256")
        for name in ("sha256 in a numba function", "sha256 by numba")
    ]
    is_ternary = any(path.ternary for path in native.list_supported())
    for path in native.list_supported():
        if not path.cpu:  # compiled for all that this CPU can do
            path = replace(path, ternary=is_ternary)
        name, over = f"sha256d by {path.name}", f"instructions by {path.name}"
        slots = 1 if path.sha else count_slots(operations_a_hash(True, 3, 7), path) / path.lanes
        wanted.append(Figure(f"{name}: share of the bound", name, over, slots))
        wanted.append(Figure(f"{name} / native miner", name, NATIVE))
    widest = next(path.name for path in native.list_supported() if not path.sha)
    for way in WAYS:
        for kernel in ("sha256d", "sha256"):
            name = f"{kernel} by {way}"
            wanted.append(Figure(f"{name} / {widest}", name, f"{kernel} by {widest}"))
            wanted.append(Figure(f"{name}, 4 patterns / none", f"{name}, 4 patterns", name))
    known = set(names)
    return [figure for figure in wanted if {figure.of, figure.over} <= known and figure.of != figure.over]


def compare_with_hashcat(attack: hashcat.Attack, rounds: int) -> dict[str, list[float]]:
    """Return the figures of each round for an attack: millions per CPU-second, and ratios.

    Both programs use all cores. Only the share of the instruction bound is measured on one. The main figure is without
    samples, as `zlb submit --digest` searches on its own threads; peers of a grid report samples by default.
    """
    found: Any = load_kernel(attack.kernel)
    params = attack.params
    search = partial(Searching, attack.kernel, params, first=0, clock=time.process_time)
    plain, sampling = search(threads=count_cores()), search(threads=count_cores(), patterns=PATTERNS)
    for each in (plain, sampling):
        each.compile()
    spec, measure_loop = prepare_loop(found.puzzle(params))
    counted = count_instructions(spec)
    figures: dict[str, list[float]] = defaultdict(list)
    for _ in range(rounds):
        before, rival, after = (plain(), sampling()), hashcat.measure(attack), (plain(), sampling())
        ours, sampled = map(statistics.mean, zip(before, after, strict=True))
        pairs = [
            (measure_loop(), bound_a_second(spec.variant, counted) * spec.step) for _ in range(BOUND_PAIRS)
        ]
        loop, bound = map(max, zip(*pairs, strict=True))
        for name, value in {
            "hashcat": rival / 1e6,
            "zlb": ours / 1e6,
            "ratio": ours / rival,
            "ratio with samples": sampled / rival,
            "instructions per hash": counted.total() / spec.step,
            "bound": bound / 1e6,
            "loop's share of the bound": loop / bound,
        }.items():
            figures[name].append(value)
    return figures


def prepare_loop(puzzle: Puzzle) -> tuple[LoopSpec, Measure]:
    """Return the loop that searches a puzzle without samples, and a measure of it without the Python around it.

    The puzzle's messages are only digits, of a fixed width.
    """
    function = puzzle.chain.stages[0].function
    layout = Layout(function, [b""], puzzle.encoding, puzzle.encoding.width or 0, b"", may_look_up=True)
    finder = CompiledFinder(layout, puzzle.chain, variant_trials.find_fastest(function), puzzle.rule.digest)
    rows, test = layout.rows(0, LOOP_COUNT), puzzle.rule.word_test()

    def measure() -> float:
        started = time.thread_time()
        tested = finder.find(rows, test, (), np.zeros(1, np.uint8), NO_HIT).stopped_at
        return tested / (time.thread_time() - started)

    return finder.choose_spec(test), measure


def print_hashcat_table(rounds: int, only: str, keep: Callable[[dict[str, Any]], None]) -> None:
    kernels = [kernel for kernel in hashcat.ATTACKS if only in kernel]
    if not kernels:
        raise click.UsageError(f"--only {only} matches none of {', '.join(hashcat.ATTACKS)}")
    if not shutil.which("hashcat") or platform.machine() != "x86_64":
        raise click.UsageError("--hashcat needs x86-64, hashcat, and an OpenCL runtime for CPUs such as PoCL")
    rows = []
    for kernel in kernels:
        print(f"measuring {kernel}", file=sys.stderr)
        figures = compare_with_hashcat(hashcat.ATTACKS[kernel], rounds)
        keep({"hashcat": kernel, "rounds": figures})
        rows.append((f"`{kernel}`", *(f"{statistics.median(values):.3g}" for values in figures.values())))
    print_table(("million per CPU-second", *figures), rows)


def list_contenders(
    name: str, native_path: str | None, old: Path | None, scratch: Path
) -> dict[str, all_cores.Program]:
    """Return zlb as a peer runs it, and where they exist its direct loop, the rival and the older zlb."""
    programs, cores = {}, count_cores()
    if attack := hashcat.ATTACKS.get(name):
        kernel = attack.kernel
        params = attack.params
        if shutil.which("hashcat"):
            programs["rival"] = all_cores.describe_hashcat(attack, scratch)
    else:
        kernel = name
        params = HEADER_PUZZLE
        programs["direct"] = all_cores.describe_zlb(HERE.parent, kernel, params, cores, as_peer=False)
        if native_path:
            programs["rival"] = all_cores.describe_cpuminer(native_path, cores)
    if old:
        programs["old"] = all_cores.describe_zlb(old, kernel, params, cores)
    programs["zlb"] = all_cores.describe_zlb(HERE.parent, kernel, params, cores)
    return programs


def print_all_cores_table(
    rounds: int, only: str, native_path: str | None, old: Path | None, keep: Callable[[dict[str, Any]], None]
) -> None:
    known = (*hashcat.ATTACKS, "sha256d")
    kernels = [kernel for kernel in known if only in kernel]
    if not kernels:
        raise click.UsageError(f"--only {only} matches none of {', '.join(known)}")
    if old and not (old / "zlb" / "__init__.py").exists():
        raise click.UsageError(f"--old {old} does not contain the package zlb")
    columns = ["rival", "zlb", "zlb / rival"]
    if old:
        columns += ["old / rival", "zlb / old"]
    columns.append("zlb / direct")
    rows = []
    for kernel in kernels:
        print(f"measuring {kernel}", file=sys.stderr)
        with tempfile.TemporaryDirectory() as scratch:
            contenders = list_contenders(kernel, native_path, old, Path(scratch))
            rates = all_cores.race(contenders, rounds, Searching.seconds)
        keep({"all cores": kernel, "rounds": rates})
        cells = {name: f"{statistics.median(values) / 1e6:.1f}" for name, values in rates.items()}
        for of, over in permutations(rates, 2):
            ratios = np.divide(rates[of], rates[over])
            cells[f"{of} / {over}"] = f"{np.median(ratios):.2f} ({min(ratios):.2f} - {max(ratios):.2f})"
        rows.append((f"`{kernel}`", *(cells.get(column, "-") for column in columns)))
    print_table((f"million a second, {count_cores()} threads", *columns), rows)
    print(
        "\nThe rival is cpuminer-opt (--native PATH) for sha256d, and otherwise hashcat if it is installed."
    )
    print(
        "zlb uses a peer's default kernel. For sha256d that is numba's, and a local search uses the direct loop."
    )


def start_up(rounds: int) -> dict[str, list[float]]:
    """Seconds until a fresh process has searched: with nothing compiled yet, and with everything."""
    code = (
        "import time; t = time.perf_counter(); import numpy as np; from zlb.kernels import load_kernel\n"
        "search = load_kernel('sha256').prepare({'encoding': 'u32be', 'difficulty': 8})\n"
        "search.search(0, 20_000, np.zeros(1, np.uint8), 1000); print(time.perf_counter() - t)"
    )
    seconds: dict[str, list[float]] = {"first start, compiling": [], "later starts": []}
    for _ in range(rounds):
        with tempfile.TemporaryDirectory() as directory:
            for values in seconds.values():
                environment = {**os.environ, "ZLB_KERNEL_DIR": directory}
                told = subprocess.run(
                    [sys.executable, "-c", code], env=environment, capture_output=True, check=True
                )
                values.append(float(told.stdout))
    return seconds


@click.command(help=__doc__.partition("\n")[0] if __doc__ else None)
@options(rounds=5, seconds=Searching.seconds, of="Of each measurement of a search.")
@click.option("--only", default="", help="Measure only what has this in its name, or 'headline'.")
@click.option("--native", "native_path", type=click.Path(exists=True), help="A native miner to compare with.")
@click.option(
    "--hashcat", "with_hashcat", is_flag=True, help="Compare with hashcat, and measure nothing else."
)
@click.option("--all-cores", "on_all_cores", is_flag=True, help="Race the rivals on all cores, by the clock.")
@click.option(
    "--old", type=click.Path(exists=True, path_type=Path), help="Another tree of zlb, for --all-cores."
)
def main(
    rounds: int,
    seconds: float,
    only: str,
    native_path: str | None,
    with_hashcat: bool,
    on_all_cores: bool,
    old: Path | None,
    save: bool,
) -> None:
    """Measure, print, record."""
    if old and not on_all_cores:
        raise click.UsageError("--old needs --all-cores")
    if with_hashcat and on_all_cores:
        raise click.UsageError("give either --hashcat or --all-cores")
    Searching.seconds = seconds

    def keep(result: dict[str, Any]) -> None:
        if save:
            record("kernel", {"rounds": rounds, "seconds": seconds}, result)

    if on_all_cores:
        print_all_cores_table(rounds, only, native_path, old, keep)
        return
    if with_hashcat:
        print_hashcat_table(rounds, only, keep)
        return
    chosen = {
        name: measure
        for name, measure in measures(native_path).items()
        if name == NATIVE or (name in HEADLINE if only == "headline" else only in name)
    }
    for measure in chosen.values():
        if isinstance(measure, Searching):
            measure.compile()
    rates: dict[str, list[float]] = {name: [] for name in chosen}
    for number in range(rounds):
        print(f"round {number + 1} of {rounds}", file=sys.stderr)
        for name, measure in chosen.items():
            rates[name].append(measure())
    rows = []
    for name, values in rates.items():
        spread = median_spread([value / 1e6 for value in values])
        rows.append((name, f"{spread['median']:.2f} ({spread['min']:.2f} - {spread['max']:.2f})"))
        keep({"measure": name, "million_per_s": spread, "rounds": values})
    print_table(("one thread unless said", "million a second"), rows)
    print()
    ratios_of = []
    for figure in figures(rates):
        ratios = [
            figure.factor * of / over for of, over in zip(rates[figure.of], rates[figure.over], strict=True)
        ]
        text = f"{statistics.median(ratios):.3f} ({min(ratios):.3f} - {max(ratios):.3f})"
        ratios_of.append((figure.name, text))
        spread = median_spread(ratios)
        keep({"figure": figure.name, "ratio": spread, "rounds": ratios})
    print_table(("figure", "ratio"), ratios_of)
    if not native_path:
        print("\nno native miner was given (--native PATH): not compared with one")
    if not only:
        print()
        for name, values in start_up(rounds).items():
            keep({"start": name, "seconds": median_spread(values), "rounds": values})
            print(f"{name}: {statistics.median(values):.2f} s ({min(values):.2f} - {max(values):.2f})")


if __name__ == "__main__":
    main()
