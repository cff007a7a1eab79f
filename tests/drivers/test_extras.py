"""A missing extra is reported with a command for the running installation."""

import re
import sys

import pytest

from zlb.core.errors import ZlbError
from zlb.drivers import extras
from zlb.drivers.extras import require_extra


@pytest.mark.parametrize(
    ("marker", "has_pip", "command"),
    [
        ("pyvenv.cfg", True, "'my env/python' -m pip install"),
        ("pyvenv.cfg", False, "'my env/python' -m ensurepip && 'my env/python' -m pip install"),
        ("pipx_metadata.json", True, "pipx inject zlb"),
        ("uv-receipt.toml", False, "uv pip install --python 'my env/python'"),
    ],
)
def test_install_command(marker, has_pip, command, tmp_path, monkeypatch):
    (tmp_path / "zlb").mkdir()
    (tmp_path / "zlb" / marker).touch()
    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr(sys, "prefix", str(tmp_path / "zlb"))
    monkeypatch.setattr(sys, "executable", "my env/python")
    monkeypatch.setitem(sys.modules, "pip", pytest if has_pip else None)
    monkeypatch.setitem(sys.modules, "aiohttp", None)
    with pytest.raises(
        ZlbError, match=rf"^aiohttp is not installed; run: {re.escape(command)} 'aiohttp>=[\d.]+'"
    ):
        require_extra("gateway", "aiohttp")


def test_the_command_has_only_the_packages_for_this_platform(monkeypatch):
    declared = ["base", 'old; python_version > "3"', 'here>=1; os_name != "none" and extra == "gpu"']
    declared += ['there; os_name == "none" and extra == "gpu"', 'other; extra == "web"']
    monkeypatch.setattr("importlib.metadata.requires", lambda name: declared)
    assert extras.describe_missing("gpu", "here").endswith(" 'here>=1'")
    assert "old" not in extras.describe_missing("gpu", "here").rpartition("install")[2]


@pytest.fixture
def clone(monkeypatch, tmp_path):
    """A clone whose installer notes its extra, and fails for `broken`."""
    for folder in ("bin", ".venv"):
        (tmp_path / folder).mkdir()
    (tmp_path / ".venv/zlb-place").touch()
    note = "open(__file__ + '.ran', 'w').write(sys.argv[1])"
    (tmp_path / "bin/bootstrap.py").write_text(f"import sys; {note}; sys.exit(sys.argv[1] == 'broken')")
    monkeypatch.setattr(sys, "prefix", str(tmp_path / ".venv"))
    monkeypatch.setattr(extras, "__file__", str(tmp_path / "zlb/drivers/extras.py"))
    return tmp_path


def test_a_clone_installs_an_extra_or_fails(clone):
    extras.install_in_clone("gpu")
    assert (clone / "bin/bootstrap.py.ran").read_text() == "gpu"
    with pytest.raises(ZlbError, match="could not be installed"):
        extras.install_in_clone("broken")


@pytest.mark.parametrize("is_own_venv", [False, True])
def test_nothing_is_installed_into_an_environment_that_the_user_manages(clone, monkeypatch, is_own_venv):
    if is_own_venv:
        (clone / ".venv/zlb-place").unlink()
    else:
        monkeypatch.setattr(extras, "__file__", str(clone / ".venv/site-packages/zlb/drivers/extras.py"))
    extras.install_in_clone("gpu")
    assert not (clone / "bin/bootstrap.py.ran").exists()
