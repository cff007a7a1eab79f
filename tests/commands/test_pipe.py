"""`--pipe`: the blocks are those of GNU parallel, arrive unchanged in every mode, and are read only as needed."""

import json
import os
import random
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.commands import zlb_run
from tests.support.skips import needs_programs
from zlb.cli.options.run_spellings import BlockSizeType
from zlb.cli.output.run_report import RunReport
from zlb.commands.submitter import blocks
from zlb.commands.submitter.blocks import measure_block
from zlb.jobs.stored.map_files import MapWriter

pytestmark = pytest.mark.slow
BINARY = random.Random(1).randbytes(700_000)
INPUTS = {
    "binary": BINARY,
    "long lines": b"a\n" + b"x" * 300_000 + b"\n" + b"short\r\n" * 90_000 + b"y" * 1_200_000 + b"\nend",
    "exact fit": (b"x" * 99 + b"\n") * 3000,
}


@needs_programs("parallel")
@pytest.mark.parametrize("name", INPUTS)
@pytest.mark.parametrize("options", ["-N0", "--block 100k", "-N 1500", "--block 0.1M -L 7", "-l 4 -N 600"])
@pytest.mark.sampled(2)
def test_blocks_end_where_those_of_gnu_parallel_do(name, options, directory, monkeypatch):
    monkeypatch.setenv("PARALLEL_HOME", str(directory.parent))
    words = "--pipe", "-k", *options.split(), "wc -c"
    theirs = subprocess.run(
        ["parallel", "--will-cite", *words], input=INPUTS[name], capture_output=True, check=True
    )
    ours = zlb_run("--dry-run", "--json", *words, stdin=INPUTS[name])
    sizes = [measure_block(json.loads(line)["item"]) for line in ours.out.splitlines()]
    assert sizes == list(map(int, theirs.stdout.split()))


def test_sizes_have_the_units_of_gnu_parallel():
    sizes = {"7": 7, "2k": 2000, "2K": 2048, "2ki": 2048, "1.5m": 1_500_000, "1G": 1 << 30}
    assert {text: BlockSizeType().parse(text) for text in sizes} == sizes


@pytest.mark.parametrize("options", ["--block 200k", "-N 100", "--project --block 200k"])
def test_binary_data_passes_through_a_peer(options, far):
    ended = zlb_run(*far.option, "--pipe", "-k", *options.split(), "cat", stdin=BINARY)
    assert (ended.code, os.fsencode(ended.out)) == (0, BINARY)


@pytest.mark.parametrize(("command", "code"), {"true": 0, "head -c 1": 0, "exit 3": 6}.items())
def test_a_command_need_not_read_its_block(command, code):
    assert zlb_run("--pipe", command, stdin=BINARY).code == code


def test_a_timeout_ends_a_command_that_does_not_read():
    assert "killed by --timeout" in zlb_run("--pipe", "--timeout", "0.2", "sleep 600", stdin=BINARY).err


def test_a_retry_gets_the_whole_block_again():
    command = "if mkdir tried; then head -c 9; false; else wc -c; fi"
    assert zlb_run("--pipe", "--retries", "2", "--joblog", "log", command, stdin=BINARY).out == "700000\n"
    assert Path("log").read_text().splitlines()[1].split("\t")[4:] == ["700000", "7", "0", "0", command]


def test_a_checkpoint_knows_a_block_by_its_contents():
    words = "--pipe", "-kj1", "-N2", "--checkpoint", "db", "tee -a ran | grep [a-z]"
    first = zlb_run(*words, stdin=b"a\nb\n1\n2\nc\n")
    assert "grep [a-z] (lines 3-4, 4 bytes): exit code 1" in first.err
    Path("ran").unlink()
    changed = b"x\ny\na\nb\nc\n"
    assert zlb_run("--dry-run", *words, stdin=changed).out.count("\n") == 1
    assert zlb_run(*words, stdin=changed).out == changed.decode()
    assert Path("ran").read_text() == "x\ny\n"


def test_a_line_beyond_the_limit_ends_the_run_after_the_blocks_before_it(monkeypatch):
    monkeypatch.setattr(blocks, "PIPE_BLOCK_BYTES_MAX", 10)
    ended = zlb_run("--pipe", "-N1", "cat", stdin=b"a\n" + b"x" * 11)
    assert (ended.code, ended.out) == (2, "a\n") and "limit of 10 bytes" in ended.err


def record_stdin_positions(monkeypatch, owner, method):
    """Return a list that gets the number of bytes read from stdin at each call of a method."""
    positions = []
    original = getattr(owner, method)

    def record(*arguments):
        positions.append(os.lseek(0, 0, os.SEEK_CUR))
        return original(*arguments)

    monkeypatch.setattr(owner, method, record)
    return positions


def test_reading_stays_a_window_ahead_of_printing(monkeypatch):
    monkeypatch.setattr(blocks, "PIPE_WINDOW_BYTES", 1)
    positions = record_stdin_positions(monkeypatch, RunReport, "add")
    assert zlb_run("--pipe", "-j1", "--block", "2", "cat", stdin=b"a\n" * 30).out == "a\n" * 30
    assert max(position // 2 - printed for printed, position in enumerate(positions, 1)) <= 2


def test_blocks_larger_than_the_window_still_fill_the_slots(monkeypatch):
    monkeypatch.setattr(blocks, "PIPE_WINDOW_BYTES", 1)
    command = "touch {#}; until test -e 3; do sleep 0.05; done"
    assert zlb_run("--pipe", "-j3", "-N1", "--timeout", "60", command, stdin=b"a\nb\nc\n").code == 0


def test_a_detached_job_stores_each_block_before_it_reads_the_next(monkeypatch):
    positions = record_stdin_positions(monkeypatch, MapWriter, "add_packed")
    words = "--detach", "--pipe", "-kj1", "--block", "100k", "--tagstring", "{#}.{%}", "wc -l"
    job = zlb_run(*words, stdin=INPUTS["exact fit"]).out.strip()
    collected = subprocess.check_output([sys.executable, "-m", "zlb", "wait", job], timeout=120)
    assert collected == b"1.1\t1000\n2.1\t1000\n3.1\t1000\n"
    assert positions == [100_000, 200_000, 300_000]
