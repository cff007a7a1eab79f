"""Watch peers share work without a dispatcher: one gets all tasks, one is killed, and one is stopped for a while.

    python examples/decentralised_balancer.py [--peers 8] [--tasks 2000]

Each peer is told the address of one other. Every second a line shows how many tasks each has done.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
import time
from collections import Counter

from zlb.drivers.temporary_state import temporary_state
from zlb.tasks import TaskEnded, make_task, run_tasks

TASK_S = 0.02
STOPPED_S = 5


class Peer:
    """A `zlb-peer` of one slot, which dials the peer at `known`."""

    def __init__(self, known: str = "") -> None:
        command = [sys.executable, "-m", "zlb", "peer", "--listen=tcp://127.0.0.1:*", "--slots=1", "--json"]
        command += ["--peer", known] * bool(known)
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)

    def read_start(self) -> None:
        """Wait until it listens."""
        assert self.process.stdout is not None
        started = json.loads(self.process.stdout.readline())
        self.name, self.endpoint = started["node"], started["endpoint"]


class Story:
    """What happens to the peers while they work, and what they have done."""

    def __init__(self, peers: list[Peer], tasks: int) -> None:
        self.peers, self.tasks = peers, tasks
        self.done: Counter[str] = Counter()
        self.began = self.said_at = time.monotonic()
        self.stopped_at = 0.0

    def on_event(self, event: object) -> None:
        """Count a result. After a fifth of all kill a peer and stop another, which goes on five seconds later."""
        if not isinstance(event, TaskEnded):
            return
        self.done[event.worker] += 1
        *_, sleeper, victim = self.peers
        now = time.monotonic()
        if self.done.total() == self.tasks // 5:
            victim.process.kill()
            os.kill(sleeper.process.pid, signal.SIGSTOP)
            self.stopped_at = now
            self.say(f"{victim.name} is killed, {sleeper.name} is stopped")
        if self.stopped_at and now - self.stopped_at >= STOPPED_S:
            os.kill(sleeper.process.pid, signal.SIGCONT)
            self.stopped_at = 0.0
            self.say(f"{sleeper.name} goes on")
        if now - self.said_at >= 1 or self.done.total() == self.tasks:
            self.said_at = now
            self.say("  ".join(f"{self.done[peer.name]:4}" for peer in self.peers))

    def say(self, text: str) -> None:
        """Print a line with the time."""
        print(f"{time.monotonic() - self.began:5.1f} s  {text}", flush=True)


def main() -> None:
    """Start the peers, give all tasks to the first, and print who does them."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--peers", type=int, default=8, choices=range(3, 33), metavar="N")
    parser.add_argument("--tasks", type=int, default=2_000, metavar="N")
    options = parser.parse_args()
    tasks = [
        make_task(f"t{number}", "sleep", {"seconds": TASK_S}, cost_ns=int(TASK_S * 1e9))
        for number in range(options.tasks)
    ]
    peers = [Peer()]
    try:
        peers[0].read_start()
        peers += [Peer(peers[0].endpoint) for _ in range(1, options.peers)]
        for peer in peers[1:]:
            peer.read_start()
        story = Story(peers, len(tasks))
        left = run_tasks(tasks, (peers[0].endpoint,), story.on_event, explore=False)
        print(f"{story.done.total()} tasks done by {len(story.done)} peers, {left} lost")
    finally:
        for peer in peers:
            peer.process.kill()
            peer.process.wait()


if __name__ == "__main__":
    with temporary_state():
        main()
