"""Conda environments, wrappers and containers. Only the submitter has conda and the wrappers."""

import os
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.support.separate_peers import start_separate_peers
from tests.support.skips import needs_programs
from tests.support.workflows import Workflow

NEW_GIT = Path.home() / ".cache/zlb/git/bin/git"
"""Snakemake's GitPython runs `git config list`, which the git of Debian 12 lacks."""

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not find_spec("snakemake"), reason="needs the extra snakemake"),
]

CONDA = r"""#!/bin/bash
# Its environments have one program, `tool`, which prints the file's first dependency and a variable.
base=$(dirname "$(dirname "$0")")
case "$1 $2" in
info*) echo "{\"conda_prefix\": \"$base\", \"platform\": \"linux-64\", \"envs_dirs\": [\"$base/envs\"]}";;
--version*) echo conda 25.1.0;;
config*) echo '{"get": {"channel_priority": "strict"}}';;
"env list") printf '{"envs": [%s"%s"]}' "$(printf '"%s", ' "$base"/envs/*)" "$base";;
"env create")
    while shift; do
        case $1 in --prefix) prefix=$2;; --name) prefix=$base/envs/$2;; --file|-f) file=$2;; esac
    done
    name=$(sed -n 's/^- //p' "$file" | head -1)
    echo "$name" >> "$base/created"
    mkdir -p "$prefix"/{bin,conda-meta,etc/conda/activate.d} "$prefix/lib/python$MINOR/site-packages"
    echo "name = '$name'" > "$prefix/lib/python$MINOR/site-packages/tool.py"
    echo 'export STATE=active' > "$prefix/etc/conda/activate.d/tool.sh"
    printf '#!/bin/sh\necho %s $STATE\n' "$name" > "$prefix/bin/tool"
    chmod +x "$prefix/bin/tool";;
esac
"""
APPTAINER = r"""#!/bin/bash
# An image holds its address. A pull records whether its lock is held.
case $1 in
--version) echo apptainer version 1.4.0;;
pull) flock -n "$3.$UID.lock" echo "$4 unlocked" >> pulls || echo "$4 locked" >> pulls; echo "$4" > "$3";;
exec) IMAGE=$(cat "${@: -4:1}") exec "${@: -3}";;
esac
"""
LOCAL_AND_REMOTE = """
rule here:
    input: "there"
    output: "here"
    conda: "local.yaml"
    localrule: True
    shell: "(cat {input}; tool) > {output}"

rule there:
    output: "there"
    conda: "remote.yaml"
    shell: "(tool; cat $CONDA_PREFIX/deployed) > {output}"
"""
GROUP_AFTER_CHECKPOINT = """
conda: "global.yaml"
import tool

rule all:
    input: lambda _: checkpoints.choose.get() and "second"

checkpoint choose:
    output: touch("chosen")
    localrule: True

rule first:
    output: "first"
    conda: "mine"
    group: "pair"
    shell: "tool > {output}"

rule second:
    input: "first"
    output: "second"
    conda: "late.yaml"
    group: "pair"
    shadow: "minimal"
    shell: "(cat {input}; tool; echo {tool.name}) > {output}"
"""
MODULE = """
rule scripted:
    input: "wrapped", workflow.source_path("table")
    output: "scripted"
    group: "pair"
    script: "join.sh"
"""
WRAPPED = """
module other:
    snakefile: github("lab/flows", path="Snakefile", tag="v1", host="git.invalid")
use rule * from other

rule wrapped:
    output: "wrapped"
    group: "pair"
    wrapper: "v1/tool"
"""
CONTAINERS = """
rule here:
    input: "there"
    output: "here"
    container: "docker://local"
    localrule: True
    shell: "(cat {input}; echo $IMAGE) > {output}"

rule there:
    output: "there"
    container: "docker://remote"
    conda: "ignored.yaml"
    shell: "echo $IMAGE > {output}"
"""


def specify(name):
    return f"channels: []\ndependencies:\n- {name}\n"


def read_words(workflow, name):
    return " ".join((workflow.path / name).read_text().split())


def install(program, text):
    program.parent.mkdir(parents=True, exist_ok=True)
    program.write_text(text)
    program.chmod(0o755)


@pytest.fixture
def peer_count():
    return 1


@pytest.fixture
def workflow(tmp_path, environment, monkeypatch, peer_count):
    install(tmp_path / "bin/apptainer", APPTAINER)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"), prepend=os.pathsep)
    with start_separate_peers(tmp_path, peer_count) as peers:
        programs = peers.home / "conda/bin"
        install(programs / "conda", CONDA)
        install(programs / "activate", "export CONDA_PREFIX=$1 PATH=$1/bin:$PATH")
        variables = {
            "PATH": f"{programs}:{os.environ['PATH']}",
            "MINOR": f"3.{sys.version_info.minor}",
            "XDG_CACHE_HOME": peers.home / ".cache",
        }
        yield Workflow(peers, environment | variables)


def run_local_and_remote(workflow, *words):
    workflow.write({"Snakefile": LOCAL_AND_REMOTE, "local.yaml": specify("local")})
    workflow.write({"remote.yaml": specify("remote")})
    workflow.write({"remote.post-deploy.sh": "echo deployed > $CONDA_PREFIX/deployed"})
    said = workflow.run("--sdm", "conda", *words)
    assert read_words(workflow, "here") == "remote active deployed local", said


@pytest.mark.nightly
def test_each_environment_is_created_once_and_an_edit_runs_its_rule_again(workflow):
    run_local_and_remote(workflow)
    assert "Nothing to be done" in workflow.run("--sdm", "conda", executor="local")
    workflow.write({"remote.yaml": specify("edited")})
    workflow.run("--sdm", "conda")
    assert read_words(workflow, "here") == "edited active deployed local"
    assert sorted(read_words(workflow, "../conda/created").split()) == ["edited", "local", "remote"]


@pytest.mark.parametrize("peer_count", [0])
@pytest.mark.parametrize(
    "overlay", ["1", pytest.param("0", marks=pytest.mark.nightly)], ids=["overlay", "portable"]
)
def test_without_a_grid_jobs_use_the_environments_and_leave_them_whole(workflow, overlay):
    workflow.environment["ZLB_OVERLAY"] = overlay
    run_local_and_remote(workflow)
    assert len(list(workflow.path.glob(".snakemake/conda/*/bin/tool"))) == 2


@pytest.mark.nightly
def test_a_peer_does_not_create_the_conda_prefix(workflow):
    prefix = workflow.peers.home / "environments"
    run_local_and_remote(workflow, "--conda-prefix", prefix, "--precommand", f"ln -sT /dev/null {prefix}")


@pytest.mark.nightly
def test_a_group_after_a_checkpoint_gets_named_new_and_global_environments(workflow):
    workflow.write({f"{name}.yaml": specify(name) for name in ("global", "late", "named")})
    workflow.write({"Snakefile": GROUP_AFTER_CHECKPOINT})
    create = "conda", "env", "create", "--name", "mine", "--file", workflow.path / "named.yaml"
    subprocess.run(create, env=workflow.environment, check=True)
    workflow.run("--sdm", "conda")
    assert read_words(workflow, "second") == "named active late active global"


@pytest.mark.nightly
@needs_programs("git")
@pytest.mark.skipif(not NEW_GIT.exists(), reason="needs the git that `.ci/run all` installs")
def test_wrappers_and_modules_reach_a_peer_that_cannot_fetch_them(workflow):
    workflow.environment["GIT_PYTHON_GIT_EXECUTABLE"] = NEW_GIT
    repository = workflow.peers.home / "lab/flows"
    sources = {
        "Snakefile": MODULE,
        "table": "table",
        "join.sh": 'cat "${snakemake_input[0]}" "${snakemake_input[1]}" > scripted',
        "tool/environment.yaml": specify("wrapped"),
        "tool/wrapper.py": "import os; os.system('tool > wrapped')",
    }
    workflow.write({repository / name: text for name, text in sources.items()})
    workflow.write({"Snakefile": WRAPPED})
    settings = (
        f'[url "{workflow.peers.home}/"]\ninsteadOf = https://git.invalid/\n[user]\nname = a\nemail = a@b'
    )
    workflow.write({"../gitconfig": settings})
    workflow.environment |= {"GIT_CONFIG_GLOBAL": workflow.peers.home / "gitconfig", "GITHUB_TOKEN": ""}
    commit = "git init -q && git add . && git commit -qm first && git tag v1"
    subprocess.run(["sh", "-c", commit], cwd=repository, env=workflow.environment, check=True)
    workflow.run("scripted", "--sdm", "conda", "--wrapper-prefix", f"git+file://{repository}")
    assert read_words(workflow, "scripted") == "wrapped active table"


@pytest.mark.nightly
@needs_programs("flock")
def test_a_peer_pulls_its_image_under_a_lock_and_a_local_rule_gets_its_own(workflow, tmp_path):
    workflow.write({"Snakefile": CONTAINERS})
    workflow.run("--sdm", "apptainer", "--apptainer-prefix", tmp_path / "images")
    assert read_words(workflow, "here") == "docker://remote docker://local"
    assert read_words(workflow, tmp_path / "images/pulls") == "docker://local unlocked docker://remote locked"


@pytest.mark.sampled(2)
@pytest.mark.parametrize("peer_count", [0])
@pytest.mark.parametrize(
    ("container", "reason"),
    [("docker://image", "inside a container"), (None, "needs the conda environment absent: create it")],
)
def test_an_environment_that_cannot_follow_is_refused(workflow, tmp_path, container, reason):
    workflow.write({"Snakefile": f'rule:\n  conda: "absent"\n  container: {container!r}\n  shell: "true"'})
    assert reason in workflow.run("--sdm", "conda", "apptainer", "--apptainer-prefix", tmp_path, code=1)
