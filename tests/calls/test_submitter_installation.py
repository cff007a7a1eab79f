"""Which stored installations can still run a job's runner, and which its workers."""

import pytest
from msgspec.structs import replace

from zlb.calls.pool.submitter_environment import SubmitterEnvironment


@pytest.mark.parametrize("needs_zlb", [False, True])
@pytest.mark.parametrize(
    ("python", "is_too_old"), [("3.14", False), ("", False), ("3.13", True), ("3.9", True)]
)
def test_an_old_python_runs_neither_runner_nor_workers(python, is_too_old, needs_zlb):
    stored = replace(SubmitterEnvironment.capture(), python_version=python)
    assert ("too old" in stored.explain_missing(needs_zlb)) == is_too_old
