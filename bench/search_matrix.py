"""Times every hash with each source of candidates and each kind of test, to find searches that leave the fast path.

A cell is the CPU time of a candidate, divided by what its blocks would take in the hash's plainest search: decimal
numbers without hits. So 1 is ideal, and a cell of 10 or more is marked. Preparation and compilation are not counted.
"""

import random
import time
from collections.abc import Callable
from typing import Any

import click
from support import common

from zlb.kernels import load_kernel
from zlb.kernels.hashes.functions.registry import HASHES
from zlb.kernels.hashes.puzzle import read_puzzle
from zlb.kernels.hashes.puzzles.chain import read_chain
from zlb.kernels.hashes.puzzles.matching import DIGESTS_MAX
from zlb.kernels.hashes.searching.search import FEW, HashSearch
from zlb.kernels.word_lists import search_part

ENCODINGS = {
    "range": "dec",
    "bytes": "u64le",
    "letters": "[a-z]:1-9",
    "bits": "[01]:40",
    "mask": "mask:?u?l?l?l?l-?d?d?d?s",
}
SOURCES = (*ENCODINGS, "words")
FIRST = 10**10
WORD_BYTES = 10
WORDS_MAX = 100_000
"""In one part, as in a real search. A part of several megabytes would go to hashlib."""
CLIFF = 10
NO_HITS = {"difficulty": 60}

Params = dict[str, Any]


def list_tests(name: str, candidate_bytes: int) -> dict[str, Params]:
    chain = read_chain(name)
    size = chain.digest_bits // 8
    rng = random.Random(0)
    straddling = chain.stages[0].function.block_bytes - candidate_bytes + 2
    return {
        "difficulty": NO_HITS,
        "target": {"target": bytes(7).ljust(size, b"\xff"), "match": "leading"},
        "digest": {"digest": rng.randbytes(size)},
        "list": {"digests": [rng.randbytes(size) for _ in range(DIGESTS_MAX)]},
        "ends": {"digest": "abc...def"},
        "scattered": {"digest": "0???????" * (size // 4)},
        "hits/1024": {"difficulty": 10},
        "hits/16": {"difficulty": 4},
        "times": NO_HITS | ({"then": name} if name == "hash160" else {"times": 100}),
        "hex": NO_HITS | {"then": f"hex,{name}"},
        "prefix": NO_HITS | {"prefix": b"p" * 60_928},
        "prefix+hits": {"difficulty": 10, "prefix": b"p" * 60_928},
        "suffix": NO_HITS | {"suffix": b"s" * 1000},
        "straddle": NO_HITS | {"prefix": b"p" * straddling},
    }


def measure_candidate(source: str) -> int:
    """Return the length of a candidate in bytes."""
    if source == "words":
        return WORD_BYTES
    return len(read_puzzle("md5", NO_HITS | {"encoding": ENCODINGS[source]}).encoding.encode(FIRST))


def count_blocks(name: str, source: str, params: Params) -> int:
    """Count the blocks of one candidate. The whole blocks of the prefix need to be hashed only once."""
    puzzle = read_puzzle(name, params)
    stages = puzzle.chain.stages
    size = (
        len(puzzle.prefix) % stages[0].function.block_bytes + measure_candidate(source) + len(puzzle.suffix)
    )
    total = 0
    for stage in stages:
        if stage.reads_hex:
            size *= 2
        blocks = (size + len(stage.function.padding(size))) // stage.function.block_bytes
        total += blocks * (puzzle.chain.repeats if stage.is_repeated else 1)
        size = stage.function.digest_bytes
    return total


def prepare_range(name: str, params: Params) -> Callable[[int], object]:
    search = HashSearch(read_puzzle(name, params))
    search.expect_long_run()
    return lambda count: search.search(FIRST, FIRST + count, bytearray(1), count)


def prepare_words(name: str, params: Params) -> Callable[[int], object]:
    kernel: Any = load_kernel(name)
    content = (
        random.Random(0).randbytes(WORDS_MAX * WORD_BYTES // 2).hex("\n", WORD_BYTES // 2).encode() + b"\n"
    )

    def search(count: int) -> None:
        for first in range(0, count, WORDS_MAX):
            words = min(count - first, WORDS_MAX)
            search_part(kernel, params, content, (0, words * (WORD_BYTES + 1)))

    return search


def time_block(name: str, source: str, params: Params, rounds: int, seconds: float) -> float:
    """Return the CPU time of one block in the best round, in ns."""
    if source == "words":
        search = prepare_words(name, params)
    else:
        search = prepare_range(name, params | {"encoding": ENCODINGS[source]})

    def time_search(count: int) -> float:
        began = time.process_time()
        search(count)
        return time.process_time() - began

    count = 2 * FEW
    while any(time_search(count) < seconds for _ in range(2)):  # the first time may include a compilation
        count *= 3
    best = min(time_search(count) for _ in range(rounds))
    return 1e9 * best / count / count_blocks(name, source, params)


TESTS = tuple(list_tests("md5", WORD_BYTES))


@click.command(help=__doc__)
@click.argument("sources", nargs=-1, type=click.Choice(SOURCES))
@click.option(
    "--algo", "names", multiple=True, default=HASHES, type=click.Choice(HASHES), help="Only this hash."
)
@click.option(
    "--test", "tests", multiple=True, default=TESTS, type=click.Choice(TESTS), help="Only this test."
)
@common.options(rounds=2, seconds=0.02, of="The least CPU time of a round of one cell.")
def main(
    sources: tuple[str, ...],
    names: tuple[str, ...],
    tests: tuple[str, ...],
    rounds: int,
    seconds: float,
    save: bool,
) -> None:
    found = {}
    for source in sources or SOURCES:
        rows = []
        for name in names:
            plain_ns = time_block(name, "range", NO_HITS, rounds, seconds)
            params = list_tests(name, measure_candidate(source))
            ratios = {
                test: time_block(name, source, params[test], rounds, seconds) / plain_ns for test in tests
            }
            found[f"{source} {name}"] = ratios
            cells = [f"{ratio:.1f}" if ratio < CLIFF else f"{ratio:.0f} !" for ratio in ratios.values()]
            rows.append([name, f"{plain_ns:.1f}", *cells])
        common.print_table([source, "ns/block", *tests], rows)
        print(flush=True)
    if save:
        common.record("search_matrix", {"rounds": rounds, "seconds": seconds}, found)


if __name__ == "__main__":
    main()
