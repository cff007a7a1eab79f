"""Checks `tests.support.raft_cluster`, on which the tests of Raft's rules rely."""

from tests.support.raft_cluster import (
    Cluster,
)
from zlb.core.limits import MS
from zlb.protocols.raft.state_machine import Role
from zlb.wire.raft_messages import AppendEntries, RequestVote


def test_messages_wait_until_they_are_delivered_and_may_be_lost() -> None:
    cluster = Cluster("abc")
    cluster.stand("a")
    assert [(src, to) for src, to, _ in cluster.way] == [("a", "b"), ("a", "c")]
    assert len(cluster.take("ab", RequestVote)) == 1 and not cluster.take("ab")
    cluster.deliver("ab")
    assert cluster["a"].role is Role.PRE_CANDIDATE and len(cluster.way) == 1
    cluster.deliver()
    assert cluster["a"].role is Role.LEADER


def test_a_successor_has_what_was_persisted() -> None:
    cluster = Cluster("abc")
    cluster.elect("a")
    cluster.propose("a", b"x")
    cluster.take("ac")
    cluster.deliver()
    for name in "abc":
        cluster.restart(name)
    assert [cluster[name].log.last for name in "abc"] == [2, 2, 1]
    assert [cluster[name].term for name in "abc"] == [1, 1, 1]
    assert cluster["a"].voted_for == "a"
    assert cluster.commands("a") == []


def test_a_quiet_cluster_has_one_leader_and_the_same_log_everywhere() -> None:
    cluster = Cluster("abc")
    cluster.elect("b")
    cluster.propose("b", b"x", b"y")
    cluster.settle("b")
    assert [cluster.commands(name) for name in "abc"] == [[b"x", b"y"]] * 3
    cluster.beat("b")
    assert [type(message) for message in cluster.take()] == [AppendEntries] * 2
    assert cluster.config.heartbeat_ns == 50 * MS
