"""`zlb doctor --probe` against real peers."""

import signal
import time

import pytest

from tests.support.processes import Peer, run_zlb
from tests.support.waiting import wait_until
from zlb.drivers.running_nodes import NodeEntry, list_running
from zlb.membership import peer_probe

pytestmark = pytest.mark.slow

LOOPBACK = "peer", "--listen", "127.0.0.1:*"
OWNER = "grid", "create", "--listen", "tcp://*:*"


def list_problems(state_dir):
    return [finding.text for finding in peer_probe.probe_peers(state_dir) if finding.is_problem]


@pytest.fixture
def start(spawn, tmp_path):
    def start(*arguments):
        peer = spawn(Peer, "zlb.cli.main", *arguments, "--slots", "1", "--state-dir", str(tmp_path))
        peer.wait_for("listening on")
        return peer

    return start


@pytest.mark.parametrize("command", [("peer",), LOOPBACK, OWNER], ids=" ".join)
def test_a_peer_fails_the_probe_only_while_it_is_frozen_or_absent(command, start, tmp_path, monkeypatch):
    peer = start(*command)
    assert not list_problems(tmp_path)
    peer.popen.send_signal(signal.SIGSTOP)
    with monkeypatch.context() as patch:
        patch.setattr(peer_probe, "ANSWER_S", 0.2)
        assert list_problems(tmp_path) == [f"process {peer.popen.pid} has not answered within 0.2 s"]
    peer.popen.send_signal(signal.SIGCONT)
    assert not list_problems(tmp_path)
    peer.end(signal.SIGKILL)
    assert list_problems(tmp_path) == ["none runs on this machine"]


def test_only_the_probe_exits_with_an_error_without_a_peer(environment, tmp_path):
    doctor = "doctor", "--state-dir", str(tmp_path)
    assert run_zlb(doctor, environment).code == 0
    assert run_zlb((*doctor, "--probe"), environment).code == 6


def test_a_tracker_or_a_starting_peer_does_not_pass(tmp_path):
    with NodeEntry(tmp_path, "tracker"):
        assert list_problems(tmp_path) == ["none runs on this machine"]
    with NodeEntry(tmp_path, "peer"):
        assert "still starting" in list_problems(tmp_path)[0]


def test_a_paused_peer_passes_and_stays_hidden_from_other_commands(start, environment, tmp_path):
    hour = time.localtime().tm_hour
    peer = start(*LOOPBACK, "--quiet-hours", f"{hour:02}:00-{(hour + 3) % 24:02}:00")
    peer.wait_for("quiet")
    assert run_zlb(("doctor", "--probe", "--state-dir", str(tmp_path)), environment).code == 0
    assert not list_running(tmp_path)


def test_a_healthy_peer_does_not_hide_a_second_one(start, tmp_path):
    start("peer")
    with NodeEntry(tmp_path, "peer"):
        assert [finding.is_problem for finding in peer_probe.probe_peers(tmp_path)] == [False, True]


def test_probes_do_not_keep_an_idle_peer_alive(start, tmp_path, monkeypatch):
    monkeypatch.setattr(peer_probe, "ANSWER_S", 0.2)
    peer = start(*OWNER, "--exit-when-idle", "1s")
    wait_until(lambda: list_problems(tmp_path) == ["none runs on this machine"])
    assert peer.popen.wait(60) == 0
