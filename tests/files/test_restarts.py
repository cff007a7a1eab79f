"""What `bin/compare files` does not draw: other writers, other threads, failed recoveries and late servers."""

import os
from concurrent.futures import ThreadPoolExecutor
from random import Random
from unittest.mock import Mock

import pytest

from zlb.core import files
from zlb.core.limits import SECOND
from zlb.drivers.bus.dealers import Dealers
from zlb.files import FileClient
from zlb.files.connection import FileConnection, NoFileServer
from zlb.files.unsynced_writes import UnsyncedWrites


@pytest.mark.parametrize("seed", range(10))
def test_each_byte_that_still_counts_is_resent_once(seed):
    rng, kept, expected = Random(seed), UnsyncedWrites(), {}
    for _ in range(60):
        offset = rng.randrange(40)
        if rng.random() < 0.4:
            kept.cut(offset)
            expected = {at: byte for at, byte in expected.items() if at < offset}
        elif rng.random() < 0.1:
            kept.clear()
            expected = {}
        else:
            data = rng.randbytes(rng.randint(1, 20))
            kept.add(files.WriteFile(files.Handle(1, 1, 1), offset, data))
            expected.update(enumerate(data, offset))
        resent = [pair for start, part in kept.list_surviving() for pair in enumerate(part, start)]
        assert resent == sorted(expected.items())


@pytest.fixture
def client(url, exported):
    with FileClient(url) as client:
        yield client


@pytest.fixture
def pretend_restart(client, monkeypatch):
    return lambda: monkeypatch.setattr(client.connection, "restarts", 1)


@pytest.mark.slow
def test_a_truncation_takes_one_request_and_is_not_repeated(client, exported, pretend_restart):
    with client.open_raw("a", os.O_RDWR | os.O_CREAT) as file:
        file.write(b"mine, too long")
        requests = client.connection.requests
        file.truncate(4)
        assert client.connection.requests == requests + 1
        with (exported / "a").open("ab") as other:
            other.write(b" theirs")
        pretend_restart()
    assert (exported / "a").read_bytes() == b"mine theirs"


@pytest.mark.slow
def test_another_thread_may_truncate(client, exported, pretend_restart):
    with client.open_raw("a", os.O_RDWR | os.O_CREAT) as file, ThreadPoolExecutor() as threads:
        file.write(b"abc")
        threads.submit(file.truncate, 1).result()
        pretend_restart()
    assert (exported / "a").read_bytes() == b"a"


@pytest.mark.slow
def test_a_recovery_that_has_failed_starts_over(client, exported, pretend_restart, monkeypatch):
    with client.open_raw("a", os.O_RDWR | os.O_CREAT) as file:
        file.write(b"abc")
        (exported / "a").write_bytes(b"")
        pretend_restart()
        with monkeypatch.context() as outage:
            outage.setattr(FileConnection, "ask_all", Mock(side_effect=NoFileServer))
            with pytest.raises(NoFileServer):
                file.sync()
    assert (exported / "a").read_bytes() == b"abc"


@pytest.mark.slow
def test_a_rename_leaves_a_file_with_a_longer_name_alone(client, exported):
    (exported / "a").touch()
    with client.open_raw("ab", os.O_RDWR | os.O_CREAT) as file:
        client.rename("a", "c")
        file.write(b"x")
    assert (exported / "ab").read_bytes() == b"x"


@pytest.mark.slow
def test_a_server_is_asked_as_soon_as_it_can_be_dialled(client, monkeypatch):
    dial, refusals = Dealers.dial, [None, None]
    monkeypatch.setattr(Dealers, "dial", lambda *arguments: refusals.pop() if refusals else dial(*arguments))
    monkeypatch.setattr("zlb.protocols.files.calls.SILENCE_NS", 1000 * SECOND)
    assert client.stat("").kind is files.FileKind.DIRECTORY and not refusals


@pytest.mark.slow
def test_what_a_second_handle_has_truncated_stays_away(client, exported, pretend_restart):
    with client.open_raw("a", os.O_RDWR | os.O_CREAT) as file:
        file.write(b"abc")
        client.open_raw("a", os.O_RDWR | os.O_TRUNC).close()
        pretend_restart()
    assert (exported / "a").read_bytes() == b""


@pytest.mark.slow
def test_a_read_that_meets_a_crash_still_has_the_own_writes(client, exported, pretend_restart, monkeypatch):
    monkeypatch.setattr("zlb.files.client.FILE_READ_BYTES_MAX", 1)
    data = bytes(range(200))
    with client.open_raw("a", os.O_RDWR | os.O_CREAT) as file:
        file.write(data)
        pieces = client.read_pieces(client.stat("a").handle, 0, 150)
        first = next(pieces)
        (exported / "a").write_bytes(b"")
        pretend_restart()
        assert b"".join([first, *pieces]) == data[:150]


@pytest.mark.slow
def test_a_refused_client_closes_its_bus_and_dials_again_later(url, exported, monkeypatch):
    """No thread would poll that bus, and libzmq would abort the process when the closed socket redials."""
    with FileClient(url) as client:
        with monkeypatch.context() as patch:
            patch.setattr("zlb.drivers.system.accounts.find_listener_account", lambda *_: "65533")
            with pytest.raises(NoFileServer, match="another account"):
                client.stat("")
        assert all(socket.closed for socket in client.connection._bus.guard.sockets)
        assert not list(client.list(""))
