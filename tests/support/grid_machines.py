"""Members of one grid on an `Internet`. They are enrolled offline, which saves a process for each."""

import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.support.internet import Host, Internet
from tests.support.processes import ENOUGH_S
from zlb.core.endpoints import with_key
from zlb.drivers.curve import own_curve_key
from zlb.membership.grid_files import GRID_FILE, GridRecord, change_record
from zlb.membership.signing_key import own_key
from zlb.protocols.membership.admission import GridRole, sign_payload
from zlb.wire.membership_messages import Membership

EXPIRES_S = 4_000_000_000


@dataclass(frozen=True)
class Machine:
    host: Host
    state_dir: Path

    @property
    def environment(self) -> dict[str, str]:
        return os.environ | {"ZLB_STATE_DIR": str(self.state_dir)}

    @property
    def fingerprint(self) -> str:
        """The value of `--functions-from` that admits this machine's functions."""
        return own_key(self.state_dir).fingerprint

    def endpoint(self, port: int) -> str:
        return with_key(f"tcp://{self.host.address}:{port}", own_curve_key(self.state_dir).public)

    def python(self, *words: str) -> tuple[str, ...]:
        return self.host.command(sys.executable, "-P", *words)

    def run(self, *words: str) -> str:
        """Return the output of Python with these arguments. It must succeed."""
        result = subprocess.run(
            self.python(*words),
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=2 * ENOUGH_S,
            check=False,
        )
        assert result.returncode == 0, result.stderr
        return result.stdout


class GridMachines:
    def __init__(self, internet: Internet, folder: Path) -> None:
        self._internet, self._folder = internet, folder
        self._key = own_key(folder / "authority")

    def add(
        self,
        name: str,
        role: GridRole = GridRole.SUBMITTER,
        peers: tuple[str, ...] = (),
        is_own: bool = False,
        **link: Any,
    ) -> Machine:
        """Add a member that knows `peers`. `link` goes to `Internet.add_host`."""
        state_dir = self._folder / name
        member = Membership(
            name, role, own_curve_key(state_dir).public, own_key(state_dir).public, EXPIRES_S, is_own
        )
        record = GridRecord(
            self._key.public, name, certificate=sign_payload(member, self._key.sign), peers=peers
        )
        change_record(state_dir / GRID_FILE, GridRecord, lambda _: record)
        return Machine(self._internet.add_host(**link), state_dir)
