"""`zlb peers`, `zlb top` and `zlb doctor` say who is missing, with real processes."""

import signal

import pytest

from tests.support.processes import pause

pytestmark = pytest.mark.slow


def test_commands_name_a_dead_peer_and_dead_trackers_and_keep_their_exit_codes(cluster, zlb):
    alive, dead = cluster.peer(), cluster.peer()
    assert cluster("peers").err == ""
    dead.end(signal.SIGKILL)
    cluster.kill("c")
    notes = f"1 peer no longer answers: {dead.node}\n1 of 3 trackers is down: c\n"
    while (peers := cluster("peers", "--json")).err != notes:
        pause()
    assert peers.code == 0 and [line["node"] for line in peers.events] == [alive.node]
    top = cluster("top", "--once")
    assert top.code == 0 and notes == top.err.replace("zlb: ", "") and dead.node not in top.out
    top = cluster("top", "--once", "--json")
    assert [line["node"] for line in top.events] == [alive.node] and dead.node in top.err

    def ask_doctor():
        doctor = zlb("doctor", "--json")
        assert doctor.code == 0
        return {finding["topic"]: finding["text"] for finding in doctor.events}

    assert [ask_doctor()[topic] for topic in ("missing", "trackers")] == notes.splitlines()
    cluster.kill("b")
    while ask_doctor()["trackers"] != "2 of 3 trackers are down: b, c; the trackers have no leader":
        pause()


def test_without_trackers_the_peers_say_who_has_left(peer, zlb):
    first = peer()
    second = peer("--peer", first.endpoint)
    while second.node not in (top := zlb("top", "--once", "--peer", first.endpoint)).out:
        pause()
    assert "no longer" not in top.err
    second.end(signal.SIGTERM)
    first.wait_for(f"{second.node} left")
    while (
        f"1 peer no longer answers: {second.node}\n" not in zlb("top", "--once", "--peer", first.endpoint).err
    ):
        pause()  # the last gossip of the first peer may still mention it
