"""What a peer does with functions that it cannot run, or whose results are too large."""

import os
import pickle
import signal
import subprocess
import sys
import threading
from queue import SimpleQueue

import msgspec
import pytest

from zlb.calls import function_runs
from zlb.calls.call_batch import Batch, BatchEnd, Returned
from zlb.calls.function_runs import FunctionOwners, FunctionRuns
from zlb.calls.pickled_calls import unpack_results
from zlb.calls.task_processes import TaskProcesses
from zlb.core.ids import RunId
from zlb.core.work import CallFunctions, Failed
from zlb.drivers.kernel_threads import Workers
from zlb.membership.signing_key import own_key
from zlb.wire.function_messages import PythonCalls, SignedCalls

encode = msgspec.msgpack.encode


@pytest.mark.parametrize("signed", [True, False])
def test_results_beyond_the_limit_and_false_signatures_are_refused_in_a_line(
    tmp_path, monkeypatch, signed
) -> None:
    monkeypatch.setattr(function_runs, "TASK_DATA_BYTES_MAX", 5_000)
    key = own_key(tmp_path)
    calls = encode(PythonCalls(pickle.dumps(bytes), pickle.dumps(([(5_000,)], {})), 0, 0))
    runs = FunctionRuns(Workers(1), 1, FunctionOwners((tmp_path,)), 0)
    done = threading.Event()
    runs.wake = done.set
    signature = key.sign(calls if signed else b"other calls")
    runs.run(RunId(1), CallFunctions(encode(SignedCalls(key.public, signature, calls)), ()))
    assert done.wait(60)
    _, outcome = runs.take()
    runs.close()
    assert isinstance(outcome, Failed)
    too_large = (
        outcome.detail.startswith("its results take 5,0") and "at most 5,000 can be sent" in outcome.detail
    )
    assert too_large if signed else outcome.detail == "the signature of the functions is wrong"


def test_functions_of_another_python_are_refused_naming_both(tmp_path) -> None:
    why = FunctionOwners((tmp_path,)).explain_refusal(own_key(tmp_path).public, "2.7")
    assert why == f"it has Python {function_runs.PYTHON}, and the functions come from Python 2.7"


def test_a_child_ends_that_was_still_starting_when_its_parent_died() -> None:
    lifeline, parent = os.pipe()
    os.close(parent)
    code = f"from zlb.calls.task_child import end_with_parent\nend_with_parent({lifeline})\nprint('goes on')"
    ended = subprocess.run(
        [sys.executable, "-c", code], pass_fds=[lifeline], stdout=-1, timeout=60, check=True
    )
    os.close(lifeline)
    assert ended.stdout == b""


def test_an_idle_process_ends_after_the_time_that_was_given() -> None:
    waiting = [Batch(pickle.dumps(len), pickle.dumps(([("word",)], {})), lambda batch, end: ended.put(end))]
    ended: SimpleQueue[BatchEnd] = SimpleQueue()
    processes = TaskProcesses(
        1, lambda ahead: waiting.pop() if waiting else None, lambda stream, data: None, idle_ns=1_000_000
    )
    processes.kick()
    assert isinstance(ended.get(timeout=60), Returned)
    while processes.pids():
        pass
    processes.close()


def test_a_process_that_is_slow_to_read_does_not_hold_up_who_gives_it_work() -> None:
    waiting: list[Batch] = []
    ended: SimpleQueue[BatchEnd] = SimpleQueue()
    processes = TaskProcesses(
        1, lambda ahead: waiting.pop() if waiting and not ahead else None, lambda stream, data: None
    )

    def measure(size: int) -> None:
        calls = pickle.dumps(([(bytes(size),)], {}))
        waiting.append(Batch(pickle.dumps(len), calls, lambda batch, end: ended.put(end)))
        processes.kick()

    measure(1)
    assert isinstance(ended.get(timeout=60), Returned)
    (pid,) = processes.pids()
    os.kill(pid, signal.SIGSTOP)
    measure(32 << 20)  # this returns
    assert ended.empty()
    os.kill(pid, signal.SIGCONT)
    end = ended.get(timeout=60)
    assert isinstance(end, Returned) and unpack_results(end.results) == ([32 << 20], {})
    processes.close()
