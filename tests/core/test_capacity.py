"""The account of a machine's slots and memory."""

from collections import Counter

from zlb.core.capacity import DEBT_NS_MAX, Capacity, Needs
from zlb.core.limits import MS, SECOND

ONE, SLICE = Needs(), Needs(is_brief=True)


def count_granted(capacity, owner, needs, may_queue=False):
    return sum(capacity.acquire(owner, needs, may_queue) for _ in range(10))


def test_slots_and_memory_bound_each_level():
    capacity = Capacity(4, memory=100)
    assert count_granted(capacity, "a", Needs(memory=40)) == 2
    assert count_granted(capacity, "a", ONE) == 2
    assert count_granted(capacity, "nested", Needs(2, 40, level=1)) == 2
    assert capacity.busy_slots == 8


def test_only_an_owner_without_rivals_may_queue():
    capacity = Capacity(2)
    assert count_granted(capacity, "a", ONE, may_queue=True) == 10
    assert (capacity.busy_slots, capacity.should_unqueue("a", 0)) == (2, False)
    assert not capacity.acquire("b", ONE, may_queue=True)
    assert capacity.should_unqueue("a", 0)
    assert not capacity.acquire("a", ONE, may_queue=True)


def test_nobody_queues_behind_the_work_of_another():
    capacity = Capacity(2)
    capacity.acquire("a", ONE)
    assert count_granted(capacity, "b", ONE, may_queue=True) == 1


def test_a_free_slot_goes_to_the_owner_that_holds_fewest():
    capacity = Capacity(3)
    count_granted(capacity, "a", ONE)
    assert not capacity.acquire("b", ONE)
    capacity.take_change()
    capacity.release("a", ONE)
    assert capacity.take_change()
    assert (capacity.acquire("a", ONE), capacity.acquire("b", ONE)) == (False, True)


def share_one_slot(durations_ns):
    capacity, used_ns = Capacity(1), Counter()
    for _ in range(2000):
        [owner] = [owner for owner in durations_ns if capacity.acquire(owner, ONE)]
        assert not any(capacity.acquire(other, ONE) for other in durations_ns)
        capacity.release(owner, ONE, durations_ns[owner])
        used_ns[owner] += durations_ns[owner]
    return used_ns


def test_long_and_short_work_get_equal_time():
    used_ns = share_one_slot({"calls": 2 * SECOND, "search": 100 * MS})
    assert 0.95 < used_ns["calls"] / used_ns["search"] < 1.05


def test_a_very_long_call_does_not_make_the_next_wait_as_long():
    used_ns = share_one_slot({"calls": 3600 * SECOND, "search": SECOND})
    assert used_ns["search"] / (used_ns["calls"] / 3600) < 1.2 * DEBT_NS_MAX / SECOND


def test_small_requests_do_not_overtake_a_large_one():
    capacity = Capacity(3)
    count_granted(capacity, "small", ONE)
    assert not capacity.acquire("large", Needs(3))
    for _ in range(3):
        capacity.release("small", ONE)
        assert not capacity.acquire("small", ONE)
    assert capacity.acquire("large", Needs(3))


def test_slices_use_reserved_slots_only_while_a_long_call_is_in_the_way():
    capacity = Capacity(3)
    capacity.acquire("long", ONE)
    assert not capacity.acquire("large", Needs(3))
    assert count_granted(capacity, "search", SLICE) == 2
    capacity.release("long", ONE)
    assert not capacity.acquire("search", SLICE)


def test_withdrawing_frees_what_was_kept():
    capacity = Capacity(2)
    capacity.acquire("a", ONE)
    assert not (capacity.acquire("large", Needs(2)) or capacity.acquire("a", ONE))
    capacity.take_change()
    capacity.withdraw("large")
    assert capacity.take_change() and capacity.acquire("a", ONE)
