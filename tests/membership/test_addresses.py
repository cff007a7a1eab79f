"""Members remember where they have seen each other, and find the grid again after an address has changed."""

import queue
import socket
import threading

import pytest

from zlb.core.endpoints import with_key
from zlb.core.limits import ADDRESSES_DIALLED_MAX, ADDRESSES_KEPT_MAX
from zlb.membership import addresses
from zlb.membership.addresses import (
    SAVES_MAX,
    SAVES_WINDOW_S,
    AddressBook,
    list_owner_endpoints,
    locate_peers,
    store_address,
)
from zlb.membership.beacon import Beacon
from zlb.membership.connections import open_bus
from zlb.membership.grid_files import GridRecord
from zlb.membership.grid_membership import find_grid, leave_grid
from zlb.membership.grid_owner import create_grid
from zlb.membership.grid_target import find_target
from zlb.peer import member_peer
from zlb.protocols.membership.permissions import GridRole


def at(address, key=0):
    return with_key(f"tcp://{address}", bytes([key]) * 32)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("invited", "seen", "owner"),
    [
        (["10.0.0.1:7401", "[fd00::1]:7401"], "10.0.0.99:7401", ["10.0.0.99:7401", "[fd00::1]:7401"]),
        (["10.0.0.1:7401"], "10.0.0.1:7402", ["10.0.0.1:7401", "10.0.0.1:7402"]),
        (["10.0.0.1:7401"], "192.168.1.5:7401", ["10.0.0.1:7401", "192.168.1.5:7401"]),
        (["a.example.org:7401"], "a.example.net:7401", ["a.example.org:7401", "a.example.net:7401"]),
    ],
)
def test_only_a_new_address_in_the_same_network_replaces_the_owners(invited, seen, owner):
    record = GridRecord(b"", "lab", peers=tuple(map(at, invited)))
    store_address(record, at(seen))
    for key in range(1, 100):
        store_address(record, at(f"10.0.0.{100 + key}:7401", key))
    assert list_owner_endpoints(record) == [*map(at, owner)]
    assert len(record.addresses) == ADDRESSES_KEPT_MAX


def test_a_member_has_one_address_and_an_address_one_member():
    record = GridRecord(b"", "owner")
    for address, key in (
        ("10.0.0.2:7401", 2),
        ("10.0.0.3:7401", 3),
        ("10.0.0.4:7401", 2),
        ("10.0.0.3:7401", 5),
    ):
        store_address(record, at(address, key))
    assert record.addresses == (at("10.0.0.3:7401", 5), at("10.0.0.4:7401", 2))


def test_a_member_that_keeps_changing_its_address_causes_few_writes(offline):
    book = AddressBook()
    for port in range(1, 100):
        book.note(0, offline.owner, at(f"10.0.0.2:{port}"))
    assert find_grid(offline.owner.state_dir).record.addresses == (at(f"10.0.0.2:{SAVES_MAX}"),)
    book.note(SAVES_WINDOW_S, offline.owner, at("10.0.0.2:7401"))
    assert find_grid(offline.owner.state_dir).record.addresses == (at("10.0.0.2:7401"),)


def test_the_owner_dials_a_member_that_it_has_seen_without_naming_its_key_until_it_is_revoked(offline):
    owner, member = offline.owner, offline.join("lab")
    AddressBook().note(0, owner, with_key("tcp://10.0.0.2:7401", member.curve.public))
    bus = open_bus("u", owner.state_dir, ["tcp://10.0.0.2:7201"])
    bus.close()
    assert bus.keys.hosts["10.0.0.2"] == member.curve.public
    owner.save_revocation(offline.revoke("lab"))
    assert not find_grid(owner.state_dir).record.addresses


@pytest.fixture
def ports():
    """The address of a listener, and one that refuses connections."""
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        yield [f"127.0.0.1:{end.getsockname()[1]}" for end in (listener, closed)]


def test_jobs_go_to_another_member_only_if_the_usual_peers_are_gone(offline, ports, monkeypatch):
    monkeypatch.setattr(addresses, "SEARCH_S", 60)
    (up, down), member = ports, offline.join("lab")
    member.record.peers, member.record.addresses = (at(down), at(up)), (at(down, 1),)
    assert locate_peers(member) == (at(down), at(up))
    member.record.peers, member.record.addresses = (at(down),), (at(down, 1), at(up, 2))
    assert locate_peers(member) == (at(up, 2),)
    worker = offline.join("worker", offline.invite(GridRole.WORKER))
    worker.record.addresses = member.record.addresses
    assert locate_peers(worker) == ()


@pytest.mark.slow
def test_a_member_without_a_peer_follows_a_beacon(offline, ports, monkeypatch):
    monkeypatch.setattr(addresses, "SEARCH_S", 60)
    member = offline.join("lab")
    member.record.peers = (at(ports[1]),)
    with Beacon(at("10.0.0.99:7401"), member.record.grid, lambda endpoint: None):
        assert locate_peers(member) == (at("10.0.0.99:7401"),)


def test_a_full_list_takes_one_new_member_per_window_but_follows_known_ones(offline):
    owner, book = offline.owner, AddressBook()
    owner.record.addresses = tuple(at(f"10.0.0.{key}:7401", key) for key in range(ADDRESSES_KEPT_MAX))
    for endpoint in (at("10.0.1.1:7401", 101), at("10.0.1.2:7401", 102), at("10.0.1.3:7401", 3)):
        book.note(0, owner, endpoint)
    assert owner.record.addresses[:2] == (at("10.0.1.3:7401", 3), at("10.0.1.1:7401", 101))


def test_a_member_behind_the_owners_nat_does_not_replace_the_owners_key(offline):
    member = offline.join("lab")
    store_address(member.record, at("10.0.0.1:7402", 7))
    assert member.list_host_keys()["10.0.0.1"] == offline.owner.curve.public


def test_jobs_find_an_early_member_after_all_later_ones_have_left(offline, ports, monkeypatch):
    monkeypatch.setattr(addresses, "SEARCH_S", 60)
    (up, down), member = ports, offline.join("lab")
    member.record.peers = (at(down),)
    member.record.addresses = (*(at(down, key) for key in range(1, 20)), at(up, 20))
    assert locate_peers(member) == (at(up, 20),)


@pytest.mark.parametrize(("is_alone", "count"), [(False, ADDRESSES_DIALLED_MAX), (True, 20)])
def test_only_a_peer_without_neighbours_tries_all_addresses(offline, monkeypatch, is_alone, count):
    monkeypatch.setattr(member_peer, "REREAD_S", 0.001)
    known = tuple(at(f"10.0.0.{key}:7401", key) for key in range(20))
    offline.owner.change(lambda record: setattr(record, "addresses", known))
    mentions = queue.SimpleQueue()
    with member_peer.mention_known_peers(offline.owner, mentions.put, lambda: is_alone, pytest.fail):
        assert {mentions.get(timeout=60) for _ in range(60)} == set(known[:count])


@pytest.mark.parametrize("joins_another", [False, True])
def test_a_peer_is_stopped_when_its_machine_has_left_the_grid(offline, joins_another):
    member, stopped = offline.join("lab"), threading.Event()
    leave_grid(member.state_dir)
    if joins_another:
        create_grid(member.state_dir, "tcp://*:7401", None, "lab", False)
    with member_peer.mention_known_peers(member, print, bool, stopped.set):
        assert stopped.wait(60)


def test_a_program_follows_its_grid_when_the_first_peer_has_gone(offline, ports, monkeypatch):
    monkeypatch.setattr(addresses, "SEARCH_S", 60)
    (up, down), member = ports, offline.join("lab")
    with socket.create_server(("127.0.0.1", 0)) as first:
        owner = at(f"127.0.0.1:{first.getsockname()[1]}")
        member.change(lambda record: setattr(record, "peers", (owner,)))
        target = find_target((), member.state_dir, 1)
    assert target.peers == (owner,)
    member.change(lambda record: setattr(record, "addresses", (at(down, 1), at(up, 2))))
    assert target.relocate().peers == (at(up, 2),)
    assert target._replace(follows_grid=False).relocate().peers == (owner,)
