"""Machines with servers, and the grids that they form.

A desk is another machine than the user's laptop. It has its own host name, home, process ids and network namespace,
with a cable to the bridge `lan`. Only a `shared` desk sees the laptop's files.
"""

import json
import shutil
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import psutil

from tests.modes.choices import choice
from tests.modes.processes import Process, Stuck, Terminal, wait_until

if TYPE_CHECKING:
    from tests.modes.machines import Lab

ENCLOSE_STORE = "{ git init -q /var/tmp 2>/dev/null || :; }"
"""Puts a machine's own /var/tmp, and so its store, into a repository that no item may find."""
LAPTOP_ADDRESS = "10.9.0.1"


@dataclass(frozen=True)
class Shape:
    """The size of a grid. Without a grid, a map has `slots` workers."""

    peers: int = choice(1, 2, 2, 3, rate=0.75)
    slots: int = choice(1, 2, 2, 3, rate=0.75)
    """Of each peer."""


@dataclass(frozen=True)
class Machine:
    name: str
    home: Path
    address: str = LAPTOP_ADDRESS
    cable: str = ""
    """The network device that connects a desk."""
    prefix: tuple[str, ...] = ("env",)
    """Runs a command there. Because of `env`, a server on the laptop is not forked from the zygote either."""


def make_desk(lab: Lab, name: str, socket: int, is_shared: bool = False) -> Machine:
    """Return a machine with an empty home. Desks that exist at the same time need different sockets."""
    network, cable, address = lab.root / f"network{socket}", f"cable{socket}", f"10.9.0.{10 + socket}"
    connect = (
        f"touch {network} && unshare --net={network} ip link add eth0 type veth peer name {cable} netns 1"
        f" && ip link set {cable} up && nsenter --net={network} sh -c"
        f" 'ip link set lo up && ip address add {address}/24 dev eth0 && ip link set eth0 up'"
    )
    lab.shell(f"[ -e {network} ] || ({connect}) && ip link set {cable} master lan")
    home = lab.root / f"home{socket}"
    shutil.rmtree(home, ignore_errors=True)
    lab.make_folders(home / "tmp")
    hide = "" if is_shared else f"mount -t tmpfs hidden {lab.root}/laptop; "
    own_store = (
        f"mkdir -p /var/tmp/{home.name}; mount --bind /var/tmp/{home.name} /var/tmp && {ENCLOSE_STORE}; "
    )
    first_process = ("sh", "-c", f'hostname {name}; {own_store}{hide}"$@"; exit', "sh")
    prefix = ("nsenter", f"--net={network}", "unshare", "-umpf", "--mount-proc", *first_process)
    return Machine(name, home, address, cable, prefix)


def join_grid(lab: Lab, owner: Machine, newcomer: Machine, *invite_options: str) -> None:
    words = ["zlb", "grid", "invite", "--json", *invite_options]
    invited = lab.run(words, Terminal(owner.home, {}), home=owner.home)
    if invited.code:
        raise Stuck(f"cannot invite: {invited.stderr}")
    invitation = json.loads(invited.stdout)["invitation"]
    lab.script[-1] += " | grep -o 'zlb1:[A-Za-z0-9_-]*' | head -1"
    lab.keep_in_variable(invitation, "invitation")
    words = [*newcomer.prefix, "zlb", "grid", "join", invitation]
    joined = lab.run(words, Terminal(newcomer.home, {}), home=newcomer.home)
    if joined.code:
        raise Stuck(f"cannot join: {joined.stderr}")


class Server:
    """A peer or a tracker, which can be started again."""

    def __init__(self, lab: Lab, machine: Machine, options: list[str]) -> None:
        self.lab = lab
        self.machine = machine
        self.options = options
        self.process: Process | None = None
        self.is_supervised = False
        """Whether it is restarted when it dies."""
        self.release = ""
        """The one that it runs, if not that of its grid."""

    def start(self, command: str = "peer", sign: str = "listening", **variables: str) -> None:
        """Return when it has printed `sign`."""
        self.kill()
        self.is_supervised = False
        home = self.machine.home
        words = [*self.machine.prefix, "zlb", *command.split(), *self.options]
        terminal = Terminal(home, {"PYTHONHASHSEED": "0", **variables})
        self.process = self.lab.start(words, terminal, home=home, release=self.release)
        self.lab.note("sleep 5")
        self.await_sign(sign)

    def await_sign(self, sign: str) -> None:
        with suppress(Stuck):
            wait_until(lambda: sign in self.log or not self.is_running(), sign, self.lab.patience_s)
        if sign not in self.log:
            raise Stuck(f"the server on {self.machine.name} has not said {sign!r}, but: {self.log[-600:]}")

    @property
    def log(self) -> str:
        return self.process.stdout + self.process.stderr

    def is_running(self) -> bool:
        return self.process is not None and not self.process.has_ended()

    def kill(self) -> None:
        if not self.is_running():
            return
        self.lab.note(f"# The server on {self.machine.name} and all its processes get SIGKILL.")
        if self.machine.cable:
            for process in psutil.Process(self.process.pid).children(recursive=True):
                with suppress(psutil.NoSuchProcess):
                    self.lab.unreaped_cpu_s += sum(process.cpu_times()[:4])
        self.process.kill()

    def stop(self) -> None:
        self.lab.note(f"# The server on {self.machine.name} gets SIGTERM.")
        self.list_own_processes()[-1].terminate()
        self.lab.wait(self.process, "a server")

    def list_own_processes(self) -> list[psutil.Process]:
        """Return the processes that make its machine, and last the server itself."""
        chain = [psutil.Process(self.process.pid)]
        while chain[-1].name() in ("unshare", "sh") and (children := chain[-1].children()):
            chain.append(min(children, key=psutil.Process.create_time))
        return chain


class Grid:
    """Peers that trust each other and the laptop. The first has created the grid."""

    is_reusable = True

    def __init__(self, lab: Lab, kind: str, shape: Shape) -> None:
        self.lab = lab
        self.kind = kind
        self.shape = shape
        self.peers: list[Server] = []
        self.others: list[Server] = []
        """The servers that run no items."""
        self.laptop = Machine("laptop", lab.home)
        self.script: list[str] = []
        """The commands that have created it."""

    def create(self) -> None:
        lab = self.lab
        lab.make_folders(lab.home / "tmp")
        for number in range(1, self.shape.peers + 1):
            self._add_peer(number)
        if self.kind != "own":
            join_grid(lab, self.peers[0].machine, self.laptop, "--own")
        self._await_peers()
        self.script = list(lab.script)

    def list_servers(self) -> list[Server]:
        return self.others + self.peers

    def is_infrastructure(self, command_line: str) -> bool:
        """Return whether a further process belongs to the servers, and not to a job."""
        return False

    def discard(self) -> None:
        for server in self.list_servers():
            server.kill()
        self.lab.kill_strays()
        shutil.rmtree(self.laptop.home)

    def _add_peer(self, number: int) -> None:
        socket = number + 10 * bool(self.lab.release)  # the checkout's grid runs beside a release's
        if self.kind == "own" and number == 1:
            machine = self.laptop
        else:
            machine = make_desk(self.lab, f"desk{number}", socket, self.kind == "shared")
        endpoint = f"tcp://{machine.address}:{7410 + socket}"
        options = ["--slots", str(self.shape.slots), "--listen", endpoint, "--advertise", endpoint]
        peer = Server(self.lab, machine, options)
        self.peers.append(peer)
        if number == 1:
            peer.start("grid create")
        else:
            join_grid(self.lab, self.peers[0].machine, machine, "--own")
            peer.options.append("--trust-owner")
            peer.start()

    def _await_peers(self) -> None:
        def are_all_listed() -> bool:
            with self.lab.unrecorded():
                listing = self.lab.run(["zlb", "peers", "--json"], Terminal(self.laptop.home, {}))
            return len(listing.stdout.splitlines()) >= len(self.peers)

        if len(self.peers) > 1:
            self.lab.wait_until(are_all_listed, "all peers", pause_s=0.3)
