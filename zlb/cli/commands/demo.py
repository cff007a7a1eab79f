"""`zlb demo`: a small grid on this machine that finds a number, although three of its processes are killed."""

import hashlib
import os
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack, chdir, suppress
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING

import click

from zlb.cli.options import command as shared
from zlb.cli.options.web_options import require_web_extra
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint
from zlb.core.limits import MS
from zlb.core.work import StopRule
from zlb.drivers.system.directories import default_state_dir
from zlb.drivers.system.process_trees import ProcessTree
from zlb.drivers.system.signals import list_stop_signals
from zlb.drivers.system.sockets import HAS_IPC
from zlb.drivers.temporary_state import temporary_state

if TYPE_CHECKING:
    from rich.console import Group
    from rich.live import Live

    from zlb.protocols.tracker.queries import JobLine

TRACKERS, PEERS = ("t1", "t2", "t3"), ("Ada", "Ben", "Cleo")

# All that is said, in this order. Square brackets hold colours.
START = (
    "Six programs start on this machine, as if each had a computer of its own. The peers Ada, Ben and Cleo "
    "do the work. The trackers t1, t2 and t3 remember what is to be done. Three of the six will be killed."
)
PUZZLE = (
    "The secret is a number below {size:,}. They only get its SHA-256 hash:\n[cyan]{digest}[/]\n"
    "A hash cannot be reversed. The peers have to try number after number."
)
SEARCH = "[b]{coordinator}[/] is the coordinator, and tells each peer which numbers to try next."
PEER_DIES = "[b red]✗ {peer} is killed.[/]"
PEER_IS_REPLACED = (
    "[b green]✓ {coordinator} has noticed.[/] The others also try what {peer} had not finished."
)
COORDINATOR_DIES = "[b red]✗ {coordinator} is killed,[/] the coordinator. {survivor} is the only peer left."
COORDINATOR_IS_REPLACED = (
    "[b green]✓ {survivor} takes over.[/] The trackers remember which numbers were tried."
)
LEADER_DIES = "[b red]✗ {leader} is killed,[/] the leader of the trackers."
LEADER_IS_REPLACED = "[b green]✓ {leader} leads now.[/] The other two elected it. Both remember everything."
ANSWER = "[b green]✓ The number is {answer:,}. That is right.[/] Check it yourself:\n[cyan]{command}[/]"
COST = "The cost of the crashes: {share} of the numbers were tried twice."

WRONG = "the peers found {found}, but the number is {secret}"
ENDED = "{name} exited unexpectedly: {said}"

TOGETHER_S, ALONE_S = 8, 14
"""How long all peers search, and how long the last one does."""
READING_S = 2.5
"""How long something said stays the latest news."""
LOOK_S = 0.1
"""Between two looks at the grid."""
JOB, KERNEL = "j-DEMO", "sha256"
WIDTH_MAX = 100
"""Columns of text: longer lines are hard to read."""


@shared.command("demo")
@shared.option("--web", heading="Output", is_flag=True, help="Also show it on a dashboard, until Ctrl-C.")
def demo(web: bool) -> None:
    """Watch a search survive three crashes.

    Starts three trackers and three peers on this machine, then kills a peer, the coordinator and the Raft leader. It
    takes half a minute and leaves nothing behind. Ctrl-C ends it early.
    """
    if web:
        require_web_extra()
    with ExitStack() as stack:
        stack.enter_context(chdir(stack.enter_context(temporary_state())))
        grid = DemoGrid()
        stack.callback(grid.close)
        for number in list_stop_signals():
            signal.signal(number, grid.leave)  # which raises nothing, so that `close` is never disturbed
        if web:
            _serve_dashboard(grid, stack)
        Show(grid, stack).play()
        if web:
            click.echo("The dashboard stays open. Ctrl-C ends it.")
            with suppress(KeyboardInterrupt):
                while True:
                    grid.pause()


def _serve_dashboard(grid: DemoGrid, stack: ExitStack) -> None:
    """Serve it in a thread, and return once somebody has opened it."""
    from concurrent.futures import ThreadPoolExecutor

    from zlb.browsers.site import WebOptions
    from zlb.drivers.stop_token import StopToken
    from zlb.membership.grid_target import GridTarget
    from zlb.web.routes import WebApp
    from zlb.web.server import serve

    started: list[WebApp] = []

    def announce(url: str, app: WebApp) -> None:
        click.echo(f"The demo begins when you open {url}")
        started.append(app)

    target = GridTarget(_make_state_dir("web"), 0, trackers=grid.tracker_endpoints)
    options, stop = WebOptions(("127.0.0.1", 0), owner="demo"), StopToken()
    server = stack.enter_context(ThreadPoolExecutor(1)).submit(serve, target, options, announce, stop)
    stack.callback(server.result)
    stack.callback(stop.request)
    while not (started and started[0].viewers):
        if server.done():
            server.result()
        grid.pause()


def _make_state_dir(name: str) -> Path:
    """Where the system cannot name accounts, as on macOS and Windows, nodes know each other by one key."""
    from zlb.drivers import curve
    from zlb.drivers.secret_files import create_secret

    path = Path(f"{name}.state")
    if curve.find_local_secret(default_state_dir()):
        create_secret(path / curve.FILE, (default_state_dir() / curve.FILE).read_bytes)
    return path


class DemoGrid:
    """Three trackers and three peers. Their files and sockets are in the working directory."""

    def __init__(self) -> None:
        self.killed: list[str] = []
        self.leader = ""
        self.peers: set[str] = set()
        """Those the trackers believe to be alive."""
        self.job: JobLine | None = None
        self._is_submitted = False
        self.coordinator = ""
        self.found: list[int] = []
        self._names: dict[str, str] = {}
        """Of peers, by their ids."""
        self._left: SimpleQueue[None] = SimpleQueue()
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._tree = ProcessTree()
        self._endpoints = choose_endpoints((*TRACKERS, *PEERS))

    def start(self) -> None:
        """Start all six, and a client of the trackers."""
        from zlb.tracker.tracker_client import Trackers

        at = self._endpoints
        cluster = ",".join(f"{name}={at[name]}" for name in TRACKERS)
        for name in TRACKERS:
            where = "--data", f"{name}.data", "--listen", at[name], "--cluster", cluster
            self._start(name, "tracker", *where, "--election-timeout", "1s")  # for busy machines
        os.environ["ZLB_TRACKERS"] = ",".join(at[name] for name in TRACKERS)
        for name in PEERS:
            lent = "--slots", "1", "--nice", "0"  # the size of the range assumes this process's priority
            self._start(name, "peer", "--state-dir", str(_make_state_dir(name)), "--listen", at[name], *lent)
        self._trackers = Trackers(
            self.tracker_endpoints, state_dir=default_state_dir(), unwanted=lambda: not self._left.empty()
        )

    @property
    def tracker_endpoints(self) -> tuple[Endpoint, ...]:
        return tuple(self._endpoints[name] for name in TRACKERS)

    def pause(self) -> None:
        """Wait a moment. Raise `KeyboardInterrupt` after `leave`."""
        with suppress(Empty):
            self._left.get(timeout=LOOK_S)
            raise KeyboardInterrupt

    def look(self) -> None:
        """Learn how things are after a moment. Raises `ZlbError`, UNREACHABLE while no tracker leads."""
        from zlb.protocols.tracker.queries import WatchJob

        self.pause()
        for name, process in self._processes.items():
            if name not in self.killed and process.poll() is not None:
                said = Path(f"{name}.log").read_text("utf-8", "replace").strip().rpartition("\n")[2]
                raise ZlbError(ENDED.format(name=name, said=said), ExitCode.FAILED)
        self.leader = self._trackers.state().leader
        names: dict[str, str] = {endpoint: name for name, endpoint in self._endpoints.items()}
        here = {line.node: names[line.endpoint] for line in self._trackers.list_peers()}
        self._names |= here
        self.peers = set(here.values())
        if self._is_submitted:
            view = self._trackers.ask(WatchJob(JOB, 0))
            if view.line.status == "cancelled":  # on the dashboard
                raise KeyboardInterrupt
            self.job, self.found = view.line, [n for n, _ in view.hits]
            self.coordinator = self._names.get(view.line.coordinator, "")

    def submit(self, digest: bytes, size: int) -> bool:
        """Have the number below `size` searched that has the digest; return true. Harmless when repeated."""
        from zlb.protocols.tracker.commands import Submit
        from zlb.wire import values

        params, spans = values.pack({"digest": digest}), ((0, size),)
        self._trackers.tell(Submit(JOB, JOB, "", KERNEL, params, spans, StopRule.FIRST, 1))
        self._is_submitted = True
        return True

    def kill(self, name: str) -> None:
        """kill -9."""
        self.killed.append(name)
        self._processes[name].kill()
        self._processes[name].wait()

    def leave(self, *_: object) -> None:
        """From a signal handler: the next look raises `KeyboardInterrupt`."""
        self._left.put(None)

    def close(self) -> None:
        """Kill all processes that still live."""
        self._tree.close()
        for process in self._processes.values():
            process.wait()

    def _start(self, name: str, *words: str) -> None:
        with open(f"{name}.log", "wb") as log:
            self._processes[name] = self._tree.start(
                [sys.executable, "-P", "-m", "zlb.cli.main", *words],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )


class Show:
    """Plays the story and tells it, on a terminal above a picture of the grid."""

    def __init__(self, grid: DemoGrid, stack: ExitStack) -> None:
        from rich.live import Live

        from zlb.cli.output.console import SafeConsole

        self._grid = grid
        self._began = time.monotonic()
        self._read_by = 0.0
        self._console = SafeConsole(highlight=False)
        self._live: Live | None = None
        if self._console.is_terminal and not self._console.is_dumb_terminal:
            self._live = stack.enter_context(Live(console=self._console, auto_refresh=False))

    def play(self) -> None:
        """From the start to the answer. Raises `ZlbError` if that is wrong."""
        grid = self._grid
        self._tell(START)
        grid.start()
        self._wait_until(lambda: len(grid.peers) == len(PEERS))
        size = choose_size()
        secret = size - 1 - secrets.randbelow(size // 50)
        digest = hashlib.sha256(b"%d" % secret).digest()
        self._tell(PUZZLE, size=size, digest=digest.hex())
        self._wait_until(lambda: grid.submit(digest, size))
        self._wait_until(lambda: grid.coordinator in grid.peers)

        coordinator = grid.coordinator
        peer, survivor = (name for name in PEERS if name != coordinator)
        names = {"coordinator": coordinator, "peer": peer, "survivor": survivor}
        self._tell(SEARCH, **names)
        self._tell(PEER_DIES, **names)
        grid.kill(peer)
        self._wait_until(lambda: peer not in grid.peers)
        self._tell(PEER_IS_REPLACED, **names)
        if not grid.found:  # as it may be if the machine was far busier a moment ago
            self._tell(COORDINATOR_DIES, **names)
            grid.kill(coordinator)
            self._wait_until(lambda: grid.coordinator == survivor or bool(grid.found))
            self._tell(COORDINATOR_IS_REPLACED, **names)
        self._wait_until(lambda: grid.leader != "")
        leader = grid.leader
        self._tell(LEADER_DIES, leader=leader)
        grid.kill(leader)
        self._wait_until(lambda: grid.leader not in ("", leader))
        self._tell(LEADER_IS_REPLACED, leader=grid.leader)

        self._wait_until(lambda: bool(grid.found))
        if grid.found != [secret] or grid.job is None:
            raise ZlbError(WRONG.format(found=grid.found, secret=secret), ExitCode.FAILED)
        self._tell(ANSWER, answer=secret, command=suggest_check(secret))
        self._tell(COST, share=humanize.share(grid.job.recomputed, size))

    def _tell(self, sentence: str, **facts: object) -> None:
        """Say it once the last one could be read, after the seconds since the start."""
        from rich.text import Text

        self._wait_until(lambda: time.monotonic() >= self._read_by)
        seconds = f"{time.monotonic() - self._began:3.0f} s  "
        width = min(self._console.width, WIDTH_MAX) - len(seconds)
        for line in Text.from_markup(sentence.format(**facts)).wrap(self._console, width):
            if self._live is None:
                click.echo(seconds + line.plain.rstrip())
            else:
                self._console.print(Text.assemble((seconds, "dim"), line))
            seconds = " " * len(seconds)
        self._read_by = time.monotonic() + READING_S

    def _wait_until(self, condition: Callable[[], bool]) -> None:
        """Look and draw until it holds, however long a busy machine takes; Ctrl-C is the way out."""
        while True:
            try:
                if condition():
                    return
                self._grid.look()
            except ZlbError as error:
                if error.exit_code is not ExitCode.UNREACHABLE:  # as trackers without a leader are
                    raise
            if self._live is not None:
                self._live.update(self._draw(), refresh=True)

    def _draw(self) -> Group:
        """How each of the six is, and how far the search."""
        from rich.console import Group
        from rich.progress_bar import ProgressBar
        from rich.table import Table

        members, search = Table.grid(padding=(0, 2)), Table.grid(padding=(0, 2))
        for names in (PEERS, TRACKERS):
            members.add_row("     ", *map(self._portray, names))
        job = self._grid.job
        done, size = (job.done, job.size) if job else (0, 1)
        search.add_row("     ", ProgressBar(size, done, width=46), f"{humanize.share(done, size)} tried")
        return Group("", members, search)

    def _portray(self, name: str) -> str:
        grid = self._grid
        role = {grid.coordinator: "coordinates", grid.leader: "leads"}.get(name, "")
        if name in grid.killed:
            mark, role = "[red]✗[/]", "is dead"
        elif name in grid.peers or (name in TRACKERS and grid.leader):
            mark = "[green]●[/]"
        else:
            mark, role = "○", "starts"
        return f"{mark} {name + ' ' + role:<18}"


def choose_endpoints(names: Iterable[str]) -> dict[str, Endpoint]:
    """Return Unix sockets in the working directory, or free loopback ports where there are none."""
    if HAS_IPC:
        return {name: Endpoint(f"ipc://{name}") for name in names}
    with ExitStack() as stack:
        probes = {name: stack.enter_context(socket.create_server(("127.0.0.1", 0))) for name in names}
        return {name: Endpoint(f"tcp://127.0.0.1:{probe.getsockname()[1]}") for name, probe in probes.items()}


def suggest_check(number: int) -> str:
    """Return a command that prints the SHA-256 of the number with what is installed here."""
    for program in ("sha256sum", "shasum -a 256"):
        if shutil.which("printf") and shutil.which(program.split()[0]):
            return f"printf %s {number} | {program}"
    return f"python -c \"import hashlib;print(hashlib.sha256(b'{number}').hexdigest())\""


def choose_size() -> int:
    """Return how many numbers to search, so that the story ends soon after the last death."""
    from zlb.drivers.benchmark import measure
    from zlb.drivers.runtime import count_cores
    from zlb.wire import values

    def measure_speed(threads: int) -> float:
        rates = [measure(KERNEL, values.pack({"digest": bytes(32)}), threads, 100 * MS) for _ in range(3)]
        return threads * max(rates)  # a busy machine may have a better moment

    together, alone = measure_speed(min(count_cores(), len(PEERS))), measure_speed(1)
    return round(int(TOGETHER_S * together + ALONE_S * alone), -6)
