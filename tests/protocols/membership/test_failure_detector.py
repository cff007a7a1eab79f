"""Whoever is silent for too long is suspected, the longest first, until it is heard or forgotten."""

from zlb.core.timers import NEVER
from zlb.protocols.membership.failure_detector import FailureDetector


def test_members_that_are_silent_for_too_long_are_found_until_they_are_forgotten() -> None:
    detector = FailureDetector[str](silence_ns=10)
    assert detector.deadline() == NEVER and detector.find_silent(1000) == []
    detector.hear(100, "b")
    detector.hear(100, "a")
    detector.hear(105, "a")
    detector.hear(106, "c")
    assert detector.deadline() == 110
    assert detector.find_silent(109) == []
    assert detector.find_silent(110) == ["b"]
    assert detector.find_silent(116) == ["b", "a", "c"]
    detector.forget("b")
    detector.forget("b")
    assert detector.deadline() == 115 and "b" not in detector and "a" in detector
    detector.hear(116, "a")
    assert detector.find_silent(116) == ["c"]


def test_who_slept_itself_accuses_nobody_before_they_could_be_heard() -> None:
    detector = FailureDetector[str](silence_ns=100, pause_ns=50)
    for member, at in (("a", 10), ("b", 20), ("c", 900)):
        detector.hear(at, member)
    assert detector.find_silent(1000) == []
    detector.hear(1010, "a")
    assert detector.deadline() == 1050 and detector.find_silent(1050) == ["b", "c"]


def test_a_process_that_is_merely_late_accuses_as_ever() -> None:
    detector = FailureDetector[str](silence_ns=100, pause_ns=50)
    detector.hear(0, "a")
    assert detector.find_silent(149) == ["a"]
