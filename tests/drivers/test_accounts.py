"""Outside a grid, a program unpickles only from peers whose account the kernel confirms."""

import os
import socket
import subprocess
import sys
from contextlib import closing, contextmanager

import pytest
import zmq

from tests.support.accounts import NOBODY, needs_root
from tests.support.buses import WITHIN_S, connect, hear, run_until
from tests.support.role_callers import CALLERS, NODES, ask_for_calls, open_bus, plain_bus, running
from tests.support.skips import needs_ipv6
from zlb.drivers.bus.bus import Bus
from zlb.drivers.curve import new_curve_key
from zlb.drivers.system import accounts
from zlb.protocols.membership.permissions import LocalRole
from zlb.wire.messages import ErrorReply, Hello, JobAdvert, TaskAck, Welcome

ASKED = "it runs no functions"
"""What these peers answer if they are asked."""
PEER = f"""
import os, random, sys, zmq
from zlb.core.config import PeerConfig
from zlb.drivers.bus.bus import Bus
from zlb.drivers.reactor import Reactor
from zlb.nodes.peer import Peer
Bus("imports", zmq.Context.instance(), sys.argv[1], None).close()
zmq.Context.instance().term()
os.setuid({NOBODY})
bus = Bus("theirs", zmq.Context(), sys.argv[1], None)
print(bus.listen, flush=True)
Reactor(Peer(bus.me, 1, "", "", (), PeerConfig(measure_kernel=""), random.Random(), {{}}), bus, lambda _: None).run()
"""


@contextmanager
def peer_of_another_account(listen):
    with subprocess.Popen([sys.executable, "-c", PEER, listen], stdout=subprocess.PIPE, text=True) as peer:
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

    with peer_of_another_account(listen) as endpoint:
        for named in ("", "1,daemon", f"1, {NOBODY}", pwd.getpwuid(NOBODY).pw_name):
            monkeypatch.setenv(accounts.TRUSTED_VARIABLE, named)
            with plain_bus() as bus:
                answer = ask_for_calls(bus, endpoint)
            assert accounts.TRUSTED_VARIABLE in answer if named in ("", "1,daemon") else answer == ASKED


def test_another_account_that_takes_over_the_port_gets_nothing(monkeypatch) -> None:
    with plain_bus() as program, closing(program):
        program.guard.checks_accounts = True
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
                until=lambda: program.guard.counts["account"] or second.received,
            )
            assert not second.received


@pytest.mark.parametrize("is_second_ours", [True, False])
def test_a_connection_does_not_inherit_the_check_of_one_that_broke(is_second_ours, monkeypatch) -> None:
    ours, theirs = accounts._find_own(), "65533"
    account = theirs if is_second_ours else ours
    monkeypatch.setattr(accounts, "find_listener_account", lambda *_: account)
    with plain_bus() as program:
        program.guard.checks_accounts = True
        with plain_bus("tcp://127.0.0.1:*") as first, closing(first):
            program.send(first.listen, Hello(program.me, 1, first.listen, "", ""))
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
            second.send(src, Welcome(second.me, 1, second.listen, second.listen, "", ()))
            assert "was not checked" in hear(ErrorReply, second, program)[1].detail
            assert not program.received
            connect(program, second)
            assert program.guard.may_return_pickles(second.me) == is_second_ours


def test_a_link_survives_a_reconnect_to_the_same_account() -> None:
    with plain_bus() as program:
        program.guard.checks_accounts = True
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


@pytest.mark.parametrize("lister", ["native", "psutil", "psutil without root"])
def test_the_account_of_a_listener_is_found(lister, monkeypatch) -> None:
    import psutil

    def deny(_kind):
        raise psutil.AccessDenied

    if lister != "native":
        monkeypatch.setattr(accounts, "_list_linux_sockets", accounts._list_sockets)
    if lister == "psutil without root":  # as on macOS
        monkeypatch.setattr(psutil, "net_connections", deny)
        monkeypatch.setattr(psutil, "process_iter", lambda: [psutil.Process()])
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        assert accounts.is_trusted_account(accounts.find_listener_account("127.0.0.1", port))
        assert not accounts.is_trusted_account(accounts.find_listener_account("127.0.0.2", port))


@needs_root
def test_a_connection_that_another_account_still_holds_spoils_our_listener() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()):
        os.seteuid(NOBODY)
        try:
            accepted, _ = server.accept()
        finally:
            os.seteuid(0)
        with accepted:
            assert accounts.find_listener_account(*server.getsockname()) == accounts.UNKNOWN


def test_an_insecure_neighbour_is_not_trusted_although_it_is_ours() -> None:
    with open_bus(CALLERS["insecure"], new_curve_key(), "tcp://127.0.0.1:*") as peer, plain_bus() as program:
        with running(NODES["peer"](peer), peer):
            assert "allows searches only" in ask_for_calls(program, peer.listen)
        assert not peer.counts["DENIED"], "it was never asked"


def test_an_insecure_node_hears_no_published_advert_of_a_named_task() -> None:
    with (
        open_bus(CALLERS["insecure"], new_curve_key(), "tcp://127.0.0.1:*") as peer,
        zmq.Context() as context,
        closing(Bus("c", context, None, "tcp://127.0.0.1:*")) as coordinator,
    ):
        coordinator.send(peer.listen, Hello("c", 1, "", "", ""))
        peer.link("c", hear(Hello, peer)[0], coordinator.publish_endpoint)
        coordinator.publish(JobAdvert("c", 1, 1, "j", "task:t", 1))
        run_until(lambda *_: False, peer, coordinator, until=lambda: peer.counts["DENIED"])


def test_another_account_cannot_take_the_name_of_a_linked_peer(monkeypatch) -> None:
    with (
        plain_bus() as program,
        plain_bus("tcp://127.0.0.1:*") as ours,
        plain_bus("tcp://127.0.0.1:*") as theirs,
    ):
        program.guard.checks_accounts = True
        connect(program, ours)
        monkeypatch.setattr(accounts, "find_listener_account", lambda *_: "65533")
        program.send(theirs.listen, Hello(program.me, 1, theirs.listen, "", ""))
        src, _ = hear(Hello, theirs, program)
        theirs.send(src, Welcome(ours.me, 1, theirs.listen, "", "", ()))
        assert "another machine or account" in hear(ErrorReply, theirs, program)[1].detail
