"""Processes that may open few files: incoming connections do not use up all descriptors, and the limit is raised."""

import resource
import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from zlb.core.limits import DESCRIPTORS_MAX

LIMIT = 200
LISTEN = f"""
import logging, resource, sys
import zmq
from zlb.drivers.system.file_descriptors import ConnectionLimiter
logging.basicConfig(format="%(message)s", stream=sys.stdout)
resource.setrlimit(resource.RLIMIT_NOFILE, ({LIMIT}, {LIMIT}))
router = zmq.Context.instance().socket(zmq.ROUTER)
router.bind(sys.argv[1])
endpoint = router.getsockopt(zmq.LAST_ENDPOINT).rstrip(b"\\0").decode()
with ConnectionLimiter([endpoint]):
    print(endpoint, flush=True)
    sys.stdin.read()
"""
RAISE = """
import resource
from zlb.drivers.system.file_descriptors import raise_limit
resource.setrlimit(resource.RLIMIT_NOFILE, (64, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
raise_limit()
print(resource.getrlimit(resource.RLIMIT_NOFILE)[0])
"""


def connect(endpoint: str) -> socket.socket:
    transport, _, place = endpoint.partition("://")
    if transport == "tcp":
        host, _, port = place.partition(":")
        return socket.create_connection((host, int(port)), 30)
    stranger = socket.socket(socket.AF_UNIX)
    stranger.connect(place)
    stranger.settimeout(30)
    return stranger


# More over TCP than there are descriptors; over ipc libzmq would abort before anybody looks.
@pytest.mark.slow
@pytest.mark.parametrize(("transport", "count"), [("tcp", 2 * LIMIT), ("ipc", LIMIT - 30)])
def test_incoming_connections_do_not_take_the_last_descriptors(
    transport: str, count: int, tmp_path: Path
) -> None:
    at = "tcp://127.0.0.1:*" if transport == "tcp" else f"ipc://{tmp_path}/door"
    command = [sys.executable, "-c", LISTEN, at]
    with (
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process,
        ExitStack() as open_ones,
    ):
        assert process.stdout is not None
        endpoint = process.stdout.readline().strip()
        strangers = [open_ones.enter_context(connect(endpoint)) for _ in range(count)]
        for stranger in strangers[LIMIT * 3 // 4 :]:
            while stranger.recv(100):  # libzmq greets, then the connection ends
                pass
        assert strangers[0].recv(100)
        process.communicate()
    assert process.returncode == 0


def test_the_limit_is_raised_as_far_as_allowed() -> None:
    found = subprocess.run([sys.executable, "-c", RAISE], capture_output=True, text=True, check=True)
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    allowed = DESCRIPTORS_MAX if hard == resource.RLIM_INFINITY else min(hard, DESCRIPTORS_MAX)
    assert int(found.stdout) == allowed
