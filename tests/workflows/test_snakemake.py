"""`snakemake --executor zlb`, on peers that cannot see the workflow's directory."""

import os
import re
import shutil
import signal
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import psutil
import pytest

from tests.support.separate_peers import start_separate_peers
from tests.support.skips import needs_programs
from tests.support.waiting import wait_until
from tests.support.workflows import Workflow, finish

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not find_spec("snakemake"), reason="needs the extra snakemake"),
]

FEATURES = """
include: "rules/split.smk"
SAMPLES = sorted(glob_wildcards("data/{sample}.txt").sample)
GREETING = open("sheet.csv").read()

def list_parts(wildcards):
    names = glob_wildcards(checkpoints.split.get().output[0] + "/{name}.part").name
    return expand("upper/{name}.txt", name=sorted(names))

rule join:
    input: list_parts
    output: "all.txt", temp(touch("unused"))
    shell: "(cat {input}; echo {GREETING} {SAMPLES}; cat data/b.txt large || echo withheld) > {output[0]}"

rule reverse:
    input: "parts/{name}.part"
    output: temp("reversed/{name}.txt")
    group: "pair"
    shell: "tac {input} > {output}"

rule upper:
    input: "reversed/{name}.txt"
    output: protected("upper/{name}.txt")
    group: "pair"
    shell: "tr a-z A-Z < {input} > {output}"
"""
SPLIT = """
checkpoint split:
    input: "data/a.txt", "data/b.txt", "sheet.csv", "large"
    output: directory("parts")
    shell: "mkdir {output}; cat data/*.txt > {output}/new.part"
"""
OUTSIDE = """
rule report:
    input: expand("../out/{s}/copy", s=glob_wildcards("../raw/{s}.txt").s)
    output: "results/report"
    shell: "cat {input} ../out/*/log > {output}"

rule copy:
    input: "../raw/{s}.txt", "../meta/sheet", config["shared"]
    output: "../out/{s}/copy"
    log: "../out/{s}/log"
    shell: "cat {input} {input[2]}.index > {output}; cat ../raw/private > {log} || echo withheld > {log}"
"""
FAILURES = """
import socket
rule broken:
    output: "broken.txt"
    log: "logs/broken.log"
    resources: mem_mb=100_000_000
    shell: "echo half > {output}; echo {config[why]} > {log}; false"

rule differing:
    input: [] if socket.gethostname().startswith("peer-") else "Snakefile"
    output: "differing.txt"
    shell: "touch {output}"
"""


@pytest.fixture
def workflow(tmp_path, environment):
    with start_separate_peers(tmp_path, 2) as peers:
        yield Workflow(peers, environment)


@pytest.mark.nightly
def test_snakemakes_own_tests_of_executors_pass(workflow):
    suite = shutil.copy(Path(__file__).with_name("plugin_suite.py"), workflow.peers.home)
    command = sys.executable, "-m", "pytest", "-q", "--basetemp", workflow.path, suite
    done = subprocess.run(
        command,
        cwd=workflow.peers.home,
        env=workflow.environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0 and "2 passed" in done.stdout, done.stdout


@pytest.mark.nightly
@needs_programs("bwa", "samtools")
def test_the_example_gives_the_local_results_although_a_peer_is_killed(workflow, root, tmp_path):
    def read_results():
        alignments = {
            bam.name: subprocess.check_output(["samtools", "view", bam]) for bam in results.glob("*.bam")
        }
        return sorted(os.listdir(results)), alignments, (results / "coverage.tsv").read_text()

    results = workflow.path / "results"
    shutil.copytree(root / "examples/pipeline", workflow.path)
    workflow.run(executor="local")
    expected = read_results()
    shutil.rmtree(results)
    victim = tmp_path / "victim"
    hold = (
        f"if [ -e results/genome.fa.bwt ] && mkdir {victim}; then touch {victim}/$(hostname); sleep 200; fi"
    )
    running = workflow.start("--precommand", hold)
    wait_until(lambda: (results / "genome.fa.bwt").exists() or running.poll(), timeout_s=200)
    wait_until(lambda: any(victim.glob("*")) or running.poll())
    for host in victim.glob("*"):
        workflow.peers.processes[int(host.name[-1])].kill()
    finish(running)
    assert read_results() == expected


@pytest.mark.nightly
def test_checkpoints_groups_and_sample_sheets_work_and_leave_nothing_to_do(workflow):
    workflow.write({"Snakefile": FEATURES, "rules/split.smk": SPLIT, "sheet.csv": "hello"})
    workflow.write({"data/a.txt": "a\n", "data/b.txt": "b\n", "parts/stale.part": "stale\n"})
    workflow.write({"large": "x" * (2 << 20)})
    os.utime(workflow.path / "parts", (1, 1))
    said = workflow.run("all.txt")
    assert (workflow.path / "all.txt").read_text() == "B\nA\nhello a b\nb\nwithheld\n", said
    assert (workflow.path / "data/b.txt").read_text() == "b\n"
    assert not (workflow.path / "unused").exists()
    assert not (workflow.path / "reversed/new.txt").exists()
    assert not (workflow.path / "upper/new.txt").stat().st_mode & 0o222
    assert "Nothing to be done" in workflow.run("all.txt")


def test_a_failed_rule_returns_its_log_and_a_job_that_differs_on_the_peer_does_not_run(workflow):
    workflow.write({"Snakefile": FAILURES, "../outside.yaml": "why: the reason"})
    said = workflow.run("--keep-going", "broken", "differing", "--configfile", "../outside.yaml", code=1)
    assert "'Snakefile' is an input of rule differing in only one place" in said, said
    assert (workflow.path / "logs/broken.log").read_text() == "the reason\n"
    assert not list(workflow.path.glob("*.txt"))
    assert "broken asks for mem_mb=100000000, but gets" in said
    assert re.search(r"broken has failed: exit code 1 on [\w-]+\n", said)


def test_ctrl_c_stops_a_running_job(workflow, tmp_path):
    started = tmp_path / "started"
    workflow.write(
        {"Snakefile": f'rule long:\n  output: "out"\n  shell: "echo $$ > {started}; exec sleep 200"\n'}
    )
    running = workflow.start()
    wait_until(lambda: started.exists() and started.read_text())
    command = psutil.Process(int(started.read_text()))
    running.send_signal(signal.SIGINT)
    finish(running, 1)
    wait_until(lambda: not command.is_running())


def test_undo_restores_the_outputs_that_a_run_has_replaced(workflow):
    rule = 'rule:\n    output: "out", "new", directory("parts")\n    shell: "mkdir parts; ls | tee out new parts/a"'
    old = {"out": "old", "parts/a": "old", "parts/b": "old"}
    workflow.write({"Snakefile": rule, **old})
    workflow.run("--force")
    workflow.undo()
    assert {name: (workflow.path / name).read_text() for name in old} == old
    assert not (workflow.path / "new").exists()


@pytest.mark.nightly
@pytest.mark.parametrize(
    "overlay", ["1", pytest.param("0", marks=pytest.mark.nightly)], ids=["overlay", "portable"]
)
def test_outside_files_go_and_come_back_unless_they_are_on_a_shared_disk(workflow, tmp_path, overlay):
    shared = tmp_path / "shared/genome"
    workflow.environment["ZLB_OVERLAY"] = overlay
    workflow.write(
        {"Snakefile": OUTSIDE, "../raw/a.txt": "a ", "../raw/private": "", "../meta/sheet": "sheet "}
    )
    workflow.write({shared: "genome ", f"{shared}.index": "index ", "../scratch/report": "old"})
    (workflow.path / "results").symlink_to("../scratch")
    said = workflow.run("--forceall", "--config", f"shared={shared}")
    report = workflow.path.parent / "scratch/report"
    assert report.read_text() == "a sheet genome index withheld\n"
    assert not re.findall(r"zlb: (?!the project /).*", said)
    workflow.undo()
    assert report.read_text() == "old"
    assert not (workflow.path / "../out/a/copy").exists()


@pytest.mark.nightly
def test_a_portable_copy_refuses_an_absolute_output_instead_of_losing_it(workflow):
    output = workflow.path.parent / "out/made"
    workflow.environment["ZLB_OVERLAY"] = "0"
    workflow.write({"Snakefile": f'rule:\n    output: "{output}"\n    shell: "touch {{output}}"\n'})
    assert "Use relative paths" in workflow.run(code=1)
    assert not output.exists()
