"""No terminal, pipe, lock or directory stops or ends a process: real ones, with real obstacles in their way."""

import fcntl
import os
import pty
import signal
import subprocess
import sys
import termios
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.processes import ENOUGH_S, Answer, Peer

pytestmark = pytest.mark.slow

SEARCH = ("-d", "16", "--all", "--range", ":1M", "-q")
HITS = 16


def test_a_peer_works_and_ends_while_its_terminal_is_stopped(
    environment: dict[str, str], submit: Callable[..., Answer], tmp_path: Path
) -> None:
    master, slave = pty.openpty()
    endpoint = f"ipc://{tmp_path}/peer"
    command = [
        sys.executable,
        "-P",
        "-m",
        "zlb.cli.commands.peer",
        "-v",
        "--slots",
        "1",
        "--listen",
        endpoint,
    ]
    with subprocess.Popen(command, stdin=slave, stdout=slave, stderr=slave, env=environment) as peer:
        try:
            assert b"listening on" in os.read(master, 1000)
            termios.tcflow(slave, termios.TCOOFF)
            for _ in range(2):
                answer = submit("--peer", endpoint, *SEARCH)
                assert (answer.code, len(answer.integers)) == (0, HITS)
            peer.send_signal(signal.SIGTERM)
            assert peer.wait(ENOUGH_S) == 0
        finally:
            peer.kill()
    os.close(master)
    os.close(slave)


def test_a_reader_who_pauses_gets_every_hit(environment: dict[str, str]) -> None:
    command = [sys.executable, "-P", "-m", "zlb.cli.commands.submit", "-d", "0", "--all", "--range", ":9000"]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=environment
    ) as job:
        assert job.stdout is not None and job.stderr is not None
        assert sum(1 for _ in job.stdout) == 9000  # ten times what a pipe holds
        assert "complete: 9000 hits" in job.stderr.read()
    assert job.returncode == 0


def test_a_job_ends_when_its_reader_has_gone(environment: dict[str, str]) -> None:
    command = [
        sys.executable,
        "-P",
        "-m",
        "zlb.cli.commands.submit",
        "-d",
        "8",
        "--all",
        "--range",
        ":2^60",
        "-q",
    ]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment) as job:
        assert job.stdout is not None
        job.stdout.readline()
        job.stdout.close()
        assert job.wait(ENOUGH_S) == 141


def test_a_search_without_a_state_directory_says_so_once(submit: Callable[..., Answer]) -> None:
    answer = submit(*SEARCH, more={"ZLB_STATE_DIR": "/dev/null/state"})
    assert (answer.code, len(answer.integers)) == (0, HITS)
    (line,) = answer.err.splitlines()
    assert line.startswith("zlb: state directory /dev/null/state cannot be used (Not a directory)")


def test_a_peer_without_a_state_directory_works_all_the_same(
    spawn: Callable[..., Peer], submit: Callable[..., Answer]
) -> None:
    options = "--listen", "tcp://127.0.0.1:*", "--slots", "1"
    peer = spawn(Peer, "zlb.cli.commands.peer", *options, more={"ZLB_STATE_DIR": "/dev/null/state"})
    peer.wait_for("state directory /dev/null/state cannot be used")
    endpoint = peer.wait_for(r" listening on (\S+), ")[1]
    assert len(submit("--peer", endpoint, *SEARCH).integers) == HITS
    assert peer.end(signal.SIGTERM) == 0
    peer.wait_for("^bye$")
    assert sum("state directory" in line for line in peer.said) == 1


def test_a_search_ends_well_though_a_stopped_process_has_locked_the_state(
    peer: Callable[..., Peer], submit: Callable[..., Answer], tmp_path: Path
) -> None:
    at = peer().endpoint
    lock = os.open(tmp_path, os.O_RDONLY)
    fcntl.flock(lock, fcntl.LOCK_EX)
    answer = submit("--peer", at, *SEARCH, "--state-dir", str(tmp_path))
    os.close(lock)
    assert (answer.code, len(answer.integers)) == (0, HITS)
    assert "another process has locked it" in answer.err
