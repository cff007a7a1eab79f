"""A kernel that reads what an earlier integer has stored has the hits of a plain loop."""

import importlib.util
import itertools
import json
import subprocess
import sys
import types

import pytest

import zlb
from tests.modes.kernels.carried_states import CARRIED, HEAD, INDEPENDENT, write_stateful_kernel
from tests.modes.kernels.kernel_states import QUIRKS, ROUTES, SETTINGS, write_kernel
from zlb.core.work import StopRule
from zlb.kernels.ordered_kernel import OrderedKernel
from zlb.kernels.state.carried_state import find_carried_state
from zlb.search.kernel_order import explain_order

NUMBERS = range(400)
GO_ON = b"\0"


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Return a function that imports a kernel afresh."""
    numbers = itertools.count()

    def load(source):
        path = tmp_path / f"stateful{next(numbers)}.py"
        path.write_text(source)
        spec = importlib.util.spec_from_file_location(path.stem, path)
        module = importlib.util.module_from_spec(spec)
        monkeypatch.setitem(sys.modules, path.stem, module)
        spec.loader.exec_module(module)
        return module.puzzle

    return load


def list_hits(kernel, numbers=NUMBERS):
    return sorted(n for n in numbers if kernel(n))


@pytest.mark.parametrize("name", CARRIED | INDEPENDENT)
def test_a_kernel_runs_in_order_if_and_only_if_the_order_changes_its_hits(load, name):
    source = write_stateful_kernel(name)
    assert (list_hits(load(source)) != list_hits(load(source), NUMBERS[::-1])) == (name in CARRIED)
    why = explain_order(load(source))
    assert "reads `state" in why if name in CARRIED else not why


@pytest.mark.parametrize(
    ("route", "setting", "quirk"),
    [(route, "variable", "none") for route in ROUTES]
    + [("none", setting, "none") for setting in SETTINGS if setting != "large"]
    + [
        ("global", "variable", quirk)
        for quirk in QUIRKS
        if quirk not in ("replaced", "wrapped", "environment")
    ],
)
def test_a_store_before_the_read_needs_no_order_by_whatever_route(load, route, setting, quirk):
    assert not explain_order(load(write_kernel(route, setting, quirk, 1)))


@pytest.mark.parametrize(
    ("body", "name"),
    [
        ("random.random()", "random"),
        ("random.choice([1, 2])", "random"),
        ("np.random.rand()", "numpy.random"),
        ("np.random.seed(n) or random.random()", "random"),
        ("random.seed(n) or np.random.ranf()", "numpy.random"),
    ],
)
def test_a_draw_from_a_modules_generator_depends_on_the_earlier_draws(load, body, name):
    source = f"{HEAD}random.seed(1)\n@zlb.kernel\ndef puzzle(n):\n    return {body} < 0.1"
    assert f"`{name}`" in explain_order(load(source))


@pytest.mark.parametrize(
    ("main", "needs_order"),
    [
        ({"__file__": json.__file__}, False),
        ({"__file__": __file__}, True),
        ({}, True),
        ({"_ih": ["x = 1"]}, False),
        ({"_ih": ["random.seed(1)"]}, True),
    ],
)
def test_any_draws_will_do_unless_the_program_may_have_chosen_a_seed(load, monkeypatch, main, needs_order):
    module = types.ModuleType("__main__")
    vars(module).update(main)
    monkeypatch.setitem(sys.modules, "__main__", module)
    kernel = load(f"{HEAD}@zlb.kernel\ndef puzzle(n):\n    return pow(random.randrange(2, 9), n - 1, n) == 1")
    assert bool(find_carried_state(kernel, {"__main__", kernel.__module__}.__contains__)) == needs_order


def test_a_result_that_only_an_exception_prevents_depends_on_its_condition(load):
    source = write_stateful_kernel("counter").replace("    return", "    assert tries < 99\n    return")
    assert "`tries`" in explain_order(load(source))


@pytest.mark.parametrize(
    ("store", "end", "rule", "needs_order"),
    [
        ("box.x = n", "return True", StopRule.LOWEST, False),
        ("box.x = n", "return True", StopRule.ALL, True),
        ("box.x = n", "return False", StopRule.FIRST, True),
        ("box.x = n", "if n % 2: return 0\n        return True", StopRule.FIRST, True),
        ("pass", "return True", StopRule.FIRST, True),
    ],
)
def test_only_the_last_integer_may_seal_its_block(load, store, end, rule, needs_order):
    head = write_stateful_kernel("field").partition("    box.x = n")[0]
    body = f"    {store}\n    if len(str(vars(box))) % 2:\n        box.hash = 'a'\n        {end}\n"
    assert bool(explain_order(load(head + body), rule)) == needs_order
    helper = (head + body).replace("@zlb.kernel\ndef puzzle", "def helper")
    assert explain_order(load(f"{helper}puzzle = zlb.kernel(lambda n: not helper(n))"), rule)


def test_each_integer_is_computed_once_and_in_order_whatever_is_asked():
    computed = []

    @zlb.kernel
    def puzzle(n):
        computed.append(n)
        return 1 // (n - 27) < 9 and n % 4 == 0

    kernel = OrderedKernel(puzzle, {}, [(2, 10), (20, 30)])
    loop, check = kernel.prepare({}), kernel.checker({})

    def search(*arguments):
        found = loop.search(*arguments)
        return found.stopped_at, [hit.n for hit in found.hits]

    assert search(2, 10, b"\1", 9) == (2, [])
    assert search(6, 10, GO_ON, 1) == (9, [8]) and computed == list(range(2, 9))
    assert search(2, 10, GO_ON, 1) == (5, [4]) and search(2, 4, GO_ON, 1) == (4, [])
    assert check(20) and check(4) and not check(5)
    assert search(21, 30, GO_ON, 9) == (27, [24])
    for _ in range(2):
        with pytest.raises(ZeroDivisionError):
            search(27, 30, GO_ON, 9)
    assert computed == [*range(2, 10), *range(20, 28)]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["count", "record", "set", "method", "random"])
def test_a_search_has_the_hits_of_the_loop_and_says_why_it_has_one_thread(load, caplog, name):
    source = write_stateful_kernel(name)
    wanted = list_hits(load(source), range(50_000))
    kernel = load(source)
    with zlb.Grid(2) as grid:
        assert [hit.n for hit in grid.search(kernel, range(50_000), until="all").result()] == wanted
        assert [hit.n for hit in grid.search(kernel, range(50_000)).result()] == wanted[:1]
    assert "reads `state" in caplog.text and "in one thread" in caplog.text


@pytest.mark.slow
def test_a_resumed_search_builds_its_state_again(load, tmp_path):
    source, path = write_stateful_kernel("sum"), tmp_path / "saved"
    wanted = list_hits(load(source))
    kernel = load(source)
    with zlb.Grid(2) as grid:
        grid.search(kernel, NUMBERS, until="all", checkpoint=path).result()
        content = json.loads(path.read_text())
        hits = [hit for hit in content["hits"] if int(hit[0]) < 105]
        path.write_text(json.dumps(content | {"done": [["0", "105"]], "hits": hits}))
        assert [
            hit.n for hit in grid.search(kernel, NUMBERS, until="all", checkpoint=path).result()
        ] == wanted
        del content["search"]["sequence of integers"]
        path.write_text(json.dumps(content))
        with pytest.raises(ValueError, match="sequence of integers"):
            grid.search(kernel, NUMBERS, until="all", checkpoint=path)


@pytest.mark.slow
def test_other_machines_and_word_lists_are_refused(load, tmp_path):
    source = write_stateful_kernel("list")
    (tmp_path / "words").write_text("a\n")
    with zlb.Grid(1) as grid:
        for options in {"detach": True}, {"verify": "quorum:2"}:
            with pytest.raises(ValueError, match="reads `state`"):
                grid.search(load(source), NUMBERS, **options)
        with pytest.raises(ValueError, match="reads `state`"):
            grid.search(load(source.replace("n: int", "n: bytes")), words=tmp_path / "words")


@pytest.mark.slow
def test_the_command_refuses_other_machines_and_suggests_no_partial_range(tmp_path):
    def submit(*words):
        command = [sys.executable, "-m", "zlb", "submit", f"--algo={tmp_path}/puzzle.py", "--all", *words]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    (tmp_path / "puzzle.py").write_text(write_stateful_kernel("count"))
    for option in f"--peer=ipc://{tmp_path}/peer", "--detach", "--lend":
        refused = submit(option)
        assert refused.returncode == 2 and "reads `state`" in refused.stderr
    found = submit("--range=:1000", "--local=2")
    assert found.stdout.split()[::2] == ["237"] and "in one thread" in found.stderr
    stopped = submit("--range=:1T", "--local=2", "--timeout=0.5s")
    assert stopped.returncode == 4 and "to continue" not in stopped.stderr
