"""Whoever starts a program without options opens no port to others: the kernel's own table says so."""

import subprocess
from collections.abc import Callable, Iterator
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest

from tests.support.namespaces import Network, network
from tests.support.processes import ENOUGH_S, Peer

pytestmark = pytest.mark.slow

PROGRAMS = {
    "peer": ((), "listening on"),
    "tracker": (("--bootstrap", "--data", "{}/log"), "listening on"),
    "files": (("serve", "{}"), "zlb://"),
    "feed": (("publish", "prices"), "published at"),
}


@pytest.fixture
def net() -> Iterator[Network]:
    with network(1) as made:
        yield made


def test_by_default_only_this_machine_reaches_a_program(
    net: Network, spawn: Callable[..., Any], tmp_path: Path
) -> None:
    inside = "ip", "netns", "exec", net.namespace(0)
    programs = []
    for name, (words, _) in PROGRAMS.items():
        arguments = (word.format(tmp_path) for word in words)
        more = {"ZLB_STATE_DIR": str(tmp_path / name)}
        programs.append(spawn(Peer, "zlb", name, *arguments, prefix=inside, more=more))
    for program, (_, begun) in zip(programs, PROGRAMS.values(), strict=True):
        program.wait_for(begun)
    table = subprocess.check_output([*inside, "ss", "-Hltn"], text=True, timeout=ENOUGH_S)
    hosts = [line.split()[3].rpartition(":")[0].strip("[]") for line in table.splitlines()]
    assert len(hosts) >= len(PROGRAMS), table
    assert all(ip_address(host).is_loopback for host in hosts), table
