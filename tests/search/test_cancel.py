"""Cancelling a job at a tracker keeps everything that real peers have searched."""

import signal

import pytest

from tests.support.processes import Peer, Tracker, free_endpoints, pause


@pytest.mark.slow
def test_every_searched_integer_is_credited(spawn, zlb, tmp_path) -> None:
    at = "--tracker", *free_endpoints(1)
    spawn(
        Tracker, "zlb.cli.commands.tracker", "--data", str(tmp_path), "--bootstrap", "--listen", at[1]
    ).wait_for("listening")
    options = "--listen", "tcp://127.0.0.1:*", "--slots", "1", "--nice", "0", "--max-cpu", "50", "--json"
    peer = spawn(Peer, "zlb.cli.commands.peer", *at, *options)
    job = zlb("submit", *at, "-r", ":2**36", "-d", "20", "--all", "--detach").out.strip()
    while not zlb("result", job, *at).out:
        pause()
    assert zlb("cancel", *at).code == 0
    peer.end(signal.SIGTERM)
    searched = peer.wait_for_event("worked")["integers"]
    assert [line["integers"] for line in zlb("credit", job, *at, "--json").events] == [searched]
