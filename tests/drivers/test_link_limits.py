"""What ends an open link with keys, and what one stranger, guest or member can take of a node."""

import socket
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest
import zmq

from tests.support.buses import LATER_S, WITHIN_S, Grid, connect, hear, run_until
from tests.support.role_callers import plain_bus
from zlb.core import endpoints, limits
from zlb.core.errors import ErrorCode
from zlb.core.events import DEMOTED, REMOVED
from zlb.core.files import Lookup
from zlb.drivers.bus.bus import Bus
from zlb.drivers.curve import new_curve_key
from zlb.files.connection import FileConnection
from zlb.protocols.membership.admission import GridRole, name_node, sign_payload
from zlb.wire import codec
from zlb.wire.capabilities import CURRENT
from zlb.wire.file_messages import FileRequest
from zlb.wire.membership_messages import Credential, Revocation
from zlb.wire.messages import ErrorReply, Goodbye, Hello, TaskAck
from zlb.wire.transport_messages import Fragment, FragmentAck


class Machines(Grid):
    """Closes its buses and bare connections at the end."""

    def __init__(self, stack: ExitStack) -> None:
        super().__init__()
        self._stack = stack
        stack.callback(self.close)

    def machine(self, *args, **more):
        return self._stack.enter_context(closing(super().machine(*args, **more)))

    def dial(self, listener, curve, *messages, routing_id=None, source="127.0.0.1"):
        dealer = self._stack.enter_context(zmq.Context.instance().socket(zmq.DEALER))
        dealer.linger, dealer.reconnect_ivl = 0, -1
        if routing_id:
            dealer.routing_id = routing_id
        dealer.curve_serverkey = listener.keys.own.public
        dealer.curve_publickey, dealer.curve_secretkey = curve
        dealer.connect(endpoints.shown(listener.listen).replace("//", f"//{source}:0;"))
        for message in messages:
            dealer.send(codec.encode_keyed(message))
        return dealer


@pytest.fixture
def grid() -> Iterator[Machines]:
    with ExitStack() as stack:
        yield Machines(stack)


def review(bus) -> list:
    """Return what the bus tells its node once its next review is due."""
    bus.reviews = getattr(bus, "reviews", 0) + 1
    return bus.resume(time.monotonic_ns() + bus.reviews * limits.ROLE_REVIEW_NS)


@pytest.mark.parametrize("is_linked", [False, True])
def test_a_new_key_inherits_nothing_with_a_routing_id(grid, is_linked) -> None:
    listener, curve = grid.machine("otter", GridRole.OWNER, listens=True), new_curve_key()
    credential = Credential(grid.certify("heron", GridRole.SUBMITTER, curve))
    hello = Hello(name_node("heron", curve.public, "p"), 1, "", "", "", software=CURRENT)
    member = grid.dial(listener, curve, credential, hello, routing_id=b"same")
    src, _ = hear(Hello, listener)
    if is_linked:
        listener.link(hello.node, src, "")
    member.close()
    by, arrived = time.monotonic() + WITHIN_S, []
    while not listener.counts["DENIED"]:
        assert time.monotonic() < by  # libzmq ignores the new connection until the old one is gone.
        with grid.dial(listener, new_curve_key(), ErrorReply(0, ""), TaskAck("j", 1), routing_id=b"same"):
            until = time.monotonic() + 0.2
            run_until(
                lambda _, *arrival: arrived.append(arrival),
                listener,
                until=lambda until=until: time.monotonic() > until,
            )
    assert set(arrived) == {(src, ErrorReply(0, ""))}, "what a stranger may say, and not as the member"


@pytest.mark.parametrize("cause", ["expiry", "expiry in an open grid", "revocation on disk", "lower role"])
def test_an_open_link_ends_with_its_role(grid, cause, monkeypatch) -> None:
    listener = grid.machine("otter", GridRole.OWNER, listens=True, is_open="open" in cause)
    dialler = grid.machine("heron", GridRole.SUBMITTER)
    connect(dialler, listener)
    assert review(listener) == []
    connection = listener.guard.linked[dialler.me].connection
    if cause == "revocation on disk":
        revocation = sign_payload(Revocation(1, (dialler.keys.own.public,)), grid.key.sign)
        listener.keys = listener.keys._replace(refresh=lambda: listener.keys.rules.on_revoked(revocation))
    elif cause == "lower role":
        dialler.keys.rules.certificate = grid.certify("heron", GridRole.WORKER, dialler.keys.own, LATER_S + 1)
        review(dialler)
        dialler.send(listener.me, Goodbye("after the certificate"))
        hear(Goodbye, listener, dialler)
    else:
        monkeypatch.setattr(time, "time", lambda: LATER_S)
    assert review(listener) == [(dialler.me, Goodbye(REMOVED if "revocation" in cause else DEMOTED))]
    dialler.send(listener.me, TaskAck("j", 1))
    assert hear(ErrorReply, dialler, listener)[1].code == ErrorCode.DENIED
    review(listener)
    run_until(lambda *_: False, listener, until=lambda: connection.count_received() is None)


def test_a_renewal_keeps_the_link_even_if_another_process_shows_the_old_certificate(
    grid, monkeypatch
) -> None:
    listener, dialler = (
        grid.machine("otter", GridRole.OWNER, listens=True),
        grid.machine("heron", GridRole.WORKER),
    )
    connect(dialler, listener)
    rules = dialler.keys.rules
    old, rules.certificate = (
        rules.certificate,
        grid.certify("heron", GridRole.WORKER, dialler.keys.own, LATER_S + 9),
    )
    review(dialler)
    for message in (Credential(old), Goodbye("after both")):
        dialler.send(listener.me, message)
    hear(Goodbye, listener, dialler)
    monkeypatch.setattr(time, "time", lambda: LATER_S)
    assert review(listener) == []


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux counts a connection's bytes")
@pytest.mark.parametrize("role", [None, GridRole.GUEST, GridRole.WORKER], ids=["stranger", "guest", "worker"])
@pytest.mark.parametrize("limit", ["PROBATION_BYTES_MAX", "PROBATION_TOTAL_BYTES_MAX"])
def test_bytes_that_make_no_message_end_a_connection_unless_it_is_a_members(
    grid, role, limit, monkeypatch
) -> None:
    monkeypatch.setattr(limits, limit, 100_000)
    listener = grid.machine("otter", GridRole.OWNER, listens=True, is_open=role is not None)
    curve = new_curve_key()
    credential = Credential(grid.certify("heron", role or GridRole.STRANGER, curve))
    dealer = grid.dial(listener, curve, credential)
    for _ in range(3):  # Complete messages do not add up.
        for _ in range(300):
            dealer.send(codec.encode_keyed(ErrorReply(0, "x" * 200)))
        dealer.send(codec.encode_keyed(ErrorReply(1, "")))
        run_until(lambda bus, src, message: message.code == 1, listener)
        review(listener)
    assert not listener.guard.counts["cut"]
    dealer.send_multipart([bytes(50_000)] * 4)
    run_until(
        lambda *_: False, listener, until=lambda: listener.counts["MALFORMED"]
    )  # read, but never a message
    review(listener)
    assert listener.guard.counts["cut"] == (role is not GridRole.WORKER)


def test_silent_connections_make_room_for_new_ones_and_do_not_stay(grid, monkeypatch) -> None:
    monkeypatch.setattr(limits, "PROBATION_PER_HOST_MAX", 2)
    listener = grid.machine("otter", GridRole.OWNER, listens=True)
    address = "127.0.0.1", int(endpoints.parse(listener.listen).port)
    with ExitStack() as stack:
        sources = "127.0.0.2", "127.0.0.1", "127.0.0.1"
        silent = [
            stack.enter_context(socket.create_connection(address, WITHIN_S, (host, 0))) for host in sources
        ]
        member = grid.machine("heron", GridRole.WORKER)
        connect(member, listener)
        assert listener.guard.counts["cut"] == 1
        while silent[1].recv(100):  # the oldest of the crowded host
            pass
        listener.resume(time.monotonic_ns() + limits.PROBATION_NS_MAX + limits.SECOND)
        assert listener.guard.deadline() > time.monotonic_ns() + limits.PROBATION_NS_MAX
        assert listener.guard.linked[member.me].connection.count_received() is not None


def test_no_key_or_host_takes_all_links(grid, monkeypatch) -> None:
    monkeypatch.setattr(limits, "LINKS_PER_HOLDER_MAX", 2)
    monkeypatch.setattr(limits, "GUEST_LINKS_MAX", 3)
    listener = grid.machine("otter", GridRole.OWNER, listens=True, is_open=True)

    def is_admitted(curve, host, role=GridRole.GUEST) -> bool:
        name, refused = name_node("m", curve.public, str(len(listener.guard.linked))), listener.counts["FULL"]
        grid.dial(
            listener,
            curve,
            Credential(grid.certify("m", role, curve)),
            Hello(name, 1, "", "", "", software=CURRENT),
            source=host,
        )
        src, hello = run_until(lambda *_: True, listener, until=lambda: listener.counts["FULL"] > refused)
        if hello is not None:
            listener.link(name, src, "")
        return hello is not None

    hosts = [f"127.0.0.{number}" for number in (1, 1, 1, 2, 3)]
    assert [is_admitted(new_curve_key(), host) for host in hosts] == [True, True, False, True, False]
    member = new_curve_key()
    assert [is_admitted(member, host, GridRole.WORKER) for host in hosts[2:]] == [True, True, False]
    assert all(is_admitted(listener.keys.own, hosts[0]) for _ in range(3))


def test_no_host_takes_all_bulk_buffers(grid, monkeypatch) -> None:
    monkeypatch.setattr(limits, "BULK_PARTIAL_PER_HOLDER_BYTES_MAX", 1_500)
    listener = grid.machine("otter", GridRole.OWNER, listens=True, is_open=True)

    def is_dropped(host: str) -> bool:
        dealer = grid.dial(
            listener, new_curve_key(), Fragment(1, 9, 1, 2_000, 0, b"", bytes(1_000)), source=host
        )
        run_until(lambda *_: False, listener, until=lambda: dealer.poll(0))
        return codec.decode(dealer.recv()).is_dropped

    assert [is_dropped(host) for host in ("127.0.0.1", "127.0.0.1", "127.0.0.2")] == [False, True, False]


def test_a_file_server_shows_its_certificate_before_it_announces_its_bulk_lane(grid) -> None:
    server, curve = grid.machine("otter", GridRole.OWNER, listens=True), new_curve_key()
    credential = Credential(grid.certify("heron", GridRole.SUBMITTER, curve))
    client = grid.dial(server, curve, credential, FileRequest("c", 1, 0, Lookup(b"a"), has_bulk_lane=True))
    hear(FileRequest, server)
    assert [type(codec.decode(client.recv())) for _ in range(2)] == [Credential, FragmentAck]


def test_a_member_publishes_over_its_links_only(grid) -> None:
    keys = grid.machine("otter", GridRole.OWNER).keys
    with zmq.Context() as context, closing(Bus("p", context, None, "tcp://127.0.0.1:*", keys)) as bus:
        assert bus.publish_endpoint is None


@pytest.mark.parametrize("refusing", ["a listener", "a command, of another account"])
def test_only_a_members_commands_link_without_keys_and_only_with_its_account(
    grid, refusing, monkeypatch
) -> None:
    member = grid.machine(
        "otter", GridRole.OWNER, plain_listen="tcp://127.0.0.1:*" if "listener" in refusing else None
    )
    command = grid.machine("otter", GridRole.OWNER)
    if "account" in refusing:
        monkeypatch.setattr("zlb.drivers.system.accounts.find_listener_account", lambda *_: "65533")
    with plain_bus("tcp://127.0.0.1:*") as outsider, closing(outsider):
        notices = []

        def say_hello() -> None:
            member.send(outsider.listen, Hello(member.me, 1, "", "", "", software=CURRENT))
            notices.extend(member.resume(time.monotonic_ns()))

        run_until(lambda *_: False, outsider, meanwhile=say_hello, until=lambda: notices or outsider.received)
        assert not outsider.received and "uses no keys" in notices[0][1].detail
        monkeypatch.undo()
        connect(command, outsider)


@pytest.mark.parametrize("keeps_reconnecting", [False, True])
@pytest.mark.slow
def test_a_file_client_without_the_servers_key_gets_an_explanation(
    keeps_reconnecting, grid, tmp_path, monkeypatch
) -> None:
    if keeps_reconnecting:  # as libzmq does if the listener closes the connection first
        monkeypatch.setattr("zlb.drivers.bus.link_guard.Guard.explain_mismatch", lambda *_: "")
        monkeypatch.setattr("zlb.files.connection.CONNECT_NS", 0)
    server = grid.machine("otter", GridRole.OWNER, plain_listen="tcp://127.0.0.1:*")
    with (
        closing(FileConnection(server.listen, tmp_path)) as client,
        pytest.raises(OSError, match="members of its grid"),
    ):
        client.ask(Lookup(b"a"))
