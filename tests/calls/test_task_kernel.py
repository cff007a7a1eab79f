"""Named tasks that are installed wrongly, or get unusable arguments."""

from importlib import metadata

import pytest

from zlb.calls import named_tasks
from zlb.calls.named_tasks import TaskKernel
from zlb.calls.packing.task_values import read_result
from zlb.core.limits import HITS_PER_JOB_MAX, TASK_RESULT_BYTES_MAX
from zlb.kernels.interface import KernelError
from zlb.wire import values


def call_task(monkeypatch, providers, argument):
    entries = metadata.EntryPoints(metadata.EntryPoint("fill", one, named_tasks.GROUP) for one in providers)
    monkeypatch.setattr(metadata, "entry_points", lambda group: entries)
    params = values.pack({"columns": [[argument]], "keywords": {}})
    return named_tasks.read_found(named_tasks.search_in_child("task:fill", params, 0, 1, 1))


@pytest.mark.parametrize(
    ("providers", "cause"),
    [
        ([], "installed tasks: none"),
        (["math:sin", "math:cos"], "keep only one of: math:cos, math:sin"),
        (["math:missing"], "cannot be imported: AttributeError"),
        (["math:pi"], "is not callable (got float)"),
    ],
)
def test_peer_says_why_it_cannot_load_a_task(monkeypatch, providers, cause):
    assert cause in call_task(monkeypatch, providers, 1)


def test_result_beyond_the_limit_fails_its_call(monkeypatch):
    _, (hit,) = call_task(monkeypatch, ["builtins:bytes"], TASK_RESULT_BYTES_MAX)
    assert f"the limit is {TASK_RESULT_BYTES_MAX:,}" in read_result(hit.digest)[1]


@pytest.mark.parametrize(
    ("columns", "cause"),
    [
        (None, "needs columns of arguments"),
        ([{"range": [0, 9, 0]}], "must be a list, or a range"),
        ([[0] * (HITS_PER_JOB_MAX + 1)], "too many for one map"),
        ([[0, 1]], "arguments for only 2 calls"),
    ],
)
def test_job_with_unusable_arguments_is_refused(columns, cause):
    with pytest.raises(KernelError, match=cause):
        TaskKernel("fill").validate({"columns": columns, "keywords": {}}, [(0, 3)])


def test_checking_a_result_never_runs_the_task():
    with pytest.raises(KernelError, match="can only be compared"):
        TaskKernel("fill").checker({})(0)
