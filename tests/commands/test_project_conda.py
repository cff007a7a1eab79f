"""A conda environment follows a project to a peer that has no conda, no channel and none of the user's files."""

import json
import os
import shutil
import site
import subprocess
import sys
import sysconfig
from contextlib import closing
from pathlib import Path

import pytest
from uv import find_uv_bin

import zlb
from tests.support.commands import start_machine, zlb_run
from tests.support.conda import make_conda_environment, make_package, make_python
from tests.support.skips import needs_programs
from tests.support.virtual_environments import install_editable
from tests.support.wheels import configure_uv, make_wheel
from zlb.calls.exchange.virtual_environment import VirtualEnvironment
from zlb.calls.packing.requirements import read_requirements
from zlb.calls.pool.environments import RunEnvironment
from zlb.commands.submitter.python_packages import choose_packages
from zlb.workspace.project.definition import add_conda_prefixes

pytestmark = [pytest.mark.slow, needs_programs("micromamba")]
PYTHON = sysconfig.get_python_version()


@pytest.fixture(scope="module")
def bare(tmp_path_factory, state_dir, user_files):
    home = tmp_path_factory.mktemp("bare")
    make_wheel(home, "apple", "1")
    own = {"PATH": os.defpath, "CONDA_PREFIX": "", "DATA": ""}  # it may start while `prefix` is active
    with start_machine(home, state_dir, user_files, **own, **configure_uv(home, home)) as machine:
        yield machine


@pytest.fixture
def prefix(directory, monkeypatch):
    """An active environment in the project, as pixi makes them."""
    channel = directory.with_name(f"{directory.name}-conda") / "channel"
    make_package(channel, "tool")
    make_package(
        channel, "setup", files={"etc/conda/activate.d/a.sh": "export DATA=$CONDA_PREFIX/share/tool/data"}
    )
    make_python(channel, sys.executable, PYTHON)
    prefix = make_conda_environment(directory / ".pixi/envs/default", channel, "tool", "setup", "python")
    monkeypatch.setenv("PATH", f"{prefix}/bin:{Path(shutil.which('micromamba')).parent}:{os.defpath}")
    monkeypatch.setenv("CONDA_PREFIX", str(prefix))
    monkeypatch.setenv("DATA", f"{prefix}/share/tool/data")
    return prefix


@pytest.mark.sampled(2)
@pytest.mark.parametrize("overlay", ["0", "1"])
@pytest.mark.parametrize("is_local", [True, False])
def test_commands_get_programs_activation_and_pips_packages(
    request, prefix, tmp_path, monkeypatch, is_local, overlay
):
    where = ["--local"] if is_local else request.getfixturevalue("bare").option
    monkeypatch.setenv("ZLB_OVERLAY", overlay)
    wheel = make_wheel(tmp_path, "apple", "7")
    subprocess.run([find_uv_bin(), "pip", "install", "-q", "-p", prefix / "bin/python", wheel], check=True)
    line = 'apple; python -m of_conda && cat "$DATA"; echo; tool; .pixi/envs/default/bin/tool; echo $CONDA_PREFIX #'
    ended = zlb_run(*where, "--project", "--conda", line, ":::", "a")
    *words, there = ended.out.split() or [""]
    assert words == ["7", "tool", "1", there, "1", there], ended.err
    assert (there == str(prefix)) == is_local
    assert "warning" not in ended.err and not prefix.is_symlink()


def test_an_editable_project_leads_to_the_copy(prefix, directory, bare, monkeypatch):
    monkeypatch.setenv("ZLB_OVERLAY", "0")
    install_editable(VirtualEnvironment(str(prefix), {"version": PYTHON}), "mine", directory)
    line = """echo "import of_conda; main = lambda: print('{}')" > src/mine.py; python -c 'import mine; mine.main()'"""
    ended = zlb_run(*bare.option, "--project", "--conda", line, ":::", "copy")
    assert ended.out == "copy\n", ended.err


def test_a_detached_job_keeps_the_environment_of_its_submission(prefix, bare):
    ended = zlb_run(*bare.option, "--project", "--conda", "--detach", "tool", ":::", "a")
    shutil.rmtree(prefix)
    shown = subprocess.check_output([sys.executable, "-m", "zlb", "wait", ended.out.strip()])
    assert shown.startswith(b"1 /"), ended.err


@pytest.mark.parametrize("requirements", [None, ["apple"]])
def test_calls_run_in_its_python(prefix, bare, monkeypatch, requirements):
    own = f"import site; site.addsitedir({site.getsitepackages()[0]!r})"
    (prefix / f"lib/python{PYTHON}/site-packages/zlb.pth").write_text(own)
    Path("main.py").write_text(
        "import os, sys, zlb, of_conda\n"
        "def work(here):\n"
        "    return here != of_conda.PREFIX == os.getenv('CONDA_PREFIX'), open(os.environ['DATA']).read()\n"
        f"with zlb.Pool(sys.argv[1], project=True, requirements={requirements}) as pool:\n"
        "    print(*pool.apply(work, [sys.prefix]))\n"
    )
    monkeypatch.setenv("ZLB_CONDA", "1")
    assert subprocess.check_output(["python", "main.py", bare.endpoint]) == b"True tool\n"


def test_a_further_environment_is_installed_but_not_activated(prefix, bare):
    project = zlb.Project()
    add_conda_prefixes(project, [prefix])
    with zlb.Grid(bare.endpoint, project=project, requirements=[]) as grid:
        there = json.loads(grid.submit(os.getenv, "ZLB_CONDA_PREFIXES").result())[str(prefix)]
        assert grid.submit(subprocess.getoutput, f"{there}/bin/tool").result() == f"1 {there}"
        assert grid.submit(os.getenv, "CONDA_PREFIX").result() != there


def test_a_release_that_drops_the_origin_cannot_install_the_requirements(prefix, directory):
    packages = choose_packages("tool", [], str(directory), conda=str(prefix))
    with pytest.raises(ValueError, match="a conda environment"):
        read_requirements(packages.requirements.splitlines())


def test_a_sandboxed_peer_runs_no_script_of_it(prefix, directory):
    origin = choose_packages("tool", [], str(directory), conda=str(prefix)).origin
    with closing(RunEnvironment([], sandbox=object(), origin=origin)) as environment:
        assert "sandboxed peer takes none" in str(environment.python.exception())


def test_it_is_not_used_in_place_after_its_builds_have_changed(prefix, directory):
    origin = choose_packages("tool", [], str(directory), conda=str(prefix)).origin
    (prefix / "conda-meta/setup-1-0.json").unlink()
    with closing(RunEnvironment([], origin=origin)) as environment:
        assert "was changed" in str(environment.python.exception())


def test_a_checkpoint_warns_after_the_builds_have_changed(prefix):
    words = "--local", "--project", "--conda", "--checkpoint", "c.db", "tool", ":::", "a"
    zlb_run(*words)
    (prefix / "conda-meta/setup-1-0.json").unlink()
    assert "another state of the requirements" in zlb_run(*words).err


def test_the_option_needs_a_project_and_an_environment(directory, monkeypatch):
    monkeypatch.setenv("CONDA_PREFIX", str(directory))
    for words, complaint in (["--conda"], "pass --project"), (["--project", "--conda"], "no conda or pixi"):
        ended = zlb_run("--local", *words, "echo", ":::", "a")
        assert ended.code == 2 and complaint in ended.err
    monkeypatch.setenv("ZLB_CONDA", "1")
    assert zlb_run("--local", "--project", "--no-conda", "echo", ":::", "a").out == "a\n"
    assert "no effect" in zlb_run("--local", "echo", ":::", "a").err
    monkeypatch.setenv("ZLB_CONDA", "analysis")
    with pytest.raises(ValueError, match="0 or 1"):
        zlb.Project()
    with pytest.raises(TypeError, match="activate"):
        zlb.Project(conda="analysis")
