"""Trackers and peers that may be killed, paused and stopped at any time, and are started again; commands beside them.

A `Logbook` collects what goes wrong: ends that nobody asked for, wrong exit codes, tracebacks, failed assertions.
"""

import asyncio
import json
import os
import re
import signal
import sys
import time
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import IO, Any, NamedTuple

EXIT_S = 60
"""A process that runs this long after SIGTERM ignores it. A healthy one takes a second or two."""
BROKEN = re.compile(r"Traceback \(most recent|Assertion failed|Fatal Python error")
"""Signs of a bug in a log, even if the process survived it."""
LINES = 6
"""Lines of a log shown before and after such a sign, or else its last ones."""
UNREACHABLE = 5
"""Exit code of a command that no peer or no tracker answered."""


class Fault(Exception):
    """Something zlb did wrong. `said` is the log that shows it."""

    def __init__(self, what: str, said: str = "") -> None:
        super().__init__(what)
        self.said = said


class Logbook:
    """Prints what happens and keeps it in `storm.log`, counts it, and collects faults."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.counts: Counter[str] = Counter()
        self.faults: list[str] = []
        self._began = time.monotonic()

    def elapsed_s(self) -> float:
        """Return the seconds since the start."""
        return time.monotonic() - self._began

    def say(self, text: str) -> None:
        """Print the text with the time."""
        text = f"{self.elapsed_s():7.1f} s  {text}"
        print(text, flush=True)
        with (self.folder / "storm.log").open("a") as log:
            log.write(text + "\n")

    def add_fault(self, fault: Fault) -> None:
        """Keep the fault, and print it with the lines of the log that matter."""
        lines = [line for line in fault.said.splitlines() if line[:1].strip()]  # without stacks
        sign = next((number for number, line in enumerate(lines) if BROKEN.search(line)), len(lines))
        self.faults.append(": ".join((f"{self.elapsed_s():.0f} s", str(fault), *lines[sign : sign + 1])))
        self.say("\n    | ".join((f"FAULT: {fault}", *lines[max(0, sign - LINES) : sign + LINES])))


class Figures(NamedTuple):
    """What a process holds: private memory in MB, threads, file descriptors."""

    memory: int
    threads: int
    descriptors: int


GROWTH_MAX = Figures(memory=20, threads=4, descriptors=20)
"""A process leaks if it holds this much more than any tracker, or any peer, did before the storm."""
RECORD_MB = 0.1
"""What a tracker may hold of each job: it keeps the hits and evidence of the last 1,024, here some 80 KB each."""


def find_leaks(before: dict[str, Figures], now: dict[str, Figures], jobs: int) -> list[str]:
    """Return a line for each figure of a process that has grown too much; trackers have a record of `jobs` more."""
    leaks = []
    for name, figures in now.items():
        kin = [held for other, held in before.items() if other[:4] == name[:4]]
        for what, held, more, *held_before in zip(Figures._fields, figures, GROWTH_MAX, *kin, strict=True):
            if what == "memory" and name.startswith("tracker"):
                more += int(RECORD_MB * jobs)
            if held_before and held > max(held_before) + more:
                leaks.append(f"{name} leaks: {what} {held}, before the storm {max(held_before)} at most")
    return leaks


class Site(NamedTuple):
    """Where a process runs: its environment, and the words that put it into a network namespace."""

    environment: Mapping[str, str]
    prefix: tuple[str, ...] = ()


class Daemon:
    """A tracker or peer that is started again whenever it ends. `command` returns the words of each start."""

    def __init__(self, name: str, command: Callable[[], list[str]], site: Site, logbook: Logbook) -> None:
        self.name = name
        self._command, self._site, self._logbook = command, site, logbook
        self._process: Process | None = None
        self._codes: set[int] = set()
        """The exit codes that are right now: none unless it was asked to end."""
        self._is_paused = self._is_over = False
        self._away_s = 0.0

    async def keep_running(self) -> None:
        """Start it whenever it does not run, until `finish`. If cancelled, kill it."""
        while not self._is_over:
            await self._live()
            await asyncio.sleep(0 if self._is_over else self._away_s)

    def is_running(self) -> bool:
        """Is there a process, paused or not?"""
        return self._process is not None and self._process.returncode is None

    def is_up(self) -> bool:
        """Does it run, neither paused nor about to end?"""
        return self.is_running() and not self._is_paused and not self._codes

    def kill(self, away_s: float) -> None:
        """Send SIGKILL, and start it again after `away_s`."""
        self._end(signal.SIGKILL, -signal.SIGKILL, away_s)

    def stop(self, away_s: float) -> None:
        """Send SIGTERM, expect exit code 0, and start it again after `away_s`."""
        self._end(signal.SIGTERM, 0, away_s)
        asyncio.get_running_loop().call_later(EXIT_S, self._insist, self._process)

    def pause(self, seconds: float) -> None:
        """Send SIGSTOP, and SIGCONT after `seconds`."""
        self._is_paused = True
        _send_signal(self._process, signal.SIGSTOP)
        asyncio.get_running_loop().call_later(seconds, self._resume, self._process)

    def finish(self) -> None:
        """Send SIGTERM if it is up, and do not start it again."""
        self._is_over = True
        if self.is_up():
            self.stop(0)

    def figures(self) -> Figures | None:
        """Return what it holds; None if it is not up, or on systems without /proc."""
        if not self.is_up():
            return None
        assert self._process is not None
        place = Path(f"/proc/{self._process.pid}")
        with suppress(OSError, KeyError):  # it may end meanwhile
            status = dict(line.split(":", 1) for line in (place / "status").read_text().splitlines())
            memory = int(status["RssAnon"].split()[0]) * 1024 // 10**6
            return Figures(memory, int(status["Threads"]), len(os.listdir(place / "fd")))
        return None

    async def _live(self) -> None:
        """Run one process to its end, and check how it ended."""
        words = self._command()
        with (self._logbook.folder / f"{self.name}.log").open("a+") as log:
            log.write(f"--- {self._logbook.elapsed_s():.1f} s: {' '.join(words)}\n")
            log.flush()
            began = log.tell()
            async with _running(words, self._site, log, log) as self._process:
                self._codes, self._is_paused = set(), False
                code = await self._process.wait()
            log.seek(began)
            said = log.read()
        if 0 in self._codes and " listening on " not in said:
            self._codes.add(-signal.SIGTERM)  # Python was still starting
        if code not in self._codes or BROKEN.search(said):
            why = "when told to" if self._codes else "by itself"
            self._logbook.add_fault(Fault(f"{self.name} ended {why}, exit code {code}", said))

    def _end(self, number: signal.Signals, code: int, away_s: float) -> None:
        if self.is_running():
            self._codes.add(code)
            self._away_s = away_s
            _send_signal(self._process, number)

    def _insist(self, process: Process | None) -> None:
        if process is self._process and self.is_running():
            self._logbook.add_fault(Fault(f"{self.name} still runs {EXIT_S} s after SIGTERM"))
            self.kill(0)

    def _resume(self, process: Process | None) -> None:
        if process is self._process:
            self._is_paused = False
            _send_signal(process, signal.SIGCONT)


class Shell:
    """Runs zlb commands one after another, and logs what they print on stderr."""

    def __init__(self, name: str, site: Site, logbook: Logbook, module: str = "zlb.cli.main") -> None:
        self.name = name
        self._site, self._logbook, self._module = site, logbook, module

    async def run(self, *words: str, kill_after_s: float | None = None) -> list[dict[str, Any]]:
        """Run `zlb WORDS` and return its JSON lines: all, or those until it was killed or found nobody to answer.

        Raises `Fault` for any other exit code than 0, and for signs of a bug.
        """
        async with _running([self._module, *words], self._site, PIPE, PIPE) as process:
            if kill_after_s is not None:
                asyncio.get_running_loop().call_later(kill_after_s, _send_signal, process, signal.SIGKILL)
            out, err = (text.decode(errors="replace") for text in await process.communicate())
        code = process.returncode
        with (self._logbook.folder / f"{self.name}.log").open("a") as log:
            log.write(f"--- {self._logbook.elapsed_s():.1f} s: {' '.join(words)}: exit code {code}\n{err}")
        is_killed = kill_after_s is not None and code == -signal.SIGKILL
        self._logbook.counts["kill client"] += is_killed
        if BROKEN.search(err) or not (is_killed or code in (0, UNREACHABLE)):
            raise Fault(f"zlb {' '.join(words)}: exit code {code}", out[-1000:] + err)
        return [json.loads(line) for line in out.splitlines(keepends=True) if line.endswith("}\n")]


@asynccontextmanager
async def _running(
    words: list[str], site: Site, out: IO[str] | int, err: IO[str] | int
) -> AsyncIterator[Process]:
    """Run `python -m WORDS` in a session of its own. Kill it if it still runs in the end."""
    # -P: the zlb of PYTHONPATH, as in this process, not that of the working directory
    process = await asyncio.create_subprocess_exec(
        *(*site.prefix, sys.executable, "-P", "-m", *words),
        stdin=DEVNULL,
        stdout=out,
        stderr=err,
        env=site.environment,
        start_new_session=True,
    )
    try:
        yield process
    finally:
        _send_signal(process, signal.SIGKILL)
        await process.wait()


def _send_signal(process: Process | None, number: signal.Signals) -> None:
    """Send the signal to the process and its children, unless it has ended."""
    if process is not None and process.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, number)
