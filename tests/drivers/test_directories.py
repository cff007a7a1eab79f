"""Where state is kept on Windows, with a symbolic link in place of the Microsoft Store's redirection."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from zlb.drivers.system import directories


@pytest.mark.parametrize(
    ("prefix", "seen"), [(r"C:\Program Files\WindowsApps\Py", "real"), (r"C:\Py", "link")]
)
def test_other_programs_get_the_real_state_directory(
    tmp_path: Path, monkeypatch, prefix: str, seen: str
) -> None:
    (tmp_path / "real").mkdir()
    (tmp_path / "link").symlink_to("real")
    monkeypatch.setenv("LOCALAPPDATA", str(tmp_path / "link"))
    monkeypatch.setattr(directories, "sys", SimpleNamespace(platform="win32", base_prefix=prefix))
    assert directories.state_directory() == tmp_path / seen / "zlb"
