"""Founders compare their `--cluster` lists."""

from itertools import permutations

import pytest

from tests.support.replica_records import fold
from tests.support.tracker_room import Room, at, submit
from zlb.core.events import Notice
from zlb.core.limits import SECOND
from zlb.core.replica import Configuration, Entry, EntryKind, Saved, Vote
from zlb.protocols.raft.sessions import repeatable
from zlb.protocols.tracker import admin
from zlb.protocols.tracker.cluster_start import correct_founders, make_first_snapshot
from zlb.protocols.tracker.commands import Establish, pack
from zlb.protocols.tracker.founding import compare_lists
from zlb.wire.tracker_messages import AskKind, AskOutcome


def start(room: Room, compares: bool = True, **lists: str) -> Room:
    """Start or restart founders with these lists, and let some time pass."""
    for name, listed in lists.items():
        founders = Configuration(tuple(sorted(listed)))
        saved = room.saved.setdefault(name, Saved(snapshot=make_first_snapshot(founders)))
        if corrected := correct_founders(saved, founders):
            room.saved[name] = fold(saved, corrected)
        room.names += name
        room.start(name, incarnation=room.now + 1, told=listed, compares=compares)
    room.run(6 * SECOND)
    return room


def found(names: str, lost: str = "") -> Room:
    """Return a cluster of `names`, of which those in `lost` are stopped and have lost their disks."""
    room = start(Room(""), **dict.fromkeys(names, names))
    for name in lost:
        del room.nodes[name], room.saved[name]
    room.run(6 * SECOND)
    return room


def differences(room: Room, name: str) -> list[str]:
    notices = [event.text for node, event in room.events if node == name and isinstance(event, Notice)]
    return [text for text in notices if "lists differ" in text]


@pytest.mark.parametrize("order", ["".join(order) for order in permutations("abc")])
@pytest.mark.parametrize("wrong", ["ab", "abcd", "abx"])
@pytest.mark.slow
def test_a_wrong_list_is_reported_and_corrected_in_any_start_order(wrong: str, order: str) -> None:
    room, lists = Room(""), {"a": wrong, "b": "abc", "c": "cba"}
    for name in order:
        start(room, **{name: lists[name]})
    assert not room.leader
    assert differences(room, "a") and len(differences(room, "b")) == 1
    reply = room.ask("a", AskKind.COMMAND, repeatable(pack(submit())))
    assert reply.outcome == AskOutcome.NOT_LEADER and b"lists differ" in reply.payload
    start(room, a="bac")
    room.command(room.leader, submit())
    assert room.jobs("a") == ["j"] and room.nodes["a"].replica.configuration.voters == tuple("abc")


@pytest.mark.slow
@pytest.mark.parametrize("late", ["abc", "abcd"])
def test_a_refused_newcomer_can_be_added_and_a_late_founder_still_joins(late: str) -> None:
    room = start(found("abc", lost="a"), d="bcd")
    assert "zlb tracker add d=" in differences(room, "d")[0]
    room.steer(room.leader, admin.Add("d", at("d")))
    room.run(2 * SECOND)
    start(room, a=late)
    assert {node.replica.configuration.voters for node in room.nodes.values()} == {tuple("abcd")}
    assert room.jobs("a") == [] and not differences(room, "a")


def test_a_late_founder_of_an_older_release_gets_the_members_from_the_cluster() -> None:
    room = start(found("abc", lost="a"), compares=False, a="ab")
    assert room.nodes["a"].replica.configuration.voters == tuple("abc")


def test_a_correction_keeps_the_vote_and_never_drops_a_job() -> None:
    establish, job = (
        Entry(1, EntryKind.COMMAND, 0, repeatable(pack(c))) for c in (Establish("id"), submit())
    )
    saved = Saved(Vote(1, "a"), make_first_snapshot(Configuration(("a", "b"))), 1, (establish,))
    founders = Configuration(("a", "b", "c"))
    corrected = correct_founders(saved, founders)
    assert fold(saved, corrected) == Saved(saved.vote, corrected)
    assert correct_founders(saved._replace(entries=(establish, job)), founders) is None


@pytest.mark.parametrize(
    ("address", "is_reported", "is_conflict"),
    [
        ("127.0.0.1:7102", True, True),
        ("127.0.0.2:7101", True, True),
        ("localhost:7102", True, True),
        ("localhost:7101", True, False),
        ("0.0.0.0:7101", True, False),
        ("k" * 43 + "@127.0.0.1:7101", False, False),
    ],
)
def test_endpoints_are_compared(address: str, is_reported: bool, is_conflict: bool) -> None:
    difference = compare_lists("a", {"c": "tcp://127.0.0.1:7101"}, "b", {"c": f"tcp://{address}"})
    assert (address in difference.text, difference.is_conflict) == (is_reported, is_conflict)


@pytest.mark.parametrize("restarted_with", ["", "abc", "abx"])
@pytest.mark.slow
def test_refused_founders_form_no_cluster_while_the_running_one_is_silent(restarted_with: str) -> None:
    room = start(found("abcde", lost="ab"), a="abc", b="abc")
    room.command(room.leader, submit())
    for name in "cde":
        del room.nodes[name]
    room.run(20 * SECOND)
    if restarted_with:
        start(room, a=restarted_with, b=restarted_with)
    assert not room.leader
    assert b"if that cluster is gone" in room.ask("a", AskKind.COMMAND, repeatable(pack(submit()))).payload
    start(room, a="abcde", b="abcde", c="abcde", d="abcde", e="abcde")
    assert room.jobs("a") == ["j"]


def test_removed_founders_that_lost_their_logs_form_no_second_cluster() -> None:
    room = start(Room(""), a="abc", b="abc", c="abc")
    room.steer(room.leader, admin.Transfer("c"))
    for name in "ab":
        room.run(2 * SECOND)
        room.steer("c", admin.Remove(name))
    room.run(2 * SECOND)
    del room.saved["a"], room.saved["b"]
    start(start(room, a="abc"), b="abc")
    assert [name for name, node in room.nodes.items() if node.registry.history] == ["c"]


def notices(room: Room, name: str) -> str:
    return "\n".join(event.text for node, event in room.events if node == name and isinstance(event, Notice))


def test_founders_say_for_whom_they_wait() -> None:
    room = start(Room(""), a="abc", b="abc")
    assert not room.leader and "waits for c" in notices(room, "a") and "--bootstrap" in notices(room, "a")
    assert b"waits for c" in room.ask("b", AskKind.COMMAND, repeatable(pack(submit()))).payload
    assert start(room, c="abc").jobs("c") == []


def test_a_tracker_that_lost_its_log_is_brought_up_to_date_and_says_so() -> None:
    room = found("abc", lost="b")
    room.command(room.elect(), submit())
    start(room, b="abc")
    assert "does not vote until" in notices(room, "b") and "votes from now on" in notices(room, "b")
    del room.nodes["a"]
    assert room.jobs(room.elect()) == ["j"]


def test_a_tracker_that_lost_its_log_does_not_elect_one_that_missed_a_job() -> None:
    room = found("abc")
    del room.nodes["c"]
    room.command(room.elect(), submit())
    del room.nodes["a"], room.nodes["b"], room.saved["b"]
    start(room, b="abc", c="abc")
    assert not room.leader
    assert all("b started with an empty log and cannot vote" in notices(room, name) for name in "bc")
    assert "start a" in notices(room, "c")
    start(room, a="abc")
    assert [room.jobs(name) for name in "abc"] == 3 * [["j"]]


def test_two_trackers_that_lost_their_logs_found_no_cluster_with_or_without_the_third() -> None:
    room = found("abc", lost="ab")
    del room.nodes["c"]
    assert not start(room, a="abc", b="abc").leader
    assert not start(room, c="abc").leader
    assert all("--new-cluster-from" in notices(room, name) for name in "abc")


def test_the_state_of_a_tracker_says_that_lost_disks_prevent_an_election() -> None:
    assert found("abc").tell("c").why_no_leader == ""
    room = start(found("abc", lost="ab"), a="abc", b="abc")
    assert "a, b started with an empty log" in room.tell("c").why_no_leader
