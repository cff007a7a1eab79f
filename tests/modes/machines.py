"""Pretended machines: the submitter's laptop, and the one peer of each grid.

Everything lies below one directory, in a mount namespace and a network namespace of this process:

    laptop/disk/project, laptop/disk/elsewhere    the user's files, which each scenario starts anew
    laptop/home-PEER, desk-PEER                   home directories, for each kind of grid
    bin, control                                  the programs that work calls, and the files that steer `visit`

A peer on another machine has its own host name, home and process ids. If it is `far`, it cannot see `laptop`. Peers
are reused, because starting one costs as much as a scenario. Whatever is done is also written down as a shell script.
"""

import json
import os
import shlex
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.modes.installation import PREVIOUS_RELEASE, Unavailable, install_checkout, install_previous_release
from tests.modes.processes import Launcher, Process, Stuck, kill_strays, list_descendant_names, wait_until

PORTS = {"own": 7411, "far": 7412, "shared": 7413}
ADDRESS = "10.9.0.1"
"""Given to the loopback device of the private network."""
PROGRAMS = {
    "bin/visit": """echo "$1" >> {control}/starts
while [ -e "{control}/hold-$1" ]; do sleep 0.05; done
[ ! -e "{control}/busy-$1" ]""",
    "bin/stage": "printenv STAGE || echo unset",
    "bin/flavour": "echo system",
    "activated/bin/flavour": "echo activated",
    "own/cat": 'echo own; exec /bin/cat "$@"',
}


@dataclass
class Terminal:
    """Where commands are typed."""

    directory: Path
    variables: dict[str, str]
    """Besides those that all terminals have."""
    path: tuple[Path, ...] = ()
    """Directories at the front of `PATH`."""


@dataclass
class Server:
    """A peer or a tracker, with what is needed to start it again."""

    terminal: Terminal
    home: Path
    prefix: list[str]
    process: Process | None = None
    is_supervised: bool = False
    """Whether it is restarted when it dies."""


class Lab:
    """The machines, and the script of what has been done on them in the current scenario."""

    def __init__(self, root: Path, checkout: Path, has_namespaces: bool, patience_s: float) -> None:
        self.root = root
        self.disk = root / "laptop/disk"
        self.project = self.disk / "project"
        self.control = root / "control"
        self.has_namespaces = has_namespaces
        self.patience_s = patience_s
        self.is_verbose = False
        self.script: list[str] = []
        self.peer_kind = ""
        self._variables: dict[str, str] = {}
        self._peers: dict[str, Server] = {}
        self._grid_scripts: dict[str, list[str]] = {}
        self._previous: Launcher | None = None
        for folder in (self.disk, root / "streams"):
            folder.mkdir(parents=True)
        if has_namespaces:
            subprocess.run(["mount", "-t", "tmpfs", "disk", self.disk], check=True)
        self._current = Launcher(install_checkout(checkout, root / "current"), root / "streams")
        self._program_scripts: dict[str, list[str]] = {}
        for name, text in PROGRAMS.items():
            self.script = []
            self.write(root / name, f"#!/bin/sh\n{text.format(control=self.control)}\n")
            self.shell(f"chmod +x {root / name}")
            self._program_scripts[name] = self.script

    @property
    def home(self) -> Path:
        return self.root / f"laptop/home-{self.peer_kind}"

    @property
    def peer(self) -> Server:
        return self._peers[self.peer_kind]

    def open_terminal(self) -> Terminal:
        """Return the terminal in which work is started. It has an activated environment."""
        return Terminal(self.project, {"STAGE": "final"}, (self.root / "activated/bin",))

    def open_other_terminal(self) -> Terminal:
        return Terminal(self.disk / "elsewhere", {"STAGE": "draft"})

    # Scenarios

    def begin(self, peer_kind: str) -> None:
        """Provide empty directories, and a grid without jobs if a kind of peer is given."""
        if peer_kind and not self.has_namespaces:
            raise Unavailable("peers need namespaces")
        self.peer_kind = peer_kind
        self.script = []
        self._variables = {}
        self.kill_strays()
        for folder in (self.project, self.disk / "elsewhere", self.control, self.root / "laptop/home-"):
            shutil.rmtree(folder, ignore_errors=True)
        if peer_kind and peer_kind not in self._peers:
            self._create_grid()
            self._grid_scripts[peer_kind] = self.script
        self.script = [*self._grid_scripts.get(peer_kind, [])]
        self.make_folders(self.project, self.disk / "elsewhere", self.control, self.home / "tmp")

    def end(self, is_tidy: bool) -> None:
        """Forget the jobs. After a hang the grid is discarded instead, so that it cannot affect the next seed."""
        if self.peer_kind not in self._peers:
            return
        if not (is_tidy and self._forget_jobs()):
            self._discard_grid()

    def close(self) -> None:
        kill_strays([])

    def make_script(self) -> str:
        """Return what has been done in this scenario. Kills and power cuts appear as comments."""
        lines = [
            "# As root in the checkout: unshare -nmpf --mount-proc bash SCRIPT",
            f"ip link set lo up; ip address add {ADDRESS}/32 dev lo",
            f"mkdir -p {self.root}; mount -t tmpfs lab {self.root}; mkdir {self.root}/bin",
            f"ln -s $PWD/.venv {self.root}/current",
        ]
        if any(f"{self.root}/previous" in line for line in self.script):
            lines.append(
                f"# Install commit {PREVIOUS_RELEASE} in the virtual environment {self.root}/previous."
            )
        for name, script in self._program_scripts.items():
            if any(os.path.basename(name) in line for line in self.script):
                lines += script
        return "\n".join([*lines, *self.script]).replace(str(self.root), "/tmp/lab")

    def list_jobs(self) -> list[dict]:
        listing = self.run(["zlb", "jobs", "--json"], self.open_terminal())
        return [json.loads(line) for line in listing.stdout.splitlines()]

    def await_end(self, job: str) -> None:
        """Wait for a job without collecting it."""
        ends = ("complete", "failed", "cancelled")

        def has_ended() -> bool:
            with self.unrecorded():
                status = self.run(["zlb", "status", job, "--json"], self.open_terminal())
            return status.code == 0 and json.loads(status.stdout)["status"] in ends

        self.wait_until(has_ended, f"the end of {job}", pause_s=0.4)
        self.note(f"sleep 5  # until {job} has ended")

    def _forget_jobs(self) -> bool:
        if self.peer.process.has_ended() or self.peer.is_supervised:
            return False
        detached = [job["job"] for job in self.list_jobs() if job.get("keeper")]
        return all(self.run(["zlb", "forget", job], self.open_terminal()).code == 0 for job in detached)

    def kill_strays(self, spared: Sequence[Process] = ()) -> None:
        """End all processes but the peers and those given."""
        spared = [*spared, *(peer.process for peer in self._peers.values())]
        launchers = [launcher.pid for launcher in (self._current, self._previous) if launcher]
        kill_strays(launchers + [process.pid for process in spared])
        for path in (self.root / "streams").iterdir():
            if path.is_file() and path.stem not in {process.name for process in spared}:
                path.unlink()

    # Files

    def note(self, line: str) -> None:
        for value, name in self._variables.items():
            line = line.replace(value, f"${name}")
        self.script.append(line)
        if self.is_verbose:
            print(f"    $ {line}", flush=True)

    def keep_in_variable(self, value: str, name: str) -> None:
        """Record that the last command has printed this value, which differs in each run."""
        name += str(len(self._variables) + 1)
        self.script[-1] = f"{name}=$({self.script[-1]})"
        self._variables[value] = name

    @contextmanager
    def unrecorded(self) -> Iterator[None]:
        script = list(self.script)
        yield
        self.script = script

    def shell(self, line: str) -> None:
        self.note(line)
        subprocess.run(line, shell=True, check=True)

    def make_folders(self, *folders: Path) -> None:
        if missing := [str(folder) for folder in dict.fromkeys(folders) if not folder.is_dir()]:
            self.note(shlex.join(["mkdir", "-p", *missing]))
            for folder in missing:
                os.makedirs(folder, exist_ok=True)

    def write(self, path: Path, text: str) -> None:
        self.make_folders(path.parent)
        path.write_text(text)
        if text.count("\n") > 3:
            self.note(f"cat > {shlex.quote(str(path))} <<'END'\n{text}END")
        else:
            escaped = text.replace("\\", "\\\\").replace("%", "%%").replace("\n", "\\n")
            self.note(f"printf {shlex.quote(escaped)} > {shlex.quote(str(path))}")

    def remove(self, path: Path) -> None:
        self.note(shlex.join(["rm", "-f", str(path)]))
        path.unlink(missing_ok=True)

    # Processes

    def start(
        self,
        words: list[str],
        terminal: Terminal,
        stdin: str = "",
        *,
        home: Path | None = None,
        is_previous: bool = False,
        ending: str = " &",
    ) -> Process:
        launcher = self._find_launcher(is_previous)
        home = home or self.home
        path = [*terminal.path, launcher.programs, self.root / "bin", "/usr/bin", "/bin"]
        variables = {"HOME": str(home), "TMPDIR": str(home / "tmp"), "PATH": ":".join(map(str, path))}
        variables |= {"LANG": "C.UTF-8", "ZLB_NICE": "0", **terminal.variables}
        self._note_command(words, terminal, variables, stdin, ending)
        return launcher.start(words, terminal.directory, variables, stdin)

    def run(self, words: list[str], terminal: Terminal, stdin: str = "", **options) -> Process:
        process = self.start(words, terminal, stdin, ending="", **options)
        self.wait(process, shlex.join(words[:2]))
        return process

    def wait(self, process: Process, name: str) -> None:
        try:
            self.wait_until(lambda: process.has_ended(0.2), f"the end of {name}", 0)
        except Stuck as error:
            raise Stuck(f"{error}, which said: {process.stderr[-600:]}") from None
        if self.is_verbose:
            print(
                f"      exit code {process.code}, stdout {process.stdout!r}\n      stderr {process.stderr!r}"
            )

    def wait_until(self, holds, what: str, pause_s: float = 0.02) -> None:
        def supervise_and_ask():
            peer = self._peers.get(self.peer_kind)
            if peer and peer.is_supervised and peer.process.has_ended():
                self.note("# The peer has died.")
                self.restart_peer()
            return holds()

        wait_until(supervise_and_ask, what, self.patience_s, pause_s)

    def count_processes(self, name: str) -> int:
        return sum(name == found for found in list_descendant_names())

    def _note_command(
        self, words, terminal: Terminal, variables: dict[str, str], stdin: str, ending: str
    ) -> None:
        """Define a shell function for each terminal, and call that."""
        assignments = [f"{name}={value}" for name, value in variables.items() if name != "TRIPWIRE"]
        body = f'() {{ (cd {terminal.directory} && exec env -i {shlex.join(assignments)} "$@"); }}'
        definitions = [line for line in self.script if line.startswith("terminal") and "() {" in line]
        names = [line.removesuffix(body) for line in definitions if line.endswith(body)]
        if not names:
            names = [f"terminal{len(definitions) + 1}"]
            self.script.append(names[0] + body)
        line = f"{names[0]} {shlex.join(words)}{ending}"
        if stdin:
            line = f"printf %s {shlex.quote(stdin)} | {line}"
        self.note(line)

    def _find_launcher(self, is_previous: bool) -> Launcher:
        if not is_previous:
            return self._current
        if self._previous is None:
            self._previous = Launcher(install_previous_release(self.root / "previous"), self.root / "streams")
        return self._previous

    # Grids

    def _start_server(self, server: Server, words: list[str], sign: str, **variables: str) -> None:
        terminal = Terminal(server.terminal.directory, {"PYTHONHASHSEED": "0", **variables})
        server.process = process = self.start([*server.prefix, *words], terminal, home=server.home)
        self.note("sleep 5")
        wait_until(
            lambda: sign in process.stdout + process.stderr or process.has_ended(),
            "a server",
            self.patience_s,
        )
        if process.has_ended():
            raise Stuck(f"a server has not started: {process.stderr[-600:]}")

    def start_tracker(self) -> Process:
        """Start it at the default address, or again with its data."""
        if not self.has_namespaces:
            raise Unavailable("a tracker needs namespaces")
        tracker = Server(Terminal(self.home, {}), self.home, ["env"])
        self._start_server(tracker, ["zlb", "tracker", "--data", "tracker", "--bootstrap"], "leads")
        return tracker.process

    def submit_search(self) -> Process:
        """No peer knows the tracker, so the search stays open."""
        words = [
            "zlb",
            "submit",
            "--tracker",
            "127.0.0.1:7101",
            "--algo",
            "sleep",
            "--range",
            ":1",
            "--all",
            "--detach",
        ]
        return self.run(words, self.open_terminal())

    def stop_peer(self) -> None:
        self.note("# The peer's machine loses power.")
        self.peer.process.kill()

    def reboot_laptop(self) -> None:
        """End its processes, and give the kernel another boot id."""
        if not self.has_namespaces:
            raise Unavailable("a reboot needs namespaces")
        self.note("# The laptop loses power.")
        self.kill_strays()
        boot_id = self.root / "boot_id"
        is_mounted = boot_id.exists()
        self.shell(f"cat /proc/sys/kernel/random/uuid > {boot_id}")
        if not is_mounted:
            self.shell(f"mount --bind {boot_id} /proc/sys/kernel/random/boot_id")
        if self.peer_kind:
            self.restart_peer()

    def restart_peer(self, **variables: str) -> None:
        self.peer.process.kill()
        self.peer.is_supervised = False
        self._start_server(self.peer, ["zlb", "peer", *self._list_peer_options()], "listening", **variables)

    def _list_peer_options(self) -> list[str]:
        endpoint = f"tcp://{ADDRESS}:{PORTS[self.peer_kind]}"
        return ["--slots", "1", "--listen", endpoint, "--advertise", endpoint]

    def _create_grid(self) -> None:
        kind = self.peer_kind
        home = self.home
        prefix = ["env"]  # a server is not forked from the zygote
        if kind != "own":
            home = self.root / f"desk-{kind}"
            hide = f"mount -t tmpfs hidden {self.root}/laptop; " if kind == "far" else ""
            first_process = f'hostname desk; {hide}"$@"; exit'
            prefix = ["unshare", "-umpf", "--mount-proc", "sh", "-c", first_process, "sh"]
        self.make_folders(self.home / "tmp", home / "tmp")
        peer = self._peers[kind] = Server(Terminal(home, {}), home, prefix)
        self._start_server(peer, ["zlb", "grid", "create", *self._list_peer_options()], "listening")
        if kind != "own":
            invite = self.run(["zlb", "grid", "invite", "--own", "--json"], peer.terminal, home=home)
            invitation = json.loads(invite.stdout)["invitation"]
            self.script[-1] = f"invitation=$({self.script[-1]} | grep -o 'zlb1:[A-Za-z0-9_-]*' | head -1)"
            joined = self.run(["zlb", "grid", "join", invitation], Terminal(self.home, {}))
            self.script[-1] = self.script[-1].replace(invitation, "$invitation")
            if joined.code:
                raise Stuck(f"cannot join: {joined.stderr}")

    def _discard_grid(self) -> None:
        peer = self._peers.pop(self.peer_kind)
        peer.process.kill()
        self.kill_strays()
        for home in {peer.home, self.home}:
            shutil.rmtree(home)
