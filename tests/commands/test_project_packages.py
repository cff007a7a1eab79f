"""The items of a project get the packages of the user's virtual environment, which is not zlb's."""

import os
import site
import subprocess
import sys
from pathlib import Path

import pytest
from uv import find_uv_bin

from tests.support.commands import start_machine, zlb_run
from tests.support.virtual_environments import install_editable, make_environment
from tests.support.wheels import configure_uv, make_wheel
from zlb.calls.exchange.search_paths import list_search_paths
from zlb.commands.submitter.python_packages import choose_packages

PROGRAM = """
import sys, zlb, apple
from importlib import import_module, metadata
def work():
    return apple.VERSION, metadata.version("mine"), import_module("mi" + "ne").__name__
with zlb.Pool(sys.argv[1], project=True) as pool:
    print(*pool.apply(work))
"""


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    wheels = tmp_path_factory.mktemp("wheels")
    make_wheel(wheels, "apple", "2")
    return make_wheel(wheels, "apple", "1")


@pytest.fixture(scope="module")
def bare(tmp_path_factory, state_dir, user_files, wheel):
    home = tmp_path_factory.mktemp("bare")
    with start_machine(home, state_dir, user_files, **configure_uv(wheel.parent, home)) as machine:
        yield machine


@pytest.fixture(autouse=True)
def environment(directory, wheel, monkeypatch):
    environment = make_environment(directory / ".venv", wheel)
    install_editable(environment, "mine", directory)
    monkeypatch.setenv("PATH", f"{environment.prefix}/bin:{os.defpath}")
    for name in ("VIRTUAL_ENV", "CONDA_PREFIX", "PYTHONPATH"):
        monkeypatch.delenv(name, raising=False)
    return environment


@pytest.mark.sampled(2)
@pytest.mark.slow
@pytest.mark.parametrize("overlay", ["0", "1"])
@pytest.mark.parametrize("is_local", [True, False])
def test_every_way_to_start_python_finds_the_copy(request, environment, monkeypatch, is_local, overlay):
    where = ["--local"] if is_local else request.getfixturevalue("bare").option
    monkeypatch.setenv("ZLB_OVERLAY", overlay)
    Path("lib").mkdir()
    Path("lib/tool.py").write_text("import mine; mine.main()")
    monkeypatch.setenv("PYTHONPATH", os.path.abspath("lib"))
    starts = f"mine; .venv/bin/mine; python -m tool; .venv/bin/python -m tool; {environment.python} -m tool"
    line = f"""echo "def main(): print('{{}}')" > src/mine.py; apple; {starts}"""
    ended = zlb_run(*where, "--project", line, ":::", "copy")
    assert ended.out.split() == ["1"] + ["copy"] * 5, ended.err
    assert "do not get" not in ended.err and not Path(".venv").is_symlink()


@pytest.mark.slow
def test_calls_get_the_environment_and_the_editable_project(environment, bare):
    for path in Path(
        site.getsitepackages()[0]
    ).iterdir():  # zlb's dependencies, as links, which do not follow
        if path.suffix != ".dist-info":
            Path(environment.list_sites()[0], path.name).symlink_to(path)
    Path("main.py").write_text(PROGRAM)
    assert subprocess.check_output(["python", "main.py", bare.endpoint]) == b"1 3 mine\n"


def test_an_environment_that_is_not_active_follows_if_a_script_names_it(directory, monkeypatch):
    monkeypatch.setenv("PATH", os.defpath)
    Path("run.sh").write_text('. "$HERE/.venv/bin/activate"')
    packages = choose_packages("sh run.sh", ["run.sh"], str(directory))
    assert (packages.requirements, packages.activation.is_on_path) == ("apple==1", False)
    assert not any(choose_packages("gzip", [], str(directory)))
    assert "no virtual environment" in choose_packages("python3 x.py", [], str(directory)).staying[0]


def test_conda_and_a_second_environment_are_said_to_stay(directory, monkeypatch):
    make_environment(directory / "other")
    monkeypatch.setenv("CONDA_PREFIX", "/opt/conda")
    second, conda = choose_packages("other/bin/python", [], str(directory)).staying
    assert second.endswith("/.venv") and "/opt/conda (pass --conda" in conda


def test_the_projects_entries_of_the_path_keep_their_side_of_the_systems(directory, monkeypatch):
    monkeypatch.setenv("PATH", f"{directory}/.venv/bin:/opt/bin:{directory}/bin:/usr/bin:tools")
    assert list_search_paths(str(directory)) == {"PATH": ([f"{directory}/bin"], ["tools"])}


@pytest.mark.slow
def test_without_a_project_a_missing_package_names_the_option(bare):
    assert "--project sends" in zlb_run(*bare.option, "python0", ":::", "a").err


@pytest.mark.slow
def test_a_detached_job_finds_the_copy_too(monkeypatch):
    monkeypatch.setenv("ZLB_OVERLAY", "0")
    job = zlb_run("--local", "--project", "--detach", "echo main=print > src/mine.py; mine", ":::", "a").out
    assert subprocess.check_output([sys.executable, "-m", "zlb", "wait", job.strip()]) == b"\n"


@pytest.mark.slow
def test_a_checkpoint_warns_after_the_packages_have_changed(environment):
    words = "--local", "--project", "--checkpoint", "c.db", "apple", ":::", "a"
    zlb_run(*words)
    Path(environment.list_sites()[0], "apple-1.dist-info/METADATA").write_text("Version: 2\n")
    assert "another state of the requirements" in zlb_run(*words).err


@pytest.mark.sampled(2)
@pytest.mark.slow
@pytest.mark.parametrize("is_private", [False, True])
def test_a_job_runs_neither_a_later_edit_nor_a_namesake(
    environment, wheel, tmp_path, monkeypatch, is_private
):
    def control(verb):
        return subprocess.run(
            [sys.executable, "-m", "zlb", verb, job], capture_output=True, text=True, check=False
        )

    for name, value in configure_uv(wheel.parent, tmp_path / "cache").items():
        monkeypatch.setenv(name, value)
    module = Path(environment.list_sites()[0], "apple.py")
    if is_private:
        module.write_text("def main(): print('private')")
    job = zlb_run(
        "--local", "--project", "--detach", f"test -e {tmp_path}/gate && apple", ":::", "a"
    ).out.strip()
    assert control("wait").returncode == 6
    module.write_text("def main(): print('edited')")
    (tmp_path / "gate").touch()
    control("retry")
    ended = control("wait")
    assert ended.stdout == ("" if is_private else "1\n"), ended.stderr
    assert ("submit it again" in ended.stderr) == is_private


@pytest.mark.slow
def test_uv_run_with_follows_to_a_peer_and_into_a_job_that_outlives_it(bare, wheel, tmp_path, monkeypatch):
    for name, value in configure_uv(wheel.parent, tmp_path / "cache").items():
        monkeypatch.setenv(name, value)
    zlb = sys.executable, "-m", "zlb"
    start = find_uv_bin(), "run", "--with", make_wheel(tmp_path, "extra", "7"), *zlb, "run", "--project"
    words = f"until test -e {tmp_path}/gate; do sleep 0.1; done; apple; extra", ":::", "a"
    job = subprocess.check_output([*start, "--local", "--detach", *words]).strip()
    (tmp_path / "gate").touch()
    assert subprocess.check_output([*zlb, "wait", job]) == b"1\n7\n"
    assert subprocess.check_output([*start, *bare.option, *words]) == b"1\n7\n"


@pytest.mark.sampled(2)
@pytest.mark.slow
@pytest.mark.parametrize("overlay", ["0", "1"])
def test_site_packages_has_the_files_and_changes_to_it_stay_private(environment, wheel, monkeypatch, overlay):
    monkeypatch.setenv("ZLB_OVERLAY", overlay)
    shared = Path(environment.list_sites()[0])
    (shared / "tables/inner").mkdir(parents=True)
    (shared / "tables/inner/size.py").write_text("print('small')")
    Path("look.py").write_text(
        "import apple, importlib.metadata as m; print(apple.__file__, len(list(m.distributions(name='apple'))))"
    )
    Path("item.sh").write_text(
        "python look.py; sed -i s/small/large/ $VIRTUAL_ENV/lib/*/site-packages/tables/inner/size.py\n"
        "python -m tables.inner.size\n"
        f"{find_uv_bin()} pip install -qn --link-mode=copy --no-index -f {wheel.parent} apple==2; apple\n"
    )
    ended = zlb_run("--local", "--project", "sh item.sh", ":::", "a")
    assert ended.out.splitlines() == [f"{shared}/apple.py 1", "large", "2"], ended.err
    assert subprocess.check_output("apple; python -m tables.inner.size", shell=True) == b"1\nsmall\n"


@pytest.mark.slow
def test_an_outside_entry_of_pythonpath_is_named(bare, wheel, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", f"src:{wheel.parent}:/absent")
    said = zlb_run(*bare.option, "--project", "apple", ":::", "a").err
    assert said.count("PYTHONPATH adds") == 1 and f"include {wheel.parent} " in said
