"""Peers, trackers and searches find each other through their state directory."""

import hashlib
import os
import signal
import subprocess
import sys
import time
from unittest.mock import MagicMock

import pytest
from click.testing import CliRunner

from tests.support.processes import Peer, Process, Tracker, free_endpoints
from zlb.cli.commands.peer_port import run_beside_others
from zlb.cli.commands.signals import stop_on_signals
from zlb.cli.main import zlb as cli
from zlb.core.errors import EndpointInUse
from zlb.drivers.running_nodes import NodeEntry, list_running, select_peers, wait_for_running
from zlb.drivers.system.locks import lock_descriptor
from zlb.drivers.system.signals import outlive_terminal
from zlb.membership.grid_target import GridTarget
from zlb.peer.peer_options import PeerOptions
from zlb.peer.run_peer import PeerStarted
from zlb.protocols.tracker.queries import PeerLine
from zlb.search import default_target

PEER, TRACKER = "tcp://127.0.0.1:1", "tcp://127.0.0.1:2"
BARE_PEER = """
from zlb.cli.options import types
types.DEFAULT_PEER = {!r}  # other tests expect the usual port to be free
from zlb.cli.commands.peer import peer
peer([])
"""


def test_a_node_is_discovered_only_while_it_runs_and_only_on_its_host(tmp_path, monkeypatch):
    with NodeEntry(tmp_path, "peer") as entry:
        entry.publish(PEER)
        assert select_peers(list_running(tmp_path)) == (PEER,)
        with monkeypatch.context() as patch:
            patch.setattr("socket.gethostname", lambda: "another-host")
            assert not list_running(tmp_path)
        with monkeypatch.context() as patch:
            patch.setattr("zlb.drivers.running_nodes.belongs_to_another", lambda path: True)
            assert not list_running(tmp_path)
    (stale,) = tmp_path.glob("running/*/*")
    with stale.open() as other_reader:
        lock_descriptor(other_reader.fileno(), wait=False, shared=True)
        assert not list_running(tmp_path)


def test_a_starting_node_is_waited_for_but_not_forever(tmp_path, monkeypatch):
    with NodeEntry(tmp_path, "peer") as entry:
        monkeypatch.setattr(os, "getpid", lambda: 0)
        assert not wait_for_running(tmp_path, 0)
        monkeypatch.setattr(time, "sleep", lambda _: entry.publish(PEER))
        assert select_peers(wait_for_running(tmp_path)) == (PEER,)


@pytest.mark.parametrize(
    ("takes_searches", "roster", "bypass", "expected", "said"),
    [
        (True, [PeerLine("p", PEER, 1, 0, ())], "", (TRACKER,), "1 peer and a tracker"),
        (True, [PeerLine("p", PEER, 1, 0, ())], "why", (PEER,), "not used: why"),
        (True, [PeerLine("p", "", 1, 0, ())], "", (PEER,), "none can coordinate"),
        (True, [], "", (PEER,), "tracker is not used"),
        (False, [PeerLine("p", PEER, 1, 0, ())], "", (), ""),
    ],
)
def test_where_a_search_goes(tmp_path, monkeypatch, takes_searches, roster, bypass, expected, said):
    trackers = MagicMock()
    trackers().__enter__().list_peers.return_value = roster
    monkeypatch.setattr("zlb.tracker.tracker_client.Trackers", trackers)
    monkeypatch.setattr(default_target, "REGISTER_S", 0)
    with NodeEntry(tmp_path, "peer", takes_searches) as peer, NodeEntry(tmp_path, "tracker") as tracker:
        peer.publish(PEER)
        tracker.publish(TRACKER)
        target, line = default_target.find_default_target(GridTarget(tmp_path, 0), bypass)
    assert target.endpoints == expected and said in line


@pytest.mark.parametrize(
    ("words", "finds", "takes_searches"),
    [
        ("--slots 1", True, [True]),
        ("--idle-only", True, [False]),
        (f"--tracker {TRACKER}", False, [False]),
        ("--listen 127.0.0.1:*", False, []),
    ],
)
def test_options_decide_whether_a_peer_finds_and_is_found(
    tmp_path, monkeypatch, words, finds, takes_searches
):
    seen = []

    def run_peer(options, *_):
        seen.extend([options.finds_local_nodes, [node.takes_searches for node in list_running(tmp_path)]])

    monkeypatch.setattr("zlb.peer.run_peer.run_peer", run_peer)
    monkeypatch.setattr("zlb.drivers.process_setup.prepare_process", lambda _: None)
    CliRunner().invoke(cli, ["peer", "--state-dir", str(tmp_path), *words.split()])
    assert seen == [finds, takes_searches]


def test_a_member_gives_up_its_public_port_only_to_its_own_peer(tmp_path):
    options, started = PeerOptions("tcp://[::]:1", grid=MagicMock(state_dir=tmp_path)), []

    def run(chosen):
        if chosen.listen == options.listen:
            raise EndpointInUse("in use", chosen.listen)
        started.append(chosen.listen)

    with pytest.raises(EndpointInUse):
        run_beside_others(options, run)
    with NodeEntry(tmp_path, "peer") as first:
        first.publish(f"tcp://{'A' * 43}@127.0.0.1:1")
        run_beside_others(options, run)
    assert started == ["tcp://127.0.0.1:*"]


@pytest.mark.parametrize("is_own", [True, False])
def test_only_the_peer_of_an_own_machine_outlives_its_terminal(tmp_path, monkeypatch, is_own):
    grid, stopped = MagicMock(is_owner=False, id="ab"), []
    grid.read_membership().is_own = is_own

    def run_peer(options, state, on_event, stop, drain):
        on_event(PeerStarted("p-1", PEER, "", 1))
        signal.raise_signal(signal.SIGHUP)
        stopped.append(stop.requested)

    monkeypatch.setattr("zlb.cli.commands.peer.make_options", lambda *_: PeerOptions(PEER, grid=grid))
    monkeypatch.setattr("zlb.peer.run_peer.run_peer", run_peer)
    monkeypatch.setattr("zlb.drivers.process_setup.prepare_process", lambda _: None)
    said = CliRunner().invoke(cli, ["peer", "--state-dir", str(tmp_path)]).stderr
    assert stopped == [not is_own] and (f"kill {os.getpid()}" in said) == is_own


def test_commands_of_a_peer_that_outlives_its_terminal_still_get_sighup():
    with outlive_terminal(), stop_on_signals() as stop:
        signal.raise_signal(signal.SIGHUP)
        assert subprocess.call(["sh", "-c", "kill -HUP $$"]) == -signal.SIGHUP
        assert not stop.requested


def test_a_second_tracker_on_one_port_exits_with_the_pid_of_the_first(tmp_path):
    with NodeEntry(tmp_path, "tracker") as first:
        first.publish(TRACKER)
        answer = CliRunner().invoke(cli, ["tracker", "--listen", TRACKER, "--state-dir", str(tmp_path)])
    assert answer.exit_code == 7 and f"running already, as process {os.getpid()}" in answer.stderr


@pytest.mark.slow
def test_the_executables_find_each_other_and_ignore_killed_nodes(spawn, submit, tmp_path):
    more = {"ZLB_STATE_DIR": str(tmp_path), "ZLB_NICE": "0", "ZLB_SLOTS": "1"}
    prefix = sys.executable, "-c", BARE_PEER.format(free_endpoints(1)[0])
    early = spawn(Peer, "", prefix=prefix, more=more)
    early.wait_for("listening")
    tracker = spawn(Tracker, "zlb.cli.commands.tracker", "--listen", "127.0.0.1:*", more=more)
    early.wait_for("enrolled")
    late = spawn(Peer, "", prefix=prefix, more=more)
    late.wait_for("enrolled")
    answer = submit("-d", "20", more=more)
    assert answer.integers == [828028] and "found 2 peers and a tracker" in answer.err
    assert "and a tracker" not in submit("-d", "20", "--local", "1", more=more).err
    (tmp_path / "words").write_text("wrong\nsecret\n")
    digest = hashlib.sha256(b"secret").hexdigest()
    guessed = submit("--words", str(tmp_path / "words"), "--digest", digest, more=more)
    assert "secret" in guessed.out and "found 2 peers on" in guessed.err
    assert submit("-d", "20", "--detach", more=more).out.startswith("j-")
    search = spawn(Process, "zlb.cli.commands.submit", "-d", "60", "--range", ":1Ti", "--json", more=more)
    search.wait_for_event("accepted")
    assert search.end(signal.SIGINT) == 130 and search.wait_for_event("done")["status"] == "cancelled"
    for process in (early, late, tracker):
        process.end(signal.SIGKILL)
    assert not list_running(tmp_path)
