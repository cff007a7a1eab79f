"""A checkpoint survives a new Python. `.ci/run` runs the fixed digests on each supported version."""

import importlib
import runpy
import sqlite3
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from pathlib import Path

import pytest

import zlb
from zlb.calls.program.submitter import syntax_digests
from zlb.calls.program.submitter.digests import ValueWalk
from zlb.calls.program.submitter.syntax_digests import SyntaxWalk
from zlb.maps.checkpoint import code_versions, foreign_results
from zlb.search.copies import kernel_parts
from zlb.search.copies.kernel_code import PYTHON_PART, explain_difference

pytestmark = pytest.mark.slow

KINDS = """
import collections, dataclasses, enum, functools, typing

@dataclasses.dataclass(frozen=True, order=True, slots=True)
class Point:
    x: int = 1
    tags: list[str] = dataclasses.field(default_factory=list)

    def norm(self):
        return abs(self.x)

class Pair(typing.NamedTuple):
    first: int
    second: int = 2

class Colour(enum.Enum):
    RED = 1

@functools.cache
def work(n: int, *rest, scale=3) -> int:
    "A docstring."
    import math
    total: int = 0
    try:
        total += sum(step * scale for step in range(n) if any(step % k for k in (2, 3)))
    except* ValueError as error:
        raise NotImplementedError(f"{error!r:>{n}}") from None
    return total + math.isqrt(n)

first, second = lambda: 1, lambda: 2
VALUE = Point(), Pair(1), Colour.RED, collections.namedtuple("Plain", "a")(1), work, first
"""
HARMLESS = [
    ('"A docstring."', "# a comment\n"),
    ("n: int, *rest, scale=3) -> int", "n, *rest, scale=1 + 2)"),
    ("total: int = 0", "total = (0)"),
    ("class Colour", "UNUSED = 1\nclass Colour"),
]
HARMFUL = [
    ("x: int = 1", "x: int = 2"),
    ("order=True, ", ""),
    ("default_factory=list", "default_factory=list, compare=False"),
    ("abs(self.x)", "self.x"),
    ("    def norm", "    def __lt__(self, other): pass\n    def norm"),
    ("second: int = 2", "second: int = 2.0"),
    ("RED = 1", "RED = True"),
    ("scale=3", "scale=4"),
    ("n: int, *rest, scale", "n: int, scale"),
    ("total: int = 0", "total: int = False"),
    ("(2, 3)", "(2, 5)"),
    ("except*", "except"),
    ("!r:", "!s:"),
    ("lambda: 1,", "lambda: 3,"),
    ("work, first\n", "work, second\n"),
]


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def load(text):
    Path(name := f"kinds{time.monotonic_ns()}.py").write_text(text)
    return name, runpy.run_path(name, run_name="kinds")["VALUE"]


def digest(value):
    syntax_digests.digest_syntax.cache_clear()
    return SyntaxWalk().digest_whole(value).hex()[:16]


def test_each_python_gives_code_the_same_digest():
    assert digest(load(KINDS)[1]) == "de85f39f4edc7669"


@pytest.mark.parametrize(("old", "new"), HARMLESS + HARMFUL)
def test_a_digest_changes_exactly_with_the_behaviour(old, new):
    base = KINDS.replace("order=True, ", "") if "__lt__" in new else KINDS
    assert base.count(old) == 1
    is_equal = digest(load(base)[1]) == digest(load(base.replace(old, new))[1])
    assert is_equal == ((old, new) in HARMLESS)


def test_a_source_counts_only_if_it_compiles_to_the_loaded_code():
    name, loaded = load("def VALUE(): return 1")
    edited = load("def VALUE(): return 2")[1]
    for text in "def VALUE(): return 2", "def VALUE(:":
        Path(name).write_text(text)
        assert digest(loaded) != digest(edited)


@contextmanager
def another_python():
    """Its digests of all code differ from ours, as those of a checkpoint of format 2 do."""
    ours = syntax_digests.digest_syntax
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(syntax_digests, "digest_syntax", lambda code: sha256(ours(code)).digest())
        for module in code_versions, foreign_results:
            patch.setattr(module, "PYTHON", "3.0")
        yield


RATE = 2


@dataclass(frozen=True)
class Setting:
    value: object

    def double(self):
        return 2 * self.value


def stamp(item):
    return RATE, time.time_ns()


@pytest.fixture
def run():

    with ThreadPoolExecutor(1) as threads, zlb.Grid(engine=threads) as grid:
        yield lambda items, function=stamp, **options: list(
            grid.map(function, items, checkpoint="c.db", **options)
        )


@pytest.mark.parametrize("key", [None, repr])
@pytest.mark.sampled(3)
def test_reuse_finds_items_of_an_own_class_and_converts_them(run, key):
    items = [Setting(1), 5, Setting(frozenset((3, 4))), Setting(1)]
    with another_python():
        stored = run(items, key=key)
    with pytest.raises(zlb.ZlbError, match="a change to the version of Python, or to the function"):
        run(items, key=key)
    assert run(items[:2], key=key, if_changed="reuse") == stored[:2]
    with pytest.raises(zlb.ZlbError, match="the version of Python, or to the code in item 2"):
        run(items, key=key)
    assert run(items, key=key, if_changed="reuse") == stored
    assert run([*items, Setting(7)], key=key)[:-1] == stored
    assert sorted(record["args"] is None for record in zlb.read_checkpoint("c.db")) == [False] * 5


def test_an_edit_to_the_class_still_repeats_a_converted_item(run, monkeypatch):
    with another_python():
        stored = run([Setting(1)])
    assert run([Setting(1)], if_changed="reuse") == stored
    monkeypatch.setattr(Setting, "double", lambda self: 0)
    assert run([Setting(1)], if_changed="reuse") != stored


@pytest.mark.parametrize("cause", ["large arguments", "two results", "a file"])
def test_a_result_that_cannot_be_told_is_neither_picked_nor_repeated_unasked(run, cause, monkeypatch):
    Path("input").write_text("1")
    items = [5, Setting({"large arguments": bytes(20_000), "a file": zlb.File("input")}.get(cause))]
    with another_python():
        stored = run(items)
        if cause == "two results":
            monkeypatch.setattr(Setting, "double", lambda self: 0)
            run(items)
    with pytest.raises(zlb.ZlbError, match="is that of item 1: those of the items 1"):
        run(items, if_changed="reuse")
    repeated = run(items)
    assert repeated[0] == stored[0] and repeated[1] != stored[1]
    assert run([*items, Setting(bytes(30_000))])[:2] == repeated


def test_reuse_continues_the_version_whose_variables_match(run, monkeypatch):
    stored = {}
    for rate in 2, 3:
        monkeypatch.setitem(globals(), "RATE", rate)
        with another_python():
            stored[rate] = run([1], if_changed="restart")
    for rate in 2, 3:
        monkeypatch.setitem(globals(), "RATE", rate)
        with pytest.raises(zlb.ZlbError, match=r"a change to the version of Python, or to the function\. "):
            run([1])
        assert run([1], if_changed="reuse") == run([1]) == stored[rate]


def test_reuse_after_an_edit_takes_the_closest_version_or_else_the_latest(run, monkeypatch):
    def run_with(rate, function, choice):
        monkeypatch.setitem(globals(), "RATE", rate)
        return run([1], function, if_changed=choice)

    first, second = (run_with(rate, stamp, "restart") for rate in (2, 3))
    assert run_with(4, stamp, "reuse") == second
    assert run_with(2, lambda item: [RATE, time], "reuse") == first
    with pytest.raises(zlb.ZlbError, match=r"differ from this program in .*RATE or in the function\."):
        run_with(4, lambda item: [RATE, time], "reuse")


def test_reuse_refuses_to_choose_among_versions_that_differ_only_within_code(run):
    def scale(factor, item):
        return factor * item

    with another_python():
        for factor in 2, 3:
            run([1], partial(scale, factor), if_changed="restart")
    with pytest.raises(zlb.ZlbError, match="has 1 and 1 results of different code"):
        run([1], partial(scale, 2), if_changed="reuse")
    assert run([1], partial(scale, 2), if_changed="restart") == [2]


def test_a_kernels_checkpoint_resumes_and_names_python_as_a_possible_cause():
    def digest_kernel(text):
        return kernel_parts.digest_parts(load(text)[1])

    text = "def VALUE(n): return n == 5"
    ours = digest_kernel(text)
    theirs = ours | {PYTHON_PART: "3.0"}
    assert not explain_difference(theirs, digest_kernel(f"# a comment\n{text}"))
    edited = digest_kernel(f"{text}0")
    assert explain_difference(ours, edited).endswith("a change to the kernel")
    assert explain_difference(theirs, edited).endswith("a change to the kernel, or to the version of Python")


def test_an_annotation_in_a_local_class_counts_because_it_may_be_a_field():
    text = "def VALUE():\n    class Row:\n        size%s = 1"
    assert digest(load(text % ": int")[1]) != digest(load(text % "")[1])


@pytest.mark.parametrize("statement", ["from imported import rate", "import imported as rate"])
def test_the_walk_follows_a_lazy_import(statement, monkeypatch, tmp_path):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    keyword = "lazy " if sys.version_info >= (3, 15) else ""
    digests = set()
    for rate in 1, 20:
        Path("imported.py").write_text(f"rate = {rate}")
        importlib.invalidate_caches()
        digests.add(digest(load(f"{keyword}{statement}\ndef VALUE(): return rate")[1]))
        del sys.modules["imported"]
    assert len(digests) == 2


def test_a_result_is_converted_while_its_python_is_still_there(run, monkeypatch):
    items = [Setting(bytes(20_000)), Setting(bytes(30_000))]  # too large for the journal
    with monkeypatch.context() as patch:  # as format 2 has digested them
        patch.setitem(code_versions.WALKS, "syntax", ValueWalk)
        stored = run(items, str)
    with closing(sqlite3.connect("c.db")) as db, db:
        db.execute("""UPDATE versions SET record = replace(record, '["syntax"', '["code on 3.14"')""")
        db.execute("UPDATE results SET python = NULL")
    assert run(items, str) == stored
    monkeypatch.setattr(ValueWalk, "_digest_code", lambda self, code: b"other instructions")
    assert run(items, str) == stored
    assert len(list(zlb.read_checkpoint("c.db"))) == 2


def test_a_result_that_a_key_has_found_is_not_matched_again(run):
    with pytest.MonkeyPatch.context() as patch:
        for module in code_versions, foreign_results:
            patch.setattr(module, "PYTHON", "3.0")
        stored = run([[bytes(20_000)], Setting(1)])
    assert run([[bytes(20_000)], Setting(1), Setting(1)])[:2] == stored


def test_an_unedited_source_decides_between_the_versions_of_another_python(run, monkeypatch, tmp_path):
    def run_edition(factor, choice):
        Path("edition.py").write_text(f"def scale(n): return n * {factor}")
        sys.modules.pop("edition", None)
        importlib.invalidate_caches()
        return run([1], importlib.import_module("edition").scale, if_changed=choice)

    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    with another_python():
        assert run_edition(2, "restart") + run_edition(30, "restart") == [2, 30]
    assert run_edition(2, "reuse") == [2]
    del sys.modules["edition"]


def test_a_version_without_todays_helper_is_not_the_closest(run):
    def first(item):
        return "first"

    def second(item):
        return stamp(item)

    def third(item):
        return [stamp(item)]

    run([1], first)
    stored = run([1], second, if_changed="restart")
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(globals(), "RATE", 5)
        assert run([1], third, if_changed="reuse") == stored
