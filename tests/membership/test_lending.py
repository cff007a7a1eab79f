"""From two empty machines to a cross-validation on a stranger's sandboxed peer."""

import json
import os
import shlex
import subprocess
import sys

import pytest

from tests.support.namespaces import Machine, network
from tests.support.processes import ENOUGH_S

pytestmark = pytest.mark.slow

SCRIPT = """
import json, time
import numpy as np, zlb
from sklearn.datasets import load_iris
from sklearn.linear_model import LogisticRegression
from sklearn.model_selection import cross_val_score

with zlb.Grid() as grid:
    slots_without = grid.count_slots()
X, y = load_iris(return_X_y=True)
model = LogisticRegression(max_iter=500)
with zlb.Grid(volunteers=True) as grid:
    while grid.count_slots() == slots_without:
        time.sleep(0.05)
    # The volunteer has more slots than the owner's peer, so only it can run these.
    volunteer = grid.options(cores=2)
    with volunteer.joblib():
        scores = cross_val_score(model, X, y)
    array = volunteer.submit(np.arange, 10**6)
    spot_checked = volunteer.options(verify="spot:1", cores=1).map(abs, range(-4, 0))
    print(json.dumps({
        "scores": list(scores) == list(cross_val_score(model, X, y)),
        "array": [int(array.result()[-1]), array.where.split(".")[0]],
        "model": repr(volunteer.submit(model.fit, X, y).exception()),
        "spot": list(spot_checked),
    }))
"""


@pytest.mark.nightly
def test_one_pasted_line_lends_a_machine_for_a_cross_validation(spawn, tmp_path, working_sandbox):
    pytest.importorskip("sklearn")
    with network(2) as net:
        lab, laptop = (
            Machine(("ip", "netns", "exec", net.namespace(n)), tmp_path / str(n), spawn) for n in (0, 1)
        )
        owner = lab.start("grid", "create", "--role", "worker", "--slots", "1", "--nice", "0")
        _, *pasted = shlex.split(owner.wait_for("^zlb-peer --join .*")[0])
        option = owner.wait_for("--sandbox")[0]
        owner.wait_for("listening on")
        laptop.start("peer", *pasted, option, "--name", "laptop", "--slots", "2", "--nice", "0").wait_for(
            "joined"
        )
        command = [*lab.where, sys.executable, "-P", "-c", SCRIPT]
        said = subprocess.run(
            command,
            env=os.environ | lab.environment,
            capture_output=True,
            text=True,
            timeout=3 * ENOUGH_S,
            check=False,
        )
    assert said.returncode == 0 and said.stderr.count("volunteers stay idle") == 1, said.stderr
    found = json.loads(said.stdout)
    assert "TypeError" in (model := found.pop("model")) and "LogisticRegression" in model
    assert found == {"scores": True, "array": [999_999, "laptop"], "spot": [4, 3, 2, 1]}
