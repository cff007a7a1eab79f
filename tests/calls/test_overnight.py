"""200 files are compressed on two peers behind NAT, although a peer and the submitter are killed."""

import json
import os
import sqlite3
import subprocess
import time
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.grid_machines import GridMachines
from tests.support.internet import Internet, explain_unavailable
from tests.support.processes import Peer
from tests.support.skips import needs_programs

DEADLINE_S = 200
NAMES = [f"{number}.log" for number in range(200)]
COMMAND = "xz -k {} && date +%s.%N"
SCRIPT = """
import glob, json, subprocess, zlb

def compress(path):
    return subprocess.check_output(f"xz -k {path} && date +%s.%N", shell=True, text=True)

with zlb.Grid() as grid:
    files = map(zlb.File, sorted(glob.glob("*.log")))
    for stamp in grid.options(outputs="*.xz").map(compress, files, checkpoint="xz.db"):
        print(json.dumps({"stdout": stamp}))
"""
RUN = (
    "-m",
    "zlb",
    "run",
    "--json",
    "--send",
    "{}",
    "--return",
    "{}.xz",
    "--checkpoint",
    "xz.db",
    COMMAND,
    ":::",
    *NAMES,
)


def count_stored(checkpoint):
    with closing(sqlite3.connect(checkpoint)) as db:
        return db.execute("SELECT count(*) FROM results").fetchone()[0]


def wait_for_files(directory, count, program):
    deadline = time.monotonic() + DEADLINE_S
    while len(list(directory.glob("*.xz"))) < count:
        assert time.monotonic() < deadline and program.poll() is None
        time.sleep(0.01)


@pytest.mark.slow
@needs_programs("xz")
@pytest.mark.parametrize("arguments", [RUN, ("-c", SCRIPT)], ids=["zlb run", "map"])
def test_the_outputs_are_exact_and_no_stored_item_runs_again(spawn, tmp_path, arguments):
    if why := explain_unavailable():
        pytest.skip(why)
    (work := tmp_path / "work").mkdir()
    for number, name in enumerate(NAMES):
        (work / name).write_bytes(os.urandom(100) * number)
    with Internet() as internet:
        machines = GridMachines(internet, tmp_path)
        hub = machines.add("hub")
        laptop, *homes = (
            machines.add(name, peers=(hub.endpoint(7401),), nat=True) for name in ("laptop", "one", "two")
        )

        def start_peer(machine, *options):
            """With a host name and a temporary directory of its own, and without the submitter's files."""
            (scratch := machine.state_dir / "tmp").mkdir()
            hide = f'hostname {machine.state_dir.name}; mount -t tmpfs none "{work}"; exec "$@"'
            prefix = machine.host.command("unshare", "-mu", "sh", "-ec", hide, "sh")
            more = {"ZLB_STATE_DIR": str(machine.state_dir), "TMPDIR": str(scratch)}
            return spawn(Peer, "zlb.cli.main", "peer", *options, prefix=prefix, more=more)

        start_peer(hub, "--listen", "tcp://*:7401").wait_for("listening")
        options = "--slots", "1", "--nice", "0", "--functions-from", laptop.fingerprint
        peers = [start_peer(home, *options) for home in homes]
        for peer in peers:
            peer.wait_for("joined")
        place = {"env": laptop.environment, "cwd": work}
        with subprocess.Popen(laptop.python(*arguments), stdout=subprocess.DEVNULL, **place) as program:
            try:
                wait_for_files(work, 30, program)
                peers[0].popen.kill()
                wait_for_files(work, 120, program)
            finally:
                program.kill()
        stored, resumed_at = count_stored(work / "xz.db"), time.time()
        output = subprocess.check_output(laptop.python(*arguments), timeout=DEADLINE_S, **place)
    stamps = [float(item["stdout"]) for item in map(json.loads, output.splitlines()) if "stdout" in item]
    assert (len(stamps), sum(stamp < resumed_at for stamp in stamps)) == (len(NAMES), stored)
    assert stored > 0
    local = subprocess.check_output(["xz", "-c", *NAMES], cwd=work)
    assert b"".join(Path(work, f"{name}.xz").read_bytes() for name in NAMES) == local
