"""Runs `test_api.py` from a machine behind NAT, on a peer behind another NAT."""

import subprocess
from pathlib import Path

import pytest

from tests.support.grid_machines import GridMachines
from tests.support.internet import Internet, explain_unavailable
from tests.support.processes import Peer


@pytest.mark.slow
@pytest.mark.nightly
def test_the_api_through_a_relay(spawn, tmp_path):
    if why := explain_unavailable():
        pytest.skip(why)
    with Internet() as internet:
        machines = GridMachines(internet, tmp_path)
        hub = machines.add("hub")
        home, laptop = (
            machines.add(name, peers=(hub.endpoint(7401),), nat=True) for name in ("home", "laptop")
        )
        for machine, options, word in (
            (hub, ("--listen", "tcp://*:7401"), "listening"),
            (home, ("--slots", "2", "--nice", "0", "--functions-from", laptop.fingerprint), "joined"),
        ):
            more = {"ZLB_STATE_DIR": str(machine.state_dir)}
            spawn(Peer, "zlb.cli.main", "peer", *options, prefix=machine.host.command(), more=more).wait_for(
                word
            )
        suite = str(Path(__file__).with_name("test_api.py"))
        command = laptop.python(
            "-m", "pytest", "-qx", "--tb=short", f"--basetemp={tmp_path / 'suite'}", suite
        )
        subprocess.run(
            command, env=laptop.environment | {"TEST_API_ENDPOINT": hub.endpoint(7401)}, check=True
        )
