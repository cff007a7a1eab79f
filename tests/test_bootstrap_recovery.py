"""A clone survives signals and moves. A shell script stands in for Python, venv, pip, uv and the compilers."""

import os
import shutil
import signal
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

STAND_IN = """#!/bin/sh
venv=${0%/bin/python}
case "$*" in
*"-m venv"*) step=venv; mkdir -p "$4/bin" "$4/lib/python/site-packages"; cp "$0" "$4/bin/python" ;;
*"config list"*) step=settings ;;
*importlib.metadata*) step=versions ;;
*"-m uv"*) step=uv ;;
*"pip "*install*) step=pip ;;
*compileall*) step=compile; cat >>"$venv/compiled"; ls -l /proc/$$/fd >>"$venv/files" ;;
*) exit 0 ;;
esac
site=$venv/lib/python/site-packages
case $step in uv | pip) if [ "$OFFLINE" ]; then exit 1; fi ;; esac
if [ "$step" = "$STEP" ]; then
    case $step in uv | pip) touch "$site/half" ;; esac
    kill -s "$SIGNAL" "${VICTIM:-$$}"
    exit 1
fi
case "$*" in *--editable*) touch "$site/zlb" ;; esac
"""
START = """
import runpy, signal, sys
signal.signal(signal.SIGINT, signal.default_int_handler)
sys.executable = sys.argv.pop()
sys.modules["ensurepip"] = signal
runpy.run_path(sys.argv.pop(), run_name="__main__")
"""
SITE = "lib/python/site-packages"


@pytest.fixture
def clone(root, tmp_path):
    clone = tmp_path / "a clone"
    for name in ("bin/bootstrap.py", "zlb/drivers/pip_settings.py", "setup.cfg", "constraints.txt"):
        (clone / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(root / name, clone / name)
    (tmp_path / "python").write_text(STAND_IN)
    (tmp_path / "python").chmod(0o755)
    return clone


def bootstrap(clone, **variables):
    command = [sys.executable, "-I", "-S", "-c", START, clone / "bin/bootstrap.py", clone.parent / "python"]
    options = {"start_new_session": True, "capture_output": True, "text": True, "timeout": 300}
    return subprocess.run(command, env=os.environ | variables, check=False, **options)


def install(clone, own_package=None):
    ended = bootstrap(clone)
    assert ended.returncode == 0, ended.stderr
    assert (clone / ".venv/zlb-setup.cfg").read_bytes() == (clone / "setup.cfg").read_bytes()
    if own_package:
        (clone / ".venv" / SITE / own_package).touch()
    return ended.stderr


def list_packages(clone):
    """Return the packages of each environment."""
    return {venv.name: sorted(os.listdir(venv / SITE)) for venv in clone.glob(".venv*") if venv.is_dir()}


@pytest.mark.sampled(3)
@pytest.mark.parametrize("step", ["venv", "settings", "pip", "uv", "compile"])
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_the_next_call_completes_an_interrupted_first_one(clone, step, number):
    assert bootstrap(clone, STEP=step, SIGNAL=number.name[3:], VICTIM="0").returncode in (130, -number)
    install(clone)
    assert list_packages(clone) == {".venv": ["zlb"]}


@pytest.mark.parametrize("victim", ["0", ""], ids=["all", "only the step"])
@pytest.mark.parametrize("step", ["settings", "versions", "pip"])
def test_an_interrupted_update_loses_no_package(clone, step, victim):
    install(clone, "mine")
    (clone / "setup.cfg").write_text("changed")
    assert bootstrap(clone, STEP=step, SIGNAL="KILL", VICTIM=victim).returncode != 0
    install(clone)
    if step == "pip":
        assert list_packages(clone) == {".venv": ["zlb"], ".venv.old-1": ["half", "mine", "zlb"]}
    else:
        assert list_packages(clone) == {".venv": ["mine", "zlb"]}


def test_compilers_share_the_modules_and_do_not_hold_the_lock(clone):
    modules = [clone / f"zlb/{name}.py" for name in ("a", "b", "c", "drivers/pip_settings", "tests/a")]
    for module in modules:
        module.parent.mkdir(exist_ok=True)
        module.touch()
    (clone / "zlb/broken.py").symlink_to("nowhere")
    install(clone)
    assert sorted((clone / ".venv/compiled").read_text().splitlines()) == list(map(str, modules[:-1]))
    open_files = (clone / ".venv/files").read_text()
    assert "/dev/null" in open_files and ".venv.lock" not in open_files


def test_each_move_keeps_its_environment(clone):
    install(clone, "first")
    clone = clone.rename(clone.with_name("second"))
    assert f"keeping it as {clone}/.venv.old-1" in install(clone, "second")
    clone = clone.rename(clone.with_name("third"))
    bootstrap(clone, STEP="uv", SIGNAL="KILL", VICTIM="0")
    install(clone)
    kept = {".venv.old-1": ["first", "zlb"], ".venv.old-2": ["second", "zlb"]}
    assert list_packages(clone) == {".venv": ["zlb"], **kept}


def test_a_clone_that_is_moved_back_works_without_a_network(clone):
    install(clone, "mine")
    moved = clone.rename(clone.with_name("moved"))
    assert bootstrap(moved, OFFLINE="1").returncode == 1
    moved.rename(clone)
    assert bootstrap(clone, OFFLINE="1").returncode == 0
    assert list_packages(clone)[".venv"] == ["mine", "zlb"]


def test_an_environment_without_its_python_is_kept_but_not_restored(clone):
    install(clone, "mine")
    (clone / ".venv/bin/python").unlink()
    assert bootstrap(clone, OFFLINE="1").returncode == 1
    assert "restoring" not in install(clone)
    assert list_packages(clone) == {".venv": ["zlb"], ".venv.old-1": ["mine", "zlb"]}


@pytest.mark.parametrize(("version", "why"), [("3.11.2", "has Python 3.11,"), ("3.14.0", "is incomplete")])
def test_an_environment_is_called_too_old_only_if_it_is(clone, version, why):
    install(clone, "mine")
    (clone / ".venv/pyvenv.cfg").write_text(f"home = /usr/bin\nversion = {version}\n")
    (clone / ".venv/bin/python").write_text("#!/bin/sh\nexit 1\n")
    (clone / "setup.cfg").write_text("changed")
    assert why in install(clone)


def test_what_a_kill_leaves_between_two_steps_is_removed(clone):
    (clone / ".venv").mkdir()
    (clone / ".venv.discarded/lib").mkdir(parents=True)
    install(clone)
    assert list_packages(clone) == {".venv": ["zlb"]}


def test_a_working_environment_is_not_exchanged_for_a_kept_one(clone):
    install(clone)
    shutil.copytree(clone / ".venv", clone / ".venv.old-1")
    install(clone, "mine")
    install(clone)
    assert list_packages(clone) == {".venv": ["mine", "zlb"], ".venv.old-1": ["zlb"]}
