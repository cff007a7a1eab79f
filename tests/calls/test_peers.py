"""`zlb.Grid("tcp://…")`: functions run on peers that let us."""

import logging
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from contextlib import closing
from logging.handlers import QueueHandler
from queue import SimpleQueue

import pytest

import zlb
from tests.support.waiting import wait_until
from zlb.membership.grid_target import find_target
from zlb.protocols.calls.channel import CallChannel

pytestmark = pytest.mark.slow

DEADLINE_S = 60


def test_functions_run_on_peers_and_report_which_peer_ran_them(start_peer):
    peer = start_peer("--slots", "2")
    with zlb.Grid(peer.endpoint) as grid:
        factor = 3
        future = grid.submit(lambda x: print("hello") or x * factor, 5)
        assert future.result(DEADLINE_S) == 15
        assert (future.where, future.output) == (peer.node, "hello\n")
        assert grid.submit(os.getppid).result() == peer.process.pid
        assert list(grid.map(lambda x: x * factor, range(5_000))) == list(range(0, 15_000, 3))
        with pytest.raises(ZeroDivisionError) as caught:
            grid.submit(lambda: 1 // 0).result()
        assert "ZeroDivisionError" in str(caught.value.__cause__)
        assert caught.value.__notes__ == [f"raised on {peer.node}"]
        with pytest.raises(ModuleNotFoundError) as caught:
            next(grid.map(__import__, ["not_there"]))
        advice = 'install it there with requirements="auto" or "all", or with zlb grid add --package, '
        advice += "or if it is your own, import it in your program"
        assert caught.value.__notes__ == [f"raised on {peer.node}: {advice}"]


PROGRAM = """
import sys
import zlb
from shapes import Square

def measure(square):
    import shapes.lines  # nobody has imported it before
    return shapes.lines.stretch(square.side)

with zlb.Grid(sys.argv[1]) as grid:
    print(grid.submit(measure, Square(5)).result(), grid.submit(Square, 7).result().side)
"""


def test_modules_of_a_program_travel_to_peers_which_keep_programs_apart(start_peer, tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
    peer = start_peer("--slots", "1")
    for name, factor in (("one", 2), ("other", 3), ("one", 4)):
        package = tmp_path / name / "shapes"
        package.mkdir(parents=True, exist_ok=True)
        (package.parent / "program.py").write_text(PROGRAM)
        factors = package.parent / "factors.py"
        second = int(factors.stat().st_mtime) if factors.exists() else 0
        factors.write_text(f"FACTOR = {factor}")
        if cached := next(package.parent.glob("__pycache__/factors.*"), None):
            # An edit of the same size within the same second, which Python's own bytecode cache misses.
            os.utime(cached, (second, second))
            os.utime(factors, (second + 0.5, second + 0.5))
        (package / "__init__.py").write_text(
            "class Square:\n    def __init__(self, side):\n        self.side = side"
        )
        (package / "lines.py").write_text(
            "from factors import FACTOR\n\ndef stretch(side):\n    return side * FACTOR"
        )
        command = [sys.executable, package.parent / "program.py", peer.endpoint]
        ended = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
        assert (ended.stdout, ended.stderr) == (f"{5 * factor} 7\n", "")


def test_the_variables_of_the_commands_mean_the_same_here(monkeypatch, tmp_path):
    monkeypatch.setenv("ZLB_PEERS", "127.0.0.1:7001,tcp://127.0.0.1:7002")
    assert find_target((), tmp_path, 1).peers == ("tcp://127.0.0.1:7001", "tcp://127.0.0.1:7002")
    assert repr(zlb.Grid("lab:7001")) == "<Grid: tcp://lab:7001>"


def test_a_peer_refuses_functions_of_strangers_and_says_what_would_let_them_in(start_peer, tmp_path):
    peer = start_peer()
    how = r"takes no functions from this key .zlb-peer --functions-from (\S+)\)"
    with zlb.Grid(peer.endpoint, state_dir=tmp_path) as grid, pytest.raises(zlb.Refused, match=how) as caught:
        grid.submit(abs, -1)
    key = str(caught.value).rpartition(" ")[2].rstrip(")")
    friend = start_peer("--functions-from", key)
    warnings = SimpleQueue()
    handler = QueueHandler(warnings)
    logging.getLogger("zlb").addHandler(handler)
    with zlb.Grid(friend.endpoint, peer.endpoint, state_dir=tmp_path) as grid:
        assert grid.submit(abs, -1).result(DEADLINE_S) == 1
        warning = warnings.get(timeout=DEADLINE_S).getMessage()
        assert warning.startswith(f"no functions run on {peer.node}: it takes no functions from this key")
    logging.getLogger("zlb").removeHandler(handler)


def test_a_running_call_is_cancelled_on_its_peer(start_peer, tmp_path):
    def spin(path):
        path.write_text(str(os.getpid()))
        while True:
            pass

    peer, path = start_peer("--slots", "1"), tmp_path / "pid"
    with zlb.Grid(peer.endpoint) as grid:
        future = grid.submit(spin, path)
        waiting = threading.Event()
        while not (path.exists() and path.read_text()):
            waiting.wait(0.01)
        assert future.cancel()
        assert grid.submit(abs, -1).result(DEADLINE_S) == 1
        with pytest.raises(TimeoutError):
            grid.options(timeout=0.2).submit(spin, path).result(DEADLINE_S)
        with pytest.raises(zlb.WorkerLost, match=f"SIGKILL on {peer.node}"):
            grid.options(retries=0).submit(lambda: os.kill(os.getpid(), signal.SIGKILL)).result(DEADLINE_S)


def test_a_map_survives_a_killed_peer(start_peer):
    peers = [start_peer("--slots", "1") for _ in range(2)]
    with zlb.Grid(*(peer.endpoint for peer in peers)) as grid:
        results = grid.map(lambda n: time.sleep(n % 7 / 1000) or n, range(600))
        got = [next(results) for _ in range(100)]
        peers[0].process.kill()
        assert got + list(results) == list(range(600))


def test_calls_fail_once_all_peers_have_been_gone_for_long(start_peer, monkeypatch):
    monkeypatch.setattr("zlb.core.limits.NO_PEER_NS_MAX", 100_000_000)
    peer = start_peer("--slots", "1")
    with zlb.Grid(peer.endpoint) as grid:
        futures = [grid.submit(signal.pause) for _ in range(3)]
        peer.process.kill()
        for future in futures:
            with pytest.raises(zlb.JobFailed, match=r"all peers have been gone for 0.1 s"):
                future.result(DEADLINE_S)


def test_only_a_map_with_a_checkpoint_waits_without_limit(start_peer, monkeypatch, tmp_path, caplog):
    monkeypatch.setattr("zlb.protocols.calls.wait_reasons.EXPLAIN_TICKS", 1)
    peer = start_peer("--slots", "1")
    with zlb.Grid(peer.endpoint) as grid, zlb.Grid(peer.endpoint, wait=0) as impatient:
        assert grid.count_slots() == impatient.count_slots() == 1
        peer.process.send_signal(signal.SIGTERM)
        peer.process.wait(DEADLINE_S)
        with closing(grid.map(abs, [1], checkpoint=tmp_path / "a.db")):
            wait_until(lambda: "none is connected, and they wait without limit" in caplog.text)
        with pytest.raises(zlb.JobFailed, match="gone for 0 s"):
            next(impatient.map(abs, [1], checkpoint=tmp_path / "b.db"))


def test_nobody_there_is_told():
    with zlb.Grid("tcp://127.0.0.1:1") as grid, pytest.raises(zlb.Unreachable, match=r"tcp://127\.0\.0\.1:1"):
        grid.submit(abs, -1)
    with pytest.raises(ValueError, match="not a valid endpoint"):
        zlb.Grid("lab/one")


def test_large_arguments_travel_once_and_large_results_come_back(start_peer):
    numpy = pytest.importorskip("numpy")
    peer = start_peer("--slots", "1")
    table = numpy.arange(1 << 20)
    with zlb.Grid(peer.endpoint) as grid:
        futures = [grid.submit(lambda table, by: table * by, table, by) for by in range(3)]
        table += 1  # what was submitted stays as it was
        for by, future in enumerate(futures):
            assert (future.result(DEADLINE_S) == numpy.arange(1 << 20) * by).all()
        assert grid.submit(len, "x" * 1_000_000).result(DEADLINE_S) == 1_000_000


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_a_call_without_retries_is_lost_with_its_peer(start_peer, number):
    peers = [start_peer("--slots", "1") for _ in range(2)]
    with zlb.Grid(*(peer.endpoint for peer in peers)) as grid:
        future = grid.options(retries=0).submit(lambda: os.kill(os.getppid(), number) or signal.pause())
        with pytest.raises(zlb.WorkerLost, match="the loss of its peer"):
            future.result(DEADLINE_S)
        assert grid.submit(abs, -1).result(DEADLINE_S) == 1


def test_calls_move_away_from_a_peer_that_lacks_a_package(start_peer):
    lacking, complete = (start_peer("--slots", "1") for _ in range(2))
    pid = lacking.process.pid

    def need_package(_=None):
        if os.getppid() == pid:
            __import__("not_there")

    class Argument:
        def __reduce__(self):
            return need_package, ()

    with zlb.Grid(lacking.endpoint, complete.endpoint) as grid:
        while grid.count_slots() < 2:
            time.sleep(0.01)
        futures = [grid.options(retries=0).submit(bool, Argument()) for _ in range(30)]
        futures += [grid.submit(need_package) for _ in range(30)]
        assert {future.result(DEADLINE_S) or future.where for future in futures} == {complete.node}


def test_max_workers_limits_the_calls_on_peers(start_peer):
    peer = start_peer("--slots", "2")
    with zlb.Grid(peer.endpoint, max_workers=1) as grid:
        [(_, parent)] = set(grid.map(lambda _: (os.getpid(), os.getppid()), range(50)))
        assert (parent, grid.count_slots()) == (peer.process.pid, 1)


def test_a_failed_initializer_is_reported(start_peer):
    with zlb.Grid(start_peer().endpoint, initializer=int, initargs=["x"]) as grid:
        error = grid.submit(abs, 1).exception(DEADLINE_S)
    assert isinstance(error, zlb.WorkerLost) and "the initializer failed: ValueError" in str(error)


def test_joblib_sends_arrays_and_lists_once(start_peer, monkeypatch):
    joblib, numpy = pytest.importorskip("joblib"), pytest.importorskip("numpy")
    sent, put_blob = [], CallChannel.put_blob
    monkeypatch.setattr(
        CallChannel, "put_blob", lambda self, blob, at: sent.append(blob.size) or put_blob(self, blob, at)
    )
    table, names = numpy.arange(50_000), [f"name {n}" for n in range(20_000)]
    look_up = joblib.delayed(lambda n, table, names: names[table[n]])
    with zlb.Grid(start_peer("--slots", "2").endpoint) as grid, grid.joblib():
        assert joblib.Parallel(batch_size=1)(look_up(n, table, names) for n in range(9)) == names[:9]
    assert sent.count(table.nbytes) == 1 and len(sent) == len(set(sent))


@pytest.mark.parametrize(("directories", "transfers"), [("aa", 1), ("ab", 2)])
def test_peers_of_one_machine_share_the_file_of_a_put(
    start_peer, monkeypatch, tmp_path, directories, transfers
):
    sent, put_blob, peers = [], CallChannel.put_blob, []
    monkeypatch.setattr(
        CallChannel, "put_blob", lambda self, blob, at: sent.append(blob.size) or put_blob(self, blob, at)
    )
    for name in directories:
        (tmp_path / name).mkdir(exist_ok=True)
        monkeypatch.setenv("TMPDIR", str(tmp_path / name))
        peers.append(start_peer("--slots", "1"))

    def meet(data):
        (tmp_path / f"at-{os.getppid()}").touch()
        while len(list(tmp_path.glob("at-*"))) < 2:
            time.sleep(0.01)
        return data.count(b"x")

    with zlb.Grid(*(peer.endpoint for peer in peers)) as grid:
        data = grid.put(b"x" * 9_000_000)
        assert list(grid.map(meet, [data, data], timeout=DEADLINE_S)) == [9_000_000] * 2
        files = [path.stat() for path in tmp_path.glob("*/*/blob-*")]
    assert len({file.st_ino for file in files if file.st_size >= 9_000_000}) == transfers
    assert sum(size >= 9_000_000 for size in sent) == transfers


def test_a_silent_peer_is_checked_where_it_was_reached_not_where_it_advertises(start_peer, monkeypatch):
    checked = SimpleQueue()
    monkeypatch.setattr("zlb.calls.runners.farewell._refuses_connections", checked.put)
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        peer = start_peer("--advertise", f"tcp://127.0.0.1:{refusing.getsockname()[1]}")
        with zlb.Grid(peer.endpoint) as grid:
            assert grid.submit(abs, -1).result(DEADLINE_S) == 1
            peer.process.kill()
            assert checked.get(timeout=DEADLINE_S) == peer.endpoint
