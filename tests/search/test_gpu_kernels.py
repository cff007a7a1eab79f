"""Whole searches with a user's kernel on the stand-in driver.

Its GPU seems so fast that only it can finish `QUIET`. The hits lie behind that, in a range that it really searches.
"""

import re
import signal
import subprocess
import sys

import pytest

from tests.support.processes import Process
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
QUIET = f"--range=0:{10**13}"
LATE = range(2 * 10**13, 2 * 10**13 + 1000)
RANGES = QUIET, f"--range={LATE.start}:{LATE.stop}"
HITS = [n for n in LATE if n % 77 == 0]
HEAD = "import math, zlb\n@zlb.kernel\ndef puzzle(n):\n    "
PUZZLE = f"{HEAD}return n % 77 == 0 and n >= {LATE.start}\n"
ERRORS_ONLY = "sh", "-c", 'exec "$@" 2>&1 >/dev/null', "sh"
LENDING = {"CUDA_VISIBLE_DEVICES": "0"}


@pytest.fixture
def gpu(stand_in):
    stand_in.configure(kernel_per_s=10**13)
    return stand_in


@pytest.fixture
def write(tmp_path):
    def write(source=PUZZLE):
        (tmp_path / "puzzle.py").write_text(source)
        return f"--algo={tmp_path / 'puzzle.py'}"

    return write


def test_two_gpus_and_the_cpu_share_a_search(stand_in, write, submit):
    stand_in.configure(capabilities=[86, 89], kernel_per_s=10**13)
    answer = submit(write(), f"--range=0:{LATE.start - 10**6}", RANGES[1], "--hash-on=all", "--all")
    assert sorted(answer.integers) == HITS and "instead" not in answer.err
    assert set(stand_in.list_launches()) == {0, 1}


@pytest.mark.nightly
def test_a_gpu_searches_the_words_of_a_mask(gpu, write, submit):
    source = (
        "import zlb\n@zlb.kernel\ndef puzzle(word: bytes):\n    return word[0] == 50 and word[-2:] == b'77'\n"
    )
    answer = submit(write(source), *RANGES, f"--mask={'?d' * 14}", "--hash-on=gpu", "--all")
    words = sorted(line.split()[2] for line in answer.out.splitlines())
    assert words == [str(n) for n in LATE if n % 100 == 77] and "instead" not in answer.err


def test_a_program_finds_the_lowest_hit_without_loading_the_driver(gpu, write, environment, tmp_path):
    program = f"""{PUZZLE}
with zlb.Grid() as grid:
    print(list(grid.search(puzzle, range({10**13}), until="lowest", hash_on="gpu")))
print("libcuda" in open("/proc/self/maps").read())
"""
    write(program)
    command = [sys.executable, tmp_path / "puzzle.py"]
    assert subprocess.check_output(command, env=environment, text=True, timeout=200) == "[]\nFalse\n"


@pytest.mark.parametrize(
    ("body", "line"),
    [
        (
            "return n % 2 and math.sin(n) > 2",
            "line 4: zlb cannot compile math.sin with Python's rounding for a GPU",
        ),
        ("return n % 3 == 0", "line 2: puzzle has too many hits for a GPU"),
    ],
    ids=["giving up", "dense hits"],
)
def test_the_cpu_takes_over_with_one_line(stand_in, write, spawn, body, line):
    arguments = write(HEAD + body), QUIET, "--hash-on=gpu", "--all"
    search = spawn(Process, "zlb.cli.commands.submit", *arguments, prefix=ERRORS_ONLY)
    assert search.wait_for("puzzle.py, .*")[0] == f"puzzle.py, {line}, so the CPU searches instead"
    assert search.end(signal.SIGINT) == 130


def test_a_peer_lends_its_only_slot_and_shows_the_rate_of_its_gpu(stand_in, write, peer, client, zlb):
    stand_in.configure(kernel_per_s=2 * 10**12)
    lender = peer(more=LENDING)
    search = client(write(), *RANGES, "--peer", lender.endpoint, "--count=3", "--json")

    def list_devices():
        events = zlb("top", "--peer", lender.endpoint, "--once", "--json").events
        return [device for line in events if line["event"] == "peer" for device in line["hash_devices"]]

    wait_until(lambda: any(device["hashrate"] > 10**11 for device in list_devices()))
    assert int(search.wait_for_event("hit")["n"]) in HITS
    assert search.wait_for_event("done")["status"] == "found"


@pytest.mark.nightly
def test_a_peer_keeps_a_gpu_that_has_miscomputed_from_later_searches(stand_in, write, peer, spawn):
    stand_in.configure(fault="false record")
    lender = peer(more=LENDING)
    for cause in "native code", "it has miscomputed since the peer started":
        launches = stand_in.list_launches()
        arguments = write(), QUIET, "--peer", lender.endpoint
        search = spawn(Process, "zlb.cli.commands.submit", *arguments, prefix=ERRORS_ONLY)
        assert re.search(r"\S+: cuda:0 \(Stand-in\) failed: ", search.wait_for(f".*{cause}.*")[0])
        assert search.end(signal.SIGINT) == 130
    assert stand_in.list_launches() == launches
