"""How a task is called, and what its caller learns of an exception or a refused value."""

import dataclasses
import datetime
import os
import pickle
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import ENOUGH_S
from zlb import JobFailed
from zlb.tasks.requests.local import LocalRequest
from zlb.tasks.requests.payloads import answer, pack_arguments, read_answer
from zlb.wire import values


@pytest.mark.parametrize("message", ["", "no: not\x1b that\nat all"])
def test_a_failure_has_the_type_and_message_of_its_exception(message):
    class BadInput(ValueError):
        pass

    def task():
        raise BadInput(message)

    with pytest.raises(JobFailed) as raised:
        read_answer("task", *answer("task", task, pack_arguments("task", (), {})))
    failure = pickle.loads(pickle.dumps(raised.value))
    assert (failure.error_type, failure.error_message) == ("BadInput", message)


def test_other_failures_have_no_exception():
    failure = JobFailed("j-1 failed: cancelled")
    assert (failure.error_type, failure.error_message) == ("", "")


@dataclasses.dataclass
class Point:
    x: int = 0


def imitate(module, name):
    """Return an object of a subclass of a library's class, which is slow to import."""
    return type("Mine", (type(name, (), {"__module__": module}),), {})()


@pytest.mark.parametrize(
    ("value", "conversion"),
    [
        (Point(), "dataclasses.asdict"),
        (datetime.datetime.min, "isoformat"),
        (imitate("pandas.core.frame", "DataFrame"), "to_dict"),
        (imitate("pydantic.main", "BaseModel"), "model_dump"),
        (Path("a"), "with str"),
        (os.terminal_size((1, 1)), "with tuple"),
    ],
)
def test_a_refusal_names_the_conversion(value, conversion):
    with pytest.raises(TypeError, match=conversion):
        pack_arguments("task", [{"nested": value}], {})
    with pytest.raises(ValueError, match=conversion):
        values.pack({"named call": value})


def test_a_grid_in_a_task_says_how_to_reach_other_tasks(monkeypatch):
    with pytest.raises(ValueError, match="import the module"):
        LocalRequest("unknown_expert")
    monkeypatch.setenv("ZLB_CALL_DEPTH", "1")
    with pytest.raises(ValueError, match=r"name a peer.* serve it from other peers"):
        LocalRequest("unknown_expert")


MODULE = """
import asyncio, zlb
loop = asyncio.new_event_loop()
asyncio.set_event_loop(loop)
@zlb.task
async def ask_blocking_client():
    return await asyncio.to_thread(loop.run_until_complete, asyncio.sleep(0, 42))
"""
WORKER = """
from zlb.calls.task_functions import call_task
from zlb.tasks.requests.served_tasks import import_tasks
import_tasks(["model"], ".")
import model
print(call_task(model.ask_blocking_client, (), {}))
"""


@pytest.mark.slow
def test_a_coroutine_can_run_the_loop_of_its_module_in_a_thread(tmp_path):
    (tmp_path / "model.py").write_text(MODULE)
    printed = subprocess.check_output([sys.executable, "-c", WORKER], cwd=tmp_path, timeout=ENOUGH_S)
    assert printed.decode().strip() == "42"
