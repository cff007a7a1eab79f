"""The balance between the two pipes of an NVIDIA GPU. `tests/bench/test_gpu_model.py` compares it with `ptxas`."""

import pytest

from zlb.kernels.targets.gpus import make_nvidia_target
from zlb.kernels.targets.pipes import Load, Operation, balance


def repeat(name, count, operand="y", bits=32):
    """Return independent operations."""
    return [Operation(f"{name}{at}", name, (f"x{at}", operand), bits) for at in range(count)]


def balance_all(operations):
    return balance(operations, [operation.result for operation in operations])


def test_only_as_many_additions_move_as_even_out_the_pipes():
    moved, load = balance_all(repeat("add", 10) + repeat("xor", 2))
    assert load == Load(6, 6)
    assert len(moved) == 6 and moved & {"add0", "add1"} and moved & {"add8", "add9"}, "they are spread out"


def test_the_cheapest_operations_move_first():
    operations = repeat("rotr", 10, 7) + repeat("shr", 2, 3) + repeat("subtract", 1)
    moved, load = balance_all(operations)
    assert sorted(result.rstrip("0123456789") for result in moved) == ["rotr", "shr", "shr", "subtract"]
    assert load == Load(9, 8)


def test_a_rotation_stays_with_the_addition_that_it_fuses_with():
    operations = [
        Operation("turned", "rotr", ("x", 5)),
        Operation("sum", "add", ("turned", "y")),
        Operation("total", "add", ("sum", "z")),
        *repeat("xor", 9),
    ]
    assert balance(operations, ["total"]) == ({"total"}, Load(10, 1))


def test_a_sum_of_three_is_one_instruction_unless_its_part_is_needed():
    operations = [Operation("part", "add", ("x", "y")), Operation("sum", "add", ("part", "z"))]
    assert balance(operations, ["sum"]).load == Load(1, 0)
    assert balance(operations, ["sum", "part"]).load == Load(1, 1)


@pytest.mark.parametrize(("other", "count"), [("x", 1), (2**32 - 1, 1), ("w", 2)])
def test_logic_merges_up_to_three_inputs(other, count):
    operations = [Operation("choice", "ch", ("x", "y", "z")), Operation("result", "xor", ("choice", other))]
    assert balance(operations, ["result"]).load == Load(count, 0)


def test_wide_rotations_move_by_halves_and_swapping_halves_is_free():
    moved, load = balance_all(repeat("rotr", 8, 14, bits=64) + repeat("shr", 5, 32, bits=64))
    assert (len(moved), load) == (2, Load(12, 12))


def test_gpus_before_volta_multiply_too_slowly():
    assert [make_nvidia_target(capability).has_multiply_pipe for capability in (61, 70)] == [False, True]
