"""`zlb grid add` and `remove` with real OpenSSH servers. bench/lab.py has the longer trials."""

import pytest

from tests.support.ssh_lab import FROM_LAPTOP, INSTALLED, NOT_SSH, SshLab, explain_unavailable
from tests.support.waiting import wait_until

ITEM = "until [ -e /tmp/go ]; do sleep 0.2; done; echo $1 $SITE $(hostname) | tee /tmp/done"


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_hosts_with_one_home_work_for_a_laptop_behind_nat_that_leaves():
    if why := explain_unavailable():
        pytest.skip(why)
    with SshLab() as lab:
        laptop = lab.laptop
        keeper, worker = (lab.add_machine(name, home="nfs") for name in ("lab1", "lab2"))
        keeper.run("echo 'printf Welcome; export SITE=lab$SITE' >.bashrc")
        worker.install_systemd()
        reports = laptop.change_grid("add", "lab1 bob@lab1 ann@lab2 -- --slots 1 --nice 0", code=5)
        assert [report["outcome"] for report in reports] == ["added", "failed", "added"], reports
        assert "Permission denied" in reports[1]["error"] and reports[0]["restart"] == "never"
        (laptop.home / "item").write_text(ITEM)
        job = laptop.run("zlb run --detach --keeper lab1 --label lab2 --send item sh item ::: hello").strip()

        (failed,) = laptop.change_grid("add", "lab1 -- --listen 'tcp://*:22'", code=6)
        assert "its former peer runs again" in failed["notes"]
        peers = keeper.list_peers()
        assert laptop.change_grid("add", "lab1")[0]["outcome"] == "unchanged"
        assert keeper.list_peers() == peers and peers[0].endswith("--slots 1 --nice 0")

        with laptop.network.outage():
            worker.run("touch /tmp/go")
            wait_until(lambda: "done" in worker.run("sleep 0.3; ls /tmp"))
        for host in (keeper, worker):  # the laptop has gone home
            host.block(FROM_LAPTOP, NOT_SSH)
        assert job in laptop.change_grid("remove", "lab1", code=6)[0]["error"]
        assert laptop.run("zlb wait") == "hello lab lab2\n"

        laptop.change_grid("remove", "lab1 lab2")
        assert not (keeper.list_peers() or worker.list_peers() or (keeper.home / INSTALLED).exists())
        assert laptop.run("zlb grid members").count("removed") == 2
