"""A missing extra is reported with a command for the running installation."""

import re
import sys

import pytest

from zlb.core.errors import ZlbError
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
