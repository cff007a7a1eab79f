"""A peer that keeps its slots for requests, and says when it serves them, in the simulator."""

import pytest

from tests.sim_harness.mixed_work import RATE, MixedScenario
from tests.sim_harness.requests import Call, RequestGrid, Site
from zlb.core.config import PeerConfig
from zlb.core.effects import Emit, Send
from zlb.core.events import ServingChanged
from zlb.core.limits import MS, SECOND
from zlb.wire.balancing_messages import TasksWanted
from zlb.wire.status_messages import StatusRequest


def test_it_takes_no_search_and_no_single_task(monkeypatch):
    flags = [False, True]
    monkeypatch.setattr(
        "tests.sim_harness.calls.PeerConfig", lambda **fields: PeerConfig(requests_only=flags.pop(), **fields)
    )
    scenario = MixedScenario(1, [], peers=2, slots=1)
    scenario.add_search("search", RATE)
    scenario.add_tasks(10)
    dedicated = scenario.world.machines["p0"]
    while +scenario.unfinished:
        scenario.world.run(scenario.world.now + 50 * MS)
        assert scenario.world.now < 60 * SECOND
        assert dedicated.node.tasks.is_empty and not dedicated.node.worker.jobs
    assert dedicated.node.config.requests_only
    assert dedicated.node.registration.slots == 0


@pytest.fixture
def start_grid(monkeypatch):
    def configure(**fields):
        return PeerConfig(requests_only="dedicated" in fields["labels"], **fields)

    def start_grid(*labels, clients=1):
        grid = RequestGrid(1, [Site(labels=(label,)) for label in labels], clients)
        grid.pass_time(3 * SECOND)
        return grid

    monkeypatch.setattr("tests.sim_harness.requests.PeerConfig", configure)
    return start_grid


def queue_behind_a_long_request(grid):
    """Return how long the last of a burst of requests has taken. Some first wait behind one that takes a minute."""
    grid.submit(Call(60 * SECOND))
    calls = [grid.submit(Call(20 * MS), 10 * MS) for _ in range(10)]
    grid.pass_time(5 * SECOND)
    assert all(call.ended for call in calls)
    return max(call.ended_at - call.submitted_at for call in calls)


def test_two_of_them_steal_requests_from_each_other(start_grid):
    assert queue_behind_a_long_request(start_grid("dedicated", "dedicated")) < 300 * MS


@pytest.mark.parametrize("labels", [("dedicated", "plain"), ("plain", "dedicated")])
def test_no_request_is_stuck_beside_an_ordinary_replica_and_the_grid_falls_silent(start_grid, labels):
    grid = start_grid(*labels)
    queue_behind_a_long_request(grid)
    grid.pass_time(60 * SECOND)
    seen = []
    grid.on_message = lambda machine, src, message: seen.append(type(message))
    grid.pass_time(3 * SECOND)
    assert TasksWanted not in seen


def test_a_peer_does_not_serve_while_it_rests(start_grid):
    grid = start_grid("plain")
    peer, now = grid.world.machines["p0"].node, grid.world.now
    assert Emit(ServingChanged(False)) in peer.on_rest(now, "quiet hours")
    assert Emit(ServingChanged(True)) in peer.on_resume(now)


def test_its_kernels_do_not_keep_a_search_from_sending_its_own(start_grid):
    grid = start_grid("dedicated")
    effects = grid.world.machines["p0"].node.on_message(grid.world.now, "c0", StatusRequest(kernel="mine"))
    (status,) = [effect.message for effect in effects if isinstance(effect, Send)]
    assert (status.has_kernel, status.idle_reason) == (False, "it serves only requests")
