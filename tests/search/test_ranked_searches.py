"""Whole searches for the best and for records."""

import hashlib
import json
import shlex
import signal

import pytest

import zlb
from tests.support.processes import BEGUN_S, read_hint
from tests.support.rankings import list_records
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
SIZE = 200_000
PUZZLE = "import zlb\n@zlb.kernel\ndef short(n):\n    return n * 7919 % 100_003\n"


def short(n):
    return n * 7919 % 100_003


RECORDS = list_records(short, range(SIZE), highest=0)


def negated_digest(n):
    return -int.from_bytes(hashlib.sha256(b"%d" % n).digest())


@pytest.fixture
def algo(tmp_path):
    (tmp_path / "puzzle.py").write_text(PUZZLE)
    return f"--algo={tmp_path / 'puzzle.py'}"


def test_a_program_gets_each_improvement_and_the_best_as_the_result():
    with zlb.Grid() as grid:
        job = grid.search(zlb.kernel(short), range(SIZE), until="best")
        results = [short(hit.n) for hit in job]
        assert results == sorted(results) and [hit.n for hit in job.result()] == RECORDS[-1:]
        endless = grid.search("md5", range(2**60), until="best")
        next(iter(endless))
        endless.cancel()
        assert len(endless.result()) == 1 and endless.outcome == "cancelled"


def test_a_checkpoint_of_records_grows_only_upwards(tmp_path):
    def search(numbers):
        job = grid.search("sha256", numbers, until="records", checkpoint=tmp_path / "saved")
        return [hit.n for hit in job]

    with zlb.Grid() as grid:
        search(range(50, 2000))
        assert search(range(50, 9000)) == list_records(negated_digest, range(50, 9000))
        with pytest.raises(ValueError, match="different range"):
            search(range(9000))


def test_an_interrupted_search_names_its_best_and_continues_from_it(submit, zlb):
    first = submit("--best", "--range=0:1000T", f"--timeout={BEGUN_S}")
    assert first.code == 0 and f"best so far: {first.integers[-1]}, with the digest 00" in first.err
    (command,) = read_hint(first.err)
    assert zlb(*command).integers[0] == first.integers[-1]


def test_the_command_that_continues_a_kernel_refuses_an_edit_to_its_globals(submit, zlb, tmp_path):
    source = "import zlb\nLIMIT = 200\n@zlb.kernel\ndef low(n):\n    return n if n < LIMIT else 0\n"
    (tmp_path / "low.py").write_text(source)
    first = submit(f"--algo={tmp_path / 'low.py'}", "--best", "--range=0:2**62", f"--timeout={BEGUN_S}")
    (tmp_path / "low.py").write_text(source.replace("200", "20000"))
    second = zlb(*read_hint(first.err)[0])
    assert second.code == 2 and "a change to LIMIT" in second.err


@pytest.mark.parametrize(
    ("kernel", "options", "message"),
    [
        ("md5", {"digest": "00..."}, "have no order"),
        ("sleep", {}, "have no order"),
        ("md5", {"words": "list.txt"}, "needs a range or a mask"),
    ],
)
def test_hits_without_an_order_are_refused(kernel, options, message):
    with zlb.Grid() as grid, pytest.raises(ValueError, match=message):
        grid.search(kernel, None if "words" in options else range(9), until="best", **options)


def test_trackers_keep_the_best_and_the_records(cluster, algo):
    peers = cluster.peer(), cluster.peer()
    records = cluster.submit(algo, f"--range=:{SIZE}", "--records")
    best = cluster.submit("--range=0:1000T", "--best", "--chunk=0.2s")
    wait_until(lambda: "best" in cluster.job(best))
    before = cluster.job(best)["best"]
    assert cluster("wait", records).integers == RECORDS
    coordinator = cluster.job(best)["coordinator"]
    next(peer for peer in peers if peer.node == coordinator).end(signal.SIGTERM)
    wait_until(lambda: cluster.job(best)["epoch"] > 1)
    cluster("cancel", best)
    timed = cluster("wait", cluster.submit("--range=0:1000T", "--best", "--deadline=3s"))
    assert timed.code == (0 if timed.integers else 4) and "timeout" in timed.err
    rest = cluster(*shlex.split(cluster.job(best)["continue"].partition("zlb ")[2]), "--deadline=1s")
    assert "the lowest digest" in cluster("status", rest.out.strip()).out
    status = cluster.job(best)["best"]
    assert status["digest"] <= before["digest"] and f"best    {status['n']}, " in cluster("status", best).out
    digests = [negated_digest(n) for n in cluster("result", best).integers]
    assert digests == sorted(set(digests)) and digests[-1] == negated_digest(int(status["n"]))


def test_a_hash_on_a_gpu_has_its_records(stand_in, submit):
    numbers = range(10**6, 10**6 + SIZE)
    answer = submit(f"--range={numbers.start}:{numbers.stop}", "--records", "--hash-on=gpu", "--json")
    hits = [int(event["n"]) for event in map(json.loads, answer.out.splitlines()) if event["event"] == "hit"]
    assert hits == list_records(negated_digest, numbers) and stand_in.list_launches()
