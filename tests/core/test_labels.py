"""What machines and calls may give as labels."""

import pytest

from zlb.calls.client.lifecycle import may_prefetch
from zlb.calls.client.options import DEFAULT_OPTIONS
from zlb.core.labels import match_label, read_labels, read_wanted_labels


def test_the_same_choice_is_spelled_the_same():
    assert read_wanted_labels(["B|a|b", "c|C", "a | b"]) == ("a|b", "c")


def test_only_a_whole_label_matches():
    assert match_label("e10|e2", ("e1", "e", "e20")) == ""
    assert match_label("e10|e2", ("e1", "e2")) == "e2"


@pytest.mark.parametrize("labels", ["a|", "|", "a b|c", [["a", "b"]], 3, "|".join(map(str, range(33)))])
def test_bad_alternatives_are_refused(labels):
    with pytest.raises(ValueError, match="label"):
        read_wanted_labels(labels)


def test_a_machine_has_no_alternatives():
    with pytest.raises(ValueError, match="a label must have"):
        read_labels("a|b")


def test_only_alternatives_keep_calls_from_being_prefetched():
    assert may_prefetch(DEFAULT_OPTIONS.change(labels=["a", "b"]))
    assert not may_prefetch(DEFAULT_OPTIONS.change(labels="a|b"))


def test_a_label_may_be_the_name_of_a_published_model():
    assert read_wanted_labels("Org/Model-3.1|b") == ("b|org/model-3.1",)
