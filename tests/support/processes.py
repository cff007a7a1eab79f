"""Real processes over real sockets: peers and jobs started as commands, everything bounded in time."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from queue import Empty, Queue, SimpleQueue
from tempfile import TemporaryDirectory, TemporaryFile
from types import MappingProxyType
from typing import Any

import pytest

from tests.support.module_process import ModuleProcess, only_enters
from tests.support.ports import free_ports
from tests.support.reused_rates import RUN_MODULE
from zlb.drivers.stop_token import StopToken
from zlb.drivers.system.directories import default_state_dir
from zlb.files.serving import ServerAccess, SharingStarted, serve_directory
from zlb.protocols.search.coordinator.waits import SLOW

ENOUGH_S = 60
"""Far longer than anything here takes: a test that waits so long has failed."""
BEGUN_S = 8
"""A time limit for work that never ends, but must have begun. Starting it counts, and is slow on a busy machine."""
LOOK_S = 0.03
"""Between two looks at another process."""
LOOP_FALLBACK = re.compile(r" loop for .*; using \w+")
"""What `forbid_fallback` in conftest.py cannot see, because another process logs it."""
NOTHING_MORE: Mapping[str, str] = MappingProxyType({})
"""In the environment of a process."""


@dataclass
class Process:
    """A command, and what it says line by line."""

    popen: subprocess.Popen[str] | ModuleProcess
    lines: Queue[str] = field(default_factory=Queue)
    said: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        assert self.popen.stdout is not None
        with self.popen.stdout:
            for line in self.popen.stdout:
                self.lines.put(line.rstrip("\n"))

    def next(self) -> str:
        """The next line; fails the test when none comes."""
        try:
            line = self.lines.get(timeout=ENOUGH_S)
        except Empty:
            pytest.fail(f"{self.popen.args} said only {self.said}")
        self.said.append(line)
        assert not LOOP_FALLBACK.search(line), line
        return line

    def wait_for(self, pattern: str) -> re.Match[str]:
        """The next line in which `pattern` is found."""
        while True:
            if found := re.search(pattern, self.next()):
                return found

    def wait_for_event(self, name: str) -> dict[str, Any]:
        """The next line of `--json` with that event."""
        while True:
            event: dict[str, Any] = json.loads(self.next())
            if event["event"] == name:
                return event

    def end(self, number: signal.Signals) -> int:
        """Send a signal and return the exit code."""
        self.popen.send_signal(number)
        return self.popen.wait(ENOUGH_S)


@dataclass
class Peer(Process):
    """A running `zlb-peer`."""

    endpoint: str = ""
    node: str = ""


@dataclass
class Tracker(Process):
    """A running `zlb-tracker`."""


@dataclass(frozen=True)
class Answer:
    """What a command said."""

    code: int
    out: str
    err: str

    def __post_init__(self) -> None:
        assert not LOOP_FALLBACK.search(self.err), self.err

    @property
    def integers(self) -> list[int]:
        """The hits of the plain output, as they came."""
        return [int(line.split("\t")[0]) for line in self.out.splitlines()]

    @property
    def events(self) -> list[dict[str, Any]]:
        """The lines of `--json`."""
        return [json.loads(line) for line in self.out.splitlines()]

    @property
    def done(self) -> dict[str, Any]:
        """The last line of `--json`."""
        assert self.events[-1]["event"] == "done", self.err
        return self.events[-1]


def read_hint(said: str) -> list[list[str]]:
    """Return the arguments of each command in the line `to continue:`, without the variables and the program."""
    (line,) = re.findall("^to continue: (.+)", said, re.MULTILINE)
    commands = map(shlex.split, line.split(" && "))
    return [words[words.index("zlb") + 1 :] for words in commands]


@pytest.fixture(scope="session")
def shared_state_dir(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("state")


@pytest.fixture(scope="module", autouse=True)
def forget_earlier_runs(shared_state_dir: Path) -> None:
    """Otherwise `zlb jobs` would list the runs of whichever modules this worker has tested before."""
    shutil.rmtree(shared_state_dir / "jobs", ignore_errors=True)  # most modules leave none


@pytest.fixture(scope="session")
def environment(
    tmp_path_factory: pytest.TempPathFactory, shared_state_dir: Path, kernel_dir: Path
) -> dict[str, str]:
    """One state directory for all tests, so that machines are measured once."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith("ZLB_")}
    places = {"ZLB_STATE_DIR": str(shared_state_dir), "ZLB_KERNEL_DIR": str(kernel_dir)}
    # The detached jobs of an account share its cores, so those of parallel tests would wait for each other.
    places["XDG_STATE_HOME"] = str(tmp_path_factory.mktemp("account"))
    # At its default priority, a peer would get a tenth of a busy machine.
    return kept | places | {"PYTHONUNBUFFERED": "1", "ZLB_NICE": "0"}


@pytest.fixture
def spawn(environment: dict[str, str]) -> Iterator[Callable[..., Process]]:
    """Start `PREFIX python -m MODULE ARGUMENTS`, perhaps with more in its environment; whatever still runs at the end
    of the test is killed."""
    with spawning(environment) as start:
        yield start


@contextmanager
def spawning(environment: dict[str, str]) -> Iterator[Callable[..., Process]]:
    """As the fixture `spawn`, for as long as it is entered."""
    started: list[Process] = []

    def start(
        kind: type[Process],
        module: str,
        *arguments: str,
        prefix: tuple[str, ...] = (),
        more: Mapping[str, str] = NOTHING_MORE,
    ) -> Process:
        env, errors = {**environment, **more}, subprocess.STDOUT if kind in (Peer, Tracker) else 2
        popen: subprocess.Popen[str] | ModuleProcess
        if not only_enters(prefix) or module in ("", "zlb"):
            popen = subprocess.Popen(
                [*prefix, *RUN_MODULE, module, *arguments],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=errors,
                text=True,
                env=env,
            )
        else:
            popen = ModuleProcess(module, arguments, env, stderr=errors, prefix=prefix)
        started.append(kind(popen))
        return started[-1]

    try:
        yield start
    finally:
        for process in started:
            process.popen.kill()
            process.popen.wait()


@pytest.fixture
def peer(spawn: Callable[..., Peer]) -> Callable[..., Peer]:
    """Start a peer as `start_peer` does."""
    return partial(start_peer, spawn)


def start_peer(
    spawn: Callable[..., Peer],
    *arguments: str,
    listen: str = "",
    more: Mapping[str, str] = NOTHING_MORE,
) -> Peer:
    """Start a peer of one slot, measured and ready.

    Its port is never used again. Nodes go on dialling a killed peer, and would otherwise link with another test's.
    """
    listen = listen or free_endpoints(1)[0]
    where = "--listen", listen, "--slots", "1"
    process = spawn(Peer, "zlb.cli.commands.peer", *where, *arguments, more=more)
    found = process.wait_for(r"^(\S+) listening on (\S+), ")
    process.node, process.endpoint = found[1], found[2]
    process.wait_for("integers a second")
    return process


@pytest.fixture
def client(spawn: Callable[..., Process]) -> Callable[..., Process]:
    """Start `zlb-submit ARGUMENTS` and read along."""
    return lambda *arguments: spawn(Process, "zlb.cli.commands.submit", *arguments)


@pytest.fixture(scope="session")
def submit(environment: dict[str, str]) -> Callable[..., Answer]:
    """Run `zlb-submit ARGUMENTS` to its end."""

    def run(*arguments: str, more: Mapping[str, str] = NOTHING_MORE) -> Answer:
        return _run("zlb.cli.commands.submit", arguments, {**environment, **more})

    return run


@pytest.fixture
def zlb(environment: dict[str, str]) -> Callable[..., Answer]:
    """Run `zlb ARGUMENTS` to its end."""
    return lambda *arguments: _run("zlb.cli.main", arguments, environment)


def run_zlb(arguments: tuple[str, ...], env: Mapping[str, str], prefix: tuple[str, ...] = ()) -> Answer:
    """Run `PREFIX python -m zlb ARGUMENTS` to its end, as a `ModuleProcess`."""
    return _run("zlb.__main__", tuple(map(str, arguments)), env, prefix, 4 * ENOUGH_S)


def _run(
    module: str,
    arguments: tuple[str, ...],
    env: Mapping[str, str],
    prefix: tuple[str, ...] = (),
    timeout_s: float = ENOUGH_S,
) -> Answer:
    with TemporaryFile("w+") as out, TemporaryFile("w+") as err:
        process = ModuleProcess(module, arguments, env, out.fileno(), err.fileno(), prefix)
        try:
            code = process.wait(timeout_s)
        finally:
            process.kill()
        out.seek(0)
        err.seek(0)
        # On a loaded machine, any search may take long enough to say that.
        return Answer(code, out.read(), err.read().replace(f"{SLOW}\n", ""))


@dataclass
class Cluster:
    """Three trackers, and how they, peers and commands that use them are started."""

    directory: Path
    endpoints: dict[str, str]
    _spawn: Callable[..., Tracker]
    _peer: Callable[..., Peer]
    _zlb: Callable[..., Answer]
    trackers: dict[str, Tracker] = field(default_factory=dict)

    @property
    def at(self) -> list[str]:
        """`--tracker` for each of the founders."""
        return [word for node in "abc" for word in ("--tracker", self.endpoints[node])]

    def start(self, node: str) -> Tracker:
        """Start the tracker of that name, again perhaps; `d` is no founder."""
        founders = ",".join(f"{one}={self.endpoints[one]}" for one in "abc")
        where = ("--data", str(self.directory / node), "--listen", self.endpoints[node], "--id", node)
        self.trackers[node] = tracker = self._spawn(
            Tracker, "zlb.cli.commands.tracker", *where, "--cluster", founders, "--election-timeout", "1s"
        )
        tracker.wait_for(f"^{node} listening on ")
        return tracker

    def kill(self, *nodes: str) -> None:
        """kill -9."""
        for node in nodes:
            self.trackers[node].end(signal.SIGKILL)

    def peer(self) -> Peer:
        """A peer that has joined."""
        peer = self._peer(*self.at)
        while peer.node not in {line["node"] for line in self("peers", "--json").events}:
            pause()
        return peer

    def __call__(self, *arguments: str) -> Answer:
        """Run `zlb ARGUMENTS --tracker …` to its end."""
        return self._zlb(*arguments, *self.at)

    def submit(self, *arguments: str) -> str:
        """Submit a job; its id."""
        answer = self("submit", *arguments, "--detach")
        assert answer.code == 0, answer.err
        return answer.out.strip()

    def state(self) -> dict[str, Any]:
        """`zlb tracker status --json`."""
        (state,) = self("tracker", "status", "--json").events
        return state

    def job(self, job: str) -> dict[str, Any]:
        """`zlb status JOB --json`."""
        (line,) = self("status", job, "--json").events
        return line


@pytest.fixture
def cluster(
    tmp_path: Path,
    spawn: Callable[..., Tracker],
    peer: Callable[..., Peer],
    zlb: Callable[..., Answer],
) -> Cluster:
    """Three trackers, one of which leads."""
    endpoints = dict(zip("abcd", free_endpoints(4), strict=True))
    started = Cluster(tmp_path, endpoints, spawn, peer, zlb)
    for node in "abc":
        started.start(node)
    while started("tracker", "status").code != 0:
        pause()
    return started


def free_endpoints(count: int) -> list[str]:
    """Where nobody listens now."""
    return [f"tcp://127.0.0.1:{port}" for port in free_ports(count)]


def pause() -> None:
    """Leave the processor to others, between two looks at them."""
    time.sleep(LOOK_S)


@pytest.fixture(scope="module")
def files_address() -> Iterator[str]:
    """A server in a thread of this process. Its directory lies in memory where that can be: these tests sync a lot."""
    started: SimpleQueue[str] = SimpleQueue()
    stop = StopToken()

    def on_event(event: Any) -> None:
        if isinstance(event, SharingStarted):
            started.put(event.endpoint.replace("tcp://", "zlb://"))

    with TemporaryDirectory(dir="/dev/shm" if os.path.isdir("/dev/shm") else None) as shared:
        access = ServerAccess("tcp://127.0.0.1:*", default_state_dir(), admits_volunteers=False)
        arguments = Path(shared), True, None, access, on_event, stop
        thread = threading.Thread(target=serve_directory, args=arguments)
        thread.start()
        yield started.get(timeout=10)
        stop.request()
        thread.join()
