"""`zlb.Future` sets up the state of its base class itself."""

from concurrent import futures

import zlb


def test_a_future_begins_with_the_state_of_a_standard_one():
    standard = vars(futures.Future())
    ours = vars(zlb.Future(lambda _: None))
    assert standard.pop("_condition") and ours["_condition"]
    assert standard == {name: ours[name] for name in standard}
