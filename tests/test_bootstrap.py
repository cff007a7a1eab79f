"""What a clone installs. The real pip and uv install a tiny project from local wheels."""

import configparser
import os
import re
import shutil
import subprocess
import sys

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from uv import find_uv_bin

from tests.support.second_kernel import SecondKernel, needs_second_kernel
from tests.support.wheels import make_wheel

BACKEND = """
import configparser, os, pathlib
from wheels import make_wheel

def build_editable(folder, *_, **__):
    if os.path.exists("victim"):
        os.killpg(0, 9)
    setup = configparser.ConfigParser()
    setup.read("setup.cfg")
    required = setup["options"]["install_requires"].split()
    return make_wheel(pathlib.Path(folder), "zlb", "1", *required, extra="nowhere").name
"""
EXTRAS = "[options.extras_require]\nmore = nowhere"
FALLBACK = "trying the ranges of setup.cfg"


class Clone:
    """A project with zlb's bootstrap. Each fruit has the versions 1 to 3, of which 2 is the tested one."""

    def __init__(self, root, top):
        self.path = top / "a clone"
        shutil.copytree(root / "bin", self.path / "bin")
        shutil.copy(root / "tests/support/wheels.py", self.path / "bin")
        (self.path / "zlb/drivers").mkdir(parents=True)
        shutil.copy(root / "zlb/drivers/pip_settings.py", self.path / "zlb/drivers")
        self.write("pyproject.toml", (root / "pyproject.toml").read_text().replace('"setuptools>=64"', ""))
        self.write("bin/build_backend.py", BACKEND)
        self.write("constraints.txt", "red-apple==2\npear==2\nuv==1\n")
        self.require("red_apple")
        self.wheels = top / "wheels"
        self.wheels.mkdir()
        for name in ("red_apple", "pear"):
            for version in "123":
                make_wheel(self.wheels, name, version)
        make_wheel(self.wheels, "uv", "1", code=f"import os, sys; os.execv({find_uv_bin()!r}, sys.argv)")
        self.variables = {name: value for name, value in os.environ.items() if not name.startswith("PIP_")}
        self.variables |= {"PYTHON": sys.executable, "PIP_CONFIG_FILE": str(self.path / "pip.conf")}
        self.variables |= {"XDG_CONFIG_DIRS": str(top), "PIP_NO_INDEX": "1"}
        self.write("pip.conf", f"[global]\nfind-links = {top}\n[install]\nfind-links = {self.wheels}\n")

    def write(self, name, text):
        (self.path / name).write_text(text)

    def require(self, *names):
        lines = "\n    ".join(names)
        self.write("setup.cfg", f"[metadata]\nname = zlb\n[options]\ninstall_requires = {lines}\n" + EXTRAS)

    def bootstrap(self, *extra, code=0, **variables):
        """Return its messages."""
        script = 'bin=$0; . "$bin/bootstrap.sh"; bootstrap "$@"'
        ended = subprocess.run(
            ["sh", "-c", script, self.path / "bin", *extra],
            env=self.variables | variables,
            start_new_session=True,
            capture_output=True,
            text=True,
            check=False,
        )
        assert ended.returncode == code, ended.stderr
        return ended.stderr

    def find(self, name):
        """Return the version of a package, and its installer."""
        (info,) = self.path.glob(f".venv/lib/*/site-packages/{name}-*.dist-info")
        return info.stem.rpartition("-")[2], (info / "INSTALLER").read_text().strip()


@pytest.fixture
def clone(root, tmp_path):
    pytest.importorskip("ensurepip")
    return Clone(root, tmp_path)


@pytest.mark.nightly
@pytest.mark.slow
def test_a_clone_gets_the_tested_versions_and_survives_failed_installations(clone):
    assert FALLBACK not in clone.bootstrap(
        UV_FIND_LINKS="/nowhere", PYTHONDONTWRITEBYTECODE="1", PIP_QUIET="1"
    )
    assert clone.find("red_apple") == ("2", "uv")
    assert list(clone.path.glob(".venv/lib/*/site-packages/__pycache__/red_apple.*.pyc"))
    assert not (clone.path / ".venv/zlb-downloads").exists()

    own_choice = "pip", "install", "--python", clone.path / ".venv", *clone.wheels.glob("red_apple-1-*")
    subprocess.run([find_uv_bin(), "--no-cache", "--offline", *own_choice], check=True)
    clone.require("red_apple", "pear")
    assert FALLBACK not in clone.bootstrap()
    assert (clone.find("red_apple")[0], clone.find("pear")) == ("1", ("2", "pip"))

    assert "nowhere" in clone.bootstrap("more", code=1)
    assert clone.bootstrap() == ""

    clone.write("victim", "")
    clone.bootstrap("more", code=-9)
    assert clone.bootstrap() == ""
    assert not (clone.path / ".venv/zlb-building").exists()

    clone.require("red_apple>=1", "pear")
    clone.write("bin/build_backend.py", "raise OSError('as without a network')")
    assert "the installed packages suffice" in clone.bootstrap()


@pytest.mark.slow
@pytest.mark.nightly
def test_a_constraint_of_pips_configuration_leads_to_the_ranges(clone, tmp_path):
    (tmp_path / "policy.txt").write_text("red-apple<2\n")
    said = clone.bootstrap(PIP_CONSTRAINT=str(tmp_path / "policy.txt"))
    assert "uv failed" in said and FALLBACK in said
    assert clone.find("red_apple") == ("1", "pip")


@pytest.mark.slow
def test_a_setting_that_uv_would_miss_leaves_the_work_to_pip(clone):
    assert FALLBACK not in clone.bootstrap(PIP_NO_DEPS="1")
    assert clone.find("zlb") == ("1", "pip")
    assert not list(clone.path.glob(".venv/lib/*/site-packages/red_apple*"))


@pytest.fixture
def setup(root):
    parser = configparser.ConfigParser()
    parser.read(root / "setup.cfg")
    return parser


def list_pythons(setup):
    return re.findall(r"Python :: (3\.\d+)", setup["metadata"]["classifiers"])


@pytest.mark.parametrize("platform", ["linux x86_64", "darwin x86_64", "darwin arm64", "win32 AMD64"])
def test_each_requirement_has_one_tested_version_in_its_range(platform, root, setup):
    def parse(text):
        return [Requirement(line) for line in text.splitlines() if line and not line.startswith("#")]

    pins = parse((root / "constraints.txt").read_text())  # a line that names an index is no requirement
    required = parse(
        "\n".join([setup["options"]["install_requires"], *setup["options.extras_require"].values()])
    )
    for python in list_pythons(setup):
        machine = {"python_version": python, "python_full_version": f"{python}.9"}
        machine["sys_platform"], machine["platform_machine"] = platform.split()
        pins_here, required_here = (
            [one for one in some if not one.marker or one.marker.evaluate(machine)]
            for some in (pins, required)
        )
        for requirement in required_here:
            name = canonicalize_name(requirement.name)
            versions = [str(pin.specifier).removeprefix("==") for pin in pins_here if pin.name == name]
            assert len(versions) == 1 and versions[0] in requirement.specifier, (
                f"renew the constraints: {name}"
            )


def test_a_tested_python_is_preferred_to_a_newer_one(root, setup, tmp_path):
    def find_with(name, minor):
        pretend = f"import sys; sys.version_info = 3, {minor}, 1; sys.modules['ensurepip'] = sys"
        (tmp_path / name).write_text(f'#!/bin/sh\nexec "{sys.executable}" -S -c "{pretend}; $2"\n')
        (tmp_path / name).chmod(0o755)
        command = "/bin/sh", "-c", '. "$0"; find_python', root / "bin/bootstrap.sh"
        return subprocess.check_output(command, env={"PATH": str(tmp_path)}, text=True).strip()

    newest = int(list_pythons(setup)[-1].removeprefix("3."))
    assert find_with("python3", newest + 1) == "python3"
    assert find_with(f"python3.{newest}", newest) == f"python3.{newest}"


@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.timeout(3600)
@needs_second_kernel
def test_an_installation_survives_a_power_cut_that_its_stamps_survive(clone, tmp_path):
    start = "use_disk; bin=$PWD/bin; export PIP_FIND_LINKS=$SHARED/wheels PIP_NO_INDEX=1"
    bootstrap = ". bin/bootstrap.sh; bootstrap"
    kernel = SecondKernel(tmp_path)
    kernel.run(f'{start}; cp -r "{clone.path}/." .; sync; {bootstrap}; sync .venv/zlb-*; cut_power')
    assert kernel.run(f"{start}; {bootstrap}; .venv/bin/red_apple") == "2\n"
