"""`zlb grid add` and `remove` with real OpenSSH servers. bench/lab.py has the longer trials."""

import pytest

from tests.support.ssh_lab import FROM_LAPTOP, INSTALLED, NOT_SSH, SshLab, explain_unavailable
from tests.support.waiting import wait_until

ANALYSE = """
[ -s $1 ] || { echo "$1 is empty" >&2; exit 1; }
until [ -e /tmp/go ]; do sleep 0.2; done
echo $(cat $1) $SITE $(hostname) | tee /tmp/done
"""
# The active environment follows the project, so it is an empty one instead of that of the tests.
ENTER_STUDY = f"""
/usr/bin/python3 -m venv --without-pip env && . env/bin/activate
mkdir -p study/data && cd study
touch data/a.csv; echo hello >data/b.csv; echo '{ANALYSE}' >analyse.sh
"""


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_the_readmes_lab_story_works_behind_nat_on_hosts_that_share_a_home(root):
    readme = (root / "README.md").read_text().splitlines()
    (story,) = (line for line in readme if line.startswith("zlb run --project"))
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
        submission = story.replace("--detach", "--detach --keeper lab1 --label lab2")
        job = laptop.run(ENTER_STUDY + submission).strip()

        (failed,) = laptop.change_grid("add", "lab1 -- --listen 'tcp://*:22'", code=6)
        assert "its former peer runs again" in failed["notes"]
        peers = keeper.list_peers()
        (again,) = laptop.change_grid("add", "lab1")
        assert again["outcome"] == "unchanged", again
        assert keeper.list_peers() == peers and peers[0].endswith("--slots 1 --nice 0")

        with laptop.network.outage():
            worker.run("touch /tmp/go")
            wait_until(lambda: "done" in worker.run("sleep 0.3; ls /tmp"))
        for host in (keeper, worker):  # the laptop has gone home
            host.block(FROM_LAPTOP, NOT_SSH)
        assert job in laptop.change_grid("remove", "lab1", code=6)[0]["error"]
        laptop.run("cd study && zlb wait", code=6)
        assert (laptop.home / "study/data/b.out").read_text() == "hello lab lab2\n"
        assert "data/a.csv is empty" in laptop.run("cd study && zlb logs --failed")

        laptop.change_grid("remove", "lab1 lab2")
        assert not (keeper.list_peers() or worker.list_peers() or (keeper.home / INSTALLED).exists())
        assert laptop.run("zlb grid members").count("removed") == 2
