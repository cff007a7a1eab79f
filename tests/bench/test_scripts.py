"""Every benchmark runs: they call what no test does, so nothing else would notice that they have stopped working."""

import os
import re
import shutil
import subprocess
import sys
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from xml.etree import ElementTree

import pytest

from tests.support import bitcoind, ssh_lab
from tests.windows.conftest import INSTALLED

BENCH = Path(__file__).parent.parent.parent / "bench"
QUICK = ("--rounds", "1", "--seconds", "0.05", "--no-save")
NO_BENCHMARKS = {
    "arm_model",
    "embedding",
    "gpu_kernels_model",
    "gpu_model",
    "history",
    "http_suites",
    "lab",
    "outside_paths",
    "pipeline",
    "project",
    "sklearn_search",
    "slurm",
    "software",
    "storm",
}
"""Run by their own tests, other benchmarks, or bin/check, unless they need downloads, root or Snakemake."""
NO_TIME = ("--seconds", "0")
"""A busy machine can miss a whole measurement window. This makes it happen in every run."""
PARTS = {
    **dict.fromkeys(("bus", "feeds", "files", "gateway"), NO_TIME),
    "balance": ("--tasks", "100", "--seconds", "0.01", "--peers", "4", "--simulated", "10"),
    "serving": ("--requests", "100"),
    "named_tasks": NO_TIME,
    "candidates": ("cubes", "--seconds", "0.001"),
    "checking": ("--seconds", "0.01"),
    "bulk": ("--only", "loopback"),
    "distant_peer": ("--rtt-ms", "10"),
    "engines": ("--items", "4", "--megabytes", "2"),
    "flood": ("--kind", "Hello"),
    "gateway_memory": ("--streams", "10", "--megabytes", "2", *NO_TIME),
    "gateway_queue": ("--requests", "20", "--seconds", "0.01"),
    "gateway_mix": ("--only", "equal servers: leastconn with zlb", "--seconds", "0.2"),
    "gateway_policies": ("--gateways", "1", "--servers", "4", "--seconds", "0.2"),
    "gpu": ("md5", "--seconds", "1"),
    "gpu_kernels": ("splitmix64", "--seconds", "0.2"),
    "gpu_feed": ("host", "--seconds", "1"),
    "mining": ("--cores", "1", *NO_TIME),
    "lending": NO_TIME,
    "ledger": ("--seconds", "0.02"),
    "kernel": ("--only", "by sse2"),
    "jobs": ("--items", "4", "--many", "40", "--waiting", "1", *NO_TIME),
    "overnight": ("--items", "5", "--results", "20", "--megabytes", "2", *NO_TIME),
    "own_kernels": ("--overflows", "1000", "--slices", "1000", "--search-seconds", "1"),
    "remote_calls": ("zlb",),
    "scale": (
        "--only",
        "hub",
        "--only",
        "volunteers",
        "--only",
        "certificate",
        "--workers",
        "2",
        "--volunteers",
        "2",
        "--members",
        "2",
        "--job-seconds",
        "2",
        "--seed",
        "1",
    ),
    "search_matrix": ("mask", "words", "--algo", "md5", *NO_TIME),
    "security": ("--subjobs", "2", "--mode", "ping-pong", *NO_TIME),
    "store": ("small", "common", "--files=2", "--common-megabytes=1", "--peers=1", "--no-rivals"),
    "subjob_size": ("--powers", "18:19:1", "--times", "10", "--peers", "1", "--seconds", "0.1", "--full"),
    "sweep": ("--seconds", "0"),
    "tabs": ("--tabs", "3", "--search-seconds", "3"),
    "tracker": ("--only", "zlb", "--match", "failover"),
    "unequal_peers": ("--slots", "1", "--seconds", "0.01", "--megabytes", "150"),
    "web": ("kernel", "drawing"),
    "best": ("sha256",),
    "whole_search": ("--power", "16", "--words", "2000"),
}
"""What is run of those that would take long, and how long at least where nothing is measured otherwise."""
NAMES = sorted(path.stem for path in BENCH.glob("*.py") if "__main__" in path.read_text())
ENOUGH_S = 300


def list_results() -> list[Path]:
    """Not all files, because the tracker's benchmark may be running, with its logs in the same directory."""
    return [*BENCH.glob("*.jsonl"), *BENCH.glob("figures/*")]


@pytest.mark.nightly
@pytest.mark.parametrize("name", [name for name in NAMES if name not in NO_BENCHMARKS])
def test_benchmark_runs_and_leaves_the_results_alone(name, request, tmp_path, monkeypatch) -> None:
    for variable in ("XDG_STATE_HOME", "ZLB_STATE_DIR"):
        monkeypatch.setenv(variable, str(tmp_path / "user"))
    if name in ("sandbox", "lending"):
        request.getfixturevalue("working_sandbox")
    if name in ("gpu", "gpu_kernels"):
        request.getfixturevalue("cuda")
    if name == "gateway_mix" and not (shutil.which("haproxy") or shutil.which("/usr/sbin/haproxy")):
        pytest.skip("needs haproxy")
    if name == "files_sftp" and not (shutil.which("sshd") or shutil.which("/usr/sbin/sshd")):
        pytest.skip("needs sshd")
    if name == "gateway" and not (shutil.which("wrk") and shutil.which("nginx", path="/usr/sbin")):
        pytest.skip("needs wrk and nginx")
    if name == "engines" and find_spec("distributed") is None:
        pytest.skip("needs the extra test-engines")
    if name == "mining" and bitcoind.PROGRAM is None:
        pytest.skip(bitcoind.MISSING)
    if name == "store" and (why := ssh_lab.explain_unavailable()):
        pytest.skip(why)
    if (
        name in ("web", "tabs") and import_module("tests.support.browsers").CHROMIUM is None
    ):  # `fast` lacks playwright
        pytest.skip("chromium is not installed")
    if name == "wine" and not (INSTALLED / "wine").exists():
        pytest.skip("needs Wine and Python for Windows: run .ci/wine-setup")
    kept = {path: path.stat().st_mtime_ns for path in list_results()}
    command = [sys.executable, str(BENCH / f"{name}.py"), *QUICK, *PARTS.get(name, ())]
    done = subprocess.run(command, capture_output=True, text=True, timeout=ENOUGH_S, check=False)
    assert done.returncode == 0, done.stderr
    assert re.search(r"\d", done.stdout)
    assert {path: path.stat().st_mtime_ns for path in list_results()} == kept
    assert not (tmp_path / "user").exists()


def test_a_suite_of_requests_is_tried(tmp_path: Path) -> None:
    case = 'request: "GET / HTTP/1.1\\r\\n{}\\r\\n", description: "{}", expectedStatus: [[{}]]'
    cases = case.format("Host: a\\r\\n", "whole", "200, 299"), case.format("", "no host", "200, 299")
    (tmp_path / "http_test.ts").write_text("\n".join(cases))
    command = [sys.executable, str(BENCH / "http_suites.py"), str(tmp_path)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=ENOUGH_S, check=False)
    assert done.returncode == 1 and done.stdout.startswith("h1spec: 2 requests, 1 fault\n  no host: ")


def test_without_matplotlib_there_is_no_figure(tmp_path: Path) -> None:
    (tmp_path / "matplotlib.py").write_text("raise ImportError")
    command = [sys.executable, "-c", "from support import common; common.draw('threads', True, None)"]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join((str(tmp_path), str(BENCH)))}
    told = subprocess.run(command, env=environment, capture_output=True, text=True, check=True).stdout
    assert told.startswith("no figure: matplotlib is missing")


def test_the_knee_is_near_the_top_of_a_curve_that_still_rises() -> None:
    program = (
        "from subjob_size import Size, knee; sizes = [Size(2**n, 0) for n in (12, 16, 20, 24)];"
        "print(knee(dict(zip([size.name for size in sizes], (0.05, 0.4, 0.88, 0.99))), sizes))"
    )
    assert subprocess.check_output([sys.executable, "-c", program], cwd=BENCH, text=True).strip() == "2^24"


@pytest.mark.slow
@pytest.mark.end_to_end("README: the size of a subjob")
def test_subjob_sizes_are_drawn_without_matplotlib(tmp_path: Path) -> None:
    (tmp_path / "matplotlib.py").write_text("raise ImportError")
    environment = os.environ | {"PYTHONPATH": str(tmp_path), "TMPDIR": str(tmp_path)}
    command = [sys.executable, BENCH / "subjob_size.py", *QUICK, "--peers", "0"]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
    assert "Round 1 of 1" in done.stderr and "zlb's choice" in done.stdout
    figure = ElementTree.parse(done.stdout.rpartition("figure: ")[2].strip())
    assert len(figure.findall(".//{*}circle")) == 9
    assert [text.text for text in figure.findall(".//{*}text")].count("★") == 1


@pytest.mark.slow
def test_subjob_sizes_reach_the_whole_job_and_the_star_is_weighted_by_work() -> None:
    program = "from subjob_size import *; print(choose_powers(2**25 + 1)[-1], find_weighted_median([5, 1, 1, 4, 1]))"
    assert subprocess.check_output([sys.executable, "-c", program], cwd=BENCH, text=True) == "27 4\n"


def test_the_readme_lists_every_script() -> None:
    listed = set(re.findall(r"\]\((\w+)\.py\)", (BENCH / "README.md").read_text()))
    assert listed == {path.stem for path in BENCH.glob("*.py")}


def test_every_script_gets_the_temporary_state_of_the_support_package() -> None:
    importing = re.compile(r"(?m)^(from|import) (support|gateway)\b")
    others = [name for name in NAMES if not importing.search((BENCH / f"{name}.py").read_text())]
    assert others == ["history"]  # a client of the cluster that the user names, so it needs the user's keys


def test_no_test_imports_from_the_benchmarks() -> None:
    sources = (BENCH.parent / "tests").rglob("*.py")
    assert [path for path in sources if re.search(r"(?m)^ *(from|import) bench\b", path.read_text())] == []
