"""What cannot reach a call is refused with the true reason."""

import contextlib
import multiprocessing
import os
import pickle
import sys
import threading
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

import zlb
from zlb.calls.packing import manager_proxies
from zlb.calls.packing.pickled_calls import pack_function, pack_value

slow = pytest.mark.slow


@pytest.fixture(scope="module")
def grid():
    with zlb.Grid(1) as grid:
        yield grid


def explain(value):
    with pytest.raises(TypeError) as raised:
        pack_function(value)
    return str(raised.value)


def run_as_script(source):
    variables = {"__name__": "__main__", "threading": threading}
    exec(source, variables)
    return variables


def test_the_error_looks_inside_a_partial():
    lock = threading.Lock()
    assert explain(partial(max, 1, [lock])) == (
        "cannot send max to another process: argument 2 of a partial, item 0 of a list, which is a lock"
    )
    assert explain(partial(max, key=lock)).endswith("argument key of a partial, which is a lock")


def test_a_global_of_the_script_is_found_through_cycles_and_comes_with_advice():
    script = run_as_script("def evaluate(x): return [toolbox.compile(y) for y in x]")
    toolbox = script["toolbox"] = SimpleNamespace(evaluate=partial(script["evaluate"]))
    toolbox.mutate = partial(max, toolbox)
    with zlb.Grid(1) as grid:
        toolbox.map = partial(grid.map)
        assert explain(toolbox.evaluate) == (
            "cannot send evaluate to another process: the function of a partial, variable toolbox of a function, "
            "attribute map of a SimpleNamespace, the function of a partial, variable self of a method, which is a Grid"
            ". Move evaluate and toolbox to a module, so that each worker has its own toolbox"
        )


@pytest.mark.parametrize(
    ("source", "part"),
    [
        ("def f(x, lock=threading.Lock()): pass", "a default argument of a function"),
        ("f = (lambda lock: lambda: lock)(threading.Lock())", "variable lock of a function"),
        ("class A: lock = threading.Lock()\nf = A()", "the class of an A, attribute lock of a type"),
        ("class A: __slots__ = 'no', 'lock'\nf = A(); f.lock = threading.Lock()", "attribute lock of an A"),
        (
            "class A: __slots__ = 'empty', 'lock'\nf = A(); f.lock = threading.Lock()",
            "attribute lock of an A",
        ),
    ],
)
def test_other_parts_are_named_without_that_advice(source, part):
    assert explain(run_as_script(source)["f"]).endswith(f"{part}, which is a lock")


@slow
def test_a_global_that_only_a_string_names_comes_with_advice(grid, monkeypatch):
    monkeypatch.setattr(sys.modules["__main__"], "CUT", 1, raising=False)
    evaluate = run_as_script("def f(text): return eval(text)")["f"]
    assert "move the function and CUT to a module" in grid.submit(evaluate, "CUT").exception().__notes__[0]
    assert not hasattr(grid.submit(evaluate, "TYPO").exception(), "__notes__")


@slow
def test_calls_on_this_machine_can_use_a_manager(grid):
    with multiprocessing.get_context("spawn").Manager() as manager:
        queue = manager.Queue()
        nested = manager.dict(queue=queue)
        grid.submit(lambda: nested["queue"].put(1)).result()
        list(grid.map(lambda target, item: target.put(item), [queue], [2]))
        assert [queue.get(timeout=60), queue.get(timeout=60)] == [1, 2]
        packed = pack_value(manager.list([3]), [])  # the program keeps no proxy of this one
        assert list(pickle.loads(packed)) == [3]
        assert bytes(multiprocessing.current_process().authkey) not in packed
    with pytest.raises(RuntimeError, match=r"this Queue belongs to a multiprocessing\.Manager.*shut down"):
        grid.submit(str, queue).result()


@slow
def test_elsewhere_a_manager_is_refused_with_the_reason(monkeypatch):
    monkeypatch.setattr(manager_proxies, "_key_files", {})
    with multiprocessing.get_context("spawn").Manager() as manager:
        packed = pack_value(manager.Queue(), [])
    (key_file,) = manager_proxies._key_files.values()
    assert os.stat(key_file).st_mode & 0o077 == 0
    os.remove(key_file)  # another machine has neither this nor the manager
    with pytest.raises(RuntimeError, match="only calls on the machine that started it"):
        pickle.loads(packed)


@pytest.fixture
def folders(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for folder in ("before", "after"):
        Path(folder, "data").mkdir(parents=True)
        Path(folder, "data", "a.txt").write_text(folder)


def open_in(folder, path):
    with contextlib.chdir(folder):
        return zlb.File(path)


@slow
@pytest.mark.parametrize("other", ["data/a.txt", "data", "."])
def test_two_files_never_arrive_as_one(grid, folders, other):
    first, second = open_in("before", "data/a.txt"), open_in("after", other)
    clash = r"before.data.a\.txt.* would both arrive as 'data/a.txt'"
    with pytest.raises(ValueError, match=clash):
        grid.submit(max, first, second)
    with pytest.raises(ValueError, match=clash):
        list(grid.map(lambda path: (first, path), [second]))


@slow
def test_one_file_may_be_named_in_several_ways(grid, folders):
    os.symlink("before", "link")
    os.mkdir("other")
    os.symlink("../before/data", "other/data")
    files = [open_in("before", "data"), open_in("link", "data/a.txt"), open_in("other", "data/a.txt")]
    assert grid.submit(lambda paths: paths[2].read_text(), files).result() == "before"


def test_workers_are_not_advised_to_make_their_own_output_file_or_shared_array(tmp_path):
    script = run_as_script("def f(): return target")
    with open(tmp_path / "out", "w") as file:
        for target in (file, multiprocessing.RawArray("i", 1)):
            script["target"] = target
            assert explain(script["f"]).endswith("let them return their results")


@slow
def test_a_class_that_only_a_pickle_names_comes_with_advice(grid, monkeypatch):
    monkeypatch.setattr(sys.modules["__main__"], "Model", object, raising=False)
    error = grid.submit(pickle.loads, b"c__main__\nModel\n.").exception()
    assert "move the function and Model to a module" in error.__notes__[0]
