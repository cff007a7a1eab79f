"""Peers and trackers to use from Python."""

import os
import re
import signal
import threading
from collections.abc import Callable, Iterator

import pytest

from tests.support.module_process import ModuleProcess


class RunningNode:
    """A `zlb-peer` or `zlb-tracker` process that listens at `endpoint`."""

    def __init__(self, command: str, *arguments: str) -> None:
        self.process = ModuleProcess(f"zlb.cli.commands.{command}", arguments, os.environ)
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        found = re.match(r"(\S+) listening on ([^\s,]+)", line)
        assert found is not None, line
        self.node, self.endpoint = found.groups()

    def wait_for(self, *lines: str) -> None:
        """Read what it prints until all these lines have come."""
        assert self.process.stdout is not None
        timer = threading.Timer(60, self.process.kill)
        timer.start()
        missing = {*lines}
        while missing:
            line = self.process.stdout.readline()
            assert line, f"{self.node} never printed {missing}"
            missing.discard(line)
        timer.cancel()

    def end_and_read_input(self) -> tuple[int, int]:
        """Stop it. Return how many MB of input it says it has fetched once, and how many of them from other peers."""
        assert self.process.stdout is not None
        self.process.send_signal(signal.SIGTERM)
        output = self.process.stdout.read()
        found = re.findall(r"fetched (\d+) MB of input, (\d+) MB of it from other peers", output)
        assert len(found) == 1, output
        return int(found[0][0]), int(found[0][1])

    def end(self) -> None:
        self.process.kill()
        self.process.wait()
        assert self.process.stdout is not None
        self.process.stdout.close()


@pytest.fixture(scope="session")
def state_dir(tmp_path_factory: pytest.TempPathFactory) -> str:
    """The state directory of our user."""
    return str(tmp_path_factory.mktemp("state"))


@pytest.fixture
def start_node(state_dir: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., RunningNode]]:
    """Start commands of our user; they end with the test."""
    monkeypatch.setenv("ZLB_STATE_DIR", state_dir)
    started: list[RunningNode] = []

    def start(command: str, *arguments: str) -> RunningNode:
        started.append(RunningNode(command, "--listen", "tcp://127.0.0.1:*", *arguments))
        return started[-1]

    yield start
    for node in started:
        node.end()


@pytest.fixture
def start_peer(start_node: Callable[..., RunningNode]) -> Callable[..., RunningNode]:
    """Start peers of our user."""
    return lambda *arguments: start_node("peer", "--nice", "0", *arguments)


@pytest.fixture
def three_peers(start_peer, tmp_path_factory) -> list[RunningNode]:
    """Peers with a slot each that know each other. Like separate machines, they share no files."""
    peers = []
    with pytest.MonkeyPatch.context() as patch:
        for _ in range(3):
            patch.setenv("TMPDIR", str(tmp_path_factory.mktemp("peer")))
            peers.append(start_peer("--slots", "1", *(("--peer", peers[0].endpoint) if peers else ())))
    for peer in peers:
        peer.wait_for(*(f"{other.node} joined\n" for other in peers if other is not peer))
    return peers
