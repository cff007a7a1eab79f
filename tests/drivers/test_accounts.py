"""Outside a grid, nodes deal only with the accounts that they trust, whichever end has dialled."""

import os
import socket
import subprocess
import sys
import time
from contextlib import closing, contextmanager
from unittest.mock import Mock

import pytest
import zmq
from zmq.utils.monitor import recv_monitor_message

from tests.support.accounts import NOBODY, needs_root
from tests.support.buses import WITHIN_S, connect, hear, run_until
from tests.support.role_callers import NODES, ask_for_calls, plain_bus, running
from tests.support.skips import needs_ipv6
from zlb.drivers.bus import diallers
from zlb.drivers.bus.bus import Bus
from zlb.drivers.bus.diallers import Diallers
from zlb.drivers.bus.probation import Accepted
from zlb.drivers.curve import new_curve_key, own_curve_key, use_keys
from zlb.drivers.system import accounts, tcp_table
from zlb.membership import connections
from zlb.protocols.membership.permissions import LocalRole
from zlb.wire import codec
from zlb.wire.capabilities import CURRENT
from zlb.wire.messages import ErrorReply, Goodbye, Hello, JobAdvert, TaskAck, Welcome

LOOPBACK = "tcp://127.0.0.1:*"
HANDSHAKE_ENDS = zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_DISCONNECTED
ASKED = "it runs no functions"
"""What these peers answer if they are asked."""
PEER = f"""
import os, random, sys, zmq
from zlb.core.config import PeerConfig
from zlb.drivers.bus.bus import Bus
from zlb.drivers.reactor import Reactor
from zlb.nodes.peer import Peer
import pwd
Bus("imports", zmq.Context.instance(), sys.argv[1], None).close()
zmq.Context.instance().term()
os.setuid({NOBODY})
bus = Bus("theirs", zmq.Context(), sys.argv[1], None)
print(bus.listen, flush=True)
Reactor(Peer(bus.me, 1, "", "", (), PeerConfig(measure_kernel=""), random.Random(), {{}}), bus, lambda _: None).run()
"""


@contextmanager
def peer_of_another_account(listen, trusted):
    variables = os.environ | {accounts.TRUSTED_VARIABLE: trusted}
    with subprocess.Popen(
        [sys.executable, "-c", PEER, listen], stdout=subprocess.PIPE, text=True, env=variables
    ) as peer:
        try:
            yield peer.stdout.readline().strip()
        finally:
            peer.kill()


@pytest.mark.parametrize(
    "listen", ["tcp://127.0.0.1:*", pytest.param("tcp://[::1]:*", marks=needs_ipv6), "ipc://{}/peer"]
)
def test_a_peer_of_our_account_is_asked(listen, memory_path) -> None:
    with (
        plain_bus(listen.format(memory_path)) as peer,
        running(NODES["peer"](peer), peer),
        plain_bus() as bus,
    ):
        assert ask_for_calls(bus, peer.listen) == ASKED


@needs_root
@pytest.mark.slow
@pytest.mark.parametrize(
    "listen", ["tcp://127.0.0.1:*", f"ipc://@zlb-test-{os.getpid()}"], ids=["tcp", "ipc"]
)
def test_a_peer_of_another_account_is_asked_only_if_that_is_named(listen, monkeypatch) -> None:
    import pwd

    with peer_of_another_account(listen, "root") as endpoint:
        for named in ("", "1,daemon", f"1, {NOBODY}", pwd.getpwuid(NOBODY).pw_name):
            monkeypatch.setenv(accounts.TRUSTED_VARIABLE, named)
            with plain_bus() as bus:
                answer = ask_for_calls(bus, endpoint)
            assert accounts.TRUSTED_VARIABLE in answer if named in ("", "1,daemon") else answer == ASKED


@needs_root
@pytest.mark.slow
@pytest.mark.parametrize(
    "listen", ["tcp://127.0.0.1:*", f"ipc://@zlb-test-{os.getpid()}"], ids=["tcp", "ipc"]
)
def test_a_peer_refuses_an_account_that_it_does_not_trust_in_return(listen, monkeypatch) -> None:
    monkeypatch.setenv(accounts.TRUSTED_VARIABLE, str(NOBODY))
    with peer_of_another_account(listen, "") as endpoint, plain_bus() as bus:
        assert "another account may not link" in ask_for_calls(bus, endpoint)


def pretend(monkeypatch, end, account="65533") -> None:
    """Have the kernel name this account for each "dialler" or "listener"."""
    monkeypatch.setattr(accounts, f"find_{end}_account", lambda *_: account)


def test_what_was_queued_for_another_accounts_listener_never_reaches_it(monkeypatch) -> None:
    pretend(monkeypatch, "listener")
    with plain_bus(LOOPBACK) as theirs, closing(theirs):
        with zmq.Context() as context, closing(Bus("c", context, None, None)) as client:
            client.send(theirs.listen, TaskAck("j", 1))
            run_until(lambda *_: False, client, theirs, until=lambda: client.counts["account"])
            ((where, refusal),) = client.resume(time.monotonic_ns())
        assert where == theirs.listen and accounts.TRUSTED_VARIABLE in refusal.detail
        assert is_first_message(Goodbye("last"), theirs, monkeypatch)


def test_a_closing_client_delivers_nothing_to_an_unchecked_listener(monkeypatch) -> None:
    lingers = []
    with plain_bus(LOOPBACK) as theirs, closing(Bus("c", None, None, None)) as client:
        client.send(theirs.listen, TaskAck("j", 1))
        (dealer,) = client._dealers.at.values()
        monkeypatch.setattr(zmq.Socket, "close", record_linger(dealer, lingers))
    assert lingers[0] == 0


def record_linger(dealer, lingers):
    close = zmq.Socket.close

    def recording(socket, linger=None):
        if socket is dealer:
            lingers.append(linger)
        close(socket, linger)

    return recording


def is_first_message(message, listener, monkeypatch) -> bool:
    """Send it from our own account, and return whether the listener has received nothing else."""
    monkeypatch.undo()
    with plain_bus() as ours, closing(ours):
        ours.send(listener.listen, message)
        hear(type(message), listener, ours)
    return listener.received == 1


def test_a_routing_id_does_not_pass_on_the_trust_of_its_earlier_connection(monkeypatch) -> None:
    with plain_bus(LOOPBACK) as listener, closing(listener), zmq.Context() as context:

        def send(has_arrived) -> None:
            """libzmq ignores a connection until it has noticed the end of the last one with its routing id."""
            for _ in range(WITHIN_S):
                with context.socket(zmq.DEALER) as dealer:
                    dealer.linger, dealer.routing_id = 0, b"same"
                    dealer.connect(listener.listen)
                    dealer.send(codec.encode(TaskAck("j", 1)))
                    by = time.monotonic() + 1
                    run_until(
                        lambda *_: False, listener, until=lambda by=by: has_arrived() or time.monotonic() > by
                    )
                if has_arrived():
                    return

        send(lambda: listener.received)
        trusted = listener.received
        pretend(monkeypatch, "dialler")
        send(lambda: listener.counts["DENIED"] or listener.received > trusted)
        assert listener.received == trusted > 0 and listener.counts["DENIED"]


def test_a_message_does_not_get_the_trust_of_the_next_connection_with_its_descriptor(monkeypatch) -> None:
    with (
        zmq.Context() as context,
        context.socket(zmq.ROUTER) as listener,
        closing(Diallers(listener)) as seen,
    ):
        port = listener.bind_to_random_port("tcp://127.0.0.1")
        connection = Accepted(7, ("127.0.0.1", 1), ("127.0.0.1", port))
        monkeypatch.setattr(diallers, "find_accepted", lambda _: connection)
        ours = str(os.geteuid())
        history = [ours, ours, "65533", ours, ours]
        trusted = []
        for answer, account in enumerate(history):
            pretend(monkeypatch, "dialler", account)
            seen._new.add(7)
            seen.look_up(answer)
            trusted.append([earlier for earlier in range(answer + 1) if seen.is_trusted(7, earlier)])
    assert trusted == [[0], [0, 1], [], [3], [3, 4]]


@pytest.mark.parametrize("foreign_end", ["dialler", "listener"])
def test_publications_do_not_cross_accounts(foreign_end, monkeypatch) -> None:
    advert, asked = JobAdvert("p", 1, 1, "j", "sha256", 1), []
    with (
        closing(Bus("p", None, LOOPBACK, LOOPBACK)) as publisher,
        closing(Bus("s", None, None, None)) as subscriber,
        closing(Bus("w", None, None, None)) as witness,
    ):
        buses = publisher, subscriber, witness
        connect(subscriber, publisher)
        connect(witness, publisher)
        monkeypatch.setattr(accounts, f"find_{foreign_end}_account", lambda *_: asked.append(1) or "65533")
        subscriber.link("p", publisher.listen, publisher.publish_endpoint)
        run_until(lambda *_: False, *buses, until=lambda: asked)
        heard = subscriber.received
        by = time.monotonic() + 0.5
        run_until(
            lambda *_: False,
            *buses,
            meanwhile=lambda: publisher.publish(advert),
            until=lambda: time.monotonic() > by,
        )
        assert subscriber.received == heard
        monkeypatch.undo()
        witness.link("p", publisher.listen, publisher.publish_endpoint)
        run_until(
            lambda bus, _, message: bus is witness and message == advert,
            *buses,
            meanwhile=lambda: publisher.publish(advert),
        )


def test_a_unix_socket_publishes_nothing_to_another_account(memory_path, monkeypatch) -> None:
    monkeypatch.setattr(accounts, "is_trusted_account", lambda _: False)
    with (
        closing(Bus("p", None, None, f"ipc://{memory_path}/adverts")) as publisher,
        zmq.Context() as context,
        context.socket(zmq.SUB) as subscriber,
        subscriber.get_monitor_socket(HANDSHAKE_ENDS) as ended,
    ):
        subscriber.connect(publisher.publish_endpoint)
        run_until(lambda *_: False, publisher, until=lambda: ended.poll(0))
        event = recv_monitor_message(ended)["event"]
        subscriber.disable_monitor()
    assert event == zmq.EVENT_DISCONNECTED


def test_a_peer_that_takes_others_calls_dials_no_other_account(monkeypatch) -> None:
    pretend(monkeypatch, "listener")
    with plain_bus(LOOPBACK, admits_accounts=True) as peer, plain_bus(LOOPBACK) as theirs:
        peer.send(theirs.listen, Hello(peer.me, 1, theirs.listen, "", ""))
        run_until(lambda *_: False, peer, theirs, until=lambda: peer.counts["account"] or theirs.received)
        assert not theirs.received


def test_nobody_is_told_to_dial_a_guest_account(monkeypatch) -> None:
    pretend(monkeypatch, "dialler")
    with plain_bus(LOOPBACK, admits_accounts=True) as peer, plain_bus() as guest:
        guest.send(peer.listen, Hello(guest.me, 1, peer.listen, "tcp://127.0.0.1:1", "tcp://127.0.0.1:2"))
        _, hello = hear(Hello, peer, guest)
    assert (hello.listen, hello.publish) == ("", "")


@pytest.mark.parametrize("is_guest", [True, False])
def test_a_guest_account_is_not_told_where_it_cannot_subscribe(is_guest, monkeypatch) -> None:
    if is_guest:
        pretend(monkeypatch, "dialler")
    publish = "tcp://127.0.0.1:2"
    with plain_bus(LOOPBACK, admits_accounts=True) as peer, plain_bus() as client:
        client.send(peer.listen, Hello(client.me, 1, peer.listen, "", "", software=CURRENT))
        src, _ = hear(Hello, peer, client)
        peer.send(src, Welcome(peer.me, 1, peer.listen, peer.listen, publish, (), software=CURRENT))
        assert hear(Welcome, client, peer)[1].publish == ("" if is_guest else publish)


@pytest.mark.parametrize("shown", ["the secret", "another key", "nothing"])
def test_without_account_names_only_those_with_the_secret_are_served(shown, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("zlb.drivers.curve.can_name_accounts", lambda: False)
    pretend(monkeypatch, "listener", accounts.UNKNOWN)
    pretend(monkeypatch, "dialler", accounts.UNKNOWN)
    with (
        closing(connections.open_bus("p", tmp_path, (), LOOPBACK, LOOPBACK)) as peer,
        closing(connections.open_bus("c", tmp_path, [peer.listen])) as client,
        zmq.Context() as context,
        context.socket(zmq.DEALER) as dealer,
    ):
        dealer.linger, secret = 0, own_curve_key(tmp_path)
        if shown != "nothing":  # the public half is no secret
            use_keys(dealer, secret if shown == "the secret" else new_curve_key(), secret.public)
        with dealer.get_monitor_socket(HANDSHAKE_ENDS) as ended:
            dealer.connect(peer.listen)
            run_until(lambda *_: False, peer, until=lambda: ended.poll(0))
            event = recv_monitor_message(ended)["event"]
            dealer.disable_monitor()
        assert (event == zmq.EVENT_HANDSHAKE_SUCCEEDED) == (shown == "the secret")

        connect(client, peer)
        assert client.guard.role_of("p") is peer.guard.role_of("c") is LocalRole.SELF
        client.link("p", peer.listen, peer.publish_endpoint)
        advert = JobAdvert("p", 1, 1, "j", "sha256", 1)
        run_until(lambda *found: found[2] == advert, client, peer, meanwhile=lambda: peer.publish(advert))


@pytest.mark.parametrize("admits_accounts", [False, True])
def test_another_account_that_takes_over_the_port_gets_nothing(admits_accounts, monkeypatch) -> None:
    with plain_bus(admits_accounts=admits_accounts) as program, closing(program):
        with plain_bus("tcp://127.0.0.1:*") as first, closing(first):
            connect(program, first)
        assert program.guard.role_of(first.me) is LocalRole.SELF
        monkeypatch.setattr(accounts, "find_listener_account", lambda *_: "65533")
        with zmq.Context() as context, closing(Bus(first.me, context, first.listen, None)) as second:
            run_until(
                lambda *_: False,
                program,
                second,
                meanwhile=lambda: program.send(first.me, TaskAck("j", 1)),
                until=lambda: program.counts["account"] or second.received,
            )
            assert not second.received


@pytest.mark.parametrize("is_second_ours", [True, False])
def test_a_connection_does_not_inherit_the_check_of_one_that_broke(is_second_ours, monkeypatch) -> None:
    ours, theirs = str(os.geteuid()), "65533"
    account = theirs if is_second_ours else ours
    monkeypatch.setattr(accounts, "find_listener_account", lambda *_: account)
    with plain_bus(admits_accounts=True) as program:
        with plain_bus("tcp://127.0.0.1:*") as first, closing(first):
            program.send(first.listen, Hello(program.me, 1, first.listen, "", "", software=CURRENT))
            (questions,) = program.guard.sockets
            assert questions.poll(WITHIN_S * 1000)
            dealer = program._dealers.at[first.listen]
            monitor = dealer.get_monitor_socket(zmq.EVENT_DISCONNECTED)
        with monitor:
            assert monitor.poll(WITHIN_S * 1000)
            dealer.disable_monitor()
        program.guard.on_ready()
        account = ours if is_second_ours else theirs

        with zmq.Context() as context, closing(Bus(first.me, context, first.listen, None)) as second:
            src, _ = hear(Hello, second)
            second.send(src, Welcome(second.me, 1, second.listen, second.listen, "", (), software=CURRENT))
            assert "was not checked" in hear(ErrorReply, second, program)[1].detail
            assert not program.received
            connect(program, second)
            assert program.guard.may_return_pickles(second.me) == is_second_ours


def test_a_link_survives_a_reconnect_to_the_same_account() -> None:
    with plain_bus() as program:
        with plain_bus("tcp://127.0.0.1:*") as first, closing(first):
            connect(program, first)
        with zmq.Context() as context, closing(Bus(first.me, context, first.listen, None)) as second:
            src, _ = run_until(
                lambda bus, *_: bus is second,
                program,
                second,
                meanwhile=lambda: program.send(first.me, TaskAck("j", 1)),
            )
            second.send(src, TaskAck("j", 2))
            assert hear(TaskAck, program)[0] == first.me


@pytest.mark.parametrize("has_sock_diag", [True, False])
@pytest.mark.parametrize("host", ["127.0.0.1", pytest.param("::1", marks=needs_ipv6)])
def test_the_accounts_at_both_ends_are_found(has_sock_diag, host, monkeypatch) -> None:
    unused = "_read_table" if has_sock_diag else "_ask_kernel"
    monkeypatch.setattr(tcp_table, unused, Mock(side_effect=OSError))
    ours, family = str(os.geteuid()), socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.create_server((host, 0), family=family) as server:
        local = server.getsockname()[:2]
        assert accounts.find_listener_account(*local) == ours
        assert accounts.find_listener_account("127.0.0.2", local[1]) == accounts.UNKNOWN
        with socket.create_connection(local) as client:
            remote = client.getsockname()[:2]
            assert accounts.find_dialler_account(remote, local) == ours
            assert accounts.find_dialler_account(("127.0.0.2", remote[1]), local) == accounts.UNKNOWN
        assert accounts.find_dialler_account(remote, local) == accounts.UNKNOWN


@pytest.mark.parametrize(
    ("user", "id_map", "can_name"),
    [
        (4000, "4000 1000 1\n", False),
        (4000, "", False),
        (4000, "0 0 4294967295\n", True),
        (0, "0 1000 1\n", True),
    ],
)
def test_the_account_that_stands_for_all_outsiders_is_no_proof(monkeypatch, tmp_path, user, id_map, can_name):
    for name, text in ("OVERFLOW_ID_FILE", "4000\n"), ("ID_MAP_FILE", id_map):
        (tmp_path / name).write_text(text)
        monkeypatch.setattr(accounts, name, tmp_path / name)
    monkeypatch.setattr(os, "geteuid", lambda: user)
    assert accounts.can_name_accounts.__wrapped__() == can_name


def test_a_system_that_lists_no_sockets_cannot_name_accounts(monkeypatch) -> None:
    assert accounts.can_name_accounts.__wrapped__()
    monkeypatch.setattr(accounts, "list_sockets", lambda **_: [])
    assert not accounts.can_name_accounts.__wrapped__()


@needs_root
def test_a_connection_that_another_account_still_holds_spoils_our_listener() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()):
        os.seteuid(NOBODY)
        try:
            accepted, _ = server.accept()
        finally:
            os.seteuid(0)
        with accepted:
            assert accounts.find_listener_account(*server.getsockname()) == str(NOBODY)


def test_another_account_cannot_take_the_name_of_a_linked_peer(monkeypatch) -> None:
    with (
        plain_bus(admits_accounts=True) as program,
        plain_bus("tcp://127.0.0.1:*") as ours,
        plain_bus("tcp://127.0.0.1:*") as theirs,
    ):
        connect(program, ours)
        monkeypatch.setattr(accounts, "find_listener_account", lambda *_: "65533")
        program.send(theirs.listen, Hello(program.me, 1, theirs.listen, "", "", software=CURRENT))
        src, _ = hear(Hello, theirs, program)
        theirs.send(src, Welcome(ours.me, 1, theirs.listen, "", "", (), software=CURRENT))
        assert "another machine or account" in hear(ErrorReply, theirs, program)[1].detail
