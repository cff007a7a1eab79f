"""Peers that are like other machines: each has its own host name and temporary directory, and cannot see `home`."""

import os
import re
import subprocess
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.reused_rates import RUN_MODULE
from tests.support.skips import require_command

UNSHARE = ["unshare", "--map-root-user", "--mount", "--uts"]
START = 'hostname "$0"; mount -t tmpfs none "$TMPDIR"; mount -t tmpfs none "$1"; shift; exec "$@"'


class SeparatePeers(NamedTuple):
    endpoints: list[str]
    state_dir: Path
    home: Path
    """For the submitter's files."""
    site: Path
    """Packages that are installed on the peers only."""
    processes: list[subprocess.Popen]


@contextmanager
def start_separate_peers(root, count, launcher=(), run_module=RUN_MODULE):
    require_command(*UNSHARE, "hostname")
    peers = SeparatePeers([], root / "state", root / "home", root / "peer" / "site-packages", [])
    for folder in (peers.home, peers.site, root / "tmp"):
        folder.mkdir(parents=True)
    environment = {
        name: value for name, value in os.environ.items() if name not in ("ZLB_PEERS", "ZLB_TRACKERS")
    }
    environment |= {"ZLB_STATE_DIR": peers.state_dir, "TMPDIR": root / "tmp", "PYTHONPATH": peers.site}
    environment["PYTHONUNBUFFERED"] = "1"
    environment["XDG_CACHE_HOME"] = root / "cache"  # their TMPDIR is a tmpfs, so the store is here
    peer = *run_module, "zlb", "peer", "--listen", "tcp://127.0.0.1:*", "--slots", "1", "--nice", "0"
    with ExitStack() as stack:
        for number in range(count):
            log = stack.enter_context((root / f"peer-{number}.log").open("w"))
            command = [*launcher, *UNSHARE, "sh", "-ec", START, f"peer-{number}", peers.home, *peer]
            process = stack.enter_context(
                subprocess.Popen(command, env=environment, cwd=root, stdout=log, stderr=log)
            )
            stack.callback(process.terminate)
            peers.processes.append(process)
            while not (found := re.search(r"listening on ([^\s,]+),", Path(log.name).read_text())):
                with pytest.raises(subprocess.TimeoutExpired):
                    process.wait(0.05)
            peers.endpoints.append(found[1])
        yield peers
