"""When `zlb mine` hashes in place of its peers, with a clock that the test sets."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from zlb.mining import stand_in
from zlb.mining.rig import Rig
from zlb.mining.stand_in import PATIENCE_S, StandIn


class Threads:
    """Stands for `Hashers`, and records what happens to them."""

    def __init__(self, seen):
        self.switch = seen.append
        self.seen = seen
        seen.append("opened")

    async def close(self):
        self.seen.append("closed")


@pytest.fixture
def play(monkeypatch):
    """Play steps, and return what the threads saw. A step is seconds, an event, or the arguments of `switch`."""
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr(stand_in, "time", SimpleNamespace(monotonic=lambda: clock.now))
    monkeypatch.setattr(stand_in, "POLL_S", 0)

    async def run(steps):
        seen = []
        one = StandIn(lambda: Threads(seen), lambda: seen.append("relieved"))
        for step in steps:
            if step == "report":
                one.reset_wait()
            elif step == "nobody answers":
                one.skip_wait()
            elif isinstance(step, tuple):
                one.switch(*step)
            else:
                clock.now += step
            for _ in range(10):
                await asyncio.sleep(0)
        seen.append("end")
        await one.close()
        return seen

    return lambda *steps: asyncio.run(run(steps))


A, B, PAUSE = ("a", True), ("b", True), (None, True)
ALMOST = PATIENCE_S - 1


@pytest.mark.parametrize(
    "steps",
    [
        (2 * PATIENCE_S, A, ALMOST),
        (A, ALMOST, "report", ALMOST),
        (A, PAUSE, 2 * PATIENCE_S, B, ALMOST),
        (A, PAUSE, "report", 2 * PATIENCE_S),
    ],
)
def test_peers_that_report_or_have_no_work_are_not_replaced(play, steps):
    assert play(*steps) == ["end"]


def test_new_work_does_not_prolong_the_wait(play):
    assert play(A, ALMOST, B, 1) == ["opened", "b", "end", "closed"]


def test_the_threads_outlast_pauses_and_idle_until_a_block_is_due(play):
    seen = play(A, PATIENCE_S, PAUSE, ("b", False), B)
    assert seen == ["opened", "a", None, None, "b", "end", "closed"]


def test_a_report_stops_the_threads_until_the_peers_fall_silent_again(play):
    seen = play(A, PATIENCE_S, "report", B, PATIENCE_S)
    assert seen == ["opened", "a", "closed", "relieved", "opened", "b", "end", "closed"]


@pytest.mark.parametrize("failing", ["peers", "stand-in"])
def test_the_last_credit_of_one_part_arrives_although_the_other_fails(failing):
    delivered = []

    def make_part(name):
        async def close():
            if name == failing:
                raise OSError(name)
            for _ in range(10):
                await asyncio.sleep(0)
            delivered.append(name)

        return SimpleNamespace(close=close)

    async def disconnect():
        rig = Rig("regtest", None, None, asyncio.Event())
        rig._hashers, rig._stand_in = make_part("peers"), make_part("stand-in")
        with pytest.raises(OSError, match=failing):
            await rig.disconnect()
        return set(delivered)

    assert asyncio.run(disconnect()) == {"peers", "stand-in"} - {failing}


def test_without_any_peer_the_threads_start_at_once_and_stop_at_the_first_report(play):
    assert play("nobody answers", A, "report") == ["opened", None, "a", "closed", "relieved", "end"]


def test_a_miner_keeps_its_links_to_a_grid_that_is_down(monkeypatch):
    of_peers, local = Mock(close=AsyncMock()), Mock(close=AsyncMock())
    monkeypatch.setattr("zlb.mining.rig.Hashers", Mock(side_effect=[of_peers, local]))
    monkeypatch.setattr("zlb.mining.rig.CONNECT_S", 0)

    async def connect():
        rig = Rig("regtest", None, Mock(), asyncio.Event())
        await rig.connect(Mock(is_named=False), None)
        await asyncio.sleep(0)
        assert local.switch.called and not of_peers.close.called
        await rig.disconnect()

    asyncio.run(connect())
