"""Dask and Ray clusters, which take the place of a grid. Their workers are its `peers`."""

import json
import shutil
from importlib.util import find_spec
from typing import TYPE_CHECKING

from tests.modes.grids import LAPTOP_ADDRESS, Grid, Machine, Server, Shape, make_desk
from tests.modes.installation import CHECKOUT, Unavailable
from tests.modes.processes import Stuck, Terminal
from zlb.drivers.extras import describe_missing

if TYPE_CHECKING:
    from tests.modes.machines import Lab

DASK_SETTINGS = {"DASK_DISTRIBUTED__WORKER__PROFILE__ENABLED": "False"}
RETIRE = """\
import distributed, sys
with distributed.Client(sys.argv[1]) as client:
    assert client.retire_workers(names=[sys.argv[2]])
"""
SERVE_RAY = """\
import json, os, runpy, shutil, signal, sys
home = os.environ["HOME"]
local_ray = runpy.run_path(sys.argv[1])
with local_ray["start_ray"](int(sys.argv[2]), 200 << 20) as ray:
    shutil.copytree(os.environ["HOME"], home, dirs_exist_ok=True)  # its token, and the file that keeps it local
    print(json.dumps([ray.get_runtime_context().gcs_address, local_ray["LOOPBACK_ONLY"]]), "is ready", flush=True)
    signal.pause()
"""


class EngineServer(Server):
    """A Python program of an engine, which can be started again."""

    def __init__(
        self, lab: Lab, machine: Machine, arguments: list[str], sign: str, terminal: Terminal
    ) -> None:
        super().__init__(lab, machine, arguments)
        self._sign = sign
        self._terminal = terminal

    def start(self) -> None:
        self.launch()
        self.await_start()

    def launch(self) -> None:
        self.kill()
        words = [*self.machine.prefix, "python", *self.options]
        self.process = self.lab.start(words, self._terminal, home=self.machine.home)

    def await_start(self) -> None:
        self.lab.note("sleep 5")
        self.await_sign(self._sign)


class Cluster(Grid):
    """The workers start in the user's directory if `kind` ends with `in-place`, and import modules from there."""

    package = ""
    address = ""
    """For `--engine`."""
    variables: dict[str, str]
    """What its users export."""

    def __init__(self, lab: Lab, kind: str, shape: Shape) -> None:
        if find_spec(self.package) is None:
            raise Unavailable(describe_missing("test-engines", self.package))
        super().__init__(lab, kind, shape)
        self.variables = {}
        self.is_reusable = not kind.endswith("in-place")  # the next scenario has other modules

    def create(self) -> None:
        self.lab.make_folders(self.lab.home / "tmp", self.lab.project)
        self._start_servers()
        self.script = list(self.lab.script)

    def _start_servers(self) -> None:
        raise NotImplementedError

    def _open_terminal(self, machine: Machine) -> Terminal:
        return Terminal(machine.home if self.is_reusable else self.lab.project, dict(DASK_SETTINGS))

    def is_infrastructure(self, command_line: str) -> bool:
        return "zlb-guard" in command_line  # it waits for the end of the engine's worker


class DaskCluster(Cluster):
    """A scheduler on the laptop, and a worker on each desk, with a thread for each slot."""

    package = "distributed"

    def _start_servers(self) -> None:
        lab = self.lab
        offset = 10 * bool(lab.release)  # the checkout's cluster runs beside a release's
        port = 8786 + offset
        self._location = f"tcp://{LAPTOP_ADDRESS}:{port}"
        self.address = f"dask:{self._location}"
        listen = f"--host={LAPTOP_ADDRESS}", f"--port={port}", "--no-dashboard", "--dashboard-address=:0"
        arguments = ["-m", "distributed.cli.dask_scheduler", *listen]
        terminal = Terminal(lab.home, dict(DASK_SETTINGS))
        self.others.append(EngineServer(lab, self.laptop, arguments, "Scheduler at", terminal))
        for number in range(1, self.shape.peers + 1):
            desk = make_desk(lab, f"desk{number}", number + offset, self.kind.startswith("shared"))
            arguments = ["-m", "distributed.cli.dask_worker", self._location, f"--name={desk.name}"]
            arguments += f"--nthreads={self.shape.slots}", "--no-nanny", "--no-dashboard"
            self.peers.append(EngineServer(lab, desk, arguments, "Registered to", self._open_terminal(desk)))
        for server in self.list_servers():
            server.launch()
        for server in self.list_servers():
            server.await_start()

    def retire(self, worker: Server) -> None:
        words = ["python", "-c", RETIRE, self._location, worker.machine.name]
        retired = self.lab.run(words, Terminal(self.lab.home, {}))
        if retired.code:
            raise Stuck(f"cannot retire a worker: {retired.stderr[-600:]}")


class RayCluster(Cluster):
    """One node, on the laptop."""

    package = "ray"

    def _start_servers(self) -> None:
        lab = self.lab
        arguments = ["-c", SERVE_RAY, str(CHECKOUT / "bench/local_ray.py"), str(self.shape.slots)]
        terminal = self._open_terminal(self.laptop)
        self._scratch = lab.root / "r"  # the paths of Ray's sockets must be short
        lab.make_folders(self._scratch)
        terminal.variables["TMPDIR"] = str(self._scratch)
        node = EngineServer(lab, self.laptop, arguments, "is ready", terminal)
        self.peers.append(node)
        node.start()
        location, variables = json.loads(node.process.stdout.rpartition(" is ready")[0])
        self.address = f"ray:{location}"
        self.variables = variables | {"RAY_TMPDIR": str(self._scratch)}

    def discard(self) -> None:
        super().discard()
        shutil.rmtree(self._scratch)

    def is_infrastructure(self, command_line: str) -> bool:
        is_rays = command_line.startswith("ray::") or "/site-packages/ray/" in command_line
        return is_rays or super().is_infrastructure(command_line)


CLUSTERS = {"dask": DaskCluster, "ray": RayCluster}
