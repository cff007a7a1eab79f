"""The one function behind all warnings that a process gives only once."""

from zlb.log_once import log_once


def test_a_text_or_topic_is_logged_once(caplog):
    seen = set()
    are_new = [log_once(text, seen=seen) for text in "aba"]
    are_new += [log_once(text, topic="t", seen=seen) for text in "cd"]
    assert (are_new, caplog.messages) == ([True, True, False, True, False], ["a", "b", "c"])
