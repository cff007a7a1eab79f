"""The power fails just after a command has stored something. What it has promised holds, and caches still work.

A cut can lose new names, or keep them and lose the contents. `keep_names` commits the disk's journal, for the latter.
"""

import pytest

from tests.support.second_kernel import SecondKernel, needs_second_kernel
from tests.support.ssh_lab import repack_dependencies
from tests.support.wheels import make_wheel

pytestmark = [pytest.mark.nightly, pytest.mark.slow, pytest.mark.timeout(3600), needs_second_kernel]

START = """
use_disk
mkdir -p study; cd study
export UV_FIND_LINKS=$SHARED/wheels UV_OFFLINE=1 PIP_FIND_LINKS=$SHARED/wheels PIP_NO_INDEX=1
keep_names() { sync "$(mktemp)"; }
program() { python "$SHARED/$1.py" "${@:2}"; }
await() { for _ in {1..300}; do if "$@" >&2; then return; fi; sleep 1; done; false; }
"""
PROGRAMS = {
    "deleting": """
import os, zlb
zlb.Grid(project=True).submit(os.remove, "a")
""",
    "requirements": """
import zlb
with zlb.Grid(requirements=["tool==1"]) as grid:
    print(grid.submit(lambda: __import__("tool").VERSION).result())
""",
    "foreign_wheel": """
import os, sys
from zlb.software.packages.foreign_wheels import recall_or_fill
from zlb.software.uv import Uv
entry = recall_or_fill(sys.argv, lambda folder: Uv(os.environ, False).download(["tool"], sys.executable, folder))
print(next(entry.rglob("tool.py")).read_text()[:7])
""",
    "kernel": """
import zlb

@zlb.kernel
def is_seven(n: int) -> int:
    return n == 7

with zlb.Grid() as grid:
    print(len(grid.search(is_seven, range(10), until="all").result()))
""",
    "fetch": """
from zlb.files import fetch
print(fetch("zlb://127.0.0.1/a").read_text())
""",
    "ledger": """
import os
from zlb.drivers.system.directories import default_state_dir
from zlb.mining.store import MiningStore
from zlb.protocols.mining.accounts import MinedBlock, Settlement
store = MiningStore(default_state_dir(), "regtest")
print([store.read_raw(block) for block in store.list_with_raw()], flush=True)
store.add_block(MinedBlock("11" * 32, "00" * 32, 1, Settlement("", {}, {})), "ab")
os._exit(0)  # closing would flush it
""",
    "trust": """
from zlb.drivers.state_dir import Standing, State
from zlb.drivers.system.directories import default_state_dir
with State(default_state_dir()) as state:
    print([standing.node for standing in state.standings()])
    state.save([Standing("cheat", 0, 9, 0, 0, 0, 0)])
""",
    "spare": """
from zlb.drivers.system.directories import default_state_dir
from zlb.jobs.folder import JobFolder
from zlb.jobs.submitter.spare_copy import SpareReader, SpareWriter
from zlb.store.blobs import Blob
from unittest.mock import Mock
folder = JobFolder.locate(default_state_dir(), "r-AAAAAA")
if not folder.has_spare():
    folder.make()
    writer = SpareWriter(folder, Mock())
    writer.add_blob("blob-1", Blob(b"input"))
    writer.finish("")
print(bytes(SpareReader(folder, "").open_blob("blob-1").read(0, 5)).decode())
""",
}
GZIP = "echo a > a; echo b > b; echo c > c; sync; zlb run --project 'gzip {}; echo 1 > b; echo 2 >> c' ::: a"
OTHER_DISK = "mount -o loop,commit=3000 ../image $PWD; cd $PWD; mkdir -p sub; cd sub"
NEW_DISK = f"truncate -s 200M ../image; mkfs.ext4 -q ../image; {OTHER_DISK}"
SERVE = "zlb files serve . --writable >&2 & await zlb files ls zlb://127.0.0.1/"
GET = "zlb files get zlb://127.0.0.1/d .. >&2"
TRACKER = (
    "zlb-tracker --bootstrap --listen 127.0.0.1:7101 --data log &> /run/said & await grep leads /run/said"
)
SEARCH = "zlb-submit --range :10 --digest $(printf 7 | sha256sum | cut -c-64)"
MAP = "zlb run --project --checkpoint ../c.db 'echo {} >> log' ::: 1"
GRID = "zlb grid create --max-cpu 37 --exit-when-idle 1s"

STORIES = {
    # what happens before the cut, what happens after it, and what that prints
    "undo record": (f"{GZIP}; keep_names", "zlb undo >&2; ls; cat *", "a b c a b c"),
    "undo record of a program": (
        "echo a > a; sync; program deleting; keep_names",
        "zlb undo >&2; cat a",
        "a",
    ),
    "versions on another disk": (
        f"{NEW_DISK}; {GZIP}; sync .",
        f"{OTHER_DISK}; zlb undo >&2; cat *",
        "a b c",
    ),
    "restored files": (
        f"{NEW_DISK}; {GZIP}; sync; zlb undo; keep_names",
        f"{OTHER_DISK}; ls; cat a b c",
        "a b c a b c",
    ),
    "job": (
        "zlb run --name first true ::: 1",
        "zlb status first --json | grep -om1 complete | uniq",
        "complete",
    ),
    "forgotten job": (
        "zlb run --name first true ::: 1; sync; zlb forget first",
        "ls ~/.local/state/zlb/jobs",
        "",
    ),
    "detached job": (
        "echo a > a; sync; zlb run --detach --name first --project gzip ::: a; zlb wait first",
        "zcat a.gz",
        "a",
    ),
    "spare copy of a job": ("program spare; keep_names", "program spare", "input"),
    "checkpoint": (f"echo 0 > log; sync; {MAP}", f"{MAP} 2; cat log", "0 1 2"),
    "store, trees and digests": (
        "echo a > a; seq 500000 > b; sync; zlb run --project cat ::: a; keep_names",
        "zlb run --project tail -qn1 a ::: b",
        "a 500000",
    ),
    "environment": ("program requirements", "program requirements", "1"),
    "uv's cache": ("program foreign_wheel 1; keep_names", "program foreign_wheel 2", "VERSION"),
    "numba's cache": ("program kernel; keep_names", "program kernel", "1"),
    "hash kernels": (
        f"ZLB_SIMD=numba {SEARCH} --local; keep_names",
        f"ZLB_SIMD=numba {SEARCH} --local | cut -c1",
        "7",
    ),
    "tracker and search note": (
        f"{TRACKER}; {SEARCH} --tracker 127.0.0.1:7101 --detach --name first; keep_names",
        f"{TRACKER}; zlb jobs 2>&1 | tee -a /dev/stderr | grep -o 'first\\|cannot'",
        "first",
    ),
    "upload": (f"echo a > ../a; {SERVE}; zlb files put ../a zlb://127.0.0.1/", "cat a", "a"),
    "fetched file": (f"echo a > a; sync; {SERVE}; program fetch; keep_names", f"{SERVE}; program fetch", "a"),
    "repeated download": (
        f"mkdir d; seq 500000 | tee d/a > d/b; truncate -s 20M d/b; sync; {SERVE}; {GET}; keep_names",
        f"{SERVE}; {GET}; diff -r d ../d",
        "",
    ),
    "mining ledger": ("program ledger", "program ledger", "['ab']"),
    "trust": ("program trust", "program trust", "['cheat']"),
    "keys and saved settings": (
        f"{GRID}; zlb peer --save --max-cpu 38 --exit-when-idle 1s",
        "zlb grid invite >&2; grep -oP 'max_cpu\\D+\\K\\d+' ~/.local/state/zlb/grid.json",
        "38",
    ),
    "left grid": (f"{GRID}; sync; zlb grid leave", "find ~ -name grid.json", ""),
}


def cut_between(folder, before, after):
    kernel = SecondKernel(folder)
    kernel.run(f"{START}{before}\ncut_power")
    return kernel.run(START + after).split()


@pytest.mark.parametrize("story", STORIES)
def test_stored_thing_survives(story, tmp_path):
    before, after, expected = STORIES[story]
    (tmp_path / "wheels").mkdir()
    make_wheel(tmp_path / "wheels", "tool", "1")
    for name, source in PROGRAMS.items():
        (tmp_path / f"{name}.py").write_text(source)
    assert cut_between(tmp_path, before, after) == expected.split()


SSH = """#!/bin/bash
if [ "$1" != -G ]; then
    mkdir -p $DISK/host; cd $DISK/host
    HOME=$PWD SSH_CONNECTION='127.0.0.1 1 127.0.0.1 22' exec unshare -u bash -c "hostname lab; ${*: -1}"
fi
"""


def test_added_host_survives(tmp_path):
    (tmp_path / "wheels").mkdir()
    repack_dependencies("zlb", tmp_path / "wheels")
    (tmp_path / "ssh").write_text(SSH)
    (tmp_path / "ssh").chmod(0o755)
    after = """
        cd $DISK/host/.local/share/zlb-hosts/lab-*
        python -m json.tool host.json >&2
        current/bin/python -Ic 'from zlb.cli.main import zlb'
        find .. -name METADATA -empty
    """
    assert cut_between(tmp_path, "PATH=$SHARED:$PATH zlb grid add lab; keep_names", after) == []
