"""Measures what files cost in a grid with keys, beside rsync with GNU parallel over SSH, and TaskVine with TLS.

A laptop without a peer submits to machines that share no files: see `tests/support/ssh_lab.py`, which needs root and
Debian's openssh-server. Their networks are namespaces without a way out. All but the last part use one machine.

\b
small    copy many files of 10 kB; run the same number of commands without files
large    copy one large file
peaks    the same again, for the peer's disk and the memory of any process
again    the upload of a second job with unchanged inputs
common   the upload of a file that all peers need
undo     create or replace many files of 10 kB, with and without --no-undo

TaskVine takes part after `micromamba create -p DIR -c conda-forge ndcctools`, with `--taskvine DIR`. Its time leaves
out starting its manager and connecting. The machines do not see programs below /tmp.
"""

import filecmp
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import click
import psutil
from support import common

from tests.support.ssh_lab import LabMachine, SshLab, explain_unavailable
from tests.support.waiting import wait_until
from zlb.drivers.system.process_usage import list_processes

MB = 1_000_000
SMALL_BYTES = 10_000
SLOTS = 2
PARTS = "small", "large", "peaks", "again", "undo", "common"
MODES = "attached", "detached"
COPY = "--send {} --return {}.out 'cp {} {}.out' ::: *.in"
WITHOUT_FILES = "--workdir ... -N0 cp --version ::: *.in"
"""It starts the same program, which touches no file."""
UNDONE = {
    "an item for each new file": COPY,
    "an item for each edited file": "--send {} --return {} 'sed -i 1ix {}' ::: *.in",
    "one item edits all files": "--project ::: 'sed -i 1ix *.in'",
}
TRC_FILES_MAX = 20
"""`parallel --trc` starts ssh and rsync several times for each file."""
VINE_PORT = 9123
SAMPLE_S = 0.03

Figures = dict[str, float]


class Settings(NamedTuple):
    """The options of the command line."""

    files: int
    megabytes: int
    common_megabytes: int
    peers: int
    zlb: str
    rivals: bool
    taskvine: str | None


class Testbed:
    """A laptop and its grid. Each `measure_` method is a part, and all its inputs are new to every machine."""

    def __init__(self, lab: SshLab, settings: Settings) -> None:
        self._lab = lab
        self._settings = settings
        self._laptop = lab.laptop
        self._zlb = settings.zlb
        self._hosts: list[LabMachine] = []
        self._peers: list[psutil.Process] = []
        self._directory = self._laptop.home
        self._add_peer("grid create")
        invitation = self._hosts[0].run(f"{self._zlb} grid invite --own --uses 99", as_root=True)
        self._code = re.findall(r"zlb1:[\w=-]+", invitation)[0]
        self._run(f"{self._zlb} grid join {self._code}")
        self._run(r"printf 'ControlMaster auto\nControlPath /run/%%h\nControlPersist yes\n' >>.ssh/config")
        self._run("ssh lab1 true >/dev/null 2>&1")

    def measure_small(self) -> Figures:
        count = self._settings.files
        figures = {}
        for mode in MODES:
            with self._open_inputs(count, SMALL_BYTES):
                plain_s, plain_cpu_s = self._time_zlb(mode, WITHOUT_FILES)
                wall_s, cpu_s = self._time_zlb(mode, COPY)
                self._check_outputs()
            figures[f"small files, {mode}: ms per file"] = 1000 * wall_s / count
            figures[f"small files, {mode}: × the time without files"] = wall_s / plain_s
            figures[f"small files, {mode}: × the CPU time without files"] = sum(cpu_s) / sum(plain_cpu_s)
            for machine, used_s in zip(("laptop", "peer"), cpu_s, strict=True):
                figures[f"small files, {mode}: ms of the {machine}'s CPU per file"] = 1000 * used_s / count
        for name, rival in self._list_rivals().items():
            files = min(count, TRC_FILES_MAX) if rival == self._time_trc else count
            with self._open_inputs(files, SMALL_BYTES):
                figures[f"small files, {name}: ms per file"] = 1000 * rival() / files
                self._check_outputs()
        return figures

    def measure_large(self) -> Figures:
        figures = {}
        size = self._settings.megabytes * MB
        for mode in MODES:
            with self._open_inputs(1, size):
                wall_s, cpu_s = self._time_zlb(mode, COPY)
                self._check_outputs()
            figures[f"large file, {mode}: s"] = wall_s
            figures[f"large file, {mode}: s of CPU"] = sum(cpu_s)
        for name, rival in self._list_rivals().items():
            with self._open_inputs(1, size):
                figures[f"large file, {name}: s"] = rival()
                self._check_outputs()
        return figures

    def measure_peaks(self) -> Figures:
        """Sampling takes CPU time, so these runs are not timed. In a detached one, the peer is the keeper too."""
        figures = {}
        size = self._settings.megabytes * MB
        for mode in MODES:
            with self._open_inputs(1, size):
                before = self._read_disk()
                disk, memory = _find_peaks(partial(self._time_zlb, mode, COPY), self._read_disk, _read_memory)
                self._check_outputs()
            figures[f"large file, {mode}: the peer's peak disk, × its size"] = (disk - before) / size
            figures[f"large file, {mode}: MB of the largest process"] = memory / MB
        return figures

    def measure_again(self) -> Figures:
        """A common file, a directory of small files and the items' own files have a third of the bytes each."""
        figures = {}
        size = self._settings.common_megabytes * MB // 3
        for mode in MODES:
            with self._open_inputs(10, size // 10):
                _write_random(self._directory / "common", size)
                (self._directory / "tree").mkdir()
                for number in range(size // SMALL_BYTES):
                    _write_random(self._directory / "tree" / str(number), SMALL_BYTES)
                sent = "--send common --send tree --send {}"
                first = self._count_upload(mode, f"{sent} wc -c ::: *.in")
                second = self._count_upload(mode, f"{sent} wc -l ::: *.in")
            figures[f"second job, {mode}: % of the first upload"] = 100 * second / first
        return figures

    def measure_undo(self) -> Figures:
        """The order of the runs cancels a steady drift."""
        figures = {}
        for mode in MODES:
            for name, arguments in UNDONE.items():
                times_s = dict.fromkeys(("", "--no-undo"), 0.0)
                for option in ("", "--no-undo", "--no-undo", ""):
                    with self._open_inputs(self._settings.files, SMALL_BYTES):
                        times_s[option] += self._time_zlb(mode, f"{option} {arguments}")[0]
                figures[f"undo, {name}, {mode}: × the time with --no-undo"] = (
                    times_s[""] / times_s["--no-undo"]
                )
        return figures

    def measure_common(self) -> Figures:
        while len(self._hosts) < self._settings.peers:
            self._add_peer(f"peer --join {self._code}")
        size = self._settings.common_megabytes * MB
        # Each item holds its slot until all have started, so every peer needs the file.
        items = SLOTS * len(self._hosts)
        (self._lab.common / "started").mkdir()
        script = f"cd /srv/common/started; touch $1; until [ $(ls | wc -l) = {items} ]; do sleep 0.3; done"
        with self._open_inputs(1, size):
            (self._directory / "meet").write_text(script)
            arguments = f"--send 0.in --send meet sh meet ::: $(seq {items})"
            before = self._laptop.read_traffic().sent
            [memory] = _find_peaks(partial(self._time_zlb, "attached", arguments), _read_memory)
        return {
            f"common file, {len(self._hosts)} peers: upload, × its size": (
                self._laptop.read_traffic().sent - before
            )
            / size,
            "common file: MB of the largest process": memory / MB,
        }

    # -- the contestants

    def _time_zlb(self, mode: str, arguments: str) -> tuple[float, list[float]]:
        """Return the seconds until all results are here, and the CPU seconds of the laptop and the first peer."""
        line = f"{self._zlb} run -q {arguments}"
        if mode == "detached":
            line = f"job=$({self._zlb} run --detach {arguments}) && {self._zlb} wait $job"
        before = self._read_cpu_s()
        wall_s = common.time_call(lambda: self._run(line))
        return wall_s, [now - then for now, then in zip(self._read_cpu_s(), before, strict=True)]

    def _list_rivals(self) -> dict[str, Callable[[], float]]:
        rivals: dict[str, Callable[[], float]] = {}
        if self._settings.rivals and shutil.which("parallel") and shutil.which("rsync"):
            rivals = {
                "parallel --trc": self._time_trc,
                "rsync, parallel on the host, rsync": self._time_rsync,
            }
        if self._settings.taskvine:
            rivals["TaskVine"] = self._time_taskvine
        return rivals

    def _time_trc(self) -> float:
        line = f"parallel --will-cite -S {SLOTS}/lab1 --trc {{}}.out cp {{}} {{}}.out ::: *.in"
        return common.time_call(lambda: self._run(line))

    def _time_rsync(self) -> float:
        """The fastest use of these tools. It cannot balance items among hosts."""
        lines = (
            "rsync -a ./ lab1:job/",
            f"ssh lab1 'cd job && parallel --will-cite -j {SLOTS} cp {{}} {{}}.out ::: *.in'",
            "rsync -a lab1:job/ ./",
        )
        wall_s = common.time_call(lambda: self._run(" && ".join(lines)))
        self._hosts[0].run("rm -r job")
        return wall_s

    def _time_taskvine(self) -> float:
        programs = f"CATALOG_HOST=127.0.0.1 {self._settings.taskvine}/bin"  # instead of the public catalog
        self._run("openssl req -x509 -newkey rsa:2048 -nodes -batch -keyout vine.key -out vine.crt")
        options = f"--ssl --single-shot --max-backoff 1 --cores {SLOTS} --workspace ~/vine"
        worker = f"{programs}/vine_worker {options} {self._laptop.network.address} {VINE_PORT}"
        self._start(self._hosts[0], worker, "vine.log")
        return float(
            self._run(f"{programs}/python -P {common.HERE}/support/vine_manager.py {VINE_PORT} *.in")
        )

    # -- the machines

    def _add_peer(self, command: str) -> None:
        host = self._lab.add_machine(f"lab{len(self._hosts) + 1}")
        self._hosts.append(host)
        options = f"--trust-owner --slots {SLOTS} --nice 0"
        process = self._start(host, f"{self._zlb} {command} {options}", "peer.log")
        log = host.home / "peer.log"
        wait_until(lambda: "listening" in log.read_text() or process.poll() is not None)
        if process.returncode is not None:
            raise click.ClickException(log.read_text())
        self._peers.append(psutil.Process(process.pid))

    def _start(self, host: LabMachine, line: str, log: str) -> subprocess.Popen[bytes]:
        """It ends with its machine. As root, it can read a checkout in any directory."""
        with (host.home / log).open("w") as file:
            command = *host.make_shell(as_root=True), "-c", line
            return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file)

    def _run(self, line: str) -> str:
        return self._laptop.run(f"cd {self._directory.relative_to(self._laptop.home)} && {line}")

    @contextmanager
    def _open_inputs(self, count: int, size: int) -> Iterator[None]:
        with tempfile.TemporaryDirectory(dir=self._laptop.home) as directory:
            self._directory = Path(directory)
            for number in range(count):
                _write_random(self._directory / f"{number}.in", size)
            self._run("sync -f .")
            yield

    def _check_outputs(self) -> None:
        for path in self._directory.glob("*.in"):
            if not filecmp.cmp(path, f"{path}.out", shallow=False):
                raise click.ClickException(f"the copy of {path.name} differs")

    # -- the meters

    def _count_upload(self, mode: str, arguments: str) -> int:
        before = self._laptop.read_traffic().sent
        self._time_zlb(mode, arguments)
        return self._laptop.read_traffic().sent - before

    def _read_disk(self) -> int:
        """`du` counts a file with several links once."""
        temporary = f"/proc/{self._peers[0].pid}/root/tmp"
        command = "du", "-scB1", self._hosts[0].home, temporary
        return int(subprocess.run(command, capture_output=True, check=False).stdout.split()[-2])

    def _read_cpu_s(self) -> tuple[float, float]:
        """The laptop's commands are this process's children. Idle workers must end first, to be counted once."""
        time.sleep(0.3)
        peer_s = 0.0
        for process in self._peers[0].children(recursive=True):
            with suppress(psutil.NoSuchProcess):
                peer_s += sum(process.cpu_times()[:4])
        return sum(os.times()[2:4]), peer_s


def _write_random(path: Path, size: int) -> None:
    with path.open("wb") as file:
        file.writelines(os.urandom(min(MB, size - offset)) for offset in range(0, size, MB))


def _read_memory() -> int:
    """Return the greatest resident size of any process on any machine."""
    largest = 0
    for pid in list_processes(os.getpid())[0][1:]:
        with suppress(OSError):  # it has ended
            largest = max(largest, int(Path(f"/proc/{pid}/statm").read_text().split()[1]))
    return largest * os.sysconf("SC_PAGE_SIZE")


def _find_peaks(run: Callable[[], object], *meters: Callable[[], int]) -> list[int]:
    peaks = [0] * len(meters)
    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(run)
        while not running.done():
            peaks = [max(peak, meter()) for peak, meter in zip(peaks, meters, strict=True)]
            time.sleep(SAMPLE_S)
        running.result()
    return peaks


@click.command(help=__doc__)
@click.argument("parts", nargs=-1, type=click.Choice(PARTS))
@click.option("--files", default=2000, show_default=True, help="The number of small files.")
@click.option("--megabytes", default=1000, show_default=True, help="The size of the large file.")
@click.option("--common-megabytes", default=70, show_default=True, help="The inputs of `again` and `common`.")
@click.option("--peers", default=6, show_default=True, help="The machines of `common`.")
@click.option("--zlb", default=f"{sys.executable} -m zlb", help="The zlb to measure, if not this one.")
@click.option("--rivals/--no-rivals", default=True, help="Measure rsync and GNU parallel.")
@click.option("--taskvine", type=click.Path(exists=True, resolve_path=True), help="TaskVine's environment.")
@common.options(rounds=1, seconds=0.0, of="Not used: the sizes decide the duration.")
def main(parts: tuple[str, ...], rounds: int, seconds: float, save: bool, **options: Any) -> None:
    if why := explain_unavailable():
        raise click.ClickException(why)
    found: dict[str, list[Figures]] = {part: [] for part in PARTS if part in parts or not parts}
    for _ in range(rounds):
        with SshLab(has_nat=False, has_index=False) as lab:
            testbed = Testbed(lab, Settings(**options))
            for part, figures in found.items():
                figures.append(getattr(testbed, f"measure_{part}")())
    common.print_figures(found)
    if save:
        common.record("store", options, {"rounds": found})


if __name__ == "__main__":
    main()
