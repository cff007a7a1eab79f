"""A program keeps file descriptors for itself, however many peers it dials."""

import subprocess
import sys

import pytest

PROGRAM = """
import os, resource, sys, zmq
from zlb.drivers.bus.bus import Bus
from zlb.wire.messages import KeepAlive

resource.setrlimit(resource.RLIMIT_NOFILE, (128, int(sys.argv[1])))
bus = Bus("me", zmq.Context(), None, None)
endpoints = [f"ipc://@{os.getpid()}-{number}" for number in range(100)]
bus.send(endpoints[0], KeepAlive())
bus.hang_up(endpoints[0])  # this one's descriptors are given back
for endpoint in endpoints:
    bus.send(endpoint, KeepAlive())
files = [os.dup(0) for _ in range(40)]
print(len(endpoints) - bus.counts["undialled"], flush=True)
os._exit(0)
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="it counts Linux's descriptors")
@pytest.mark.parametrize(("hard_limit", "dialled"), [(1024, 100), (128, 32)])
def test_links_raise_the_soft_limit_or_keep_to_half_of_the_hard_one(hard_limit, dialled):
    command = [sys.executable, "-c", PROGRAM, str(hard_limit)]
    ended = subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60, check=False
    )
    assert ended.stdout == f"{dialled}\n", ended.stderr
    assert ended.stderr.count("raise ulimit -n") == (dialled < 100)
