"""Runs the guide's commands for a search that survives a reboot and a lost disk, with a stand-in for systemd."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.namespaces import ISOLATED
from tests.support.skips import needs_programs, require_command

SIZE = 16_000
PUZZLE = "import time, zlb\n@zlb.kernel\ndef puzzle(n):\n    time.sleep(0.002)\n    return n % 100 == 7\n"
STORY = """\
ip link set lo up
touch run/lingers
read_done() {{ zlb status long --json | jq -r .done; }}
await_progress() {{ before=$(read_done); until [ "$(read_done)" -gt "${{before:-0}}" ]; do sleep 0.2; done; }}
cut_power() {{ kill -9 -1; sleep 0.5; rm -f run/*.service; }}
set_up() {{
    zlb grid create --slots 1 --advertise tcp://127.0.0.1:7401 > created 2>&1 &
    until grep -q listening created; do sleep 0.2; done
    kill $! && wait $! || true
    {install}
    zlb service status
}}
set -e
set_up
zlb submit --algo puzzle.py --range :{size} --all --detach --name long
await_progress

cut_power
systemctl --user start default.target
await_progress
set +e
{back_up}
await_progress
zlb cancel long
zlb status long | sed -n 's/^to continue: //p' | sh
await_progress
{back_up}

cut_power
{back_up}
set -e
rm -r .local .config
set_up
{restore}
zlb wait long > later.tsv
zlb service remove
test -z "$(ls .config/systemd/user)"
"""


@pytest.mark.slow
@pytest.mark.timeout(900)
@needs_programs("jq", "ip", "setpriv")
def test_a_search_survives_a_reboot_and_a_lost_disk(root: Path, tmp_path: Path) -> None:
    require_command(*ISOLATED, "true")
    section = (root / "docs/guides/long-searches.md").read_text().partition("### Survive a reboot")[2]
    install, back_up, restore = re.findall(r"```sh\n(.*?)\n```", section.partition("\n## ")[0], re.DOTALL)
    for folder in "bin", "run":
        (tmp_path / folder).mkdir()
    for program in "systemctl", "loginctl":
        source = (root / "tests/support/pretended_systemd.py").read_text()
        (tmp_path / "bin" / program).write_text(f"#!{sys.executable} -I\n{source}")
        (tmp_path / "bin" / program).chmod(0o755)
    (tmp_path / "puzzle.py").write_text(PUZZLE)
    path = f"{tmp_path}/bin:{Path(sys.executable).parent}:/usr/bin:/bin:/usr/sbin:/sbin"
    variables = {"HOME": str(tmp_path), "PATH": path, "PRETENDED_RUNTIME": str(tmp_path / "run")}
    story = STORY.format(size=SIZE, install=install, back_up=back_up, restore=restore)
    ended = subprocess.run(
        [*ISOLATED, "bash", "-c", story],
        cwd=tmp_path,
        env=variables,
        capture_output=True,
        text=True,
        check=False,
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    earlier, later = ([*map(int, path.read_text().split()[::2])] for path in sorted(tmp_path.glob("*.tsv")))
    assert sorted({*earlier, *later}) == list(range(7, SIZE, 100)) and len(later) < SIZE // 100
