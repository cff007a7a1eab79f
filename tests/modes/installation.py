"""A private virtual environment with one version of zlb. The checkout may change while a comparison runs."""

import platform
import shutil
import subprocess
import sys
import sysconfig
from importlib.metadata import distribution
from pathlib import Path

from packaging.requirements import Requirement
from uv import find_uv_bin

from tests.modes.private_packages import INSTALLED, find_site, install_public
from tests.support.old_sources import adapt_to_this_python

CHECKOUT = Path(__file__).resolve().parents[2]
LOAD_TRIPWIRE = "import os; 'TRIPWIRE' in os.environ and __import__('tripwire').install()\n"


class Unavailable(Exception):
    """This machine cannot provide what a mode needs."""


def install_checkout(checkout: Path, target: Path, is_lean: bool) -> Path:
    """Return the directory with its `python` and `zlb`."""
    site = _make_environment(target, is_lean)
    half_written = shutil.ignore_patterns("*.pyc.*")  # another process may be compiling
    shutil.copytree(checkout / "zlb", site / "zlb", ignore=half_written)
    return target / "bin"


def install_release(release: str, target: Path, is_lean: bool) -> Path:
    """Return the directory with its `python` and `zlb`."""
    if shutil.which("git") is None:
        raise Unavailable("an earlier release needs git")
    command = ["git", "-c", "safe.directory=*", "archive", release, "zlb"]
    archive = subprocess.run(command, cwd=CHECKOUT, capture_output=True, check=False)
    if archive.returncode:
        raise Unavailable(f"release {release} is not in this clone's history")
    site = _make_environment(target, is_lean)
    subprocess.run(["tar", "-x", "-C", site], input=archive.stdout, check=True)
    adapt_to_this_python(site / "zlb")
    return target / "bin"


def _list_top_names(name: str) -> set[str]:
    """Return the entries of `site-packages` that a distribution and its requirements consist of."""
    installed = distribution(name)
    names = {file.parts[0] for file in installed.files or ()} if name != "zlb" else set()
    for requirement in map(Requirement, installed.requires or ()):
        if requirement.marker is None or requirement.marker.evaluate({"extra": ""}):
            names |= _list_top_names(requirement.name)
    return names


def _make_environment(target: Path, is_lean: bool) -> Path:
    """Link this interpreter and its packages, except zlb. Return the new `site-packages`."""
    site = find_site(target)
    site.mkdir(parents=True)
    entries = Path(sysconfig.get_path("purelib")).iterdir()
    if is_lean:
        needed = _list_top_names("zlb") | _list_top_names("PyYAML") | _list_top_names("joblib")
        entries = (entry for entry in entries if entry.name in needed or entry.match("zlb-*.dist-info"))
    for entry in entries:
        if entry.name not in ("zlb", "__pycache__") and entry.suffix != ".pth":
            (site / entry.name).symlink_to(entry)
    for module in (Path(__file__).parent / "installed").glob("*.py"):
        shutil.copy(module, site)
    (site / "tripwire.pth").write_text(LOAD_TRIPWIRE)
    install_public(INSTALLED, site)

    interpreter = Path(sys.executable).resolve()
    (target / "pyvenv.cfg").write_text(
        f"home = {interpreter.parent}\nversion = {platform.python_version()}\n"
    )
    (target / "bin").mkdir()
    (target / "bin/python").symlink_to(interpreter)
    (target / "bin/uv").symlink_to(find_uv_bin())
    (target / "bin/zlb").write_text(f"#!{target}/bin/python\nfrom zlb.cli.start import main\nmain()\n")
    (target / "bin/zlb").chmod(0o755)
    return site
