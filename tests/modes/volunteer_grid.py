"""An organiser with sandboxed volunteers, who plays the runs of `volunteer_runs.py`."""

import json
import os
import shutil
import sys
import sysconfig
import time
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import psutil

from tests.modes.grids import Machine, Server, join_grid, make_desk
from tests.modes.installation import Unavailable
from tests.modes.machines import Lab
from tests.modes.outcomes import Difference
from tests.modes.processes import Process, Stuck, Terminal
from tests.modes.trial import Verdict
from tests.modes.volunteer_runs import LABEL, LENT_PROGRAM, LOCALES, SIGN, Observation, VolunteerRun

LOCALE_FOLDER = "/usr/lib/locale"
OTHER_ZONE = Path("/usr/share/zoneinfo/Pacific/Auckland")
OPEN_PORT, FIREWALLED_PORT = 7401, 7402
HOLD_S = 8
"""How long trusted machines leave the items to the volunteers, which may all decline them."""
TRUSTED_AFTER = 10
"""Passed checks in a row."""
RECORDS = "trust.json", "bans.json"


class VolunteerGrid:
    """Plays runs. The grid is kept for the next run if that needs the same, but what it has learned is reset."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self._peers: list[Server] = []
        """The organiser's, and then the volunteers'."""
        self._reusable: tuple | None = None
        self._script: list[str] = []
        """The commands that have started the grid."""
        self._histories: dict[str, str] = {}
        """`trust.json` after each kind of earlier work in this grid."""
        self._system_script: list[str] = []
        self._tool = lab.root / "tools/tool"
        self._lent = lab.root / "lent"
        self._hold = lab.control / "hold"

    @property
    def _state(self) -> Path:
        return self.lab.home / ".local/state/zlb"

    def try_run(self, run: VolunteerRun) -> Verdict:
        self._prepare_system()
        try:
            if run.servers != self._reusable:
                self._start_grid(run)
            self.lab.script = list(self._script)
            self._recall(run.history)
            local = self._run_locally(run)
            seen = self._submit(run)
        except Stuck as error:
            self.stop()
            stuck = Difference("progress", "an end", str(error), said=str(error))
            return Verdict([stuck], script=self.lab.make_script())
        remark = "with a volunteer that got work" if seen.workers else "without work for a volunteer"
        if seen.lines != local:
            remark = "with other results than the local ones, or fewer, and zlb has said why"
        return Verdict(list(run.judge(seen, local)), script=self.lab.make_script(), remark=remark)

    def stop(self) -> None:
        while self._peers:
            self._peers.pop().kill()
        self._reusable = None
        self._histories = {}

    # The run

    def _open_terminal(self, run: VolunteerRun) -> Terminal:
        return Terminal(self.lab.project, {"LANG": run.lang, **run.variables})

    def _run_locally(self, run: VolunteerRun) -> list[str]:
        lab = self.lab
        lab.write(lab.project / "tool.sh", run.make_tool_script(self._tool))
        if run.client == "python":
            words = ["python", "-c", run.make_program(self._hold, self._tool, is_oracle=True)]
        else:
            line = run.make_line(self._hold, self._tool).replace(f"sleep {SIGN}", ": ")
            words = ["bash", "-c", "\n".join(line.replace("{}", item) for item in run.items)]
        ended = lab.run_plainly(words, self._open_terminal(run))
        assert ended.returncode == 0, ended.stderr
        return ended.stdout.splitlines()

    def _submit(self, run: VolunteerRun) -> Observation:
        lab = self.lab
        terminal = self._open_terminal(run)
        line = run.make_line(self._hold, self._tool).replace("{}", "$1")
        lab.write(self._lent / LENT_PROGRAM, f"#!/bin/bash\n{line}\n")
        words = run.make_command(self._hold, self._tool)
        if run.client == "python":
            lab.write(lab.project / "program.py", run.make_program(self._hold, self._tool))
            words = ["python", "program.py"]
        with lab.unrecorded():
            lab.write(self._hold, "")
        process = lab.start(words, terminal, ending="")
        said = ""
        if run.client == "detached":
            lab.wait(process, "zlb run --detach")
            if process.code == 0:
                said = process.stderr
                process = lab.start(["zlb", "wait", process.stdout.strip()], terminal, ending="")
        workers, starts = self._watch(process)
        bans = lab.run(["zlb", "grid", "bans"], terminal).stdout
        banned = {peer.machine.name for peer in self._peers if peer.machine.name in bans}
        logs = "".join(peer.log for peer in self._peers)
        lines = process.stdout.splitlines()
        return Observation(process.code, lines, said + process.stderr, logs, workers, banned, starts)

    def _watch(self, process: Process) -> tuple[set[str], Counter[str]]:
        """Wait for its end. Return the volunteers that have run items, and the starts of each item.

        The first volunteer releases the hold.
        """
        workers = set()
        sleepers = {}
        began = time.monotonic()
        while not process.has_ended(0.08):
            workers.update(peer.machine.name for peer in self._peers[1:] if _find_items(peer.process.pid))
            sleepers |= _find_items(os.getpid())
            waited_s = time.monotonic() - began
            if "volunteer1" in workers or waited_s > HOLD_S:
                self._hold.unlink(missing_ok=True)
            if waited_s > self.lab.patience_s:
                raise Stuck(f"the run has not ended, and said: {process.stderr[-600:]}")
        self._hold.unlink(missing_ok=True)
        return workers, Counter(sleepers.values())

    # Earlier work

    def _recall(self, history: str) -> None:
        """Leave the organiser with only what that work has taught it."""
        lab = self.lab
        for name in RECORDS:
            lab.remove(self._state / name)
        if not history:
            return
        trust = self._state / RECORDS[0]
        if history not in self._histories:
            lab.wait_until(lambda: self._work_until_trusted(history), f"trust from {history}")
            self._histories[history] = trust.read_text()
        lab.write(trust, self._histories[history])

    def _work_until_trusted(self, history: str) -> bool:
        words = ["zlb", "submit", "--difficulty=18", "--range=:2Mi", "--all"]
        if history == "commands":
            items = [str(item) for item in range(30)]
            words = ["zlb", "run", "--volunteers", "--verify=spot:1", "sleep 0.1; echo {}", ":::", *items]
        with self.lab.unrecorded():
            self.lab.run(words, Terminal(self.lab.project, {}))
        trust = self._state / RECORDS[0]
        rows = json.loads(trust.read_text()) if trust.exists() else {}
        trusted = " ".join(node for node, row in rows.items() if row[4] >= TRUSTED_AFTER)
        return all(peer.machine.name in trusted for peer in self._peers[1:])

    # The machines

    def _prepare_system(self) -> None:
        """Install the locales and the tool, once."""
        lab = self.lab
        if self._system_script:
            return
        if not lab.has_namespaces:
            raise Unavailable("volunteers need namespaces")
        if not (shutil.which("bwrap") and Path("/usr/share/i18n/locales").is_dir() and OTHER_ZONE.exists()):
            raise Unavailable("volunteers need bubblewrap, locales and tzdata")
        lab.script = []
        for copy in ("locales", "few-locales"):
            lab.shell(f"mkdir {lab.root / copy} && cp -r {LOCALE_FOLDER}/C.* {lab.root / copy}")
        for name in LOCALES:
            lab.shell(f"localedef -i {name.partition('.')[0]} -f UTF-8 {lab.root}/locales/{name}")
        lab.shell(f"mount --bind {lab.root}/locales {LOCALE_FOLDER}")
        lab.shell(f"mkdir {lab.root}/other-zone && cp -L {OTHER_ZONE} {lab.root}/other-zone/localtime")
        lab.write(self._tool, "#!/bin/sh\necho one two three\n")
        lab.write(self._lent / LENT_PROGRAM, "#!/bin/sh\n")
        lab.shell(f"chmod +x {self._tool} {self._lent / LENT_PROGRAM}")
        self._system_script = lab.script

    def _start_grid(self, run: VolunteerRun) -> None:
        lab = self.lab
        self.stop()
        lab.begin("")
        lab.script[:0] = self._system_script
        laptop = Machine("laptop", lab.home)
        owner = laptop if run.trusted == "laptop" else make_desk(lab, "desk", 1)
        founder = Server(lab, owner, _list_options(owner, OPEN_PORT))
        self._peers.append(founder)
        founder.start("grid create")
        if owner is not laptop:
            join_grid(lab, owner, laptop, "--own")
        for number in range(1, run.volunteers + 1):
            self._start_volunteer(run, owner, number)
        for peer in self._peers[1:]:
            founder.await_sign(f"{peer.machine.name} joined")
        self._reusable = run.servers
        self._script = list(lab.script)

    def _start_volunteer(self, run: VolunteerRun, owner: Machine, number: int) -> None:
        lab = self.lab
        machine = make_desk(lab, f"volunteer{number}", 1 + number)
        join_grid(lab, owner, machine, "--volunteer")
        steps = [f"ip rule add sport {FIREWALLED_PORT} blackhole 2>/dev/null || :"]
        steps.append(f"mount -t overlay lent -o lowerdir={self._lent}:/usr/local/bin /usr/local/bin")
        if number == 1 and run.oddity == "no locales":
            steps.append(f"mount --bind {lab.root}/few-locales {LOCALE_FOLDER}")
        if number == 1 and run.oddity == "other zone":
            steps.append(f"mount -t overlay etc -o lowerdir={lab.root}/other-zone:/etc /etc")
        prefix = (*machine.prefix, "sh", "-ec", "; ".join([*steps, 'exec "$@"']), "sh")
        # The installation consists of links to the packages of this one.
        readable = [sysconfig.get_path("purelib"), sys.base_prefix, *[self._tool.parent] * (number > 1)]
        options = _list_options(machine, FIREWALLED_PORT if run.is_behind_nat else OPEN_PORT)
        options += ["--sandbox", f"--label={LABEL}", *(f"--allow-read={path}" for path in readable)]
        peer = Server(lab, replace(machine, prefix=prefix), options)
        self._peers.append(peer)
        peer.start(PATH=f"{lab.root}/zlb-/bin:/usr/bin:/bin:/usr/sbin:/sbin")


def _list_options(machine: Machine, port: int) -> list[str]:
    return ["--slots=1", "--simd=hashlib", f"--listen=tcp://{machine.address}:{port}"]


def _find_items(ancestor: int) -> dict[int, str]:
    """Return the items that run below a process, by the process id of their `sleep`."""
    items = {}
    with suppress(psutil.NoSuchProcess):
        for process in psutil.Process(ancestor).children(recursive=True):
            match process.cmdline():
                case ["sleep", seconds] if seconds.startswith(SIGN):
                    items[process.pid] = seconds.removeprefix(SIGN)
    return items
