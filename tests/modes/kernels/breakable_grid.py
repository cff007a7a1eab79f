"""The machines of `failure_table.py`, each with a disk of its own, and how each cell is struck and healed.

The owner's machine only admits and revokes the others, so that any of those can be lost for good.
"""

import itertools
import shutil
import signal
import sys
import sysconfig
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from tests.compat.releases import PREVIOUS
from tests.modes.grids import Machine, Server, join_grid, make_desk
from tests.modes.installation import Unavailable
from tests.modes.machines import Lab
from tests.modes.processes import Process, Stuck, Terminal

STATE = ".local/state/zlb"
SOCKETS = {"owner": [20], "keeper": [21, 22], "tracker": [23], "laptop": [24]}
SOCKETS |= {f"volunteer{number}": [25 + number] for number in range(3)}
"""A new keeper gets the other socket, as the old one may only hang."""
MACHINE_OF = {"laptop": "laptop", "tracker": "tracker", "volunteer's peer": "volunteer0"}
MACHINE_OF |= {"volunteer's worker": "volunteer0"}
"""The other parts are the keeper's."""
SIGNS = {
    "runner": "held.runner",
    "keeper's worker": "worker/start.py",
    "volunteer's worker": "worker/start.py",
}
KILLS = 8
"""More than a call has retries, and than a keeper restarts a runner that makes no progress."""


class BreakableGrid:
    """An owner, a keeper, a tracker, a laptop without a peer, and volunteers. All are known by their roles."""

    peer_options: tuple[str, ...] = "--slots=1", "--simd=hashlib"

    def __init__(self, lab: Lab, volunteers: int) -> None:
        if not lab.has_namespaces:
            raise Unavailable("volunteers need namespaces")
        self.lab = lab
        self.volunteers = [f"volunteer{number}" for number in range(volunteers)]
        self.machines: dict[str, Machine] = {}
        self.servers: dict[str, Server] = {}
        self.lost: dict[str, str] = {}
        """For each role, the name of a machine that has lost its disk, and is still a member."""
        self._numbers = itertools.count(1)
        self._sockets = {role: itertools.cycle(sockets) for role, sockets in SOCKETS.items()}

    def create(self) -> None:
        self.lab.begin("")
        owner = self._make_machine("owner")
        hours = (time.gmtime().tm_hour + 22) % 24, (time.gmtime().tm_hour + 12) % 24
        resting = "--quiet-hours={:02}:00-{:02}:00".format(*hours)
        listen = f"--listen=tcp://{owner.address}:7401"
        self.servers["owner"] = Server(self.lab, owner, [*self.peer_options, resting, listen])
        self.servers["owner"].start("grid create")
        for role in "tracker", "keeper", "laptop", *self.volunteers:
            self.replace(role)

    def stop(self) -> None:
        while self.servers:
            self.servers.popitem()[1].kill()

    def start(self, role: str, words: list[str], release: str = "", ending: str = " &") -> Process:
        machine = self.machines[role]
        terminal = Terminal(machine.home, {})
        return self.lab.start(
            [*machine.prefix, *words], terminal, home=machine.home, release=release, ending=ending
        )

    def run(self, role: str, words: list[str], release: str = "") -> Process:
        process = self.start(role, words, release, ending="")
        self.lab.wait(process, " ".join(words[:2]))
        return process

    # Machines

    def _make_machine(self, role: str) -> Machine:
        socket = next(self._sockets[role])
        home = self.lab.root / f"home{socket}"
        self.lab.shell(f"mkdir -p {home}; mountpoint -q {home} || mount -t tmpfs disk {home}")
        self._make_room(home)
        machine = self.machines[role] = make_desk(self.lab, f"{role}-{next(self._numbers)}", socket)
        return machine

    def replace(self, role: str) -> None:
        """Admit a new machine for a role. The caller has ended the old one, if that is to be."""
        machine = self._make_machine(role)
        options = list(self.peer_options)
        invitation = ["--own"]
        if role == "tracker":
            options = [f"--listen=tcp://{machine.address}:7101", "--bootstrap"]
            invitation.append("--role=tracker")
        elif role == "keeper":
            options += ["--trust-owner", f"--listen=tcp://{machine.address}:7401"]
        elif role != "laptop":
            invitation = ["--volunteer"]
            # The installation consists of links to the packages of this one.
            readable = sysconfig.get_path("purelib"), sys.base_prefix
            options += ["--sandbox", *(f"--allow-read={path}" for path in readable)]
        join_grid(self.lab, self.machines["owner"], machine, *invitation)
        if role != "laptop":
            self.servers[role] = Server(self.lab, machine, options)
            self.restart(role)

    def restart(self, role: str, release: str = "") -> None:
        server = self.servers[role]
        server.release = release
        if role == "tracker":
            server.start("tracker", "leads")
        else:
            server.start(PATH=f"{self.lab.root}/zlb-{release}/bin:/usr/bin:/bin:/usr/sbin:/sbin")

    # Failures

    @contextmanager
    def strike(self, part: str, fate: str, job: str) -> Iterator[None]:
        """The failure lasts during the block, unless it passes by itself. Then each role has a sound machine again."""
        self.lab.note(f"# {part}: {fate}")
        strikes = {
            "killed": lambda: self._kill(part, job, 1),
            "killed repeatedly": lambda: self._kill(part, job, KILLS),
            "hung": lambda: self._hang(part, job),
            "disk full": lambda: self._fill_disk(part),
            "disk lost": lambda: self._lose_disk(part),
            "revoked": lambda: self._revoke(part),
            "older": lambda: self._downgrade(part, job),
            "cancelled": lambda: self._cancel(job),
        }
        heal = strikes[fate]()
        yield
        if heal:
            heal()

    def _list_processes(self, part: str) -> list[psutil.Process]:
        server = self.servers[MACHINE_OF.get(part, "keeper")]
        own = server.list_own_processes()[-1]
        if part not in SIGNS:
            return [own]
        found = []
        for process in own.children(recursive=True):
            with suppress(psutil.Error):
                words = process.cmdline()
                if any(word.endswith(SIGNS[part]) for word in words) and "python" in words[0]:
                    found.append(process)
        return found

    def _signal(self, part: str, number: int) -> list[psutil.Process]:
        """Return nothing if there is no such process for a while, as when the search has ended."""
        with suppress(Stuck):
            self.lab.wait_until(lambda: self._list_processes(part), part, patience_s=20)
        processes = self._list_processes(part)
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.send_signal(number)
        return processes

    def _kill(self, part: str, job: str, times: int) -> None:
        role = MACHINE_OF.get(part, "keeper")
        absent = self.volunteers if part == "keeper's worker" else []  # or they would hide its failure
        for volunteer in absent:
            self.servers[volunteer].kill()
        for _ in range(times if part in SIGNS else min(times, 3)):
            if part == "laptop":
                waiting = self.start(role, ["zlb", "wait", job])
                time.sleep(1)
                waiting.kill()
            elif part not in SIGNS:
                self.restart(role)
            elif not self._signal(part, signal.SIGKILL):
                break
            time.sleep(0.1)
        for volunteer in absent:
            self.restart(volunteer)

    def _hang(self, part: str, job: str) -> Callable[[], None]:
        if part == "laptop":
            waiting = self.start("laptop", ["zlb", "wait", job])
            time.sleep(2)
            for process in psutil.Process(waiting.pid).children(recursive=True):
                process.suspend()
            return waiting.kill
        hung = self._signal(part, signal.SIGSTOP)
        role = MACHINE_OF.get(part, "keeper")
        if part == "keeper's peer":
            return self._add_keeper()

        def heal() -> None:
            for process in hung:
                with suppress(psutil.NoSuchProcess):
                    process.kill()
            if part == "volunteer's peer":
                self.restart(role)

        return heal

    def _add_keeper(self) -> Callable[[], None]:
        """Return what ends the old one."""
        old = self.servers["keeper"]
        self.replace("keeper")
        return old.kill

    def _fill_disk(self, part: str) -> Callable[[], None] | None:
        role = MACHINE_OF.get(part, "keeper")
        home = self.machines[role].home
        self.lab.shell(f"mount -o remount,size={shutil.disk_usage(home).used + (1 << 20)} {home}")
        self.lab.shell(f"cat /dev/zero >> {home}/filler 2>/dev/null || :")
        if role == "tracker":  # it exits, and the user makes room
            return None
        return lambda: self.make_room(role)

    def make_room(self, role: str) -> None:
        self._make_room(self.machines[role].home)

    def _make_room(self, home: Path) -> None:
        self.lab.shell(f"rm -f {home}/filler; mount -o remount,size=4g {home}")

    def _lose_disk(self, part: str) -> None:
        role = MACHINE_OF.get(part, "keeper")
        home = self.machines[role].home
        if part == "runner":
            _empty(home / STATE / "jobs")
        elif part in SIGNS:
            _empty(home / "tmp")
            _empty(Path("/var/tmp") / home.name)
        else:
            if role in self.servers:
                self.servers[role].kill()
            self.lost[role] = self.machines[role].name
            self.replace(role)

    def _revoke(self, part: str) -> Callable[[], None] | None:
        role = MACHINE_OF.get(part, "keeper")
        revoked = self.run("owner", ["zlb", "grid", "revoke", self.machines[role].name])
        if revoked.code:
            raise Stuck(f"cannot revoke: {revoked.stderr}")
        if role == "keeper":
            return self._add_keeper()
        if role in self.servers:
            time.sleep(3)  # it goes on for a moment, as if it knew nothing
            self.servers[role].kill()
        self.replace(role)
        return None

    def _cancel(self, job: str) -> None:
        self.run("laptop", ["zlb", "cancel", job])

    def _downgrade(self, part: str, job: str) -> Callable[[], None] | None:
        role = MACHINE_OF.get(part, "keeper")
        if role != "laptop":
            self.restart(role, PREVIOUS)
            return lambda: self.restart(role)
        for command in "status", "pause", "resume", "retry":
            self.run(role, ["zlb", command, job], PREVIOUS)
        return None


def _empty(folder: Path) -> None:
    for path in folder.iterdir():
        if path.is_dir():
            shutil.rmtree(path, ignore_errors=True)
        else:
            path.unlink(missing_ok=True)
