"""A cheat among volunteers behind NAT, which reach the coordinator only through a hub."""

import pytest
from msgspec.structs import replace

from zlb.core.config import Method
from zlb.core.events import HitFound
from zlb.core.limits import SECOND
from zlb.protocols.membership.permissions import LocalRole
from zlb.sim.scenarios.volunteers import Fleet, Topology, Volunteers
from zlb.sim.studies.cheats import LIES

pytestmark = pytest.mark.slow


def simulate(method, lie, look=lambda room: None):
    """Return the scenario, its status and whether each hit was found once. p0 is the hub, and p2 cheats."""
    fleet = Fleet(4, rate=10_000, sigma=0.3, verify=method, topology=Topology.INVITATION)
    size = fleet.estimate_tests(10 / 3600)
    hits, found = list(range(7, size, size // 300)), []
    copies = 2 if method is Method.QUORUM else 1

    def configure(config):
        return replace(config, coordinator=replace(config.coordinator, copies=copies))

    room = Volunteers(fleet, size, hits, cheats={2: LIES[lie]}, configure=configure)
    room.watch = lambda _, event: found.append(event.n) if isinstance(event, HitFound) else None
    status = room.run(100 * SECOND, look).status
    return room, status, sorted(found) == hits


@pytest.mark.parametrize(
    ("method", "lie"),
    [
        (Method.NONE, "invents hits"),
        (Method.SHARES, "skips half"),
        (Method.SPOT, "skips half"),
        (Method.QUORUM, "withholds hits"),
    ],
)
def test_the_cheat_is_banned_by_name_and_the_search_completes(method, lie):
    room, status, is_exact = simulate(method, lie)
    assert (room.accused, status, is_exact) == (["p2"], "complete", True)
    assert room.count_hashed("p2") < room.count_hashed("p1") / 2, "the hub has stopped serving it"


def test_an_untrusted_hub_answers_for_all_that_it_passes_on():
    def distrust(room):
        room.submitter.neighbours.role_of = lambda _: LocalRole.OTHER_ACCOUNT

    room, status, _ = simulate(Method.SHARES, "skips half", distrust)
    assert (room.accused, status) == (["p0"], "failed")
