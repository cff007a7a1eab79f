"""`zlb-submit --algo FILE.py --detach` with real processes. `bin/compare kernels --having detached` adds volunteers."""

import json
import os
import re
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import psutil
import pytest
from msgspec.structs import replace

from tests.support import held_searches
from tests.support.held_searches import await_tidiness, list_runners
from tests.support.internet import Internet, explain_unavailable
from tests.support.keeper_lab import Lab
from tests.support.processes import Peer, read_hint
from tests.support.waiting import wait_until
from zlb.core.limits import GRANT_NS, SECOND
from zlb.drivers.curve import own_curve_key
from zlb.jobs.expiry import release_expired
from zlb.jobs.folder import JobFolder
from zlb.jobs.stored.map_files import find_codec
from zlb.membership.bans import Ban, save_ban
from zlb.membership.signing_key import own_key
from zlb.protocols.membership.admission import GridRole, fingerprint_of

pytestmark = pytest.mark.slow
hub, tracker, detach = held_searches.hub, held_searches.tracker, held_searches.detach

HEAD = "import os, random, socket, time, zlb\n@zlb.kernel\ndef puzzle(n):\n"
SEVENS = HEAD + "    return n % 10 == 7\n"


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
    wait_until(lambda: desk.status(job)["epoch"] >= 2)
    desk("cancel")
    assert desk("result", job, code=6).integers == [3]
    wait_until(lambda: not list_runners(desk.state_dir))
    desk("retry")
    wait_until(lambda: desk.status(job)["state"] == "running")
    desk("cancel")
    desk("forget", job)
    await_tidiness(desk.state_dir)


ENDINGS = {
    "lowest": (SEVENS, ["-r1000:1G", "--lowest"], 0, "1007\t"),
    "exhausted": (SEVENS, ["-r:7"], 3, "not found"),
    "deadline": (HEAD + "    time.sleep(0.01)\n", ["-r:1G", "--deadline=2s"], 6, "its deadline has passed"),
    "raises": (HEAD + "    return 1 // (n - 40) > 1\n", ["-r:99", "--all"], 6, "n = 40"),
    "crashes": (HEAD + "    os._exit(1)\n", ["-r:9"], 6, "ended its process"),
    "varies": (HEAD + "    return os.getpid()\n", ["-r:9", "--all"], 6, "must depend only on its arguments"),
}


@pytest.mark.parametrize("ending", ENDINGS)
def test_each_ending_is_reported_and_leaves_only_what_a_retry_needs(desk, detach, ending):
    source, options, code, words = ENDINGS[ending]
    job = detach(source, *options).out.strip()
    Path("puzzle.py").touch()
    ended = desk("wait", code=code)
    assert words in ended.out + ended.err
    if code == 6:
        assert ("--algo" in read_hint(ended.err)[0]) == (ending != "deadline")
        desk("forget", job)
    await_tidiness(desk.state_dir)


def follow_hint(desk, said):
    (command,) = read_hint(said)
    return desk(*command)


SLOW = (
    HEAD.replace("(n)", "(n, step: int, tag: str)")
    + "    time.sleep(0.002)\n    return n % step == int(tag)\n"
)
SLOW_OPTIONS = "-r:1500", "--all", "--param=step=100", "--param=tag=007", "--name=a b", "--chunk=100"


def test_a_retry_uses_the_stored_kernel_whatever_its_file_holds(desk, detach):
    job = detach(SLOW, *SLOW_OPTIONS).out.strip()
    Path("puzzle.py").write_text(SEVENS)
    desk("cancel", job)
    wait_until(lambda: not list_runners(desk.state_dir))
    assert not desk.status(job).get("stopped")
    follow_hint(desk, desk("status", job).out)
    ended = desk("wait", job, "--json")
    assert sorted(int(event["n"]) for event in ended.events if "n" in event) == list(range(7, 1500, 100))
    assert sum(int(row["integers"]) for row in ended.done["credit"]) == 1500
    assert "earlier_kernel" not in ended.done
    await_tidiness(desk.state_dir)


@pytest.mark.nightly
def test_after_an_upgrade_of_python_the_hint_gives_the_kernel_again(desk, detach):
    job = detach(SLOW, *SLOW_OPTIONS).out.strip()
    desk("cancel", job)
    wait_until(lambda: not list_runners(desk.state_dir))
    folder = JobFolder.locate(desk.state_dir, "r" + job[1:])
    codec = find_codec(folder.read_record().store_format)
    plan = folder.path / codec.plan_file
    plan.write_bytes(codec.encode_plan(replace(codec.decode_plan(plan.read_bytes()), python="3.11")))
    assert "stored by Python 3.11" in desk("retry", job, code=6).err
    Path("puzzle.py").write_text(SLOW)
    follow_hint(desk, desk("status", job).out)
    assert sorted(desk("wait", job).integers) == list(range(7, 1500, 100))
    await_tidiness(desk.state_dir)


def test_the_trackers_still_answer_after_a_closed_pipe_has_ended_a_wait(desk, detach):
    """The kernel of the cancelled search is kept, so each command ends by asking them about it."""
    cancelled = detach(SLOW, *SLOW_OPTIONS).out.strip()
    desk("cancel", cancelled)
    desk("result", cancelled, code=6)
    job = detach(HEAD + "    time.sleep(0.01)\n    return True\n", "-r:1G", "--all").out.strip()
    reading, writing = os.pipe()
    os.close(reading)
    with open(writing, "w") as pipe:
        command = [sys.executable, "-m", "zlb", "wait", job]
        ended = subprocess.run(
            command, stdout=pipe, stderr=subprocess.PIPE, env=desk.environment, check=False, timeout=120
        )
    desk("cancel", job)
    desk("forget", job)
    desk("forget", cancelled)
    await_tidiness(desk.state_dir)
    assert ended.returncode and b"tidy" not in ended.stderr, ended.stderr


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_retry_replaces_a_runner_that_hangs(desk, detach, is_cancelled):
    job = detach(SLOW, *SLOW_OPTIONS).out.strip()
    wait_until(lambda: desk.status(job)["state"] == "running")
    (hung,) = list_runners(desk.state_dir)
    hung.suspend()
    try:
        if is_cancelled:
            desk("cancel", job)
        desk("retry", job)
        wait_until(lambda: hung not in list_runners(desk.state_dir))
        assert sorted(desk("wait", job).integers) == list(range(7, 1500, 100))
    finally:
        with suppress(psutil.NoSuchProcess):
            hung.kill()


def test_a_corrected_kernel_must_agree_on_the_best_hit(desk, detach):
    job = detach(
        HEAD + "    return n * 10 + 0 // (n - 900)\n", "-r:1000", "--best", "--chunk=100"
    ).out.strip()
    desk("wait", job, code=6)
    for result, why in ("n", "has another result"), ("n // 0", "raises ZeroDivisionError"):
        Path("puzzle.py").write_text(f"{HEAD}    return {result}\n")
        assert why in desk("retry", job, "--algo=puzzle.py", code=2).err
    Path("puzzle.py").write_text(HEAD + "    return n * 10\n")
    desk("retry", job, "--algo=puzzle.py")
    assert desk("wait", job).integers[-1] == 999


def test_a_corrected_kernel_searches_only_the_rest(desk, detach):
    job = detach(SLOW.replace("    return", "    1 // (n - 900)\n    return"), *SLOW_OPTIONS).out.strip()
    failed = desk("wait", job, "--json", code=6)
    assert failed.done["remaining"] == desk.status(job)["remaining"] != [["0", "1500"]]
    Path("other.py").write_text(SEVENS)
    assert "step" in desk("retry", job, "--algo=other.py", code=2).err
    assert read_hint(failed.err) == [["retry", job]] and "add --algo" in failed.err
    Path("puzzle.py").write_text(SLOW)
    follow_hint(desk, desk("status", job).out)
    ended = desk("wait", job)
    assert sorted(ended.integers) == list(range(7, 1500, 100))
    assert "the earlier kernel has searched 0:" in ended.err
    status = desk.status(job)
    parts = sorted([int(n) for n in span] for span in status["earlier_kernel"] + failed.done["remaining"])
    assert (parts[0][0], parts[-1][1], status["continue"]) == (0, 1500, None)
    assert "nothing has changed" in desk("retry", job, "--algo=puzzle.py").out
    await_tidiness(desk.state_dir)


def test_a_search_whose_keeper_has_lost_it_is_stopped_until_it_gets_the_kernel_again(desk, detach):
    job = detach(SLOW, *SLOW_OPTIONS, "-r1500:1M").out.strip()
    wait_until(lambda: desk.status(job)["done"] != "0")
    assert re.search(r"^left +about \d", desk("status").out, re.MULTILINE) and desk.status(job)["eta_s"] > 100
    JobFolder.locate(desk.state_dir, "r" + job[1:]).remove()
    wait_until(lambda: re.search(rf"^{job} +stopped", desk("jobs").out, re.MULTILINE))
    (listed,) = desk("jobs", "--json").events
    (shown,) = (row for row in desk("top", "--once", "--json").events if row["event"] == "job")
    for row in listed, shown, desk.status(job):
        assert (row["status"], row["state"], row["stopped"]) == ("running", "stopped", True)
        assert "does not answer" in row["detail"]
    assert re.search(rf"^{job} +stopped", desk("top", "--once").out, re.MULTILINE)
    assert "--algo FILE.py" in desk("retry", job, code=5).err
    Path("puzzle.py").write_text(SLOW)
    hint = desk("status", job).out
    follow_hint(desk, hint)
    wait_until(lambda: int(desk.status(job)["done"]) > int(listed["done"]))
    assert "keeps its kernel" in desk(*read_hint(hint)[0], code=6).err
    assert len(list(desk.state_dir.glob("jobs/*"))) == 1


@pytest.mark.nightly  # it waits for five starts, at growing intervals
def test_a_runner_that_cannot_start_stops_the_search_with_its_last_line(desk, detach):
    job = detach(SLOW, *SLOW_OPTIONS, "-r1500:1M").out.strip()
    folder = JobFolder.locate(desk.state_dir, "r" + job[1:])
    (folder.path / "plan-2").write_bytes(b"")
    for runner in list_runners(desk.state_dir):
        runner.kill()
    wait_until(lambda: "has crashed" in desk.status(job)["detail"], 120)
    status = desk.status(job)
    assert (status["state"], status["eta_s"]) == ("stopped", None)
    assert (folder.path / "log").read_text().splitlines()[-1][:100] in status["detail"]


@pytest.mark.parametrize(
    "victim", ["True", "n == 7 and os.path.exists('SEEN')"], ids=["slice", "confirmation"]
)
def test_it_goes_on_by_itself_after_killed_workers(desk, detach, tmp_path, victim):
    body = f"""\
    while not os.path.exists("{tmp_path}/go"):
        time.sleep(0.01)
    if {victim.replace("SEEN", f"{tmp_path}/seen")} and not os.path.exists("{tmp_path}/memory"):
        os.kill(os.getpid(), 9)
    if n == 7:
        open("{tmp_path}/seen", "w").close()
    return n == 7
"""
    job = detach(HEAD + body, "-r:9", "--all").out.strip()
    (tmp_path / "go").touch()
    wait_until(lambda: "after a pause" in desk.status(job)["detail"])
    assert "stopped" not in desk.status(job)
    (tmp_path / "memory").touch()
    assert desk("wait", job).integers == [7]


def test_the_command_to_continue_has_the_options_that_only_the_keeper_needs(desk, detach):
    job = detach(SEVENS, "-r:9", "--volunteers", "--verify=quorum:2", "--deadline=90m").out.strip()
    desk("cancel", job)
    assert (
        f"--first --volunteers --verify quorum:2 --deadline 5400s --rest-of {job} --detach"
        in desk.status(job)["continue"]
    )


def test_it_needs_no_grid_and_python_can_start_it(desk, tracker, peer):
    peer("--simd", "hashlib", "--tracker", tracker, more=desk.environment)
    wait_until(lambda: desk("peers", "--json").out)
    start = "job = zlb.Grid().search(puzzle, range(3000), until='all', detach=True, step=1000, tag='7')"
    Path("main.py").write_text(f"{SLOW}{start}\nprint(job.id)\n")
    job = subprocess.check_output([sys.executable, "main.py"], env=desk.environment, text=True).strip()
    Path("main.py").unlink()
    for runner in list_runners(desk.state_dir):
        runner.kill()
    assert sorted(desk("wait", job).integers) == [7, 1007, 2007]
    await_tidiness(desk.state_dir)


def test_without_a_grid_a_program_cancels_and_corrects_it(desk, tracker, peer):
    peer("--simd", "hashlib", "--tracker", tracker, more=desk.environment)
    wait_until(lambda: desk("peers", "--json").out)
    program = f"""{HEAD}    time.sleep(3600 if n == 50 else 0)
    return n % 10 == 7
@zlb.kernel
def fixed(n):
    return n % 10 == 7
job = zlb.Grid().search(puzzle, range(99), until="all", detach=True)
job.cancel()
job.retry(fixed)
print(*(hit.n for hit in job.result()))
"""
    Path("main.py").write_text(program)
    printed = subprocess.check_output([sys.executable, "main.py"], env=desk.environment, text=True)
    assert printed.split() == [str(n) for n in range(7, 99, 10)]
    await_tidiness(desk.state_dir)


def test_a_long_integer_is_named_to_the_keeper(desk, detach):
    body = """\
    zlb.kernels.long_integers.LONG_S = 0.5
    __import__("logging").getLogger("zlb.other").warning("chatter about zlb.long_integers")
    time.sleep(3600 if n == 5 else 0)
"""
    job = detach(HEAD + body, "-r:9", "--all").out.strip()
    wait_until(lambda: "kernel puzzle has not returned for n = 5" in desk("status", job).out)
    assert "chatter" not in desk("status", job).out
    desk("cancel", job)


def test_a_plain_wait_only_names_an_ended_search_beside_a_run(desk, detach):
    job = detach(SEVENS, "-r:9", "--all").out.strip()
    wait_until(lambda: desk.status(job)["status"] == "complete")
    desk("run", "--detach", "--local", "echo", ":::", "a")
    waited = desk("wait")
    assert waited.out.splitlines() == ["a"] and job in waited.err
    assert desk("wait", job).integers == [7]


def test_a_keeper_that_cannot_load_the_kernel_refuses_it_at_once(desk, detach):
    source = "class Odd:\n    def __reduce__(self):\n        return __import__, ('absent',)\nODD = Odd()\n"
    refused = detach(source + HEAD + "    return ODD is None\n", "-r:9", code=6)
    assert re.search(r"cannot keep it, because it cannot run the kernel.*absent", refused.err)
    assert desk.status(refused.out.strip())["status"] == "cancelled"
    await_tidiness(desk.state_dir)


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
    assert desk.status(job)["state"] == "stopped"
    (tmp_path / "needed.py").touch()
    desk("retry", job)
    assert desk("wait", job).integers == [7]


def test_without_a_peer_it_is_refused_and_nothing_is_left(desk, hub, tracker):
    Path("puzzle.py").write_text(SEVENS)
    refusal = desk("submit", "--algo=puzzle.py", "--detach", code=5).err
    assert "Start zlb peer" in refusal and "zlb cancel" not in refusal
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
    assert read_status()["grant_ends"].startswith("1970")
    assert read_hint(lab.zlb("laptop", "status", job, tracker).out)[0][:2] == ["retry", job]
    elsewhere = lab.zlb("owner", "status", job, tracker).out
    assert read_hint(elsewhere)[0][:4] == ["retry", job, "--algo", "puzzle.py"]
    assert "grant   until 1970" in elsewhere
    os.utime(kept.path, (0, 0))
    release_expired(kept.state_dir)  # as after a month
    assert "only its submitter" in lab.zlb("owner", "retry", job, tracker, code=6).err

    assert "grant ends on" in lab.zlb("laptop", "retry", job, tracker).err
    ended = lab.zlb("owner", "wait", job, "--json", tracker)
    assert sorted(int(event["n"]) for event in ended.events if "n" in event) == list(range(7, 2000, 100))
    credit = {row["peer"].split(".")[0]: int(row["integers"]) for row in ended.done["credit"]}
    assert (credit.keys(), sum(credit.values())) == ({"keeper", "worker"}, 2000)
    lab.zlb("laptop", "jobs", tracker)
    lab.wait_until(lambda: not any(tmp_path.glob("states/*/jobs/*")))
