"""The systemd unit in examples/: systemd takes it, and zlb-peer takes what it asks for."""

import re
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from zlb.cli.commands.peer import peer


@pytest.fixture
def unit(root: Path) -> Path:
    return root / "examples" / "zlb-peer.service"


def test_it_is_the_unit_that_zlb_service_writes(unit: Path) -> None:
    from zlb.drivers.system.services.systemd import define_unit

    _, text = unit.read_text().split("\n\n", 1)
    (command,) = re.findall("^ExecStart=(.*)", text, re.MULTILINE)
    (search_path,) = re.findall('^Environment="PATH=(.*)"', text, re.MULTILINE)
    assert text == define_unit(command, search_path)
    program, *arguments = shlex.split(command)
    with peer.make_context(Path(program).name, arguments) as context:
        assert context.info_name == "zlb-peer"
        assert context.params["trust_owner"] and context.params["idle_only"]


def test_systemd_has_nothing_to_say_against_it(unit: Path, tmp_path: Path) -> None:
    analyze = shutil.which("systemd-analyze")
    if analyze is None:
        pytest.skip("no systemd-analyze here")
    copy = tmp_path / unit.name
    copy.write_text(unit.read_text().replace("%h/.local/bin/zlb-peer", "/bin/true"))
    done = subprocess.run(
        [analyze, "verify", "--user", copy],
        env={"PATH": "/usr/bin:/bin", "HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    if "Failed to initialize manager" in done.stderr:
        pytest.skip(f"systemd-analyze cannot work here: {done.stderr.strip()}")
    assert (done.returncode, done.stderr) == (0, "")
