"""Pass values down a tree of followers, which repairs itself when one of them is killed.

    python examples/feed_tree.py

Each node may have only one child here, so three followers are enough for three levels.
"""

import re
import subprocess
import sys
from contextlib import ExitStack

from zlb.drivers.temporary_state import temporary_state


class Node:
    """A `zlb feed publish` or `zlb feed follow` process. It is killed when `cleanup` closes."""

    def __init__(self, cleanup: ExitStack, action: str, *options: str) -> None:
        command = [sys.executable, "-m", "zlb", "feed", action, "temperature", "--children=1", *options]
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )
        cleanup.enter_context(self.process)
        cleanup.callback(self.process.kill)

    def wait_for(self, pattern: str) -> str:
        """Read the output up to a line that matches `pattern`, and return the pattern's group."""
        assert self.process.stdout is not None
        line = ""
        for line in self.process.stdout:
            if found := re.search(pattern, line):
                return found[1]
        sys.exit(f"zlb feed has ended: {line}")


def publish(value: str, publisher: Node, followers: dict[str, Node]) -> None:
    """Write a value to the publisher's stdin, and wait until every follower has printed it."""
    print(f"The publisher sends {value}.")
    print(value, file=publisher.process.stdin, flush=True)
    for name, follower in followers.items():
        print(f"  {name} receives", follower.wait_for(r"^([\d.]+)$"))


with temporary_state(), ExitStack() as cleanup:
    publisher = Node(cleanup, "publish")
    endpoint = publisher.wait_for(r"is published at (\S+)")
    print(f"The feed is published at {endpoint}. Each node serves one follower.")

    followers = {}
    for name in "ABC":
        followers[name] = Node(cleanup, "follow", "--peer", endpoint, "--verbose")
        print(f"  {name} joins on level", followers[name].wait_for(r"is on level (\d+)"))
    publish("21.5", publisher, followers)

    print("A is killed, so the followers below it must reattach.")
    followers.pop("A").process.kill()
    publish("21.6", publisher, followers)
