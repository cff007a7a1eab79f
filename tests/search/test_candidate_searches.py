"""Whole searches of masks and of several ranges with a user's kernel, from Python and from the command."""

import copy
import hashlib
import pickle
from itertools import product

import pytest

import zlb
from tests.support.processes import read_hint
from tests.support.waiting import wait_until
from zlb.kernels import long_integers
from zlb.kernels.candidates import PARAMETER
from zlb.kernels.function_kernel import FunctionChecker
from zlb.kernels.python_turns import python_turn
from zlb.web.job_goal import read_goal
from zlb.wire import values

slow = pytest.mark.slow
AXES = [range(-6, 7), range(9, -9, -2), range(5)]
TUPLES = [(n, one) for n, one in enumerate(product(*AXES)) if sum(x**3 for x in one) == 29]
RANGES = "--range", "-6:7", "--range", "9:-9:-2", "--range", ":5"
CONTINUED = "--range=1:585", f"--param={PARAMETER}=ranges:-6:7:1,9:-9:-2,0:5:1"
SOURCE = """\
import os, zlb
@zlb.kernel
def cubes(a: int, b: int, c: int, wanted: int = 29):
    if a == 2 and os.path.exists({fault!r}):
        raise OSError("as planned")
    return a**3 + b**3 + c**3 == wanted
@zlb.kernel
def spelled(word: bytes):
    return word in (b"b\\x007", b"z\\x009")
"""
SEEN = set()


@zlb.kernel
def cubes(a: int, b: int, c: int, wanted: int = 29) -> bool:
    return a**3 + b**3 + c**3 == wanted


@zlb.kernel
def palindrome(word: str) -> bool:
    return word == word[::-1]


@zlb.kernel
def weighted(a: int, b: int) -> int:
    return (a * 7 + b * b) % 23


@zlb.kernel
def masked(n: int, mask: int) -> bool:
    return n & mask == mask


@zlb.kernel
def repeats(a: int, b: int) -> bool:
    is_seen = a * b in SEEN
    SEEN.add(a * b)
    return is_seen


@pytest.fixture(scope="module")
def grid():
    with zlb.Grid(max_workers=1) as grid:
        yield grid


@pytest.fixture
def file(tmp_path):
    (tmp_path / "puzzle.py").write_text(SOURCE.format(fault=str(tmp_path / "fault")))
    return tmp_path / "puzzle.py"


def list_lines(hits):
    return [f"{n}\t{1:016x}\t{text}" for n, text in hits]


@slow
def test_hits_have_their_tuple_and_a_checkpoint_refuses_other_ranges(grid, tmp_path):
    for _ in range(2):
        hits = grid.search(cubes, AXES, until="all", checkpoint=tmp_path / "saved").result()
        assert [(hit.n, hit.args) for hit in hits] == TUPLES != []
    restored = pickle.loads(pickle.dumps(copy.copy(hits[0])))
    assert (restored.args, str(restored), restored.word) == (TUPLES[0][1], *[str(TUPLES[0][1])] * 2)
    with pytest.raises(ValueError, match="another search"):
        grid.search(cubes, [range(-7, 7), *AXES[1:]], until="all", checkpoint=tmp_path / "saved")


@slow
def test_hits_have_their_word_and_a_checkpoint_refuses_another_mask(grid, tmp_path):
    job = grid.search(palindrome, range(20, 40), mask="?d-?d", until="all", checkpoint=tmp_path / "saved")
    assert [(hit.n, hit.word, str(hit)) for hit in job.result()] == [(22, "2-2", "2-2"), (33, "3-3", "3-3")]
    with pytest.raises(ValueError, match="another search"):
        grid.search(palindrome, mask="?d+?d", until="all", checkpoint=tmp_path / "saved")


@slow
def test_the_best_hit_has_its_tuple(grid):
    (hit,) = grid.search(weighted, AXES[:2], until="best").result()
    assert hit.args == max(product(*AXES[:2]), key=lambda pair: weighted(*pair))


@slow
def test_a_long_confirmation_is_named_by_its_arguments(grid, monkeypatch, caplog):
    confirm = FunctionChecker.confirm

    def confirm_slowly(checker, numbers, digests):
        caplog.clear()
        with python_turn:
            next(iter(numbers))
            wait_until(lambda: caplog.records)
        return confirm(checker, numbers, digests)

    monkeypatch.setattr(FunctionChecker, "confirm", confirm_slowly)
    monkeypatch.setattr(long_integers, "LONG_S", 0)
    assert grid.search(weighted, [range(4, 5), range(-1, 0)]).result()
    assert "has not returned for a = 4, b = -1 after" in caplog.text


@slow
def test_a_kernel_keeps_its_own_parameter_named_mask(grid):
    assert [hit.word for hit in grid.search(masked, range(16), mask=13, until="all").result()] == ["13", "15"]


def test_a_kernel_with_state_gets_its_tuples_in_order(grid, caplog):
    pairs = list(product(range(1, 5), range(4, 0, -1)))
    expected = [(a, b) for at, (a, b) in enumerate(pairs) if a * b in [x * y for x, y in pairs[:at]]]
    hits = grid.search(repeats, [range(1, 5), range(4, 0, -1)], until="all").result()
    assert [hit.args for hit in hits] == expected
    assert "reads `SEEN`" in caplog.text


@pytest.mark.parametrize(
    ("kernel", "numbers", "params", "reason"),
    [
        (cubes, [], {}, "a list of ranges"),
        (cubes, [range(2), [1, 2], range(2)], {}, "a list of ranges"),
        (cubes, range(2), {}, "needs the parameter b"),
        (masked, range(-5, 5), {"mask": 1}, r"pass \[range\(-5, 5\)\]"),
        (cubes, None, {"mask": "?d"}, "annotate its first parameter as str or bytes"),
        (palindrome, [range(2)], {"mask": "?d"}, "either one mask or one list of ranges"),
        (palindrome, None, {"mask": 5}, "mask must be a string"),
        ("md5", [range(2)], {"difficulty": 1}, "only a function"),
    ],
)
def test_unsuitable_candidates_are_a_value_error(grid, kernel, numbers, params, reason):
    with pytest.raises(ValueError, match=reason):
        grid.search(kernel, numbers, **params)


def test_a_mask_that_looks_like_a_regular_expression_gets_a_warning(grid, caplog):
    with pytest.raises(ValueError, match="within 0:10"):
        grid.search(palindrome, range(11), mask="[a-z]?d")
    assert "[a-z] has no special meaning in a mask" in caplog.text


@pytest.mark.parametrize(
    ("encoding", "message", "word"),
    [("dec", b"27", "27"), ("hex", b"1b", "1b"), ("u32be", b"\0\0\0\x1b", "$HEX[0000001b]")],
)
def test_the_hits_of_every_encoding_have_a_word(grid, encoding, message, word):
    digest = hashlib.md5(message).digest()
    (hit,) = grid.search("md5", range(99), encoding=encoding, digest=digest).result()
    assert (hit.word, str(hit)) == (word, str(zlb.Hit(27, digest)))


def test_the_word_of_a_header_with_rolled_versions_is_its_nonce(grid):
    puzzle = {"prefix": bytes(76), "encoding": "u32le", "versions": 2, "difficulty": 0}
    hits = grid.search("sha256d", range(4, 7), until="all", **puzzle).result()
    assert [hit.word for hit in hits] == ["$HEX[02000000]", "$HEX[02000000]", "$HEX[03000000]"]


def test_the_dashboard_shows_candidates_and_survives_invalid_ones():
    goal = read_goal("sent:cubes", values.pack({PARAMETER: "ranges:-1:2:1,5:0:-2"}))
    assert (goal.written(4), goal.description) == (
        "(0, 3)",
        "hits among the tuples of range(-1, 2) x range(5, 0, -2)",
    )
    assert read_goal("sent:cubes", values.pack({PARAMETER: "ranges:"})).written(4) is None


@slow
@pytest.mark.parametrize("ranges", [RANGES, pytest.param(CONTINUED, marks=pytest.mark.nightly)])
def test_the_command_continues_a_failed_search_of_tuples(submit, zlb, file, ranges):
    (file.parent / "fault").touch()
    failed = submit(f"--algo={file}:cubes", *ranges, "--param=wanted=29", "--all", "--local=1", "--chunk=45")
    assert failed.code == 6 and "line 5, with a = 2, b = 9, c = 0)" in failed.err
    (file.parent / "fault").unlink()
    (words,) = read_hint(failed.err)
    assert sorted((failed.out + zlb(*words).out).splitlines()) == sorted(list_lines(TUPLES))


@slow
def test_the_command_searches_a_part_of_a_mask(submit, file):
    answer = submit(f"--algo={file}:spelled", r"--mask=?l\x00?d", "--range=:130", "--all", "--local=1")
    assert answer.out.splitlines() == list_lines([(17, "$HEX[620037]")])
    assert "among 130 words" in answer.err and r"omitted: 50.0 % of the words of ?l\x00?d" in answer.err


@slow
@pytest.mark.nightly
def test_a_detached_search_shows_its_tuples_without_the_kernel(cluster, file):
    cluster.peer()
    (file.parent / "fault").touch()
    job = cluster.submit(f"--algo={file}:cubes", *RANGES, "--all")
    file.unlink()
    assert "with a = 2, b = 9, c = 0)" in cluster("wait", job).err
    assert "among   the tuples of range(-6, 7) x " in cluster("status", job).out
    (file.parent / "fault").unlink()
    assert cluster("retry", job).code == 0
    hits = [event for event in cluster("wait", job, "--json").events if event["event"] == "hit"]
    found = sorted((int(hit["n"]), hit["text"], hit["args"]) for hit in hits)
    assert found == [(n, str(one), list(map(str, one))) for n, one in TUPLES]
