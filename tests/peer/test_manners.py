"""Volunteers, by real processes: one that may not work now, and some that may work part of the time."""

import signal
from collections.abc import Callable

import pytest

from tests.support.processes import Answer, Peer

pytestmark = pytest.mark.slow

ALL_DAY = ("--quiet-hours", "00:00-24:00")


def test_a_peer_in_quiet_hours_measures_nothing_and_works_for_nobody(
    spawn: Callable[..., Peer], submit: Callable[..., Answer]
) -> None:
    peer = spawn(Peer, "zlb.cli.commands.peer", "--listen", "tcp://127.0.0.1:*", "--slots", "1", *ALL_DAY)
    endpoint = peer.wait_for(r" listening on (\S+), ")[1]
    peer.wait_for("^resting: quiet hours until 24:00$")
    answer = submit("--peer", endpoint, "-d", "1", "--timeout", "1s", "--json")
    assert (answer.done["status"], answer.done["tested"]) == ("timeout", "0")
    assert peer.end(signal.SIGTERM) == 0
    peer.wait_for("^bye$")
    assert not any("integers a second" in line for line in peer.said)


def test_a_peer_that_lends_a_part_of_its_time_gives_right_answers(
    peer: Callable[..., Peer], submit: Callable[..., Answer]
) -> None:
    part = peer("--max-cpu", "20", "--nice", "1")
    answer = submit("--peer", part.endpoint, "-d", "20", "--lowest", "--range", ":2M")
    assert (answer.code, answer.integers) == (0, [828028])
    assert part.end(signal.SIGTERM) == 0


def test_a_peer_refuses_a_link_with_who_is_too_far_away(
    peer: Callable[..., Peer], submit: Callable[..., Answer]
) -> None:
    near, far = peer("--max-rtt", "1m"), peer("--max-rtt", "1us")
    answer = submit("--peer", far.endpoint, "-d", "1")
    assert answer.code == 5 and " refused: a round trip takes " in answer.err
    far.wait_for(r"^c-\w+ is too far away: a round trip takes \S+ ms, 0.001 ms are allowed$")
    assert not any(line.endswith(" joined") for line in far.said)
    assert submit("--peer", near.endpoint, "--peer", far.endpoint, "-d", "1").code == 0


def test_a_peer_that_lends_a_quarter_of_its_time_pauses(
    peer: Callable[..., Peer], submit: Callable[..., Answer]
) -> None:
    """The range takes 0.6 s without pauses. A loaded machine can only lengthen the search."""
    part = peer("--max-cpu", "25")
    answer = submit("--algo", "sleep", "--range", ":600000", "--all", "--json", "--peer", part.endpoint)
    assert answer.done["elapsed_s"] > 1.8
