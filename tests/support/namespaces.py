"""Machines with an address each on one desk: network namespaces, linked by a bridge. Needs root, in a container say."""

import ctypes
import itertools
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.support.module_process import NETWORK, start_fork_server
from tests.support.processes import ENOUGH_S, Answer, Peer, run_zlb

CLONE_NEWNET = 0x40000000
NETWORKS = itertools.cycle("abcdefgh")
"""What is taken down takes its time to go, and its name with it."""
ISOLATED = ["unshare", "--net", "--map-root-user", "--pid", "--mount-proc", "--kill-child"]
"""All ports are free in there, and every process ends with the shell."""


def ip(*words: str) -> None:
    """Run `ip WORDS`; raises what its failure is."""
    subprocess.run(["ip", *words], check=True, capture_output=True, timeout=ENOUGH_S)


class Network:
    """A bridge, and a namespace for each machine, linked to it. `here` is this one's address there."""

    def __init__(self, name: str, machines: int) -> None:
        self.name, self.bridge = name, f"{name}b"
        octet = 1 + (os.getpid() + ord(name[-1])) % 250
        self.hosts = [f"10.213.{octet}.{number + 1}" for number in range(machines)]
        ip("link", "add", self.bridge, "type", "bridge")
        self.here = f"10.213.{octet}.254"
        ip("addr", "add", f"{self.here}/24", "dev", self.bridge)
        ip("link", "set", self.bridge, "up")
        for number, host in enumerate(self.hosts):
            inside = self.namespace(number)
            ip("netns", "add", inside)
            ip("link", "add", f"{name}{number}", "type", "veth", "peer", "name", "eth0", "netns", inside)
            ip("link", "set", f"{name}{number}", "master", self.bridge, "up")
            ip("-n", inside, "addr", "add", f"{host}/24", "dev", "eth0")
            for device in ("lo", "eth0"):
                ip("-n", inside, "link", "set", device, "up")

    def namespace(self, number: int) -> str:
        """Return the name of a machine's namespace."""
        return f"{self.name}{number}"

    def cut(self, *numbers: int) -> None:
        """Nothing reaches these machines, nor comes from them."""
        for number in numbers:
            ip("link", "set", f"{self.name}{number}", "down")

    def heal(self) -> None:
        """Everybody reaches everybody."""
        for number in range(len(self.hosts)):
            ip("link", "set", f"{self.name}{number}", "up")

    def close(self) -> None:
        """Take it all away."""
        for number in range(len(self.hosts)):
            ip("netns", "del", self.namespace(number))
        ip("link", "del", self.bridge)


@contextmanager
def network(machines: int) -> Iterator[Network]:
    """Meanwhile there is one; skips the test where that is not allowed."""
    if shutil.which("ip") is None or os.geteuid() != 0:
        pytest.skip("needs `ip netns`, and the right to use it")
    try:
        made = Network(f"zlb{os.getpid() % 10_000}{next(NETWORKS)}", machines)
    except subprocess.CalledProcessError as error:
        pytest.skip(f"no network namespaces here: {error.stderr.decode().strip()}")
    try:
        yield made
    finally:
        made.close()


@contextmanager
def own_network() -> Iterator[None]:
    """Give this thread and what it starts a loopback of their own, where the bridges of other tests cannot be seen.

    Without the right to do so it changes nothing, as other tests then make no bridges either.
    """
    libc = ctypes.CDLL(None)
    start_fork_server()  # in the first namespace, since later tests use it too
    with open(NETWORK, "rb") as first:
        if shutil.which("ip") is None or libc.unshare(CLONE_NEWNET) != 0:
            yield
            return
        try:
            ip("link", "set", "lo", "up")
            yield
        finally:
            assert libc.setns(first.fileno(), CLONE_NEWNET) == 0


@dataclass
class Machine:
    """A namespace and a home of its own."""

    where: tuple[str, ...]
    home: Path
    spawn: Callable[..., Any]

    @property
    def environment(self) -> dict[str, str]:
        return {"HOME": str(self.home), "ZLB_STATE_DIR": "", "XDG_STATE_HOME": ""}

    def start(self, *arguments: str) -> Peer:
        """Start `zlb ARGUMENTS`."""
        started: Peer = self.spawn(Peer, "zlb.cli.main", *arguments, prefix=self.where, more=self.environment)
        return started

    def zlb(self, *arguments: str) -> Answer:
        """Run `zlb ARGUMENTS` to its end."""
        kept = {name: value for name, value in os.environ.items() if not name.startswith("ZLB_")}
        kept["ZLB_KERNEL_DIR"] = os.environ["ZLB_KERNEL_DIR"]
        return run_zlb(arguments, kept | self.environment, self.where)
