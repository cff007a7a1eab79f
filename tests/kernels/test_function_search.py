"""What a search does around a kernel's compiled code: Python's part, warnings, sources and the cache."""

import fcntl
import pickle
import runpy
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from textwrap import dedent
from unittest.mock import patch

import cloudpickle
import numpy as np
import psutil
import pytest

from tests.modes.kernels.player import count_python_calls, review_at_once
from tests.support.waiting import wait_until
from zlb.kernels.function_kernel import prepare_promptly
from zlb.kernels.functions import loop_choice, native_loop, sources
from zlb.kernels.targets import compile_cache

pytestmark = pytest.mark.slow


@pytest.fixture
def load(tmp_path):
    def load_puzzle(text):
        (tmp_path / "mine.py").write_text(f"import hashlib, numpy as np, zlb\n{dedent(text)}")
        return runpy.run_path(str(tmp_path / "mine.py"))["puzzle"]

    return load_puzzle


def list_hits(search, stop, start=0, hits_max=10**6):
    return [hit.n for hit in search.search(start, stop, np.zeros(1, np.uint8), hits_max).hits]


def test_python_computes_what_nothing_compiles_after_a_warning(load):
    puzzle = load("""
        @zlb.kernel
        def puzzle(n: int, first: int = 0):
            return hashlib.blake2s(n.to_bytes(8)).digest()[0] == first
    """)
    assert puzzle.prepare({}).is_mostly_python
    search = puzzle.prepare({"first": 7})
    assert search.is_mostly_python
    assert list_hits(search, 3000) == [n for n in range(3000) if puzzle(n, 7)]
    (warning,) = search.warnings
    assert warning.startswith("mine.py, line 5: zlb cannot compile") and "plain Python" in warning


PACKAGE = """
def read(n):
    try:
        return int(n)
    finally:
        pass

def is_odd(n):
    return any(read(one) % 2 for one in [n])

def apply(function, n):
    return function(n)
"""


@pytest.mark.parametrize(
    ("call", "own_folder", "said"),
    [
        ("is_odd(n)", "", "mine.py, line 4: zlb cannot compile `try:` within `is_odd` of maths, so"),
        ("apply(lambda m: id(m), n)", "", "mine.py, line 4: zlb cannot compile `id`, so"),
        ("is_odd(n)", "site-packages/maths", "odd.py, line 3: zlb cannot compile `try:`, so"),
    ],
)
def test_a_warning_names_the_line_that_calls_an_installed_package(
    tmp_path, monkeypatch, call, own_folder, said
):
    review_at_once(monkeypatch.setattr)
    package = tmp_path / "site-packages" / "maths"
    package.mkdir(parents=True)
    (package / "odd.py").write_text(PACKAGE)
    own = tmp_path / own_folder / "mine.py"
    own.write_text(f"import zlb\n@zlb.kernel\ndef puzzle(n: int):\n return {call}")
    functions = runpy.run_path(str(package / "odd.py"))
    search = runpy.run_path(str(own), functions)["puzzle"].prepare({})
    list_hits(search, 3000)
    assert search.warnings[0].startswith(said)


def test_numba_is_not_loaded_for_a_kernel_that_python_computes(load, tmp_path):
    load("@zlb.kernel\ndef puzzle(n: int): return np.sort(np.arange(2))[0] == n")
    program = "import mine, sys; mine.puzzle.prepare({}); print('numba' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path, text=True) == "False\n"


def test_python_computes_only_the_integers_that_reach_such_a_line(load):
    puzzle = load(
        "@zlb.kernel\ndef puzzle(n: int): return n % 1000 == 0 and hashlib.blake2s(bytes(n)).digest()[0] % 2"
    )
    search = puzzle.prepare({})
    expected = [n for n in range(10_000) if puzzle(n)]
    assert count_python_calls(lambda: list_hits(search, 10_000)) == (expected, 10)
    assert (search.warnings, search.is_mostly_python) == ((), False)


def test_integers_beyond_the_widest_are_announced_once(load, monkeypatch):
    review_at_once(monkeypatch.setattr)
    puzzle = load("@zlb.kernel\ndef puzzle(n: int): return 3 ** (n + 400) % 1000 == 1")
    search = puzzle.prepare({})
    assert list_hits(search, 3000) == list(range(0, 3000, 100))
    assert search.is_mostly_python
    assert ["more than 512 bits" in warning for warning in search.warnings] == [True]


def test_the_arena_grows_for_large_lists(load, monkeypatch):
    review_at_once(monkeypatch.setattr)
    search = load("@zlb.kernel\ndef puzzle(n: int): return len([n] * (300_000 + n)) % 2").prepare({})
    assert count_python_calls(lambda: list_hits(search, 9)) == ([1, 3, 5, 7], 1)


def test_an_exception_names_the_line_and_the_integer(load):
    puzzle = load("""
        def invert(n):
            return 1 // (n - 77)

        @zlb.kernel
        def puzzle(n: int):
            return invert(n) == 5
    """)
    for action in (lambda: list_hits(puzzle.prepare({}), 1000), lambda: puzzle.checker({})(77)):
        with pytest.raises(ZeroDivisionError) as raised:
            action()
        assert raised.value.__notes__ == ["mine.py, line 4, with n = 77"]


@pytest.mark.parametrize("first", ["return True", "raise ValueError"])
def test_nothing_runs_after_the_integer_that_ends_a_search(load, first):
    search = load(f"""
        @zlb.kernel
        def puzzle(n: int):
            if n == 5:
                {first}
            while n == 6:
                pass
    """).prepare({})
    outcomes = []

    def run():
        try:
            outcomes.append(list_hits(search, 100, hits_max=1))
        except ValueError:
            outcomes.append([5])

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    thread.join(60)
    assert outcomes == [[5]]


def test_threads_do_not_share_a_random_generator_within_an_integer(load):
    puzzle = load("""
        import random, time

        @zlb.kernel
        def puzzle(n: int):
            random.seed(n)
            time.sleep(0.0001)
            return random.random() < 0.5
    """)
    expected = list(filter(puzzle, range(200)))
    search, check = puzzle.prepare({}), puzzle.checker({})
    with ThreadPoolExecutor(3) as threads:
        searches = [threads.submit(list_hits, search, 200) for _ in range(2)]
        checked = threads.submit(lambda: list(filter(check, range(200))))
    assert [future.result() for future in (*searches, checked)] == [expected] * 3


def test_a_kernel_that_seeds_random_is_compiled_with_pythons_numbers(load):
    puzzle = load("""
        import random
        from random import randint

        @zlb.kernel
        def puzzle(n: int):
            random.seed(-n if n % 2 else n)
            deck = list(range(n % 9 * 100))
            random.shuffle(deck)
            total = deck[0] if len(deck) else 0
            total += int(random.random() * 1e6) + int(random.uniform(-3, 2.5) * 1e6) + randint(-5, n % 4)
            total += random.getrandbits(n % 63 + 1) % 1009 + random.randrange(2 ** (n % 62)) % 1009
            total += random.randrange(5, 99) + random.randrange(5, 99, 7) + random.randrange(99, 5, step=-7)
            return total + 10**7
    """)
    search, check = puzzle.prepare({}), puzzle.checker({})
    for start in (0, 2**32 - 50, 2**63 - 100):
        found, left = count_python_calls(
            partial(search.search, start, start + 100, np.zeros(1, np.uint8), 100)
        )
        assert (dict(found.hits), left) == ({n: check(n) for n in range(start, start + 100)}, 0)


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    "draw",
    [
        "random.gauss(0, 1)",
        "helper()",
        "(lambda module: module.random())(random)",
        "(lambda draw: draw())(random.random)",
        "random.getrandbits(64) / 2**64",
    ],
)
def test_every_draw_after_a_seed_is_pythons(load, draw):
    puzzle = load(f"""
        import random
        from numba.extending import register_jitable

        @register_jitable
        def helper():
            return random.random()

        @zlb.kernel
        def puzzle(n: int):
            random.seed(n)
            return {draw} < 0.5
    """)
    assert list_hits(puzzle.prepare({}), 40) == list(filter(puzzle, range(40)))


def test_python_draws_what_comes_before_a_seed(load):
    search = load("""
        import random

        @zlb.kernel
        def puzzle(n: int):
            if n != 3:
                random.seed(n)
            return random.randrange(1, 9)
    """).prepare({})
    assert count_python_calls(lambda: list_hits(search, 5)) == ([0, 1, 2, 3, 4], 1)


def test_a_sweep_compiles_again_only_for_a_long_search(load, tmp_path, monkeypatch):
    monkeypatch.setenv("ZLB_KERNEL_DIR", str(tmp_path / "cache"))
    puzzle = load("@zlb.kernel\ndef puzzle(n: int, key: int, scale: float): return n % key * scale == 6")
    for key, scale in [(5, 2.0), (7, 3.0), (9, 1.5), (11, 6.0), (-4, -3.0), (-5, -6.0)]:
        search = puzzle.prepare({"key": key, "scale": scale})
        expected = [n for n in range(30) if puzzle(n, key, scale)]
        assert count_python_calls(partial(list_hits, search, 30)) == (expected, 0)
    assert len(list((tmp_path / "cache").iterdir())) == 3
    monkeypatch.setattr("zlb.kernels.functions.loop_choice.VARIABLES_NS", 0)
    assert list_hits(search, 30) == expected
    assert len(list((tmp_path / "cache").iterdir())) == 4


@pytest.mark.sampled(2)
@pytest.mark.parametrize("test", ["n + 2 ** (300 * key) % 1009 % 7 == 9", "(n << 100 * key) % 1009 % 9 == 2"])
def test_a_sweep_compiles_what_needs_a_constant(load, monkeypatch, test):
    review_at_once(monkeypatch.setattr)
    puzzle = load(f"@zlb.kernel\ndef puzzle(n: int, key: int): return {test}")
    for key in (0, 2):
        search = puzzle.prepare({"key": key})
        expected = [n for n in range(50) if puzzle(n, key)]
        assert [list_hits(search, 50) for _ in range(4)] == [expected] * 4
        assert count_python_calls(partial(list_hits, search, 50)) == (expected, 0)
        assert search.warnings == ()


def test_a_search_in_python_stops_at_its_flag(load):
    puzzle = load("""
        FLAG = np.zeros(1, np.uint8)

        @zlb.kernel
        def puzzle(n: int):
            FLAG[0] = n == 40
            return n % 20 == 0
    """)
    found = puzzle.prepare({}).search(0, 1000, puzzle.function.__globals__["FLAG"], 99)
    assert (found.stopped_at, [hit.n for hit in found.hits]) == (41, [0, 20, 40])


@pytest.mark.parametrize("hits_max", [1, 2, 255, 256, 257, 3000])
def test_dense_hits_end_at_their_limit(load, hits_max):
    search = load("@zlb.kernel\ndef puzzle(n: int): return n + 1").prepare({})
    found = search.search(0, 5000, np.zeros(1, np.uint8), hits_max)
    assert (found.stopped_at, [hit.n for hit in found.hits]) == (hits_max, list(range(hits_max)))


def test_a_table_that_is_filled_on_first_use_is_never_seen_empty(load, monkeypatch):
    review_at_once(monkeypatch.setattr)
    puzzle = load("""
        IS_READY, TABLE = np.zeros(1, bool), [0, 0, 0]

        def fill():
            TABLE[:] = 1, 2, 3
            IS_READY[0] = True

        @zlb.kernel
        def puzzle(n: int):
            if n and not IS_READY[0]:
                fill()
            return n and TABLE[n % 3] == 2 and n * n * 2**62 > 1
    """)
    search = puzzle.prepare({})
    assert [n for n in range(30) if list_hits(search, n + 1, n)] == list(range(1, 30, 3))


EDITED = """
    STEP, TABLE = {step}, np.array([{item}])

    def helper(n):
        return n % {modulus}

    @zlb.kernel
    def puzzle(n: int):
        return helper(n + STEP) == TABLE[0] {more}
"""


def test_every_edit_takes_effect_and_the_rest_is_cached(load, tmp_path, monkeypatch):
    monkeypatch.setenv("ZLB_KERNEL_DIR", str(tmp_path / "cache"))
    first = {"step": 0, "item": 1, "modulus": 5, "more": ""}
    for edit in ({}, {"step": 1}, {"item": 2}, {"modulus": 7}, {"more": "+ 1"}, {}):
        puzzle = load(EDITED.format(**first | edit))
        assert count_python_calls(partial(list_hits, puzzle.prepare({}), 20)) == (
            list(filter(puzzle, range(20))),
            0,
        )
    assert len(list((tmp_path / "cache").iterdir())) == 4  # a table is not part of the code


def test_the_oldest_compiled_files_are_deleted(load, tmp_path, monkeypatch):
    monkeypatch.setenv("ZLB_KERNEL_DIR", str(tmp_path / "cache"))
    monkeypatch.setattr(native_loop, "FILES_MAX", 2)
    for key in range(6):
        puzzle = load(f"@zlb.kernel\ndef puzzle(n: int): return n == {key}")
        assert list_hits(puzzle.prepare({}), 9) == [key]
    assert len(list((tmp_path / "cache").iterdir())) <= 3


@pytest.mark.parametrize("edited", ["n % 3 == 0", "n % 2.0 == 0", "n % 2 != 0", "n %"])
def test_a_file_that_has_changed_since_its_import_is_not_compiled(load, tmp_path, edited):
    puzzle = load("@zlb.kernel\ndef puzzle(n: int): return n % 2 == 0")
    (tmp_path / "mine.py").write_text(f"\n@zlb.kernel\ndef puzzle(n: int): return {edited}\n\n")
    search = puzzle.prepare({})
    assert list_hits(search, 7) == [0, 2, 4, 6]
    assert "has changed since its import" in search.warnings[0]


def test_received_sources_replace_a_missing_file(load, tmp_path, monkeypatch):
    monkeypatch.setattr(sources, "_received", {})
    puzzle = load(EDITED.format(step=0, item=1, modulus=5, more="+ 1 // (n - 9) * 0"))
    texts, pickled = sources.collect_sources(puzzle.function), cloudpickle.dumps(puzzle)
    (tmp_path / "mine.py").unlink()
    assert pickle.loads(pickled).prepare({}).is_mostly_python
    sources.receive_sources(texts)
    search = pickle.loads(pickled).prepare({})
    assert count_python_calls(lambda: list_hits(search, 9)) == ([1, 6], 0)
    assert not any("import" in text or "np.array" in text for text in texts)


def test_python_calls_a_helper_of_numba_and_the_warning_says_what_is_faster(load):
    puzzle = load("""
        import math, numba

        @numba.njit
        def mix(x):
            return (x * 0x2C1B3C6F + 1) & 0x0FFFFFFFFFFFFFFF

        @zlb.kernel
        def puzzle(n: int):
            value = mix(mix(n)) if n > 0 else math.nan
            return value % 10 == 7
    """)
    search = puzzle.prepare({})
    assert list_hits(search, 100_000) == list(filter(puzzle, range(100_000)))
    assert "cannot compile `mix` until you remove its numba decorator" in search.warnings[0]


@pytest.mark.parametrize("test", ["np.sum(SMALL + n % 256) < 200", "list({n % 9, n % 500, 8})[0] % 2"])
@pytest.mark.filterwarnings("ignore:overflow")
def test_python_computes_whole_arrays_and_sets(load, test):
    puzzle = load(f"SMALL = np.array([200, 20], np.uint8)\n@zlb.kernel\ndef puzzle(n: int): return {test}")
    search = puzzle.prepare({})
    assert list_hits(search, 600) == list(filter(puzzle, range(600)))
    assert search.is_mostly_python


@pytest.mark.parametrize(
    "text",
    [
        "'%s %s' % (stack, stack.pop())",
        "'%-12r|%%%s' % ((stack, 1), stack.pop())",
        "'%s %d' % (stack, stack.pop())",
        "'%s %s' % (*[stack], stack.pop())",
    ],
)
def test_percent_formats_a_list_when_python_does(load, monkeypatch, text):
    review_at_once(monkeypatch.setattr)
    puzzle = load(f"@zlb.kernel\ndef puzzle(n: int):\n stack = [n, 7]\n return sum(({text}).encode()) % 3")
    search = puzzle.prepare({})
    for _ in range(4):
        hits, calls = count_python_calls(partial(list_hits, search, 90))
        assert hits == list(filter(puzzle, range(90)))
    assert not calls or "*" in text


@pytest.mark.parametrize("step", ["digits += (n % 10,)", "digits = (digits, n % 10)"])
def test_a_tuple_that_grows_in_a_loop_is_left_to_python(load, step):
    puzzle = load(f"""
        @zlb.kernel
        def puzzle(n: int):
            digits = ()
            while n:
                {step}
                n //= 10
            return 7 in digits
    """)
    search = puzzle.prepare({})
    assert list_hits(search, 30) == list(filter(puzzle, range(30)))
    assert "a tuple that grows in a loop" in search.warnings[0]


def test_a_job_begins_in_python_while_its_kernel_compiles(load, monkeypatch):
    may_compile, compile_now = threading.Event(), native_loop.NativeLoop.compile
    monkeypatch.setattr(loop_choice, "COMPILING_S", 0.01)
    monkeypatch.setattr(
        native_loop.NativeLoop, "compile", lambda loop: may_compile.wait() and compile_now(loop)
    )
    search = prepare_promptly(load("@zlb.kernel()\ndef puzzle(n: int): return n % 7 == 3"), {})
    assert count_python_calls(partial(list_hits, search, 11)) == ([3, 10], 11)
    may_compile.set()
    wait_until(lambda: count_python_calls(partial(list_hits, search, 11)) == ([3, 10], 0))
    assert (search.warnings, search.is_mostly_python) == ((), False)


def test_a_stopped_job_does_not_wait_for_the_compiler(load, monkeypatch):
    may_compile, compile_now = threading.Event(), native_loop.NativeLoop.compile
    monkeypatch.setattr(loop_choice, "COMPILING_S", 3600)
    monkeypatch.setattr(
        native_loop.NativeLoop, "compile", lambda loop: may_compile.wait(250) and compile_now(loop)
    )
    search = prepare_promptly(load("@zlb.kernel()\ndef puzzle(n: int): return n % 7 == 3"), {})
    flag = np.zeros(1, np.uint8)
    with ThreadPoolExecutor(1) as threads:
        try:
            found = threads.submit(search.search, 0, 11, flag, 9)
            wait_until(found.running)
            flag[0] = 1
            assert found.result(60).stopped_at == 0
        finally:
            may_compile.set()
    search._choice._compiler.join()  # or it would compile during the next test


@pytest.mark.parametrize("can_start", [True, False])
def test_another_process_compiles_a_long_module_if_it_can(load, tmp_path, monkeypatch, can_start):
    monkeypatch.setenv("ZLB_KERNEL_DIR", str(tmp_path / "cache"))
    monkeypatch.setattr(loop_choice, "COMPILING_S", 3600)
    monkeypatch.setattr(native_loop, "BRIEF_LINES_MAX", 0)
    monkeypatch.setattr(sys, "executable", sys.executable if can_start else str(tmp_path / "missing"))
    with patch.object(native_loop, "optimise", wraps=native_loop.optimise) as optimise:
        search = prepare_promptly(load("@zlb.kernel()\ndef puzzle(n: int): return n % 7 == 3"), {})
        assert count_python_calls(partial(list_hits, search, 11)) == ([3, 10], 0)
    assert optimise.called != can_start


def test_the_compilers_process_holds_a_lock_and_ends_with_the_program(tmp_path):
    (tmp_path / "endless.py").write_text(
        dedent("""
            import os, threading
            from zlb.kernels.targets.native import VARIANTS

            class Spec:
                name, variant = "endless", VARIANTS["generic"]

                def build(self):
                    with open("pid", "w") as file:
                        print(os.getpid(), file=file)
                    threading.Event().wait(300)
        """)
    )
    program = (
        "import endless; from zlb.kernels.functions import background, compiler_process\n"
        "background.Background(lambda: compiler_process.fill_cache(endless.Spec())); input()"
    )
    noted = tmp_path / "pid"
    with subprocess.Popen([sys.executable, "-c", program], cwd=tmp_path, stdin=subprocess.PIPE) as parent:
        wait_until(lambda: noted.exists() and noted.read_text())
        child = psutil.Process(int(noted.read_text()))
        with open(compile_cache.directory() / "compiling.lock", "a") as lock, pytest.raises(BlockingIOError):
            fcntl.lockf(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        parent.communicate(b"\n", 60)
    assert parent.returncode == 0
    wait_until(lambda: not child.is_running() or child.status() == psutil.STATUS_ZOMBIE)


def test_a_program_does_not_wait_for_a_compiler_that_it_keeps_out_of_llvm():
    """The cache's handler for the exit runs last, and the thread takes the cache's lock between the two."""
    program = """
        import atexit, threading
        from llvmlite import binding
        from zlb.kernels.targets import compile_cache
        compile_cache.EXIT_WAIT_S, may_begin, has_begun = 3600, threading.Event(), threading.Event()
        atexit.register(lambda: may_begin.set() or has_begun.wait())
        from zlb.kernels.functions.background import Background

        def compile_late():
            may_begin.wait()
            with compile_cache._compiling:
                has_begun.set()
                binding.parse_assembly("")

        Background(compile_late)
    """
    subprocess.run([sys.executable, "-c", dedent(program)], timeout=60, check=True)


def test_numpys_root_of_a_negative_number_raises_if_the_program_wants_that(load):
    puzzle = load("@zlb.kernel\ndef puzzle(n: int): return np.sqrt(n - 3) != np.sqrt(n - 3.0)")
    assert count_python_calls(partial(list_hits, puzzle.prepare({}), 9)) == ([0, 1, 2], 0)
    with np.errstate(invalid="raise"), pytest.raises(FloatingPointError):
        list_hits(puzzle.prepare({}), 9)


def test_a_replaced_json_dumps_is_not_taken_for_the_original(tmp_path):
    program = """
        import functools, json, numpy as np, zlb
        json.dumps = functools.partial(json.dumps, separators=(",", ":"))

        @zlb.kernel
        def puzzle(n: int):
            return len(json.dumps([n, 1])) == 5

        print(len(puzzle.prepare({}).search(0, 20, np.zeros(1, np.uint8), 99).hits))
    """
    (tmp_path / "mine.py").write_text(dedent(program))
    assert subprocess.check_output([sys.executable, tmp_path / "mine.py"], text=True) == "10\n"
