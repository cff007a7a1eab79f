"""Rosters that are sent as changes, against whole ones."""

import random

import pytest

from zlb.protocols.tracker.registration import Registration
from zlb.protocols.tracker.roster_changes import VERSIONS_KEPT, RosterHistory, apply_changes
from zlb.wire.tracker_messages import Roster, RosterJob


def make_roster(version, epochs, history="h"):
    jobs = tuple(RosterJob(job, "running", epoch, 5, "p", 1, "") for job, epoch in epochs.items())
    return Roster(version, (), jobs, history)


@pytest.mark.parametrize("seed", range(5))
def test_a_peer_that_misses_changes_catches_up_at_its_next_heartbeat(seed):
    rng, history = random.Random(seed), RosterHistory()
    peer, epochs, told, sizes = Registration("p", 1, "", 1, rng), dict.fromkeys(map(str, range(40)), 1), 0, []
    for version in range(1, 2 * VERSIONS_KEPT):
        job = str(rng.randrange(60))
        if not epochs.pop(job, 0) or rng.random() < 0.5:
            epochs[job] = rng.randint(1, 2)
        history.add(whole := make_roster(version, epochs))
        is_heartbeat = peer.roster is None or rng.random() < 0.2
        since = (peer.roster.version if peer.roster else 0) if is_heartbeat else told
        message, told = history.describe_since(since), version
        sizes.append(len(message.jobs) + len(message.removed))
        if is_heartbeat or rng.random() < 0.7:
            peer.on_roster(message, "t")
        assert peer.roster.version == version or not is_heartbeat
        assert peer.roster.version < version or set(peer.roster.jobs) == set(whole.jobs)
    assert sum(sizes) < 3 * len(sizes)


def test_unknown_and_forgotten_versions_and_other_clusters_get_the_whole_roster():
    history, epochs = RosterHistory(), dict.fromkeys("abc", 1)
    for version in range(2, VERSIONS_KEPT + 3):
        history.add(make_roster(version, epochs))
    assert [history.describe_since(version).since for version in (0, 1, 2, 3)] == [0, 0, 0, 3]
    history.add(make_roster(1000, epochs, "recovered"))
    assert not history.describe_since(10).since


def test_a_change_within_one_version_reaches_those_who_have_that_version():
    history, first = RosterHistory(), make_roster(1, {"a": 1, "b": 1})
    for roster in (first, make_roster(1, {"a": 2, "b": 1}), last := make_roster(2, {"a": 2, "b": 1})):
        history.add(roster)
    assert history.describe_since(1).since == 1
    assert apply_changes(first, history.describe_since(1)) == last


@pytest.mark.parametrize(
    ("since", "sender", "is_applied"),
    [(5, "other", True), (4, "t", True), (4, "other", False), (6, "t", False)],
)
def test_changes_need_the_version_that_they_build_on(since, sender, is_applied):
    peer = Registration("p", 1, "", 1, random.Random(1))
    peer.on_roster(make_roster(5, {"a": 1}), "t")
    peer.on_roster(Roster(7, (), (), "h", since, ("a",)), sender)
    assert peer.roster == (make_roster(7, {}) if is_applied else make_roster(5, {"a": 1}))
