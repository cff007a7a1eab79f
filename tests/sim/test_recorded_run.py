"""A recorded run of real peers: what it says of them, and that the simulator does the same tasks on the same peers."""

import json
from dataclasses import replace

import pytest
from msgspec.structs import replace as replace_field

from zlb.core.limits import MS, SECOND
from zlb.protocols.balancing.policy_names import find_policy
from zlb.sim.scenarios.recorded_run import RecordedRun, RunReplay, make_settings, measure_recorded, read_run

TASKS, LENGTH_S = 60, 6.0


def write_run(*, dies: bool = False) -> list[str]:
    """Write down 60 tasks of 0.1 s on `slow` and `fast`, which takes half the time; `fast` may die after 2 s."""
    lines: list[dict[str, object]] = [
        {"event": "submitted", "at_s": 0, "line": n, "cost_s": 0.1} for n in range(TASKS)
    ]
    later: list[dict[str, object]] = []
    for node in ("slow", "fast"):
        last_s = 2.0 if dies and node == "fast" else LENGTH_S
        later += [
            {"event": "peer", "at_s": at / 2, "node": node, "slots": 1, "load_s": 9, "tasks_s": 1, "queue": 1}
            for at in range(1, int(2 * last_s) + 1)
        ]
    later += [
        {"event": "task", "at_s": n / 10, "line": n, "worker": "fast" if n % 3 else "slow", "busy_s": busy}
        for n in range(TASKS)
        for busy in [0.05 if n % 3 else 0.1]
    ]
    return [json.dumps(line) for line in lines + sorted(later, key=lambda line: str(line["at_s"]))]


def simulate(run: RecordedRun, policy: str = "two-choices+stealing") -> RunReplay:
    room = RunReplay(run, make_settings(run, "complete", 1, MS), policy, find_policy(policy))
    room.run()
    return room


def test_peers_are_as_fast_as_they_were() -> None:
    fast, slow = read_run(write_run()).hosts
    assert (fast.name, slow.name) == ("fast", "slow") and fast.speed == pytest.approx(2 * slow.speed)


def test_what_really_happened_is_measured_like_a_simulated_run() -> None:
    run = read_run(write_run())
    found = measure_recorded(run, make_settings(run, "complete", 1, MS))
    assert (found.submitted, found.finished, found.transfers) == (TASKS, TASKS, None)
    assert found.response == pytest.approx(sum(n / 10 for n in range(TASKS)) / TASKS)
    assert found.last_result == pytest.approx(5.9)
    assert {load for row in found.loads[20:] for load in row} == {1.0}


def test_the_simulator_does_the_same_tasks_in_the_time_that_they_take() -> None:
    room = simulate(read_run(write_run()))
    # Twenty tasks of 0.1 s and forty of 0.05 s, where the fast peer does two thirds: 2 s each, and the start.
    assert room.count_unfinished() == 0
    assert 2.0 < room.world.now / SECOND < 2.6


def test_a_peer_that_died_does_nothing_afterwards() -> None:
    run = read_run(write_run(dies=True))
    (gone,) = run.find_silences("fast")
    assert gone[0] == 2.0 and gone[1] > 1e6 and run.find_silences("slow") == []
    longer = {line: replace_field(one, busy_s=4 * one.busy_s) for line, one in run.done.items()}
    room = simulate(replace(run, done=longer))
    # 16 s of work for the slow peer: the fast one did 2 s of its time.
    assert room.count_unfinished() == 0 and room.world.now > 8 * SECOND


@pytest.mark.parametrize(
    ("lines", "why"),
    [
        ([], "no tasks"),
        (write_run()[:3], "no peers"),
        (["nonsense"], "line 1 is not part of a recorded run"),
        (['{"event":"task","at_s":0,"line":3,"worker":"a","busy_s":1}'], "task 3 was never submitted"),
        (['{"event":"submitted","at_s":-1,"line":3,"cost_s":1}'], ">= 0"),
        (list(reversed(write_run()[-70:])), "line"),
    ],
)
def test_what_is_no_run_is_refused(lines: list[str], why: str) -> None:
    with pytest.raises(ValueError, match=why):
        read_run(lines)
