"""A snapshot keeps a kernel's state, in this process and in one with other hashes and addresses."""

import decimal
import json
import os
import runpy
import subprocess
import sys
from contextlib import nullcontext
from textwrap import dedent

import cloudpickle
import numpy as np
import pytest

from tests.modes.kernels.kernel_states import QUIRKS, ROUTES, SETTINGS, write_kernel
from tests.modes.kernels.player import count_python_calls, review_at_once
from zlb.calls.sent_kernel import SentKernel
from zlb.kernels import KernelError
from zlb.kernels.copies import buffers
from zlb.kernels.copies.versions import explain_unnameable, identify_version, is_same_version
from zlb.search.copies.kernel_snapshots import take_snapshot

NUMBERS = range(200)
WORKER = """
import json, pickle, sys
results = {name: sent("confirm", 200, range(200)) for name, sent in pickle.load(sys.stdin.buffer).items()}
print(json.dumps({name: one if type(one) is str else [n for n, _ in one[1]] for name, one in results.items()}))
"""
PIECES = [(route, "variable", "none") for route in ROUTES]
PIECES += [("none", setting, "none") for setting, piece in SETTINGS.items() if not piece.may_fail]
PIECES += [("none", "variable", quirk) for quirk, piece in QUIRKS.items() if piece.is_copied]


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Return a function that imports a new module with a kernel."""
    monkeypatch.syspath_prepend(tmp_path)
    names = []

    def load_module(source):
        names.append(name := f"copied{len(names)}")
        (tmp_path / f"{name}.py").write_text(f"import zlb\n{dedent(source)}")
        sys.path_importer_cache.pop(str(tmp_path), None)
        return __import__(name)

    yield load_module
    for name in names:
        sys.modules.pop(name, None)


def load_returning(load, result, setup=""):
    return load(f"{dedent(setup)}\n@zlb.kernel\ndef puzzle(n: int):\n    return {result}\n")


def list_hits(kernel):
    return list(filter(kernel, NUMBERS))


@pytest.mark.parametrize("pieces", PIECES, ids="-".join)
def test_a_copy_has_the_hits_of_its_time(load, pieces):
    module = load(write_kernel(*pieces, 1))
    wanted = list_hits(module.puzzle)
    snapshot = take_snapshot(module.puzzle)
    module.change(2)
    assert list_hits(snapshot.kernel) == wanted != list_hits(module.puzzle)
    assert not snapshot.explain_change()


@pytest.mark.slow
def test_another_process_has_the_same_hits_or_refuses_a_hash(load):
    wanted, sent = {}, {}
    for pieces in PIECES:
        name, kernel = "-".join(pieces), load(write_kernel(*pieces, 1)).puzzle
        wanted[name] = list_hits(kernel)
        sent[name] = SentKernel(kernel, {}, False, take_snapshot(kernel).copy)
    modules = [module for name, module in sys.modules.items() if name.startswith("copied")]
    for module in modules:  # for its enum
        cloudpickle.register_pickle_by_value(module)
    pickled = cloudpickle.dumps(sent)
    for module in modules:
        cloudpickle.unregister_pickle_by_value(module)
    variables = os.environ | {"PYTHONHASHSEED": "random"}
    found = json.loads(subprocess.check_output([sys.executable, "-c", WORKER], input=pickled, env=variables))
    for name in "none-variable-hash of text", "none-variable-caught hash":
        assert "hash() of a str differs" in found.pop(name)
        del wanted[name]
    assert found == wanted


@pytest.mark.parametrize(
    ("setup", "result", "said"),
    [
        ("A = [1]", "id(A)", "id()"),
        ("import os", "os.environ.get('PYTEST_CURRENT_TEST')", "environment variable"),
        ("from os import getenv", "getenv('PYTEST_CURRENT_TEST')", "environment variable"),
        ("from os import environ as E\nNAME = 'PYTEST_CURRENT_TEST'", "E[NAME]", "environment variable"),
        ("", "'a'.__hash__()", "hashes of text"),
        ("class T: pass\nA = T()", "hash(A)", "hash() of an object"),
        ("A = 1", "globals().get('A')", "globals"),
        ("import sys", "sys.modules[__name__]", "sys.modules"),
        ("import threading\nL, A = threading.Lock(), {}\nB = A.keys()", "L and A and B", "share memory"),
        ("import types\nA = types.SimpleNamespace(a=1)\nB = vars(A)", "A and B", "share memory"),
        ("import numpy as np\nA = np.zeros(4, object)\nB = A[1:]", "A[1] is B[0]", "share memory"),
        ("class T: pass\nA = [T()]", "eval('1') and str(A)", "a __repr__"),
        ("", "eval('1') and hash(str(n))", "hashes of text"),
        ("A = {'a', 'b'}", "eval('1') and list(A)", "order of a set"),
        ("A, B = {'a'}, {'b'}", "str(A | B)", "order of a set"),
        ("", "[c for c in {'a', 'b'}][0]", "order of a set"),
        ("", "set(str(n)).pop()", "order of a set"),
        ("def f(n):\n    a, b = 0, set(str(n))\n    return ''.join(b)", "f(n)", "order of a set"),
        ("def f(n):\n    a, b = *(), {str(n)}, 0\n    return ''.join(a)", "f(n)", "order of a set"),
        ("", "max(set(str(n)), key=str(n).count)", "order of a set"),
        (
            "def first(items):\n    for item in items:\n        return item",
            "first(set(str(n)))",
            "order of a set",
        ),
        (
            "def f(n):\n    a = set(str(n))\n    b = a - {'1'}\n    return ''.join(b)",
            "f(n)",
            "order of a set",
        ),
    ],
)
def test_what_could_differ_elsewhere_stays_here(load, setup, result, said):
    kernel = load_returning(load, result, setup).puzzle
    snapshot = take_snapshot(kernel)
    assert snapshot.kernel is kernel
    with pytest.raises(TypeError, match="only in your own process"):
        snapshot.require_untied()
    assert said in snapshot.tie


@pytest.mark.parametrize(
    ("setup", "result"),
    [
        ("def digits(n):\n    return set(str(n))", "digits(n) == digits(2 * n)"),
        ("def has(items):\n    return '1' in items", "has(set(str(n)))"),
        (
            "def f(n):\n    seen = set()\n    while n not in seen:\n        seen.add(n)\n    return len(seen)",
            "f(n)",
        ),
        ("", "sum(int(c) for c in set(str(n))) + len(list(set(str(n))))"),
        ("", "list({n % 9, n % 500, 8})[0]"),
        ("def f(n):\n    seen, text = set(), str(n)\n    return len(seen) + len(''.join(text))", "f(n)"),
        ("import numpy as np\nA = np.zeros(4, object)[1:]", "A[1]"),
        ("class T:\n    a = 1\nA = T()", "eval('1') and str(A.a)"),
        ("class T:\n    a = 1\nA = [T()]", "eval('1') and A[0].a"),
        ("class B:\n    hash = id = 1", "B.hash + B.id"),
        ("import os", "os.getenv('ONLY_A_PEER_HAS_THIS') or os.getenv('USER')"),
        ("A = {'a', 'b'}", "eval('1') and str(n) in A"),
    ],
)
def test_what_is_the_same_everywhere_may_leave(load, setup, result):
    assert not take_snapshot(load_returning(load, result, setup).puzzle).tie


@pytest.mark.parametrize(
    ("module", "name", "substitute"),
    [
        ("hashlib", "md5", "hashlib.sha1"),
        ("base64", "b64encode", "lambda data: data"),
        ("math", "floor", "math.ceil"),
    ],
)
def test_a_replaced_function_keeps_the_kernel_here_until_its_end(load, monkeypatch, module, name, substitute):
    loaded = load_returning(load, f"{module}.{name}", f"import {module}\nSUBSTITUTE = {substitute}")
    before = take_snapshot(loaded.puzzle)
    monkeypatch.setattr(f"{module}.{name}", loaded.SUBSTITUTE)
    assert not before.tie
    assert f"{module}.{name} changed" in before.explain_change()
    assert f"replaced {module}.{name}" in take_snapshot(loaded.puzzle).tie


@pytest.mark.parametrize(
    ("name", "substitute"), [("numpy.sqrt", np.cbrt), ("math.pi", 3), ("string.digits", "01")]
)
def test_a_process_with_another_alias_or_constant_is_refused(load, monkeypatch, name, substitute):
    kernel = load_returning(load, f"numpy.abs(n) and {name}", "import math, numpy, string").puzzle
    before = take_snapshot(kernel)
    before.copy.load()
    with monkeypatch.context() as patch:
        patch.setattr(name, substitute)
        assert f"{name} changed" in before.explain_change()
        copy = take_snapshot(kernel).copy
    with pytest.raises(KernelError, match=f"{name} differs in another process"):
        copy.load()


@pytest.mark.parametrize(
    ("result", "is_compared"),
    [
        ("time.localtime(n)", True),
        ("D.datetime.fromtimestamp(n)", True),
        ("D.datetime.fromtimestamp(n, D.UTC)", False),
    ],
)
def test_a_process_in_another_time_zone_is_refused(load, monkeypatch, result, is_compared):
    copy = take_snapshot(load_returning(load, result, "import time, datetime as D").puzzle).copy
    monkeypatch.setattr("time.timezone", 1)
    with pytest.raises(KernelError, match="time zone differs") if is_compared else nullcontext():
        assert copy.load().kernel


CACHED = """
import functools
RATE = 2
@functools.lru_cache({})
def scale(*values, **named):
    return {{"sum": RATE * (len(values) + sum(named.values()))}}
def ask():
    calls = scale(), scale(1), scale("a"), scale((1, 2)), scale(1.5, 2), scale(a=1), scale(1, a=2, b=3), scale(7, 7, 7)
    return [call["sum"] for call in calls]
@zlb.kernel
def puzzle(n: int):
    return n in ask() or scale(n, c=1)["sum"] == n
"""


@pytest.mark.parametrize("parameters", ["None", "1000", "None, True", "1000, True"])
def test_a_copy_has_the_entries_of_a_cache(load, parameters):
    module = load(CACHED.format(parameters))
    known = module.ask()
    module.RATE = 50
    copy = take_snapshot(module.puzzle).copy
    assert module.scale.cache_info().misses == len(known)
    assert list_hits(copy.load().kernel) == sorted({*known, 100})


@pytest.mark.parametrize(
    ("result", "is_tied"), [("str(np.ones(1) / 7) == '[0.14]'", True), ("np.sqrt(n)", False)]
)
def test_the_text_of_arrays_stays_with_its_print_options(load, result, is_tied):
    kernel = load_returning(load, result, "import numpy as np").puzzle
    assert not take_snapshot(kernel).tie
    with np.printoptions(precision=2):
        assert ("set_printoptions" in take_snapshot(kernel).tie) == is_tied


def test_a_data_frame_is_copied(load):
    pytest.importorskip("pandas")
    module = load_returning(
        load, "bool(F.a[n % 100] == 7)", "import pandas\nF = pandas.DataFrame({'a': range(100)})"
    )
    snapshot = take_snapshot(module.puzzle)
    module.F["a"] = 0
    assert list_hits(snapshot.kernel) == [7, 107]


UNCOPIED = """
import threading
LOCK, MEMO, FOUND, RULES, LIMIT, calls = threading.Lock(), {}, [], {"rest": [1], "nonce": 0}, 5, 0
@zlb.kernel
def puzzle(n: int):
    global calls
    with LOCK:
        calls += 1
        MEMO[n % LIMIT] = RULES["nonce"] = n
        FOUND.append(n)
    return n == RULES["rest"][0]
"""


@pytest.mark.parametrize("change", ["", "LIMIT = 6", "RULES['rest'][0] = 2", "MEMO = {}"])
def test_without_a_copy_only_the_programs_changes_fail_the_search(load, change):
    module = load(UNCOPIED)
    snapshot = take_snapshot(module.puzzle)
    assert list_hits(snapshot.kernel) == [1]
    exec(change, vars(module))
    said = snapshot.explain_change()
    assert said.startswith(change[:4]) and ("the lock in LOCK" in said) == bool(change)


@pytest.mark.parametrize("route", ROUTES)
def test_without_a_copy_the_kernels_own_stores_do_not_fail_the_search(load, route):
    snapshot = take_snapshot(load(write_kernel(route, "variable", "lock", 1)).puzzle)
    assert list_hits(snapshot.kernel)
    assert (snapshot.copy, snapshot.explain_change()) == (None, "")


def test_a_large_table_is_shared_with_its_views_and_watched(load, monkeypatch):
    monkeypatch.setattr(buffers, "COPIED_BYTES_MAX", 100)
    setup = "import numpy as np\nTABLE, REST = np.arange(99), 1\nTAIL = TABLE[90:]"
    module = load_returning(load, "TABLE[n % 99] + TAIL[0] == 90 + REST", setup)
    snapshot = take_snapshot(module.puzzle)
    module.REST = 2
    assert (list_hits(snapshot.kernel), snapshot.explain_change()) == ([1, 100, 199], "")
    assert np.shares_memory(snapshot.kernel.function.__globals__["TAIL"], module.TABLE)
    module.TABLE[3] = 0
    assert snapshot.explain_change().startswith(("TABLE changed", "TAIL changed"))


def test_another_module_and_a_late_import_see_one_store(load):
    load("nonce = 0\ndef read():\n    return nonce")
    source = "import copied0\n@zlb.kernel\ndef puzzle(n: int):\n    copied0.nonce = n\n    {}\n    return read() == 7"
    for line in "read = copied0.read", "from copied0 import read":
        snapshot = take_snapshot(load(source.format(line)).puzzle)
        assert list_hits(snapshot.kernel) == [7]
        assert (snapshot.copy is None) == ("import" in line)


def test_copying_runs_no_code_of_the_users(load):
    setup = """
        RAN = []
        class Guarded:
            def __getstate__(self): RAN.append("getstate")
            def __setattr__(self, name, value): RAN.append("setattr")
        class Temporary:
            def __del__(self): RAN.append("del")
        A, B = Guarded(), Temporary()
        vars(A)["a"] = 3
    """
    for result, is_copied in ("A.a == n", True), ("B and n == 3", False):
        module = load_returning(load, result, setup)
        module.RAN.clear()
        snapshot = take_snapshot(module.puzzle)
        assert (list_hits(snapshot.kernel), snapshot.copy is not None, module.RAN) == ([3], is_copied, [])


def test_a_kernel_may_pickle_its_own_objects(load):
    kernel = load_returning(load, "len(pickle.dumps(A)) == n", "import pickle\nclass T: pass\nA = T()").puzzle
    assert list_hits(take_snapshot(kernel).kernel) == list_hits(kernel) != []


@pytest.mark.slow
def test_a_copy_is_compiled_like_its_original(tmp_path, monkeypatch):
    review_at_once(monkeypatch.setattr)
    source = """
        import dataclasses, zlb
        WANTED = set(range(999))
        WANTED.intersection_update({3, 8, 64, 130})
        WANTED.add(1)
        @dataclasses.dataclass
        class Block:
            nonce: int
        block = Block(0)
        @zlb.kernel
        def puzzle(n: int):
            block.nonce = n
            return block.nonce in WANTED and Block(n).nonce > 1
    """
    (tmp_path / "mine.py").write_text(dedent(source))
    copy = take_snapshot(runpy.run_path(str(tmp_path / "mine.py"))["puzzle"]).copy
    search = copy.load().kernel.prepare({})
    found, calls = count_python_calls(lambda: search.search(0, 200, np.zeros(1, np.uint8), 9))
    assert ([hit.n for hit in found.hits], calls) == ([3, 8, 64, 130], 0)


@pytest.mark.parametrize("quirk", ["none", "sorted set", "repr", "hash of text", "local set", "decimal"])
def test_an_installed_kernel_is_not_named_if_a_peers_own_could_differ(load, quirk):
    kernel = load(write_kernel("__dict__", "variable", quirk, 1)).puzzle
    with decimal.localcontext(prec=50 if quirk == "decimal" else 28):
        assert bool(explain_unnameable(kernel)) == (quirk not in ("none", "sorted set"))


def test_the_version_of_an_installed_kernel_covers_the_entries_of_its_caches(load):
    module = load(write_kernel("none", "filled cache", "none", 1))
    imported = identify_version(module.puzzle)
    module.puzzle(0)
    assert identify_version(module.puzzle) == imported
    module.change(2)
    assert identify_version(module.puzzle) != imported
    module.change(1)
    assert identify_version(module.puzzle) == imported


def test_a_peers_cache_counts_only_if_the_submitter_has_filled_its_own(load):
    """Another kernel may have used the same helper there."""
    module = load(write_kernel("none", "cached", "none", 1))
    empty = identify_version(module.puzzle)
    module.puzzle(0)
    filled = identify_version(module.puzzle)
    assert is_same_version(submitted=empty, loaded=filled)
    assert not is_same_version(submitted=filled, loaded=empty)


@pytest.mark.parametrize(("setting", "value"), [("filled cache", 2), ("filled cache", 1), ("cached", 1)])
def test_a_kernel_without_a_copy_notices_another_result_in_its_cache(load, setting, value):
    module = load(write_kernel("none", setting, "lock", 1))
    module.puzzle(0)
    snapshot = take_snapshot(module.puzzle)
    module.change(value)
    list_hits(module.puzzle)
    assert snapshot.explain_change().startswith("the cache of rest changed") == (value != 1)


def test_each_loaded_copy_has_data_of_its_own(load):
    setup = "import numpy as np\nROW, TABLE = [0] * 99, np.zeros(3)"
    copy = take_snapshot(load_returning(load, "ROW[0] + TABLE[0]", setup).puzzle).copy
    variables = copy.load().kernel.function.__globals__
    variables["ROW"][0] = variables["TABLE"][0] = 1
    assert copy.load().kernel(0) == 0


def test_views_that_overlap_only_their_base_stay_its_views(load):
    setup = "import numpy as np\nBASE = np.arange(9)\nA, B = BASE[1:2], BASE[5:6]"
    kernel = take_snapshot(load_returning(load, "BASE.fill(n) or A[0] + B[0] == 8", setup).puzzle).kernel
    assert list_hits(kernel) == [4]


def test_a_slice_fails_although_the_kernel_has_caught_the_refusal_of_a_hash(load):
    kernel = load(write_kernel("none", "variable", "caught hash", 1)).puzzle
    assert "hash() of a str differs" in SentKernel(kernel, {}, True, take_snapshot(kernel).copy)(0, 9, 9, ())


def test_a_shared_variable_of_closures_leaves_only_in_a_copy(load):
    assert "share memory" in take_snapshot(load(write_kernel("cell", "variable", "lock", 1)).puzzle).tie


def test_a_batch_of_words_fails_although_the_kernel_has_caught_the_refusal_of_a_hash(load):
    module = load("""
        @zlb.kernel
        def puzzle(word: bytes):
            try:
                return hash(word) % 2
            except Exception:
                return 0
        """)
    with pytest.raises(KernelError, match=r"hash\(\) of a bytes differs"):
        take_snapshot(module.puzzle).copy.find_words({}, [b"word"])


def test_the_hash_of_a_key_may_use_globals(load):
    setup = """
        SALT = 5
        class Key:
            def __hash__(self): return SALT
            def __eq__(self, other): return True
        TABLE = {Key(): 7}
    """
    snapshot = take_snapshot(load_returning(load, "TABLE[Key()] == n", setup).puzzle)
    assert snapshot.copy and list_hits(snapshot.kernel) == [7]
