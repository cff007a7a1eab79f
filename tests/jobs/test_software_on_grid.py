"""A virtual environment follows to hosts without a package index, which share no files with the laptop."""

import os
import signal
from pathlib import Path

import pytest

from tests.support.internet import Internet, explain_unavailable
from tests.support.keeper_lab import Lab
from tests.support.processes import spawning
from tests.support.virtual_environments import make_environment
from tests.support.wheels import make_wheel

pytestmark = pytest.mark.slow

DETACHED = "--detach", "--keeper", "keeper"


@pytest.fixture
def lab(tmp_path, environment, monkeypatch):
    if why := explain_unavailable():
        pytest.skip(why)
    monkeypatch.setenv("PATH", f"{tmp_path}/home/.venv/bin:{os.environ['PATH']}")
    monkeypatch.delenv("VIRTUAL_ENV", raising=False)
    with Internet() as internet, spawning(environment | {"UV_OFFLINE": "1"}) as spawn:
        yield Lab(internet, tmp_path, spawn)


def install(lab, sizes):
    """Give the laptop the packages p0, p1 and so on, which have about these sizes when they are compressed."""
    wheels = [make_wheel(lab.root, f"p{number}", "1") for number in range(len(sizes))]
    site = Path(make_environment(lab.home / ".venv", *wheels).list_sites()[0])
    for number, size in enumerate(sizes):
        (site / f"p{number}.data").write_bytes(os.urandom(size))
        with (site / f"p{number}-1.dist-info/RECORD").open("a") as record:
            record.write(f"p{number}.data,,\n")
    return site


def count_uploaded(lab):
    rows = lab.python("laptop", "-c", "print(open('/proc/net/dev').read())").out.strip().splitlines()[2:]
    return sum(int(row.split()[9]) for row in rows if row.split()[0] != "lo:")


def run(lab, *words, code=0):
    """A fork would send the modules of the tests along, and these tests count bytes."""
    return lab.python("laptop", "-m", "zlb", "run", "--project", *words, code=code)


@pytest.mark.nightly
@pytest.mark.parametrize("options", [(), DETACHED])
def test_an_environment_is_uploaded_once_for_three_hosts(lab, options):
    sizes = [2_000] * 10 + [25_000] * 30 + [200_000] * 55 + [6_000_000] * 5
    install(lab, sizes)
    lab.start_peer("owner")
    shares = []
    for number in range(2):
        seen = lab.root / f"seen-{number}"
        seen.mkdir()
        line = (
            f"touch {seen}/$(hostname); until test $(ls {seen} | wc -l) = 3; do sleep 0.2; done; p99; : {{}}"
        )
        before = count_uploaded(lab)
        ended = run(lab, *options, line, ":::", *"abcdef")
        assert ended.err.count("and 97 more (") == 1 - number, ended.err
        if options:
            ended = lab.python("laptop", "-m", "zlb", "wait")
        assert ended.out == "1\n" * 6
        shares.append((count_uploaded(lab) - before) / sum(sizes))
    assert 1 < shares[0] < 2 and shares[1] < 0.02


@pytest.mark.nightly
def test_a_job_keeps_its_packages_through_a_retry_and_a_move_to_a_new_host(lab):
    site = install(lab, [100, 20_000, 200_000, 5_000_000])
    gate = lab.root / "gate"
    job = run(lab, *DETACHED, f"p0 && p1 && p2 && p3 && test -e {gate}-{{}}", ":::", "a", "b").out.strip()
    for module in site.glob("p?.py"):
        module.write_text("raise SystemExit('edited')")
    lab.wait_until(lambda: not lab.kept(job).read_summary().is_open)
    Path(f"{gate}-a").touch()
    lab.zlb("laptop", "retry", job)
    assert "1 of 2 items failed" in lab.zlb("laptop", "wait", job, code=6).err
    move_to_new_host(lab, job, Path(f"{gate}-b"))
    assert lab.zlb("laptop", "wait", job).out == "1\n" * 8


def move_to_new_host(lab, job, gate):
    for peer in "keeper", "worker":
        lab.switch_off(peer)
    gate.touch()
    lab.start_peer("owner")
    lab.zlb("laptop", "retry", job, "--keeper", "owner")


@pytest.mark.nightly
def test_new_hosts_get_the_packages_that_no_peer_lacked_at_the_submission(lab):
    install(lab, [200_000])
    lab.peers["worker"].end(signal.SIGTERM)
    assert run(lab, "p0", ":::", "a").out == "1\n"
    gate = lab.root / "gate"
    line = f"p0 > {lab.root}/$(hostname); until test -e {gate}; do sleep 0.2; done; p0; : {{}}"
    job = run(lab, *DETACHED, line, ":::", *"abc").out.strip()
    assert all(file.stat().st_size < 100_000 for file in lab.kept(job).path.glob("blob-*"))
    lab.start_peer("worker")
    shown = lab.root / "worker-host"
    lab.wait_until(lambda: shown.exists() and shown.read_text() == "1\n")
    move_to_new_host(lab, job, gate)
    assert lab.zlb("laptop", "wait", job).out == "1\n" * 3


def test_an_installation_that_fails_everywhere_is_explained_once(lab):
    install(lab, [100])
    program = (
        "import runpy, zlb.software.packages.contents as contents\n"
        "contents.pack_archive = lambda files, target: target.write_bytes(b'damaged')\n"
        "runpy.run_module('zlb', run_name='__main__')"
    )
    ended = lab.python("laptop", "-c", program, "run", "--project", "p0", ":::", *"abcdef", code=6)
    assert ended.err.count("cannot install") == 1, ended.err
