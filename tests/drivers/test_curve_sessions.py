"""Encrypted sessions: a recorded one is worth nothing, and many of them leave nothing behind."""

import gc
import os
import socket
import threading
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest
import zmq

from tests.support.buses import Grid, connect, hear
from zlb.core.endpoints import parse, with_key
from zlb.drivers.curve import new_curve_key
from zlb.protocols.membership.admission import GridRole
from zlb.wire.messages import LoadUpdate

SESSIONS = 100
LEAK_BYTES = 2 << 20
"""Twenty KiB a context. A thousand contexts pass as well, and take ten times as long."""


@pytest.fixture
def grid() -> Iterator[Grid]:
    made = Grid()
    yield made
    made.close()


class Recorder:
    """Passes one connection on, and keeps what its dialler sends."""

    def __init__(self, port: int) -> None:
        self.sent = bytearray()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self._server = socket.create_connection(("127.0.0.1", port))
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        dialler, _ = self._listener.accept()
        threading.Thread(target=self._copy, args=(self._server, dialler), daemon=True).start()
        self._copy(dialler, self._server)

    def _copy(self, source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError), source, target:
            while data := source.recv(1 << 16):
                if target is self._server:
                    self.sent += data
                target.sendall(data)

    def close(self) -> None:
        self._listener.close()
        self._server.close()


def test_a_recorded_session_cannot_be_replayed(grid: Grid) -> None:
    with (
        closing(grid.machine("otter", GridRole.OWNER, listens=True)) as listener,
        closing(grid.machine("heron", GridRole.WORKER)) as dialler,
    ):
        assert listener.listen is not None
        own, port = parse(listener.listen).key, int(parse(listener.listen).port)
        with closing(Recorder(port)) as recorder:
            at = listener.listen
            listener.listen = with_key(f"tcp://127.0.0.1:{recorder.port}", own)
            connect(dialler, listener)
            listener.listen = at
            dialler.publish(LoadUpdate(dialler.me, 1, 1, 0, 0.0, 0, 1))
            hear(LoadUpdate, listener, dialler)
            recorded = bytes(recorder.sent)
        received = listener.received
        with socket.create_connection(("127.0.0.1", port), 20) as replay:
            replay.sendall(recorded)
            with suppress(ConnectionResetError):
                while replay.recv(1 << 16):  # until the listener hangs up
                    pass
        with closing(grid.machine("mole", GridRole.WORKER)) as honest:  # heard behind all that was replayed
            connect(honest, listener)
        assert listener.received == received + 1


@pytest.mark.slow
def test_contexts_with_keys_come_and_go_and_leave_nothing_behind() -> None:
    server, client = new_curve_key(), new_curve_key()
    before = 0
    for number in range(SESSIONS):
        context = zmq.Context[zmq.Socket[bytes]]()
        with context.socket(zmq.ROUTER) as listener, context.socket(zmq.DEALER) as dialler:
            listener.linger = dialler.linger = 0
            listener.curve_server, listener.curve_secretkey = 1, server.secret
            dialler.curve_serverkey = server.public
            dialler.curve_publickey, dialler.curve_secretkey = client
            port = listener.bind_to_random_port("tcp://127.0.0.1")
            dialler.connect(f"tcp://127.0.0.1:{port}")
            if number % 10 == 0:  # others end in the middle of a handshake
                dialler.send(b"hello")
                assert listener.recv_multipart()[1] == b"hello"
        context.term()
        if number == SESSIONS // 10:
            gc.collect()
            before, files = _resident_bytes(), len(os.listdir("/proc/self/fd"))
    gc.collect()
    assert _resident_bytes() - before < LEAK_BYTES
    assert len(os.listdir("/proc/self/fd")) <= files


def _resident_bytes() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
