"""`zlb grid add --tracker` and `remove` with real OpenSSH servers."""

import json

import pytest

from tests.support.ssh_lab import INSTALLED, SshLab, explain_unavailable
from tests.support.waiting import wait_until

pytestmark = pytest.mark.nightly


def read_cluster(laptop):
    state = json.loads(laptop.run("zlb jobs >/dev/null; zlb tracker status --json"))
    return state["leader"], {
        member["node"]: member["linked"] for member in state["members"] if member["votes"]
    }


@pytest.mark.timeout(1200)
def test_three_added_trackers_keep_a_search_and_their_majority():
    if why := explain_unavailable():
        pytest.skip(why)
    with SshLab() as lab:
        laptop = lab.laptop
        hosts = {name: lab.add_machine(name) for name in ("lab1", "lab2", "lab3")}
        reports = laptop.change_grid("add", "--tracker lab1 lab2 lab3 -- --slots 1 --nice 0")
        assert all(report["tracker"] for report in reports), reports
        job = laptop.run("zlb-submit --range '0:2**32' --difficulty 20 --detach").strip()
        assert all(
            job in report["error"] for report in laptop.change_grid("remove", "lab1 lab2 lab3", code=6)
        )

        leader, members = read_cluster(laptop)
        assert members == dict.fromkeys(hosts, True)
        hosts[leader].power_off()
        assert laptop.run("zlb wait").startswith("828028\t")
        assert "127.0.0.1" not in laptop.run("zlb peers")
        survivor = next(name for name in hosts if name != leader)
        (refused,) = laptop.change_grid("remove", f"--force {survivor}", code=6)
        assert "lose their majority" in refused["error"]

        hosts[leader].boot()
        hosts[leader].run(f"rm -r {INSTALLED}/*/tracker")
        assert laptop.change_grid("add", leader)[0]["tracker"]
        wait_until(lambda: read_cluster(laptop)[1] == members)

        laptop.change_grid("remove", "lab1 lab2 lab3")
        assert not any("zlb tracker" in host.run("ps -eww -o args=") for host in hosts.values())
        assert "none was found" in laptop.run("zlb-submit -d 20 --detach 2>&1", code=2)
