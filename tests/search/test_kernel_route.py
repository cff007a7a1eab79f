"""What changes when a search sends its kernel, and how versions of a kernel are told apart."""

import hashlib
import importlib
import shutil
import sys
from pathlib import Path

import pytest

import zlb
from zlb.core.config import Method
from zlb.core.events import JobEnded
from zlb.core.ids import Endpoint, JobId
from zlb.kernels.copies.versions import identify_version, is_same_version
from zlb.membership.grid_target import GridTarget
from zlb.search.kernel_route import has_lacked_kernel, send_kernel
from zlb.search.request import SearchRequest


@zlb.kernel
def odd(n: int) -> bool:
    return n % 2 == 1


def test_the_submitter_takes_over_the_trackers_deadline_and_leaves_quorums_to_the_calls(tmp_path) -> None:
    target = GridTarget(tmp_path, 1, trackers=(Endpoint("tcp://127.0.0.1:1"),))
    request = SearchRequest.create(target, odd, {}, ((0, 9),))
    sent = send_kernel(request.with_options(within_ns=5, verify=Method.QUORUM, copies=2))
    assert (sent.timeout_ns, sent.target.endpoints) == (5, ())
    assert (sent.options.verify, sent.options.copies) == (Method.NONE, 1)


def test_a_search_is_repeated_only_if_no_machine_had_its_kernel() -> None:
    ended = JobEnded(JobId("j"), "failed", "no kernel is named 'odd'", 0, 0, 0, 0, 0, ())
    assert has_lacked_kernel(ended)
    assert not has_lacked_kernel(ended._replace(tested=1))  # its hits were delivered
    assert not has_lacked_kernel(ended._replace(detail="kernel odd failed"))


def test_a_version_is_that_of_the_loaded_module_and_not_of_its_file(tmp_path, monkeypatch) -> None:
    path = tmp_path / "versioned.py"
    path.write_text("class Mine: pass\n")
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("versioned")
    try:
        first = identify_version(module.Mine())
        path.write_text("class Mine: edited = True\n")
        assert identify_version(module.Mine()) == first
        assert identify_version(importlib.reload(module).Mine()) != first
    finally:
        del sys.modules["versioned"]


FILES = {
    "mine/__init__.py": "",
    "mine/puzzle.py": """
import dataclasses, os, zlb
from . import rules
HERE = os.path.dirname(__file__)
@dataclasses.dataclass
class Block:
    rows: dict
BLOCK = Block({"a": [1, {"x", "y"}]})
@zlb.kernel
def puzzle(n: int):
    from mine import late
    return HERE and BLOCK.rows and rules.passes(n) and late.STEP
""",
    "mine/rules.py": "import sibling\nLIMIT = 5\ndef passes(n): return n < LIMIT",
    "mine/late.py": "STEP = 1",
    "mine/unused.py": "",
    "sibling.py": "",
}


@pytest.fixture
def load(tmp_path_factory, monkeypatch):
    """Return a function that imports the kernel's module from a new folder, with one file edited."""

    def forget() -> None:
        for name in [name for name in sys.modules if name.partition(".")[0] in ("mine", "sibling")]:
            del sys.modules[name]

    def load_module(edited: str = ""):
        forget()
        folder = tmp_path_factory.mktemp("site")
        (folder / "mine").mkdir()
        for name, text in FILES.items():
            (folder / name).write_text(text + "\nEDITED = 1" * (name == edited))
        monkeypatch.syspath_prepend(folder)
        return importlib.import_module("mine.puzzle")

    yield load_module
    forget()


@pytest.mark.parametrize("edited", FILES)
def test_a_version_covers_each_module_that_the_kernel_may_import(load, edited) -> None:
    is_same = identify_version(load().puzzle) == identify_version(load(edited).puzzle)
    assert is_same == (edited == "mine/unused.py")


@pytest.mark.parametrize("change", ["rules.LIMIT = 6", "BLOCK.rows['a'][1].add('z')", "rules.passes = bool"])
def test_a_version_covers_the_globals_of_a_function(load, change) -> None:
    module = load()
    before = identify_version(module.puzzle)
    exec(change, vars(module))
    assert identify_version(module.puzzle) != before


def test_a_file_that_was_edited_after_its_import_does_not_stand_for_the_loaded_code(load) -> None:
    def edit(module):
        with open(module.rules.__file__, "w") as file:
            file.write(FILES["mine/rules.py"].replace("n <", "n >"))

    stale = load()
    edit(stale)
    version = identify_version(stale.puzzle)
    fresh = load()
    edit(fresh)
    shutil.rmtree(Path(fresh.__file__).parent / "__pycache__", ignore_errors=True)
    importlib.reload(fresh.rules)
    assert identify_version(fresh.puzzle) != version


def test_a_stored_job_with_only_the_digest_of_the_module_goes_on(load) -> None:
    stored = hashlib.sha256(FILES["mine/puzzle.py"].encode()).hexdigest()[:16]
    assert is_same_version(stored, identify_version(load().puzzle))
    assert not is_same_version(stored, identify_version(load("mine/puzzle.py").puzzle))
