"""A failure or cancellation affects only its own call."""

import errno
import resource
import sys
import threading
from concurrent import futures
from unittest.mock import Mock

import pytest

import zlb
from zlb.calls.future import Future

DEADLINE_S = 60


def test_a_callback_that_exits_does_not_end_the_runners_thread(caplog):
    future, seen = Future(Mock()), []
    future.add_done_callback(sys.exit)
    future.add_done_callback(seen.append)
    thread = threading.Thread(target=future.finish, args=(1, None))
    thread.start()
    thread.join()
    assert seen == [future]
    assert "SystemExit" in caplog.text


def test_cancel_stops_the_call_even_if_a_callback_exits():
    future = Future(stop := Mock())
    future.add_done_callback(sys.exit)
    with pytest.raises(SystemExit):
        future.cancel()
    stop.assert_called_once()


def test_simultaneous_cancels_stop_the_call_once(monkeypatch):
    barrier, cancel = threading.Barrier(2, timeout=DEADLINE_S), futures.Future.cancel

    def cancel_together(future):
        barrier.wait()
        return cancel(future)

    monkeypatch.setattr(futures.Future, "cancel", cancel_together)
    future = Future(stop := Mock())
    with futures.ThreadPoolExecutor(1) as threads:
        other = threads.submit(future.cancel)
        assert future.cancel()
        assert other.result()
    stop.assert_called_once()


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs prlimit")
def test_data_that_a_peer_could_not_store_is_sent_again(start_peer):
    peer, data = start_peer("--slots", "1"), bytes(4 << 20)
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    with zlb.Grid(peer.endpoint) as grid:
        resource.prlimit(peer.process.pid, resource.RLIMIT_FSIZE, (1 << 20, limits[1]))
        with pytest.raises(zlb.JobFailed, match="could not be stored"):
            grid.submit(len, data).result(DEADLINE_S)
        resource.prlimit(peer.process.pid, resource.RLIMIT_FSIZE, limits)
        assert grid.submit(len, data).result(DEADLINE_S) == len(data)


@pytest.mark.slow
def test_a_result_that_cannot_be_allocated_fails_only_its_call(start_peer, monkeypatch):
    errors, size = [MemoryError(), OSError(errno.ENOMEM, "no memory")], 4 << 20
    with zlb.Grid(start_peer("--slots", "1").endpoint) as grid:
        with monkeypatch.context() as patch:
            patch.setattr("zlb.calls.runners.result_buffers.allocate", Mock(side_effect=errors))
            with pytest.raises(MemoryError, match="cannot allocate"):
                grid.submit(bytes, size).result(DEADLINE_S)
            with pytest.raises(MemoryError, match="cannot allocate"):
                list(grid.map(bytes, [size], timeout=DEADLINE_S))
        assert len(grid.submit(bytes, size).result(DEADLINE_S)) == size


@pytest.mark.slow
def test_shutdown_does_not_cancel_a_call_that_has_a_free_slot(monkeypatch):
    monkeypatch.setattr(
        "zlb.calls.runners.local_runner.LocalRunner.kick", Mock()
    )  # the pool's thread is late
    monkeypatch.setattr("zlb.calls.pool.worker_pool.DISPATCH_WAIT_S", DEADLINE_S)
    grid = zlb.Grid(max_workers=1)
    future = grid.submit(abs, -1)
    grid.shutdown(cancel_futures=True)
    assert future.result(0) == 1
