"""Beacons: only peers of our grid are reported, over real sockets, and a flood costs nothing."""

import socket
import threading
from queue import SimpleQueue

import pytest

from zlb.core.endpoints import with_key
from zlb.core.ids import Endpoint
from zlb.core.limits import BEACONS_HEARD_MAX
from zlb.membership.beacon import GROUP, LOOPBACK, Beacon
from zlb.wire.beacon_text import read_beacon, write_beacon

GRID, OTHER = b"\x01" * 32, b"\x02" * 32
KEYED = with_key("tcp://192.168.1.7:7001", b"\x03" * 32)
LOCAL = Endpoint("tcp://127.0.0.1:7001")
ENOUGH_S = 30


def test_a_beacon_is_one_line() -> None:
    assert write_beacon(b"", LOCAL) == b"zlb-beacon1 - tcp://127.0.0.1:7001"
    assert write_beacon(GRID, KEYED) == b"zlb-beacon1 0101010101010101 " + KEYED.encode()


def test_peers_of_our_grid_are_heard() -> None:
    assert read_beacon(write_beacon(GRID, KEYED), GRID, "192.168.1.7") == KEYED
    anywhere = with_key("tcp://*:7001", b"\x03" * 32)
    assert read_beacon(write_beacon(GRID, anywhere), GRID, "192.168.1.7") == KEYED
    assert read_beacon(write_beacon(b"", LOCAL), b"", LOOPBACK) == LOCAL


@pytest.mark.parametrize(
    ("datagram", "grid", "sender"),
    [
        (write_beacon(OTHER, KEYED), GRID, "192.168.1.7"),
        (write_beacon(b"", LOCAL), GRID, LOOPBACK),
        (write_beacon(GRID, LOCAL), GRID, LOOPBACK),
        (write_beacon(GRID, KEYED), b"", "192.168.1.7"),
        (write_beacon(b"", "tcp://192.168.1.7:7001"), b"", "192.168.1.7"),
        (write_beacon(b"", LOCAL), b"", "192.168.1.7"),
        (write_beacon(b"", "ipc:///tmp/peer"), b"", LOOPBACK),
        (write_beacon(b"", "tcp://127.0.0.1:99999"), b"", LOOPBACK),
        (write_beacon(b"", "tcp://127.0.0.1:*"), b"", LOOPBACK),
        (write_beacon(b"", ""), b"", LOOPBACK),
        *(
            (nonsense, b"", LOOPBACK)
            for nonsense in (b"", b" ", b"\xff" * 400, b"zlb-beacon1", b"GET / HTTP/1.0")
        ),
    ],
)
def test_others_are_not_heard(datagram: bytes, grid: bytes, sender: str) -> None:
    assert read_beacon(datagram, grid, sender) is None


@pytest.fixture
def port() -> int:
    """A UDP port that nobody else listens at."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.bind((LOOPBACK, 0))
        return int(probe.getsockname()[1])


def test_two_peers_of_one_machine_find_each_other(port: int) -> None:
    first, second = Endpoint("tcp://127.0.0.1:1"), Endpoint("tcp://127.0.0.1:2")
    heard: tuple[SimpleQueue[Endpoint], SimpleQueue[Endpoint]] = SimpleQueue(), SimpleQueue()
    with Beacon(first, b"", heard[0].put, port), Beacon(second, b"", heard[1].put, port):
        assert (heard[0].get(timeout=ENOUGH_S), heard[1].get(timeout=ENOUGH_S)) == (second, first)
    assert not any(thread.name == "beacon" for thread in threading.enumerate())


def test_of_a_flood_only_some_datagrams_are_read_and_then_it_goes_on(port: int) -> None:
    heard: SimpleQueue[Endpoint] = SimpleQueue()
    with Beacon(LOCAL, b"", heard.put, port), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as stranger:
        stranger.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(LOOPBACK))
        for _ in range(2 * BEACONS_HEARD_MAX):
            stranger.sendto(b"x" * 1000, (GROUP, port))
        with Beacon(Endpoint("tcp://127.0.0.1:2"), b"", lambda _: None, port):
            assert heard.get(timeout=ENOUGH_S) == "tcp://127.0.0.1:2"


def test_a_port_that_is_taken_is_told_and_stops_nobody(port: int, caplog: pytest.LogCaptureFixture) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as taken:
        taken.bind(("", port))
        with Beacon(LOCAL, b"", lambda _: None, port):
            assert f"no beacon: UDP port {port} cannot be used: Address already in use" in caplog.text
