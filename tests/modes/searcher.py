"""A user who starts the servers of a generated search, and runs it."""

import re
import time
from contextlib import suppress

import psutil

from tests.modes.grids import Machine, Server, join_grid, make_desk
from tests.modes.installation import Unavailable
from tests.modes.machines import Lab
from tests.modes.outcomes import Difference, Outcome, compare
from tests.modes.processes import Process, Stuck, Terminal
from tests.modes.searches import Search
from tests.modes.trial import Verdict
from tests.support.cuda import StandIn, find_lack
from tests.support.opencl import find_drivers, find_pocl

THROTTLE = ["--simd", "hashlib", "--max-cpu", "25"]
PAUSE_S = 4
"""Longer than a lease may go unreported."""
WORKS, COORDINATES = "working on j-", "coordinates job j-"
"""What a peer logs. It coordinates only the searches that trackers keep."""


class Searcher:
    """Plays searches. The servers of an undisturbed one are kept for the next, if that needs the same."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.peers: list[Server] = []
        """The cheat is the last."""
        self.trackers: list[Server] = []
        self._endpoints: tuple[list[str], list[str]] = [], []
        """Of the honest peers and of the trackers."""
        self._reusable: tuple | None = None
        self._script: list[str] = []
        """The commands that have started the servers."""
        self._commands: list[Process] = []
        """Each keeps one peer busy."""
        self._variables = {"POCL_CACHE_DIR": str(lab.root / "pocl")}

    def try_search(self, search: Search) -> Verdict:
        if not self.lab.has_namespaces:
            raise Unavailable("searches need namespaces")
        if search.hash_on == "cuda:0" and (lack := find_lack()):
            raise Unavailable(f"the stand-in for CUDA needs {lack}")
        if "device" in search.hash_on and isinstance(find_pocl(), str):
            raise Unavailable(f"OpenCL peers need PoCL: {find_pocl()}")
        try:
            if search.servers != self._reusable:
                self._start_servers(search)
            self.lab.script = list(self._script)
            differences = self._run(search)
        except Stuck as error:
            differences = [Difference("progress", "an end", str(error), said=str(error))]
        verdict = Verdict(differences, script=self.lab.make_script(), remark=self._describe_cheat(search))
        self._reusable = search.servers
        if differences or search.is_disturbed:
            self.stop_servers()
        return verdict

    def stop_servers(self) -> None:
        while self._commands:
            self._commands.pop().kill()
        for server in self.peers + self.trackers:
            server.kill()
        self.peers, self.trackers, self._reusable = [], [], None

    def _describe_cheat(self, search: Search) -> str:
        if len(self.peers) <= search.peers:
            return ""
        return (
            "with a cheat that got work" if WORKS in self.peers[-1].log else "with a cheat that got no work"
        )

    # The search

    def _run(self, search: Search) -> list[Difference]:
        earlier = {sign: self._count(sign) for sign in (WORKS, COORDINATES)}
        outcome = self._submit(search)
        differences = list(compare([search.expect()], [outcome], "the oracle"))
        places = ("peers", WORKS, search.uses_peers), ("trackers", COORDINATES, search.uses_trackers)
        if search.words:  # peers log no calls, but a search that they refuse says so
            places = ()
        for name, sign, is_wanted in places:
            is_used = self._count(sign) > earlier[sign]
            if is_used != is_wanted:
                differences.append(Difference("use of", is_wanted, is_used, name, said=outcome.said))
        ended = filter(Process.has_ended, self._commands)
        differences += [Difference("the long command", "running", "ended", said=one.stderr) for one in ended]
        return differences

    def _submit(self, search: Search) -> Outcome:
        lab = self.lab
        words, variables = search.make_command(*self._endpoints)
        for name, content in search.files.items():
            (lab.project / name).write_bytes(content)
        terminal = Terminal(lab.project, variables)
        if search.fault == "tracker off":
            self.trackers[0].kill()
        process = lab.start(words, terminal)
        said = ""
        if search.client == "detached":
            lab.wait(process, "zlb submit")
            if process.code == 0:
                said = process.stderr
                named = [word for word in words if word.startswith("--tracker")]
                if search.busy:  # the long command is an open job too
                    named.append(process.stdout.strip())
                process = lab.start(["zlb", "wait", *named], terminal)
        if search.kills_driver:
            self._kill_driver(process)
        if search.lending == "paused":
            self._pause(process)
        if search.fault.endswith("killed"):
            self._strike(search, process)
        lab.wait(process, "the search")
        logs = "".join(server.log for server in self.peers + self.trackers)
        return Outcome(process.code, process.stdout, said=said + process.stderr, servers_said=logs)

    def _strike(self, search: Search, process: Process) -> None:
        victim = self.peers[search.peers - 1]
        self.lab.wait_until(lambda: WORKS in victim.log or process.has_ended(), "the start of the search")
        if search.fault == "leader killed":
            victim = max(self.trackers, key=_read_last_term_as_leader)
        victim.kill()

    def _pause(self, process: Process) -> None:
        victim = self.peers[0]
        self.lab.wait_until(lambda: WORKS in victim.log or process.has_ended(), "the start of the search")
        self.lab.note(f"# The peer on {victim.machine.name} gets SIGSTOP, and SIGCONT after {PAUSE_S} s.")
        peer = victim.list_own_processes()[-1]
        peer.suspend()
        time.sleep(PAUSE_S)
        peer.resume()

    def _kill_driver(self, process: Process) -> None:
        victim = self.peers[0]
        self.lab.wait_until(lambda: WORKS in victim.log or process.has_ended(), "the start of the search")
        self.lab.note(f"# The device process of the peer on {victim.machine.name} gets SIGKILL.")
        for driver in find_drivers(victim.process.pid):  # an idle device has none
            driver.kill()
            victim.await_sign("will be tried again")

    def _count(self, sign: str) -> int:
        return sum(peer.log.count(sign) for peer in self.peers)

    # The servers

    def _start_servers(self, search: Search) -> None:
        lab = self.lab
        self.stop_servers()
        lab.begin("")
        laptop = Machine("laptop", lab.home)
        machines = [laptop] * max(search.peers, search.trackers)
        hosts = ["127.0.0.1"] * len(machines)
        if search.has_grid:
            machines = [make_desk(lab, f"desk{number}", number) for number in range(1, len(machines) + 1)]
            hosts = self._create_grid(machines, laptop, search.has_hub)
        cluster = {
            f"desk{index + 1}": f"tcp://{hosts[index]}:{7201 + index}" for index in range(search.trackers)
        }
        options = ["--slots", "1"]
        if search.peers_name_trackers:
            options += [f"--tracker={endpoint}" for endpoint in cluster.values()]
        if search.hash_on == "cuda:0":
            self._variables |= StandIn(lab.root / "cuda", lab.root / "cuda-cache").variables
            options.append("--hash-on=cuda:0")
        elif search.hash_on:
            devices = search.hash_on.replace("device", find_pocl().name).replace(" and ", ",")
            options.append(f"--hash-on={devices}")
        honest_options = options + THROTTLE if search.is_slow else options

        for index, machine in enumerate(machines[: search.peers]):
            lending = [] if index else _list_lending_options(search.lending)
            for_command = _list_command_options(search, index)
            self.peers.append(Server(lab, machine, honest_options + lending + for_command))
        for peer in self.peers:
            peer.start(**self._variables)
        self._start_trackers(machines, cluster)
        if search.cheat:
            self._start_cheat(search, laptop, options)
        self._await_servers(search)
        peers = [
            f"tcp://{host}:{_read_port(peer)}"
            for host, peer in zip(hosts[: search.peers], self.peers, strict=False)
            if not (search.has_grid and _listens_on_loopback(peer))
        ]
        self._endpoints = peers, list(cluster.values())
        for index in range(search.busy):
            self._occupy(index)
        self._script = list(lab.script)

    def _occupy(self, index: int) -> None:
        words = ["zlb", "run", f"--label=busy{index}", *(f"--peer={peer}" for peer in self._endpoints[0])]
        command = self.lab.start([*words, "sleep {}", ":::", "3600"], Terminal(self.lab.project, {}))
        self._commands.append(command)
        self.lab.note("sleep 5")
        self.lab.wait_until(
            lambda: _runs_sleep(self.peers[index]) or command.has_ended(), "the long command", 0.2
        )

    def _name_host(self, machine: Machine) -> str:
        """Members that have not met need each other's keys."""
        doctor = self.lab.run(["zlb", "doctor", "--json"], Terminal(machine.home, {}), home=machine.home)
        key = re.search(r"this machine as ([\w-]+)@", doctor.stdout)[1]
        self.lab.script[-1] += " | grep -oP '[\\w-]+(?=@)'"
        self.lab.keep_in_variable(key, "key")
        return f"{key}@{machine.address}"

    def _create_grid(self, machines: list[Machine], laptop: Machine, has_hub: bool) -> list[str]:
        """Return the `KEY@HOST` of each machine that listens."""
        owner, *others = machines
        founder = Server(self.lab, owner, ["--slots", "1", "--listen", f"tcp://{owner.address}:7001"])
        founder.start("grid create")
        invitation = [] if has_hub else ["--own", "--role", "tracker"]
        for machine in others:
            join_grid(self.lab, owner, machine, *invitation)
        join_grid(self.lab, owner, laptop, "--own")
        listening = [owner] if has_hub else machines
        hosts = [self._name_host(machine) for machine in listening]
        founder.stop()
        return hosts

    def _start_trackers(self, machines: list[Machine], cluster: dict[str, str]) -> None:
        members = ",".join(f"{name}={endpoint}" for name, endpoint in cluster.items())
        founding = ["--cluster", members] if len(cluster) > 1 else ["--bootstrap"]
        for machine, (name, endpoint) in zip(machines, cluster.items(), strict=False):
            address = endpoint.rpartition("@")[2]
            self.trackers.append(Server(self.lab, machine, ["--data", name, "--listen", address, *founding]))
            self.trackers[-1].start("tracker")

    def _start_cheat(self, search: Search, machine: Machine, options: list[str]) -> None:
        if search.has_grid:
            machine = make_desk(self.lab, "volunteer", 9)
            join_grid(self.lab, self.peers[0].machine, machine)
        self.peers.append(Server(self.lab, machine, [*options, "--simd", "hashlib"]))
        self.peers[-1].start(ZLB_CHEAT=search.cheat, **self._variables)

    def _await_servers(self, search: Search) -> None:
        for peer in self.peers:
            signs = ["integers a second"]
            if search.hash_on:
                signs.append("/s on cuda:" if search.hash_on == "cuda:0" else "/s on opencl:")
            if search.lending == "resting" and peer is self.peers[0]:
                signs = ["resting"]
            if self.trackers:
                signs.append("enrolled with")
            elif len(self.peers) > 1:
                signs.append(" joined")
            for sign in signs:
                peer.await_sign(sign)


def _list_command_options(search: Search, index: int) -> list[str]:
    trust = ["--trust-owner"] if search.has_grid and index else []
    if search.words:
        return trust
    if index >= search.busy:
        return []
    return [f"--label=busy{index}", *trust]


def _runs_sleep(peer: Server) -> bool:
    for process in psutil.Process(peer.process.pid).children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            if process.cmdline() == ["sleep", "3600"]:
                return True
    return False


def _list_lending_options(lending: str) -> list[str]:
    if lending == "resting":
        ends = [time.strftime("%H:%M", time.localtime(time.time() + shift)) for shift in (-3600, 3600)]
        return ["--quiet-hours", "-".join(ends)]
    if lending == "throttled":
        return ["--max-cpu", "2"]
    return []


def _listens_on_loopback(peer: Server) -> bool:
    """A member without `--listen` only dials out, so no user can name it from another machine."""
    return bool(re.search(r"listening on \S*127\.0\.0\.1:", peer.log))


def _read_port(server: Server) -> str:
    return re.search(r"listening on tcp://\S*:(\d+)", server.log)[1]


def _read_last_term_as_leader(tracker: Server) -> int:
    name = re.search(r"(\S+) listening on", tracker.log)[1]
    return max(map(int, re.findall(rf"{name} leads, term (\d+)", tracker.log)), default=0)
