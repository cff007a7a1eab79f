"""Runs with real processes whose machine stops, pauses or has a full disk."""

import errno
import math
import os
import signal
import sys
import time

import psutil
import pytest

import zlb
from tests.support.processes import ENOUGH_S, Peer
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform == "win32", reason="needs signals and sh")]


def test_calls_that_hide_interrupts_survive_a_stop_a_pause_and_a_drain(
    spawn, environment, tmp_path, pytestconfig, caplog
):
    def start_peer(listen):
        options = "--listen", listen, "--slots", "2", "--nice", "0"
        more = {"PYTHONPATH": str(pytestconfig.rootpath / "bench")}
        peer = spawn(Peer, "support.storm_peer", str(quiet), *options, prefix=("env",), more=more)
        peer.endpoint = peer.wait_for(r"listening on (\S+), ")[1]
        return peer

    def catch_interrupt(starts, gate):
        try:
            with starts.open("a") as file:
                print(os.getpid(), file=file)
            while not gate.exists():
                time.sleep(0.05)
        except KeyboardInterrupt:
            pass
        return gate.exists()

    def use_system(starts, gate):
        os.system(f"echo $$ >>{starts}; until [ -e {gate} ]; do sleep 0.05; done")
        return gate.exists()

    def list_pids():
        return list(map(int, starts.read_text().split()))

    def count_stopped():
        return sum(psutil.Process(pid).status() == psutil.STATUS_STOPPED for pid in list_pids()[2:])

    starts, gate, quiet = tmp_path / "starts", tmp_path / "gate", tmp_path / "quiet"
    starts.touch()
    peer = start_peer("tcp://127.0.0.1:*")
    with zlb.Grid(peer.endpoint, state_dir=environment["ZLB_STATE_DIR"], wait=math.inf) as grid:
        futures = [grid.submit(function, starts, gate) for function in (catch_interrupt, use_system)]
        wait_until(lambda: len(list_pids()) == 2)
        assert peer.end(signal.SIGTERM) == 0
        peer = start_peer(peer.endpoint)
        wait_until(lambda: len(list_pids()) == 4)

        quiet.touch()
        wait_until(lambda: count_stopped() == 2)
        quiet.unlink()
        wait_until(lambda: count_stopped() == 0)

        peer.popen.send_signal(signal.SIGUSR1)
        peer.wait_for("draining")
        gate.touch()
        assert [future.result(ENOUGH_S) for future in futures] == [True, True]
        assert peer.popen.wait(ENOUGH_S) == 0
    assert len(list_pids()) == 4
    assert "has left" in caplog.text and "is back" in caplog.text
    assert "repeated 2 calls (2 after a machine left), and lost " in caplog.text


@pytest.mark.parametrize(
    ("step", "checkpoint"),
    [
        ("workspace.outputs.receiver.write_outputs", None),
        ("calls.runners.result_buffers.create_file_blob", "map.db"),
    ],
)
def test_a_full_disk_of_the_submitter_ends_a_map(start_peer, tmp_path, monkeypatch, step, checkpoint):
    def refuse(*arguments):
        raise OSError(errno.ENOSPC, "No space left on device")

    def write(number):
        with open(f"{number}.out", "wb") as file:
            file.write(bytes(2_000_000))

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(f"zlb.{step}", refuse)
    with zlb.Grid(start_peer("--slots", "1").endpoint) as grid:
        results = grid.options(outputs="*.out").map(
            write, range(9), return_exceptions=True, checkpoint=checkpoint
        )
        with pytest.raises(zlb.JobFailed, match=r"cannot be stored on this machine: .*No space left"):
            next(results)
