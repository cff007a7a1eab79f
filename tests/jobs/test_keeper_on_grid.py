"""A detached job on machines behind NAT that share no files, while they crash and its submitter is away."""

import json
import lzma
import os
import re
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from msgspec.structs import replace

from tests.support.grid_machines import Machine
from tests.support.internet import Internet, explain_unavailable
from tests.support.keeper_lab import Lab
from tests.support.processes import spawning
from tests.support.skips import require_command
from zlb.calls.host.function_owners import PYTHON, FunctionOwners
from zlb.drivers.state_dir import State
from zlb.jobs.control import sign_grant
from zlb.jobs.folder import JobFolder, list_folders
from zlb.jobs.stored.map_files import MapReader
from zlb.membership.bans import read_bans
from zlb.membership.signing_key import own_key
from zlb.protocols.search.verification.trust import STRANGER
from zlb.wire.call_messages import RunOpen

SWEEP = """
import sys, zlb
from sklearn.datasets import load_iris
from sklearn.svm import SVC
import settings
settings.GAMMA = 0.01
def train(c):
    return SVC(C=c, gamma=settings.GAMMA).fit(*load_iris(return_X_y=True)).n_support_.tolist()
if len(sys.argv) == 1:
    print(zlb.Grid().map(train, [0.1, 1, 10], detach=True, keeper="keeper").id)
else:
    assert zlb.Grid().job(sys.argv[1]).result() == [train(c) for c in (0.1, 1, 10)]
"""
DASHBOARD = """
import http.client, json, subprocess, sys, time
def ask(method, path):
    connection = http.client.HTTPConnection("127.0.0.1", 8700)
    connection.request(method, f"/api/jobs/{sys.argv[1]}{path}", headers={"X-Zlb-Token": token})
    response = connection.getresponse()
    return f"{response.status} {response.read().decode()}"
with subprocess.Popen([sys.executable, "-m", "zlb", "web", "--json"], stdout=subprocess.PIPE) as web:
    try:
        token = json.loads(web.stdout.readline())["url"].rpartition("=")[2]
        deadline = time.monotonic() + 60
        while '"keeper":"keeper-host"' not in ask("GET", ""):
            assert time.monotonic() < deadline
            time.sleep(0.2)
        print(ask("GET", "/items?show=failed"), ask("POST", "/cancel"), sep="\\n")
    finally:
        web.terminate()
"""


@pytest.fixture(scope="module")
def lab(tmp_path_factory, environment):
    if why := explain_unavailable():
        pytest.skip(why)
    with ExitStack() as stack:
        internet, spawn = stack.enter_context(Internet()), stack.enter_context(spawning(environment))
        yield Lab(internet, tmp_path_factory.mktemp("lab"), spawn)


@pytest.mark.slow
def test_peers_are_listed_without_a_tracker(lab):
    peers = lab.zlb("laptop", "peers", "--json").events
    assert sorted((peer["slots"], peer["member_s"]) for peer in peers) == [(1, None), (2, None), (2, None)]
    assert all(peer["hashrate"] is not None and peer["jobs"] == [] for peer in peers)
    assert len(lab.zlb("laptop", "peers").out.splitlines()) == 4


@pytest.mark.slow
def test_owner_controls_an_attached_run_with_or_without_a_peer_on_its_machine(lab):
    def start(name):
        words = "run", "--workdir", "...", "sleep {}", ":::", "600"
        ended, state_dir = threads.submit(lab.zlb, name, *words, code=6), lab.machines[name].state_dir
        lab.wait_until(
            lambda: any(one.exists() and one.read_summary().running for one in list_folders(state_dir))
        )
        return list_folders(state_dir)[0].job, ended

    with ThreadPoolExecutor() as threads:
        job, ended = start("worker")
        assert "only the job's submitter" in lab.zlb("laptop", "cancel", job, code=6).err
        lab.zlb("owner", "cancel", job)
        assert "cancelled" in ended.result().err
        job, ended = start("laptop")
        lab.wait_until(lambda: job in lab.zlb("owner", "jobs").out)
        assert "only the job's submitter" in lab.zlb("worker", "cancel", job, code=6).err
        assert f"Run zlb logs {job} on that machine" in lab.zlb("owner", "logs", job, code=6).err
        lab.zlb("owner", "pause", job)
        lab.wait_until(lambda: lab.zlb("owner", "status", job, "--json").events[0]["status"] == "paused")
        lab.zlb("owner", "cancel", job)
        assert "cancelled" in ended.result().err


@pytest.mark.nightly
@pytest.mark.slow
def test_default_job_follows_what_has_happened_on_the_keeper(lab):
    def detach(*words):
        return lab.zlb("laptop", "run", "--detach", "--keeper", "keeper-host", *words).out.strip()

    uncollected = detach("echo", ":::", "first")
    cancelled = detach("--workdir", "...", "sleep {}", ":::", "600")
    newest = detach("echo", ":::", "last")
    lab.wait_until(lambda: not any(lab.kept(job).read_summary().is_open for job in (uncollected, newest)))
    lab.zlb("laptop", "cancel", cancelled)
    answer = lab.zlb("laptop", "wait")
    assert answer.out == "first\nlast\n" and f"name one of: {cancelled}" in answer.err
    lab.wait_until(lambda: not lab.kept(cancelled).read_summary().is_open)
    lab.zlb("laptop", "wait", cancelled, code=6)
    lab.zlb("laptop", "retry", cancelled)
    assert lab.zlb("laptop", "cancel").out == f"{cancelled} is cancelled\n"


@pytest.mark.nightly
@pytest.mark.slow
def test_collected_failures_are_read_without_the_keeper_until_a_retry(lab):
    words = "--keeper", "keeper-host", "--workdir", "...", f"cat {lab.root}/{{}}", ":::", "mended"
    job = lab.zlb("laptop", "run", "--detach", *words).out.strip()
    lab.zlb("laptop", "wait", job, code=6)
    with lab.machines["laptop"].host.outage():
        assert "No such file" in lab.zlb("laptop", "logs", job, "--failed").out
    (lab.root / "mended").write_text("fine")
    lab.zlb("laptop", "retry", job)
    lab.wait_until(lambda: lab.kept(job).read_summary().state == "complete")
    assert lab.zlb("laptop", "status", job, "--json").events[0]["status"] == "complete"
    assert lab.zlb("laptop", "wait", job).out == "fine"


@pytest.mark.nightly
@pytest.mark.timeout(900)
def test_jobs_survive_their_submitter_and_crashes_of_keeper_and_peer(lab):
    pytest.importorskip("sklearn")
    require_command("xz", "--version")
    names, ran, gate = [f"{number}.log" for number in range(200)], lab.root / "ran", lab.root / "gate"
    for name in names:
        (lab.home / name).write_text(name * 100)
    (lab.home / "settings.py").write_text("GAMMA = 1.0\n")
    (lab.home / "sweep.py").write_text(SWEEP)
    command = (
        f"echo {{}} $(hostname) >>{ran}; case {{}} in 6?.log) until test -e {gate}; do sleep 0.1; done;; esac; "
        f"case {{}} in 19[123].log) test -e {lab.root}/fixed || {{ echo broken >&2; exit 4; }};; esac; xz -k {{}}"
    )
    options = "--detach", "--keeper", "keeper-host", "--send", "{}", "--return", "{}.xz"
    job = lab.zlb("laptop", "run", *options, command, ":::", *names).out.strip()
    sweep = lab.python("laptop", "sweep.py").out.strip()
    with lab.machines["laptop"].host.outage():
        lab.wait_until(lambda: lab.kept(job).read_summary().attempts >= 60)
        stored = {
            item["item"] for item in lab.zlb("owner", "logs", job, "--json").events if item["exit_code"] == 0
        }
        for name in ("keeper", "worker"):
            lab.peers[name].end(signal.SIGKILL)
        gate.touch()
        for name in ("keeper", "worker"):
            lab.start_peer(name)
        lab.wait_until(lambda: not lab.kept(job).read_summary().is_open)
    lab.machines["laptop"] = Machine(lab.internet.add_host(nat=True), lab.machines["laptop"].state_dir)

    assert "3 of 200 items failed" in lab.zlb("laptop", "wait", job, code=6).err
    failed = lab.zlb("laptop", "logs", job, "--failed", "--json").events
    assert sorted((item["item"], item["stderr"]) for item in failed) == [
        (f"19{n}.log", "broken\n") for n in (1, 2, 3)
    ]
    runs = [line.split() for line in ran.read_text().splitlines()]
    assert len(stored) >= 50 and all([name for name, _ in runs].count(item) == 1 for item in stored)
    assert {host for _, host in runs} == {"keeper-host", "worker-host"}

    watched = json.loads(lab.zlb("worker", "status", job, "--json").out)
    assert (watched["status"], watched["keeper"], watched["failures"]) == ("failed", "keeper-host", [])
    for refused in ("logs", "retry"):
        assert "only the job's submitter" in lab.zlb("worker", refused, job, code=6).err

    check_dashboards(lab, job)

    ran.unlink()
    (lab.root / "fixed").touch()
    lab.zlb("laptop", "retry", job)
    lab.zlb("laptop", "wait", job)
    assert sorted(line.split()[0] for line in ran.read_text().splitlines()) == [
        "191.log",
        "192.log",
        "193.log",
    ]
    assert all(
        lzma.decompress((lab.home / f"{name}.xz").read_bytes()) == name.encode() * 100 for name in names
    )
    assert lab.kept(job).read_control().grant is None and not list(lab.kept(job).path.glob("result-*"))
    lab.python("laptop", "sweep.py", sweep)
    assert {job, sweep} <= {line["job"] for line in lab.zlb("owner", "jobs", "--json").events}
    check_lost_keeper(lab)


def check_dashboards(lab, job):
    """Each has the rights of its machine, whoever has its token."""
    for name, expected in ("owner", ['200 {"items":[{', "409 r-"]), ("worker", ["409 only the job"] * 2):
        lines = lab.python(name, "-c", DASHBOARD, job).out.splitlines()
        assert [line[: len(start)] for line, start in zip(lines, expected, strict=True)] == expected, lines


def check_lost_keeper(lab):
    """A move repeats only what was not collected. The owner can cancel, and the keeper must share a named path."""
    ran, gate = lab.root / "ran-2", lab.root / "gate-2"
    (lab.home / "here.txt").touch()
    assert "lacks it" in lab.zlb("laptop", "run", "--detach", "wc {}", ":::", "here.txt", code=2).err
    assert not list(lab.home.glob(".zlb-run-*"))
    command = f"echo {{}} >>{ran}; test {{}} != late || until test -e {gate}; do sleep 0.1; done; echo {{}}"
    words = "run", "--detach", "-k", "--workdir", "...", command, ":::", "early", "late"
    job = lab.zlb("laptop", *words[:2], "--keeper", "keeper", *words[2:]).out.strip()
    lab.wait_until(lambda: lab.kept(job).read_summary().attempts)
    assert lab.zlb("laptop", "result", job, code=4).out == "early\n"
    lab.zlb("owner", "pause", job)
    lab.wait_until(lambda: lab.kept(job).read_summary().state == "paused")
    lab.switch_off("keeper")
    assert f"zlb retry {job} --keeper NAME" in lab.zlb("laptop", "status", job, code=5).err
    gate.touch()
    assert lab.zlb("laptop", "retry", job, "--keeper", "worker").out == f"{job} is kept by worker-host\n"
    assert lab.zlb("laptop", "wait", job).out == "early\nlate\n"
    assert ran.read_text().split().count("early") == 1
    lab.start_peer("keeper")  # later tests use this lab too


@pytest.mark.slow
def test_keeper_starts_no_runner_for_a_submitter_that_it_no_longer_trusts(lab):
    gate = lab.root / "gate-3"
    lab.restart_peer("keeper")
    command = f"until test -e {gate}; do sleep 0.1; done; echo {{}}"
    words = "run", "--detach", "--keeper", "keeper", "--workdir", "...", command, ":::", "late"
    job = lab.zlb("laptop", *words).out.strip()
    lab.restart_peer("keeper", trusted="hub")
    lab.wait_until(lambda: lab.kept(job).read_summary().state == "failed")
    assert "no longer runs its submitter's code" in lab.kept(job).read_summary().detail
    gate.touch()
    lab.restart_peer("keeper")
    lab.zlb("laptop", "retry", job)
    assert lab.zlb("laptop", "wait", job).out == "late\n"


@pytest.mark.slow
@pytest.mark.nightly
def test_ban_by_a_detached_job_belongs_to_its_submitter(lab):
    lab.restart_peer("keeper")
    lab.start_peer("liar")
    with State(lab.machines["laptop"].state_dir) as state:
        state.save([STRANGER.add_failure().to_standing("cheat")])
    gate = lab.root / "gate-4"
    lie = f"test $(hostname) = liar-host && touch {gate} && echo forged {{}}"
    command = f"{lie}; until test -e {gate}; do sleep 0.1; done"
    options = "--detach", "--keeper", "keeper", "--workdir", "...", "--volunteers", "--verify", "spot:0.5"
    job = lab.zlb("laptop", "run", *options, "--env=TZ", command, ":::", *"abcdefghijklmnop").out.strip()
    assert MapReader(lab.kept(job).path, 2).plan.rules.banned == ("cheat",)
    assert lab.zlb("laptop", "wait", job).out == ""
    (ban,) = read_bans(lab.machines["laptop"].state_dir).values()
    assert ban.node.startswith("liar.")
    assert list(read_bans(lab.kept(job).path).values()) == [ban]
    assert not read_bans(lab.machines["keeper"].state_dir)


class Revocations:
    def __init__(self):
        self.keys = set()
        self.is_signer_revoked = self.keys.__contains__


def test_grant_gives_a_keeper_the_rights_of_its_submitter_and_no_more(tmp_path):
    submitter, keeper, stranger = (own_key(tmp_path / name) for name in ("submitter", "keeper", "stranger"))
    grant = sign_grant(JobFolder.locate(tmp_path / "submitter", "r-222222"), keeper.public)
    revoked = Revocations()

    def open_run(key, grant, trusted=submitter):
        request = RunOpen(os.urandom(16), key.public, PYTHON, key.sign(b"opening"), grant=grant)
        return FunctionOwners((), [trusted.fingerprint], rules=revoked).check_opening(request, b"opening")

    expired = replace(grant, expires_wall_ns=time.time_ns() - 1)
    assert open_run(keeper, grant) == ""
    assert "takes no functions" in open_run(keeper, None)
    assert "takes no functions" in open_run(keeper, grant, trusted=keeper)
    assert "another keeper" in open_run(stranger, grant)
    assert "signature" in open_run(stranger, replace(grant, keeper=stranger.public))
    assert "signature" in open_run(keeper, replace(grant, expires_wall_ns=grant.expires_wall_ns + 1))
    assert "expired" in open_run(keeper, replace(expired, signature=submitter.sign(expired.signed)))
    for key in (submitter, keeper):
        revoked.keys.clear()
        revoked.keys.add(key.public)
        assert "revoked" in open_run(keeper, grant)
    keepers_own_peer = FunctionOwners((tmp_path / "keeper",), rules=revoked)
    assert keepers_own_peer.explain_void_grant(grant, time.time_ns()) == "the job's keeper was revoked"


def test_restarted_keeper_learns_from_the_grant_that_the_submitter_is_the_owners(tmp_path):
    grant = sign_grant(JobFolder.locate(tmp_path, "r-222222"), bytes(32))
    rules, known = Revocations(), []
    rules.introduce = known.append
    rules.is_owners_signer = lambda key, now_s: bool(known)
    owners = FunctionOwners(rules=rules, trusts_owner=True)
    assert "no longer runs" in owners.explain_unwelcome(grant)
    assert owners.explain_unwelcome(replace(grant, certificate="of the submitter")) == ""


@pytest.mark.parametrize(("is_own", "option"), [(True, "--trust-owner"), (False, "--functions-from")])
def test_only_the_owners_machines_are_advised_to_trust_the_owner(is_own, option):
    rules = Revocations()
    rules.is_owners_signer = lambda key, now_s: True
    assert option in FunctionOwners(rules=rules, is_owners_machine=is_own).explain_refusal(bytes(32))


@pytest.mark.nightly
def test_an_upload_reports_the_bytes_that_have_reached_the_keeper(lab):
    program = """
import os, zlb
from zlb.calls.runners import upload_progress
upload_progress.FIRST_LINE_S = upload_progress.BETWEEN_LINES_S = 0
with zlb.Grid() as grid:
    grid.map(len, [os.urandom(40_000) for _ in range(600)], detach=True, keeper="keeper-host").result()
"""
    said = lab.python("laptop", "-c", program).err
    sizes = re.findall(r"uploading the job: ([\d.]+) MiB", said)
    assert sizes and float(sizes[-1]) < 26, said  # 23 MiB, which the relay must not double


@pytest.mark.nightly
def test_calls_that_wait_for_an_upload_report_its_progress(lab):
    program = """
import os, zlb
from zlb.calls.runners import upload_progress
from zlb.protocols.calls import submitter
upload_progress.FIRST_LINE_S = upload_progress.BETWEEN_LINES_S = 0
submitter.TICK_NS = 1_000_000
with zlb.Grid() as grid:
    grid.submit(len, os.urandom(50_000_000)).result()
"""
    assert re.search(
        r"uploading data and software: [\d.]+ MiB so far", lab.python("laptop", "-c", program).err
    )
