"""Links with keys on real sockets: who gets in, who is believed, and what becomes of those who are removed."""

import random
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import pytest
import zmq

from tests.support.buses import WITHIN_S, Grid, connect, hear, run_until
from tests.support.sample_messages import SAMPLES
from tests.support.skips import needs_ipv6
from zlb.core.config import PeerConfig
from zlb.core.endpoints import parse, with_host, with_key
from zlb.core.files import Content, Lookup
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import FILE_PIECE_BYTES
from zlb.core.message import Message
from zlb.drivers.bus import link_guard, link_setup
from zlb.drivers.bus.bus import ABOUT_LANES, Bus
from zlb.drivers.bus.link_guard import Keys
from zlb.drivers.curve import new_curve_key
from zlb.drivers.reactor import Reactor
from zlb.membership import keyed_call
from zlb.membership.keyed_call import call_peers
from zlb.membership.signing_key import is_signed
from zlb.nodes.peer import Peer
from zlb.protocols.membership.admission import Admission, GridRole, name_node, sign_payload
from zlb.protocols.membership.permissions import explain_refusal
from zlb.wire.capabilities import BRIEF, CURRENT
from zlb.wire.file_messages import FileReply, FileRequest
from zlb.wire.function_messages import DataPiece
from zlb.wire.membership_messages import (
    Credential,
    ReachReply,
    ReachRequest,
    Revocation,
    Revoked,
)
from zlb.wire.messages import ErrorReply, Goodbye, Hello, JobAdvert, LoadUpdate, TaskAck, TaskRequest


@pytest.fixture
def grid() -> Iterator[Grid]:
    made = Grid()
    yield made
    made.close()


@pytest.mark.parametrize("is_open", [True, False], ids=["open", "closed"])
@pytest.mark.slow
def test_a_member_is_told_whether_its_port_can_be_reached(grid: Grid, is_open: bool) -> None:
    curve = new_curve_key()
    with (
        closing(grid.machine("otter", GridRole.OWNER, listens=True)) as listener,
        socket.create_server(("127.0.0.1", 0)) as server,
        ThreadPoolExecutor(1) as pool,
    ):
        port = server.getsockname()[1]
        if not is_open:
            server.close()
        assert listener.listen is not None
        question = Credential(grid.certify("heron", GridRole.WORKER, curve)), ReachRequest(port)
        asked = pool.submit(call_peers, curve, [listener.listen], question, (ReachReply,), WITHIN_S)
        run_until(lambda *_: False, listener, until=asked.done)
        assert asked.result() == {listener.listen: ReachReply(port, "127.0.0.1", is_open)}


def test_members_are_linked_and_publish_over_their_links(grid: Grid) -> None:
    with (
        closing(grid.machine("otter", GridRole.OWNER, listens=True)) as listener,
        closing(grid.machine("heron", GridRole.WORKER)) as dialler,
    ):
        assert listener.listen is not None and parse(listener.listen).key
        connect(dialler, listener)
        dialler.publish(LoadUpdate(dialler.me, 1, 1, 0, 0.0, 0, 1))
        assert hear(LoadUpdate, listener, dialler)[0] == dialler.me
        listener.publish(JobAdvert(listener.me, 1, 1, "j", "sha256", 1))
        assert hear(JobAdvert, dialler, listener)[0] == listener.me


@pytest.mark.parametrize(
    ("role", "message", "why"),
    [
        (None, Hello("x", 1, "", "", "", software=CURRENT), "not a member"),
        (GridRole.WORKER, JobAdvert("x", 1, 1, "j", "sha256", 1), "as submitter"),
    ],
)
def test_who_lacks_the_role_is_refused_and_counted(
    grid: Grid, role: GridRole | None, message: Message, why: str
) -> None:
    with (
        closing(grid.machine("otter", GridRole.OWNER, listens=True)) as listener,
        closing(grid.machine("heron", role)) as dialler,
    ):
        if role is not None:
            connect(dialler, listener)
        assert listener.listen is not None
        dialler.send(listener.listen, message)
        _, refused = hear(ErrorReply, dialler, listener)
        assert why in refused.detail
        assert listener.counts["DENIED"] == 1


@pytest.mark.parametrize("role", [None, GridRole.GUEST, GridRole.WORKER, GridRole.SUBMITTER])
def test_no_message_gets_through_that_the_role_may_not_say(
    grid: Grid, role: GridRole | None, caplog: pytest.LogCaptureFixture
) -> None:
    forbidden = {type(one): one for one in SAMPLES if explain_refusal(role or GridRole.STRANGER, one)}
    with (
        closing(grid.machine("otter", GridRole.OWNER, listens=True)) as listener,
        closing(grid.machine("heron", role)) as dialler,
    ):
        if role is not None:
            connect(dialler, listener)
        to, received = listener.me if role is not None else listener.listen, listener.received
        assert to is not None
        for _ in range(2):
            for message in forbidden.values():
                dialler.send(to, message)
        left = 2 * len(forbidden.keys() - ABOUT_LANES)  # Those are dropped without an answer.
        while left:
            hear(ErrorReply, dialler, listener)
            left -= 1
        assert listener.counts["DENIED"] == 2 * len(forbidden)
        assert listener.received == received, "its node hears nothing of them"
        assert len(caplog.records) == len(forbidden), "one line for each kind"


def test_strangers_may_compute_in_an_open_grid_and_nothing_else(grid: Grid) -> None:
    with (
        closing(grid.machine("otter", GridRole.OWNER, listens=True, is_open=True)) as listener,
        closing(grid.machine("heron", None)) as dialler,
    ):
        connect(dialler, listener)
        dialler.send(listener.me, TaskRequest("j", 1, 1, 1, 0.0, False))
        assert hear(TaskRequest, listener, dialler)[0] == dialler.me
        for message, needed in (
            (TaskAck("j", 1), "submitter"),
            (FileRequest("f", 1, 0, Lookup(b"a")), "submitter"),
        ):
            dialler.send(listener.me, message)
            assert needed in hear(ErrorReply, dialler, listener)[1].detail


def test_a_member_cannot_speak_for_another(grid: Grid) -> None:
    with (
        closing(grid.machine("otter", GridRole.OWNER, listens=True)) as listener,
        closing(grid.machine("heron", GridRole.WORKER)) as dialler,
    ):
        assert listener.listen is not None
        dialler.send(
            listener.listen,
            Hello(name_node("heron", bytes(32), "p-1"), 1, listener.listen, "", "", software=CURRENT),
        )
        assert "name of another machine" in hear(ErrorReply, dialler, listener)[1].detail


def test_the_key_in_an_endpoint_is_that_of_the_listener_or_nobody_is_reached(grid: Grid) -> None:
    with (
        closing(grid.machine("otter", GridRole.OWNER, listens=True)) as listener,
        closing(grid.machine("heron", GridRole.WORKER)) as dialler,
        closing(grid.machine("mole", GridRole.WORKER)) as honest,
    ):
        assert listener.listen is not None
        elsewhere = with_key(listener.listen, new_curve_key().public)
        dialler.send(elsewhere, Hello(dialler.me, 1, elsewhere, "", "", software=CURRENT))
        honest.send(listener.listen, Hello(honest.me, 1, listener.listen, "", "", software=CURRENT))
        assert hear(Hello, listener, dialler, honest)[1].node == honest.me


def test_a_listener_with_keys_is_reached_on_its_own_machine_without_naming_them(grid: Grid) -> None:
    curve = new_curve_key()
    with (
        closing(grid.machine("otter", GridRole.OWNER, listens=True, curve=curve)) as listener,
        closing(grid.machine("otter", GridRole.OWNER, curve=curve)) as dialler,
        socket.socket() as silent,
    ):
        silent.bind(("127.0.0.1", 0))
        nowhere = Endpoint(f"tcp://127.0.0.1:{silent.getsockname()[1]}")
        dialler.send(nowhere, Hello(dialler.me, 1, nowhere, "", "", software=CURRENT))
        assert dialler.counts["undialled"] == 1, "whether keys are wanted there is asked with the next HELLO"
        assert listener.listen is not None
        listener.listen = Endpoint(with_key(listener.listen, b""))
        connect(dialler, listener)


def test_a_revoked_member_is_cut_off_and_does_not_come_back(grid: Grid) -> None:
    curve = new_curve_key()
    with (
        closing(grid.machine("otter", GridRole.OWNER, listens=True)) as listener,
        closing(grid.machine("heron", GridRole.WORKER, curve=curve)) as dialler,
        closing(grid.machine("mole", GridRole.OWNER)) as owner,
    ):
        connect(dialler, listener)
        connect(owner, listener)
        owner.send(listener.me, Revoked(sign_payload(Revocation(1, (curve.public,)), grid.key.sign)))
        assert hear(Goodbye, listener, owner)[0] == dialler.me

        def say_hello() -> None:
            assert listener.listen is not None
            dialler.send(listener.listen, Hello(dialler.me, 1, listener.listen, "", "", software=CURRENT))

        by = time.monotonic() + WITHIN_S
        while not listener.guard.counts[
            "revoked"
        ]:  # its connection was closed, and it has tried to make another
            assert time.monotonic() < by
            say_hello()
            listener.resume(time.monotonic_ns())
            for bus in (listener, dialler):
                for readable, _ in bus.poller.poll(5):
                    assert not [one for one in bus.receive(readable) if isinstance(one[1], Hello)]


def test_a_removed_machine_that_asks_to_join_again_is_told_why_nobody_answers(
    grid: Grid, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(keyed_call, "REPEAT_S", 0.05)
    curve = new_curve_key()
    removed = sign_payload(Revocation(1, (curve.public,)), grid.key.sign)
    with (
        closing(grid.machine("otter", GridRole.OWNER, listens=True, revocation=removed)) as listener,
        ThreadPoolExecutor(1) as pool,
    ):
        assert listener.listen is not None
        asked = pool.submit(call_peers, curve, [listener.listen], [ReachRequest(1)], (ErrorReply,), WITHIN_S)
        run_until(lambda *_: False, listener, until=asked.done)
        assert asked.result() == {listener.listen: keyed_call.REFUSED}


@pytest.mark.parametrize("is_revoked", [True, False])
def test_only_a_revoked_certificate_gets_the_list_without_a_link_and_only_once(grid, is_revoked):
    curve = new_curve_key()
    removed = sign_payload(Revocation(1, ((curve if is_revoked else new_curve_key()).public,)), grid.key.sign)
    shown, sent = Credential(grid.certify("heron", GridRole.WORKER, curve)), []
    with (
        closing(grid.machine("otter", GridRole.OWNER, listens=True, revocation=removed)) as listener,
        ThreadPoolExecutor(1) as pool,
    ):
        question = [shown, shown, ReachRequest(1)]
        arguments = new_curve_key(), [listener.listen], question, (ErrorReply,), WITHIN_S
        asked = pool.submit(call_peers, *arguments, on_other=sent.append)
        run_until(lambda *_: False, listener, until=asked.done)
    assert sent == [Revoked(removed)] * is_revoked


def test_a_client_that_connects_first_learns_which_listener_has_another_key(grid):
    with (
        closing(grid.machine("otter", GridRole.OWNER, listens=True)) as listener,
        closing(grid.machine("heron", GridRole.WORKER)) as dialler,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setattr(link_setup, "CONNECT_S", WITHIN_S)
        patch.setattr(link_setup, "ROUND_TRIPS", 10**6)
        wrong = with_key(listener.listen, new_curve_key().public)
        assert dialler.connect([wrong]) == [wrong]


def test_what_a_stranger_signs_revokes_nobody(grid: Grid) -> None:
    with (
        closing(grid.machine("otter", GridRole.OWNER, listens=True)) as listener,
        closing(grid.machine("heron", GridRole.WORKER)) as dialler,
    ):
        connect(dialler, listener)
        forged = sign_payload(Revocation(9, (new_curve_key().public,)), Grid().key.sign)
        dialler.send(listener.me, Revoked(forged))
        dialler.send(listener.me, TaskRequest("j", 1, 1, 1, 0.0, False))
        hear(TaskRequest, listener, dialler)
        assert not listener.keys.rules.revocations


@pytest.mark.parametrize("host", ["127.0.0.1", pytest.param("[::1]", marks=needs_ipv6)])
def test_who_listens_on_all_addresses_is_reached_at_each(grid: Grid, host: str) -> None:
    curve = new_curve_key()
    rules = Admission(grid.key.public, is_signed, grid.certify("otter", GridRole.OWNER, curve))
    context = zmq.Context[Any]()
    listener = Bus(NodeId("l"), context, Endpoint("tcp://*:*"), None, keys=Keys(curve, rules))
    with closing(listener), closing(grid.machine("heron", GridRole.WORKER)) as dialler:
        assert listener.listen is not None
        at = Endpoint(with_host(listener.listen, host.strip("[]")))
        mine = with_key("tcp://*:7", dialler.keys.own.public)
        dialler.send(at, Hello(dialler.me, 1, at, mine, "", software=CURRENT))
        _, said = hear(Hello, listener, dialler)
        assert said.listen == with_host(mine, host.strip("[]")), "it is known by the address it calls from"
    context.destroy(linger=0)


def test_a_node_without_keys_hears_nothing_from_one_with_keys(grid: Grid) -> None:
    with closing(grid.machine("otter", GridRole.OWNER, listens=True)) as listener:
        context = zmq.Context[Any]()
        plain = Bus(NodeId("p"), context, None, None)
        assert listener.listen is not None
        plain.send(listener.listen, Hello("p", 1, "", "", "", software=CURRENT))
        assert plain.counts["undialled"] == 1, "an endpoint with a key is not dialled without one"
        bare = Endpoint(with_key(listener.listen, b""))
        plain.send(bare, Hello("p", 1, bare, "", "", software=CURRENT))
        with closing(grid.machine("heron", GridRole.WORKER)) as dialler:
            connect(dialler, listener)
        assert not [one for ready, _ in plain.poller.poll(0) for one in plain.receive(ready)]
        plain.close()
        context.destroy(linger=0)


def test_long_contents_of_files_arrive_encrypted(grid: Grid) -> None:
    with (
        closing(grid.machine("otter", GridRole.OWNER, listens=True)) as listener,
        closing(grid.machine("heron", GridRole.SUBMITTER)) as dialler,
    ):
        connect(dialler, listener)
        reply = FileReply(1, 2, "", Content(memoryview(bytes(range(250)) * 4_000), 3, 4))
        listener.send(dialler.me, reply)
        assert hear(FileReply, dialler, listener) == (listener.me, reply)


def test_large_data_is_no_flood_but_other_messages_of_that_length_are(
    grid: Grid, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(link_guard, "SECOND", 10**18)  # the time in which so much may be said never ends
    monkeypatch.setattr(link_guard, "BYTES_PER_WINDOW_MAX", FILE_PIECE_BYTES + 2_000)
    with (
        closing(grid.machine("otter", GridRole.OWNER, listens=True)) as listener,
        closing(grid.machine("heron", GridRole.SUBMITTER)) as dialler,
    ):
        connect(dialler, listener, BRIEF)  # which has no fragments
        for number in range(16):
            dialler.send(listener.me, DataPiece(bytes(32), number, bytes(FILE_PIECE_BYTES)))
        for number in range(16):
            assert hear(DataPiece, listener, dialler)[1].piece == number
        assert not listener.counts["FULL"]
        for _ in range(100):
            dialler.send(listener.me, Goodbye("x" * 100))
        run_until(lambda *_: False, listener, dialler, until=lambda: listener.counts["FULL"] > 0)


@pytest.mark.parametrize(
    ("role", "may_sublease"), [(None, False), (GridRole.WORKER, False), (GridRole.SUBMITTER, True)]
)
def test_a_peer_offers_jobs_only_if_its_certificate_lets_it(grid: Grid, role, may_sublease) -> None:
    bus = grid.machine("otter", role)
    peer = Peer(bus.me, 1, "", "", [], PeerConfig(measure_kernel=""), random.Random(1), {})
    reactor = Reactor(peer, bus, lambda _event: None)
    assert peer.worker.subleasing.links.may_sublease() is may_sublease
    assert bus.keys is not None
    bus.keys.rules.certificate = grid.certify("otter", GridRole.OWNER, bus.keys.own)
    assert peer.worker.subleasing.links.may_sublease(), "a new certificate counts at once"
    reactor.stop()
    reactor.run()


def test_a_node_whose_roles_are_not_wired_cannot_run_on_a_guarded_bus(grid: Grid) -> None:
    class Unwired(Peer):
        def attach(self, roles, expected=()) -> None:
            pass

    bus = grid.machine("otter", GridRole.OWNER)
    peer = Unwired(bus.me, 1, "", "", [], PeerConfig(measure_kernel=""), random.Random(1), {})
    reactor = Reactor(peer, bus, lambda _event: None)
    reactor.stop()
    with pytest.raises(AssertionError, match="has no roles"):
        reactor.run()
    for ask in (peer.neighbours.find_own_role, lambda: peer.neighbours.role_of("anybody")):
        with pytest.raises(AssertionError, match="has no roles"):
            ask()


@pytest.mark.parametrize(("role", "is_own"), [(GridRole.SUBMITTER, True), (GridRole.TRACKER, False)])
def test_two_machines_have_one_owner_only_if_both_certificates_say_so(grid, role, is_own):
    with (
        closing(grid.machine("first", GridRole.OWNER, listens=True)) as first,
        closing(grid.machine("second", role, is_own=is_own)) as second,
    ):
        assert not first.guard.has_our_owner(second.me)
        connect(second, first)
        assert first.guard.has_our_owner(second.me) == second.guard.has_our_owner(first.me) == is_own
