"""Races zlb against hashcat and cpuminer-opt on all cores, by the clock, for `kernel.py --all-cores`.

A shared host changes its speed within a second, but a rival needs several to start. So each contender is one process
that is stopped and continued by signals, and they take turns of `TURN_S`. Each has a clock that runs only during its
turns. A thread reads its progress reports and notes that clock; rates are interpolated between the reports.
"""

import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import NamedTuple

import click
import numpy as np

from support import hashcat

TURN_S = 0.1
SILENCE_S = 600
"""How long a contender may run without a report. hashcat compiles for minutes on a busy machine."""
UNITS = {"": 1, "k": 10**3, "M": 10**6, "G": 10**9}

Progress = tuple[int, float]
"""The number of a counter, such as that of a thread, and its hashes so far."""


class Program(NamedTuple):
    """A command that hashes until it is ended, and the parser for a line of its output."""

    command: Sequence[str]
    parse: Callable[[str], Progress | None]
    counters: int
    directory: Path | None = None


def describe_zlb(
    tree: Path, kernel: str, params: Mapping[str, object], threads: int, as_peer: bool = True
) -> Program:
    """Describe a search with the default kernel of a peer, or else with that of a local search."""

    def parse(line: str) -> Progress | None:
        found = re.fullmatch(r"(\d+) (\d+)\n", line)
        return (int(found[1]), int(found[2])) if found else None

    # Not through the package, which would put this checkout before `tree`.
    code = f"import sys; sys.path.append({os.path.dirname(__file__)!r}); "
    code += f"from endless_search import run; run({kernel!r}, {params!r}, {threads}, {as_peer})"
    return Program([sys.executable, "-c", code], parse, threads, tree)


def describe_hashcat(attack: hashcat.Attack, scratch: Path) -> Program:
    def parse(line: str) -> Progress | None:
        count = hashcat.read_progress(line)
        return (0, count) if count else None

    return Program(attack.make_command(scratch), parse, 1)


def describe_cpuminer(path: str, threads: int) -> Program:
    reported_at: dict[int, float] = {}
    totals: dict[int, float] = defaultdict(float)

    def parse(line: str) -> Progress | None:
        """A thread reports its rate since its previous report, including the time in which it was stopped."""
        found = re.search(r"Thread (\d+),.* ([\d.]+) ([kMG]?)h/s", line)
        if not found:
            return None
        thread, rate, now = int(found[1]), float(found[2]) * UNITS[found[3]], time.monotonic()
        totals[thread] += rate * (now - reported_at.get(thread, now))
        reported_at[thread] = now
        return thread, totals[thread]

    # Priority 2 is the normal one. By default the miner yields to every other program.
    options = f"--benchmark -a sha256d -t {threads} -s 1 --hash-meter --cpu-priority 2"
    return Program([path, *options.split()], parse, threads)


class Contender:
    """A process of a `Program` that runs only during its turns."""

    def __init__(self, name: str, program: Program) -> None:
        self._name, self._program = name, program
        self._clock: tuple[float, float | None] = 0.0, None
        """The seconds of all finished turns, and when the current one began. One tuple, as two threads read it."""
        self._reports: list[list[tuple[float, float]]] = [[] for _ in range(program.counters)]
        """For each counter, the clock and the hashes at each report."""
        self._other_output = ""
        self._process = subprocess.Popen(
            program.command,
            cwd=program.directory,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self._stop()
        self._reader = threading.Thread(target=self._read_output)
        self._reader.start()

    def read_clock(self) -> float:
        """Return the seconds for which the process has been allowed to run."""
        seconds, began = self._clock
        if began is None:
            return seconds
        return seconds + time.monotonic() - began

    def take_turn(self) -> None:
        self._clock = self.read_clock(), time.monotonic()
        self._process.send_signal(signal.SIGCONT)
        time.sleep(TURN_S)
        self._stop()
        self._clock = self.read_clock(), None
        if self._process.poll() is not None:
            self._reader.join()
            raise self._make_error("ended before it was measured")

    def run_until_report(self) -> None:
        """Run until every counter has a new report."""
        since = self.read_clock()
        while not all(reports and reports[-1][0] > since for reports in self._reports):
            if self.read_clock() > since + SILENCE_S:
                raise self._make_error("reports no progress")
            self.take_turn()

    def compute_rates(self, times: Sequence[float]) -> list[float]:
        """Return the hashes per second between successive readings of the clock. Reports must enclose them."""
        totals = np.zeros(len(times))
        for reports in self._reports:
            reported_at, hashes = np.transpose(reports)
            totals += np.interp(times, reported_at, hashes)
        return list(np.diff(totals) / np.diff(times))

    def close(self) -> None:
        with self._process:
            self._process.terminate()
            self._process.send_signal(signal.SIGCONT)
            self._reader.join()

    def _stop(self) -> None:
        """Wait for the signal to take effect: on busy cores, the threads hash on for a while after it is sent."""
        self._process.send_signal(signal.SIGSTOP)
        if self._process.returncode is None:
            os.waitid(os.P_PID, self._process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def _read_output(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            progress = self._program.parse(line)
            if progress is None:
                self._other_output += line
            else:
                counter, hashes = progress
                self._reports[counter].append((self.read_clock(), hashes))

    def _make_error(self, problem: str) -> click.ClickException:
        return click.ClickException(f"{self._name} {problem}: {self._other_output[-300:].strip()!a}")


def race(programs: Mapping[str, Program], rounds: int, seconds: float) -> dict[str, list[float]]:
    """Return each program's hashes per second in each round, in which it runs for about `seconds`."""
    with ExitStack() as stack:
        contenders = {
            name: stack.enter_context(closing(Contender(name, programs[name]))) for name in programs
        }
        for contender in contenders.values():
            contender.run_until_report()  # start-up does not count
        times = {name: [contender.read_clock()] for name, contender in contenders.items()}
        for _ in range(rounds):
            for _ in range(max(1, round(seconds / TURN_S))):
                for contender in contenders.values():
                    contender.take_turn()
            for name, contender in contenders.items():
                times[name].append(contender.read_clock())
        for contender in contenders.values():
            contender.run_until_report()
    return {name: contender.compute_rates(times[name]) for name, contender in contenders.items()}
