"""Every connection is opened with the keys of the state directory that the user chose."""

import ast
from pathlib import Path

import pytest

import zlb


def find_calls(name):
    for path in Path(zlb.__file__).parent.rglob("*.py"):
        source = path.read_bytes()
        for node in ast.walk(ast.parse(source)) if f"{name}(".encode() in source else ():
            if isinstance(node, ast.Call) and ast.unparse(node.func).rpartition(".")[2] == name:
                yield path.name, ast.unparse(node).lower()


def test_only_the_opener_creates_a_bus():
    """The owner binds one to see whether a port is free, before there is a grid. It connects nowhere."""
    assert {file for file, _ in find_calls("Bus")} == {"connections.py", "grid_owner.py"}


@pytest.mark.slow
@pytest.mark.parametrize("name", ["Trackers", "find_grid", "FeedOptions", "run_tasks"])
def test_zlb_itself_never_relies_on_the_default_directory(name):
    calls = list(find_calls(name))
    assert calls
    assert [(file, call) for file, call in calls if "state_dir" not in call] == []
