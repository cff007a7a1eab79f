"""Policies that decide which waiting tasks move to another peer, each with the paper that it comes from."""

from collections.abc import Sequence

from zlb.protocols.balancing.policy import Move, Queue

OFFER, ACCEPT = 0.9, 1.1
"""Times the average load. Fixed thresholds stop all exchange while every load is on one side of them."""
DIFFUSED = 1 / 6
"""Part of a difference that moves. The best for five neighbours, as many as a partial view has."""


def has_nothing_to_begin(queue: Queue) -> bool:
    """See `Move.asks`. Nobody is asked if nobody is known to have work."""
    return not queue.costs and queue.mean_ns > 0


def give_half(queue: Queue, theirs_ns: int) -> list[int]:
    """See `Move.gives`: the half that would wait longest."""
    count = len(queue.costs)
    return list(range(count - (count + 1) // 2, count)) if theirs_ns < queue.wait_ns else []


STEALING = Move(has_nothing_to_begin, give_half)
"""A peer with nothing left to begin asks a random one, which gives it half of what waits there.

Blumofe and Leiserson, "Scheduling Multithreaded Computations by Work Stealing" (1999); half a queue at a time: Hendler
and Shavit, "Non-Blocking Steal-Half Work Queues" (2002).
"""


def give_newest(queue: Queue, theirs_ns: int) -> list[int]:
    """See `Move.gives`: the newest, if it waits for others here."""
    return [len(queue.costs) - 1] if queue.costs and theirs_ns < queue.wait_ns else []


RECEIVER_INITIATED = Move(has_nothing_to_begin, give_newest)
"""A peer with little to do asks a random one, which gives it one waiting task.

Eager, Lazowska and Zahorjan, "A Comparison of Receiver-Initiated and Sender-Initiated Adaptive Load Sharing" (1986):
better than sender-initiated policies at high load, if moving a task costs no more.
"""


def give_part_of_difference(queue: Queue, theirs_ns: int) -> list[int]:
    """See `Move.gives`: the newest tasks that together are no more than `DIFFUSED` of the difference."""
    left = DIFFUSED * (queue.wait_ns - theirs_ns)
    given = []
    for index in range(len(queue.costs) - 1, -1, -1):
        if queue.costs[index] > left:
            break
        left -= queue.costs[index]
        given.append(index)
    return given


DIFFUSION = Move(lambda _queue: False, give_part_of_difference, pushes=True)
"""Give each less busy neighbour a fixed part of the difference, as heat flows.

Cybenko, "Dynamic Load Balancing for Distributed Memory Multiprocessors" (1989). It converges if the part is below one
over the number of neighbours; how fast, the graph decides: a path of n peers takes about n^2 rounds.
"""


def find_largest(costs: Sequence[int], mine_ns: int, theirs_ns: int) -> int | None:
    """Return the index of the largest task below half the difference of two loads; None if all are larger."""
    fitting = [index for index, cost in enumerate(costs) if 2 * cost < mine_ns - theirs_ns]
    return max(fitting, key=costs.__getitem__, default=None)


def use_thresholds(offer: float = OFFER, accept: float = ACCEPT, saturated_ns: int | None = None) -> Move:
    """Return a `Move` in which peers below `offer` offer to take work, and those above `accept` give a task.

    Thresholds are parts of the average load, or of `saturated_ns` if that is given. The largest task moves that is
    smaller than half the difference (Jones, homework 11 of "Operating Systems", 1997). The receiver stays less busy
    than the giver, so the sum of squared loads falls, and no task goes back and forth.

    Raises ValueError unless 0 <= offer < accept.
    """
    if not 0 <= offer < accept:
        raise ValueError(f"T_accept ({accept:g}) must be above T_offer ({offer:g}), which must be at least 0")

    def asks(queue: Queue) -> bool:
        return queue.wait_ns < offer * (queue.mean_ns if saturated_ns is None else saturated_ns)

    def gives(queue: Queue, theirs_ns: int) -> list[int]:
        if queue.wait_ns <= accept * (queue.mean_ns if saturated_ns is None else saturated_ns):
            return []
        index = find_largest(queue.costs, queue.wait_ns, theirs_ns)
        return [] if index is None else [index]

    return Move(asks, gives, asks_all=True)
