"""Real processes with keys, each machine in a network namespace of its own."""

import subprocess
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from support import common
from tests.support.grid_machines import GridMachines, Machine
from tests.support.internet import Internet

PORT = 7401
PEER = "-m", "zlb", "peer", "--slots", "1"


class RealGrid:
    """Starts processes on the machines of one grid, and ends them with `stack`."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack, self._folder = stack, Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.machines = GridMachines(stack.enter_context(Internet()), self._folder)
        self._logs: dict[int, Path] = {}

    def start(self, machine: Machine, *words: str, state_dir: Path | None = None) -> subprocess.Popen[bytes]:
        log = self._folder / f"{len(self._logs)}.log"
        environment = machine.environment | {"ZLB_SIMD": "hashlib", "PYTHONUNBUFFERED": "1"}
        environment["PYTHONPATH"] = str(common.HERE / "support")
        environment["ZLB_STATE_DIR"] = str(state_dir or machine.state_dir)
        with log.open("wb") as out:
            process = subprocess.Popen(machine.python(*words), env=environment, stdout=out, stderr=out)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        self._logs[process.pid] = log
        return process

    def read_log(self, process: subprocess.Popen[bytes]) -> str:
        return self._logs[process.pid].read_text()

    def wait_for(self, process: subprocess.Popen[bytes], text: str) -> subprocess.Popen[bytes]:
        until = time.monotonic() + common.SILENCE_S
        while text not in (output := self.read_log(process)):
            if process.poll() is not None or time.monotonic() > until:
                raise RuntimeError(f"{process.args!r} did not print {text!r}: {output}")
            time.sleep(0.05)
        return process

    def start_peer(
        self, machine: Machine, *options: str, state_dir: Path | None = None
    ) -> subprocess.Popen[bytes]:
        return self.wait_for(
            self.start(machine, *PEER, "--nice", "0", *options, state_dir=state_dir), "listening"
        )


def count_sent_bytes(pid: int, interface: str) -> int:
    lines = Path(f"/proc/{pid}/net/dev").read_text().splitlines()
    return next(int(line.split()[9]) for line in lines if line.split()[0] == f"{interface}:")
