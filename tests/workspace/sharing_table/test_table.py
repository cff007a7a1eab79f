"""No cell of `table.py` is silently wrong, or worse than in release 0.9.0. With `-s`, this prints the counts."""

import json
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.compat.releases import CURRENT, RELEASE_0_8, RELEASE_0_9, check_out
from tests.support.second_kernel import SecondKernel, needs_second_kernel
from tests.support.skips import needs_programs, require_command
from tests.workspace.sharing_table.disks import SETUPS

pytestmark = [pytest.mark.slow, pytest.mark.nightly, pytest.mark.timeout(1800)]

NFS = [name for name, setup in SETUPS.items() if "nfs" in setup]
RENUMBERING = "overlay", "sshfs", "sshfs-server"
GRADES = "right", "needless warning", "needless refusal", "wrong with a warning", "silently wrong"


def grade(cell, verdict):
    if cell.split()[1] == "same":
        return {"shared": 0, "warned": 1, "separate": 2}[verdict]
    return {"separate": 0, "warned": 3, "shared": 4}[verdict]


def may_be_worse(cell, verdict, former, had_token):
    """A disk that is not proved to be shared counts as separate. Release 0.9.0 used it, with a warning."""
    setup, *_, history = cell.split()
    is_borrowed = history == "borrowed" and setup in RENUMBERING  # 0.9.0 stopped the other machine's job
    if verdict == "separate" and (former == "warned" or had_token or is_borrowed):
        return True
    return cell == "btrfs same input another's changed+rebooted"  # as on every disk that can be identified


def check_table(run, setups, cache):
    tables = {}
    for release in (RELEASE_0_8, RELEASE_0_9, CURRENT):
        table = [
            sys.executable,
            Path(__file__).with_name("table.py"),
            check_out(release, cache),
            "/srv",
            *setups,
        ]
        cells = tables[release] = json.loads(
            run(["sh", "-ec", 'mount -t tmpfs none /srv; "$@"', "sh", *table])
        )
        print(release, Counter(GRADES[grade(cell, verdict)] for cell, (verdict, _) in cells.items()))
    for cell, (verdict, has_token) in tables[CURRENT].items():
        setup, relation, use, owner, history = cell.split()
        former, had_token = tables[RELEASE_0_9][cell]
        assert verdict != "shared" or relation in ("same", "clone"), cell
        assert grade(cell, verdict) <= grade(cell, former) or may_be_worse(
            cell, verdict, former, had_token
        ), cell
        assert has_token == ((use, owner) == ("output", "another's")), cell
        if (relation, owner, history) == ("same", "own", "stamped"):
            assert verdict == "shared", cell
        if (setup, relation) == ("btrfs", "twin"):
            assert verdict == "separate", cell


@needs_programs("mkfs.ext4", "mkfs.xfs", "mkfs.btrfs", "sshfs")
def test_local_disks_and_sshfs(tmp_path):
    unshare = "unshare", "-nmpf", "--mount-proc"
    require_command(*unshare, "losetup", "--find")
    setups = [name for name in SETUPS if name not in NFS]
    check_table(lambda words: subprocess.check_output([*unshare, *words]), setups, tmp_path)


@needs_second_kernel
def test_nfs(tmp_path):
    check_table(SecondKernel(tmp_path).run, NFS, tmp_path)
