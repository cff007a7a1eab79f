"""What the owner's other machines get of the environment. `tests/jobs/test_environment_on_grid.py` has a real grid."""

from unittest.mock import Mock

import pytest

from zlb.calls.pool import worker_handle
from zlb.calls.program.submitter.environment import NamedVariables
from zlb.wire.call_batches import RunSetup, decode_variables, encode_variables


def test_all_variables_travel_but_those_of_the_machine_and_of_env(monkeypatch):
    staying = (
        "HOME",
        "PATH",
        "PYTHONPATH",
        "LD_PRELOAD",
        "CONDA_EXE",
        "OMP_NUM_THREADS",
        "SLURM_JOB_ID",
        "NAMED",
    )
    for name in (*staying, "OPT", "LANG"):
        monkeypatch.setenv(name, "a=\udcff")
    sent = decode_variables(NamedVariables({"NAMED": None}).pack_others())
    assert sent["OPT"] == sent["LANG"] == "a=\udcff"
    assert sent.keys().isdisjoint(staying)
    assert "LANG" not in decode_variables(NamedVariables(has_user_objects=False).pack_others())
    assert NamedVariables(has_volunteers=True).pack_others() == b""


def test_an_environment_that_fits_no_message_is_refused():
    with pytest.raises(ValueError, match="such as LARGE"):
        encode_variables({"SMALL": "1", "LARGE": "1" * 600_000})


@pytest.mark.parametrize("is_confined", [False, True])
def test_they_never_reach_the_launcher_of_a_sandbox(is_confined, monkeypatch):
    start = Mock(side_effect=InterruptedError)
    monkeypatch.setattr(worker_handle.WorkerProcess, "__init__", start)
    monkeypatch.setattr(worker_handle.WorkerHandle, "is_confined", is_confined)
    with pytest.raises(InterruptedError):
        worker_handle.WorkerHandle("", RunSetup(variables=encode_variables({"OPT": "1"})), "run", 1, 0, 0)
    _, environment, _ = start.call_args.args
    assert ("OPT" in environment) != is_confined
