"""Invalid tasks are refused before they reach a peer."""

import math

import pytest

from zlb.tasks import make_task, run_tasks


@pytest.mark.parametrize(
    "options",
    [
        {"span": (2, 1)},
        {"span": (-1, 1)},
        {"span": (1, 1)},
        {"hits": 0},
        {"cost_ns": -1},
        {"cost_ns": math.inf},
    ],
)
def test_the_error_names_the_invalid_option(options: dict) -> None:
    with pytest.raises(ValueError, match=next(iter(options))):
        make_task("a", "sleep", {}, **options)


@pytest.mark.parametrize("name", ["", "my task", "é", "x" * 65, 7])
def test_a_name_that_peers_would_refuse_is_invalid(name: str) -> None:
    with pytest.raises(ValueError, match="name must have 1 to 64"):
        make_task(name, "sleep", {})


def test_a_float_cost_becomes_the_integer_that_peers_accept() -> None:
    cost_ns = make_task("a", "sleep", {}, cost_ns=1e8).cost_ns
    assert type(cost_ns) is int and cost_ns == 10**8


@pytest.mark.parametrize("tasks", [print, [print], [(print, 1)]])
def test_a_function_in_place_of_a_task_gets_advice(tasks):
    with pytest.raises(TypeError, match=r"use zlb\.Grid\(\)\.submit"):
        run_tasks(tasks, (), print)


def test_a_function_in_place_of_a_kernel_gets_advice():
    with pytest.raises(TypeError, match=r"use zlb\.Grid\(\)\.submit"):
        make_task("a", print, {})
