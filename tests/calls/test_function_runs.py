"""What a peer does with functions that it cannot run, or whose results are too large."""

import os
import pickle
import subprocess
import sys
import threading

import msgspec
import pytest

from zlb.calls.host.function_owners import PYTHON, FunctionOwners
from zlb.calls.host.function_runs import FunctionRuns
from zlb.calls.packing import legacy
from zlb.core.ids import RunId
from zlb.core.work import CallFunctions, WorkFailed
from zlb.drivers.kernel_threads import Workers
from zlb.membership.signing_key import own_key
from zlb.wire.function_messages import PythonCalls, SignedCalls

encode = msgspec.msgpack.encode


@pytest.mark.parametrize("signed", [True, False])
def test_results_beyond_the_limit_and_false_signatures_are_refused_in_a_line(
    tmp_path, monkeypatch, signed
) -> None:
    monkeypatch.setattr(legacy, "TASK_DATA_BYTES_MAX", 5_000)
    key = own_key(tmp_path)
    calls = encode(PythonCalls(pickle.dumps(bytes), pickle.dumps(([(5_000,)], {})), 0, 0))
    runs = FunctionRuns(Workers(1), 1, FunctionOwners((tmp_path,)))
    done = threading.Event()
    runs.wake = done.set
    signature = key.sign(calls if signed else b"other calls")
    runs.run(RunId(1), CallFunctions(encode(SignedCalls(key.public, signature, calls)), ()))
    assert done.wait(60)
    _, outcome = runs.take()
    runs.close()
    assert isinstance(outcome, WorkFailed)
    too_large = (
        outcome.detail.startswith("its results take 5,0") and "at most 5,000 can be sent" in outcome.detail
    )
    assert too_large if signed else outcome.detail == "the signature of the functions is wrong"


def test_functions_of_another_python_are_refused_naming_both(tmp_path) -> None:
    why = FunctionOwners((tmp_path,)).explain_refusal(own_key(tmp_path).public, "2.7")
    assert why == f"it has Python {PYTHON}, and the functions come from Python 2.7"


def test_a_child_ends_that_was_still_starting_when_its_parent_died() -> None:
    lifeline, parent = os.pipe()
    os.close(parent)
    code = (
        "from zlb.drivers.system.workers.posix_child import end_with_parent\n"
        f"end_with_parent({lifeline})\nprint('goes on')"
    )
    ended = subprocess.run(
        [sys.executable, "-c", code], pass_fds=[lifeline], stdout=-1, timeout=60, check=True
    )
    os.close(lifeline)
    assert ended.stdout == b""


def test_malformed_untrusted_and_incomplete_tasks_do_not_run(tmp_path) -> None:
    def explain(params, data=(), refusal=""):
        return legacy.read_task(CallFunctions(params, data), lambda _: refusal, print).detail

    key = own_key(tmp_path)
    calls = encode(PythonCalls(b"", b"", 0, 0))
    signed = encode(SignedCalls(key.public, key.sign(calls), calls))
    assert "truncated" in explain(signed[:-1])
    assert explain(signed, refusal="the key is not trusted") == "the key is not trusted"
    assert explain(signed, data=(b"unsigned",)) == "its arguments could not be fetched"
