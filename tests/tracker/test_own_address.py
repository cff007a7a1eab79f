"""Which address a tracker announces when those of its machine change."""

import threading
from queue import SimpleQueue

from zlb.tracker import own_address

FIRST, OTHER_NETWORK, NEW = "192.0.2.1", "198.51.100.1", "192.0.2.50"


def follow(monkeypatch, host, *states):
    """Return what is announced while the machine goes through these lists of addresses."""
    remaining, announced, passed = list(states), [], SimpleQueue()

    def list_addresses():
        if remaining:
            return remaining.pop(0)
        passed.put(True)
        return states[-1]

    monkeypatch.setattr(own_address, "list_own_addresses", list_addresses)
    monkeypatch.setattr(own_address, "POLL_S", 0)
    with own_address.follow_address(f"tcp://{host}:7101", announced.append):
        passed.get(timeout=60)
    return announced


def test_a_new_address_is_preferred_and_outlasts_an_outage(monkeypatch):
    states = [FIRST, OTHER_NETWORK], [OTHER_NETWORK, NEW], ["[2001:db8::1]"], [NEW]
    assert follow(monkeypatch, FIRST, *states) == [f"tcp://{NEW}:7101"]


def test_the_first_address_returns(monkeypatch):
    states = [FIRST, OTHER_NETWORK], [OTHER_NETWORK], [NEW, OTHER_NETWORK, FIRST]
    assert follow(monkeypatch, FIRST, *states) == [f"tcp://{OTHER_NETWORK}:7101", f"tcp://{FIRST}:7101"]


def test_the_address_of_a_router_is_not_watched(monkeypatch):
    monkeypatch.setattr(own_address, "list_own_addresses", lambda: [FIRST])
    with own_address.follow_address("tcp://203.0.113.1:7101", print):
        assert "own address" not in [thread.name for thread in threading.enumerate()]
