"""`zlb-submit --algo FILE.py --detach` with real processes. `bin/compare kernels --having detached` adds volunteers."""

import json
import os
import re
import time
from pathlib import Path

import psutil
import pytest
from msgspec.structs import replace

from tests.support.internet import Internet, explain_unavailable
from tests.support.keeper_lab import Lab
from tests.support.processes import Peer, Tracker, free_endpoints
from tests.support.waiting import wait_until
from zlb.core.limits import GRANT_NS, SECOND
from zlb.drivers.curve import own_curve_key
from zlb.jobs.expiry import release_expired
from zlb.jobs.folder import JobFolder
from zlb.membership.bans import Ban, save_ban
from zlb.membership.grid_owner import create_grid
from zlb.membership.signing_key import own_key
from zlb.protocols.membership.admission import GridRole, fingerprint_of

pytestmark = pytest.mark.slow

HEAD = "import os, random, socket, time, zlb\n@zlb.kernel\ndef puzzle(n):\n"
SEVENS = HEAD + "    return n % 10 == 7\n"


def list_runners(state_dir):
    found = psutil.process_iter(["cmdline"])
    line = f"zlb.sent.held.runner {state_dir}"
    return [process for process in found if line in " ".join(process.info["cmdline"] or ())]


@pytest.fixture
def hub(desk):
    """Make a grid on loopback, and return where its peer has to listen."""
    (endpoint,) = free_endpoints(1)
    create_grid(desk.state_dir, endpoint, None, "otter", is_open=False)
    return endpoint


@pytest.fixture
def tracker(desk, spawn):
    (endpoint,) = free_endpoints(1)
    spawn(Tracker, "zlb.cli.commands.tracker", "--listen", endpoint, more=desk.environment).wait_for("leads")
    return endpoint


@pytest.fixture
def detach(desk, hub, tracker, peer):
    """Submit a kernel to a tracker and a peer of this machine."""
    peer("--simd", "hashlib", listen=hub, more=desk.environment)

    def submit(source, *options, code=0):
        Path("puzzle.py").write_text(source)
        answer = desk("submit", "--algo=puzzle.py", "--detach", *options, code=code)
        Path("puzzle.py").unlink()
        return answer

    return submit


def await_tidiness(state_dir):
    wait_until(lambda: not any((state_dir / "jobs").glob("*")) and not list_runners(state_dir))


def test_it_is_one_job_that_the_job_commands_control(desk, detach):
    job = detach(
        HEAD + "    time.sleep(0.01)\n    return n == 3\n", "-r:1G", "--all", "--name=slow"
    ).out.strip()
    wait_until(lambda: desk.status(job)["hits"] == "1")
    assert [event["job"] for event in desk("jobs", "--json").events] == [job]
    assert len(desk("peers", "--json").events) == 1
    assert re.search(r"^kernel +sent:puzzle\n.*^keeper", desk("status", "slow").out, re.MULTILINE | re.DOTALL)
    assert desk.status("r" + job[1:])["job"] == job
    assert "has no priority" in desk("priority", job, "9", code=2).err
    assert desk("pause", "--json").events[0]["status"] == "paused"
    assert desk("resume", "--json").events[0]["status"] == "running"
    desk("retry")
    wait_until(lambda: desk.status(job)["epoch"] == 2)
    desk("cancel")
    assert desk("result", job, code=6).integers == [3]
    await_tidiness(desk.state_dir)
    assert "submit it again" in desk("retry", job, code=2).err


ENDINGS = {
    "lowest": (SEVENS, ["-r1000:1G", "--lowest"], 0, "1007\t"),
    "exhausted": (SEVENS, ["-r:7"], 3, "not found"),
    "deadline": (HEAD + "    time.sleep(0.01)\n", ["-r:1G", "--deadline=2s"], 6, "its deadline has passed"),
    "raises": (HEAD + "    return 1 // (n - 40) > 1\n", ["-r:99", "--all"], 6, "n = 40"),
    "crashes": (HEAD + "    os._exit(1)\n", ["-r:9"], 6, "ended its process"),
    "varies": (HEAD + "    return os.getpid()\n", ["-r:9", "--all"], 6, "must depend only on its arguments"),
}


@pytest.mark.sampled(6)
@pytest.mark.parametrize("ending", ENDINGS)
def test_each_ending_is_reported_and_leaves_nothing(desk, detach, ending):
    source, options, code, words = ENDINGS[ending]
    detach(source, *options)
    ended = desk("wait", code=code)
    assert words in ended.out + ended.err
    await_tidiness(desk.state_dir)


def test_a_keeper_that_cannot_load_the_kernel_refuses_it_at_once(desk, detach):
    source = "class Odd:\n    def __reduce__(self):\n        return __import__, ('absent',)\nODD = Odd()\n"
    refused = detach(source + HEAD + "    return ODD is None\n", "-r:9", code=6)
    assert re.search(r"cannot keep it, because it cannot run the kernel.*absent", refused.err)
    assert desk.status(refused.out.strip())["status"] == "cancelled"
    await_tidiness(desk.state_dir)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("need", ["open('NEEDED.py').close()", "__import__('runpy').run_module('needed')"])
def test_a_keeper_that_lacks_something_for_a_hit_stops_until_a_retry(desk, detach, tmp_path, need):
    """The second test of 7 is the keeper's."""
    body = f"""\
    while not os.path.exists("{tmp_path}/go"):
        time.sleep(0.01)
    if n == 7 and os.path.exists("{tmp_path}/seen"):
        __import__("sys").path.insert(0, "{tmp_path}")
        {need.replace("NEEDED", f"{tmp_path}/needed")}
    if n == 7:
        open("{tmp_path}/seen", "w").close()
    return n == 7
"""
    job = detach(HEAD + body, "-r:9", "--all").out.strip()
    (tmp_path / "go").touch()
    wait_until(lambda: "cannot run the kernel to confirm hits" in desk.status(job)["detail"])
    assert desk.status(job)["status"] == "running"
    (tmp_path / "needed.py").touch()
    desk("retry", job)
    assert desk("wait", job).integers == [7]


def test_without_a_peer_it_is_refused_and_nothing_is_left(desk, hub, tracker):
    Path("puzzle.py").write_text(SEVENS)
    refusal = desk("submit", "--algo=puzzle.py", "--detach", code=5).err
    assert "Start zlb peer" in refusal and "zlb cancel" not in refusal
    assert not desk("jobs").out and not any(desk.state_dir.glob("jobs/*"))


def test_without_a_grid_it_is_a_usage_error_as_in_earlier_releases(desk, tracker):
    Path("puzzle.py").write_text(SEVENS)
    assert "run zlb grid create" in desk("submit", "--algo=puzzle.py", "--detach", code=2).err
    assert not desk("jobs").out and not any(desk.state_dir.glob("jobs/*"))


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ([], "--detach needs --tracker"),
        (["--priority=3"], "--priority and a kernel file"),
        (["--tracker=127.0.0.1:1", "--checkpoint=c"], "--checkpoint and --tracker"),
        (["--tracker=127.0.0.1:1", "--timeout=1s"], "--deadline limits the job"),
    ],
)
def test_what_it_cannot_do_is_refused(desk, options, words):
    Path("puzzle.py").write_text(SEVENS)
    assert words in desk("submit", "--algo=puzzle.py", "--detach", *options, code=2).err


def test_the_variable_does_not_detach_a_file(desk):
    Path("puzzle.py").write_text(SEVENS)
    desk.environment["ZLB_DETACH"] = "1"
    answer = desk("submit", "--algo=puzzle.py", "-r:9", "--local", "1")
    assert answer.integers == [7] and "ignoring ZLB_DETACH" in answer.err


@pytest.fixture
def internet():
    if why := explain_unavailable():
        pytest.skip(why)
    with Internet() as network:
        yield network


@pytest.mark.timeout(300)
def test_it_runs_under_a_grant_that_retry_renews(internet, tmp_path, spawn):
    """The worker runs the laptop's functions, but not the keeper's. The hub runs neither, and `banned` would."""
    lab = Lab(internet, tmp_path, spawn)
    laptop = lab.machines["laptop"]
    where = lab.add_machine("tracker", GridRole.TRACKER)
    banned = lab.add_machine("banned")
    lab.start_peer("banned")
    options = "tracker", "--listen", "tcp://*:7101"
    spawn(Peer, "zlb.cli.main", *options, prefix=where.host.command(), more=where.environment).wait_for(
        "leads"
    )
    save_ban(laptop.state_dir, Ban(fingerprint_of(own_curve_key(banned.state_dir).public), "it lied"))
    (lab.home / "puzzle.py").write_text(HEAD + "    time.sleep(0.02)\n    return n % 100 == 7\n")
    tracker = f"--tracker={where.endpoint(7101)}"

    submitted = lab.zlb("laptop", "submit", "--algo=puzzle.py", "-r:2000", "--all", "--detach", tracker)
    job = submitted.out.strip()
    assert time.strftime("%Y-%m", time.localtime(time.time() + GRANT_NS / SECOND)) in submitted.err
    (path,) = tmp_path.glob("states/*/jobs/*/plan-2")
    kept = JobFolder(path.parent)

    def read_status():
        return json.loads(lab.zlb("laptop", "status", job, "--json", tracker).out)

    lab.wait_until(lambda: read_status()["done"] != "0")
    expired = replace(kept.read_control().grant, expires_wall_ns=1)
    expired = replace(expired, signature=own_key(laptop.state_dir).sign(expired.signed))
    kept.change_control(lambda control: replace(control, grant=expired))
    lab.wait_until(lambda: "grant has expired" in read_status()["detail"])
    os.utime(kept.path, (0, 0))
    release_expired(kept.state_dir)  # as after a month
    assert "only zlb retry on" in lab.zlb("owner", "retry", job, tracker, code=6).err

    assert "grant ends on" in lab.zlb("laptop", "retry", job, tracker).err
    ended = lab.zlb("owner", "wait", job, "--json", tracker)
    assert sorted(int(event["n"]) for event in ended.events if "n" in event) == list(range(7, 2000, 100))
    credit = {row["peer"].split(".")[0]: int(row["integers"]) for row in ended.done["credit"]}
    assert (credit.keys(), sum(credit.values())) == ({"keeper", "worker"}, 2000)
    lab.zlb("laptop", "jobs", tracker)
    lab.wait_until(lambda: not any(tmp_path.glob("states/*/jobs/*")))
