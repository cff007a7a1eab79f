"""Starts, awaits and ends real processes. This process adopts all orphans, so none outlives its scenario."""

import ctypes
import itertools
import json
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import psutil

from tests.support.power_cut import cut_power
from tests.support.waiting import is_alive

PR_SET_CHILD_SUBREAPER = 36


class Stuck(Exception):
    """Something has not happened within the deadline."""


@dataclass
class Terminal:
    """Where commands are typed."""

    directory: Path
    variables: dict[str, str]
    """Besides those that all terminals have."""
    path: tuple[Path, ...] = ()
    """Directories at the front of `PATH`."""


class Process:
    """A child of this process, with its output in files."""

    def __init__(self, pid: int, streams: Path) -> None:
        self.pid = pid
        self.name = streams.name
        self.code: int | None = None
        self._streams = streams

    @property
    def stdout(self) -> str:
        return self._streams.with_suffix(".stdout").read_text(errors="replace")

    @property
    def stderr(self) -> str:
        return self._streams.with_suffix(".stderr").read_text(errors="replace")

    def has_ended(self, within_s: float = 0) -> bool:
        if self.code is not None:
            return True
        with suppress(psutil.TimeoutExpired):
            self.code = int(psutil.Process(self.pid).wait(within_s))
        return self.code is not None

    def interrupt(self) -> None:
        """Press Ctrl-C in its terminal."""
        os.killpg(self.pid, signal.SIGINT)

    def kill(self) -> None:
        """End it and all its descendants at once, as a power cut does."""
        if not self.has_ended():
            cut_power(self.pid)
            self.has_ended(60)


class Launcher:
    """The requesting side of a zygote (`installed/zygote.py`), for one installation of zlb."""

    _numbers = itertools.count()

    def __init__(self, programs: Path, streams: Path) -> None:
        ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
        self.programs = programs
        self._streams = streams
        self._zygote = subprocess.Popen(
            [programs / "python", "-P", "-m", "zygote"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env={"LANG": "C.UTF-8", "HOME": str(streams)},
            cwd=streams,
            text=True,
        )
        self.pid = self._zygote.pid

    def start(self, words: list[str], directory: Path, environment: dict[str, str], stdin: str) -> Process:
        streams = self._streams / str(next(self._numbers))
        request = {"words": words, "directory": str(directory), "environment": environment}
        for stream, text in (("stdin", stdin), ("stdout", ""), ("stderr", "")):
            path = streams.with_suffix(f".{stream}")
            path.write_text(text)
            request[stream] = str(path)
        print(json.dumps(request), file=self._zygote.stdin, flush=True)
        reply = self._zygote.stdout.readline()
        if not reply:
            raise SystemExit("zlb cannot be imported: see the traceback above")
        process = Process(int(reply), streams)
        wait_until(lambda: psutil.Process(process.pid).ppid() == os.getpid(), "the adoption", 60, 0.001)
        return process


def wait_until(holds: Callable[[], object], what: str, patience_s: float, pause_s: float = 0.02) -> None:
    """Raise `Stuck` if it does not come true. Pauses grow, because some conditions cost a process."""
    deadline = time.monotonic() + patience_s
    while not holds():
        if time.monotonic() > deadline:
            raise Stuck(f"waited {patience_s:.0f} s for {what}")
        time.sleep(pause_s)
        pause_s = min(pause_s * 1.3, 2)


def kill_strays(spared: Iterable[int]) -> None:
    """End the children of this process, with their descendants, except those with the given ids."""
    spared = set(spared)
    while strays := [child for child in psutil.Process().children() if child.pid not in spared]:
        _kill_all(strays)
        for stray in strays:
            os.waitpid(stray.pid, 0)


def describe_descendants(spared: list[int]) -> list[str]:
    """Return the command line of each living descendant of this process, except those with the given ids."""
    lines = []
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            if process.pid not in spared and is_alive(process.pid):
                state = "(frozen) " if process.status() == psutil.STATUS_STOPPED else ""
                lines.append(state + " ".join(process.cmdline()))
    return lines


def _kill_all(processes: list[psutil.Process]) -> None:
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            process.kill()
