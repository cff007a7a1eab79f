"""A user who runs the work with zlb, and waits for it."""

import json
import signal
from dataclasses import replace
from pathlib import Path

from tests.modes.commands import Commands
from tests.modes.machines import Terminal
from tests.modes.maps import Map
from tests.modes.outcomes import Outcome
from tests.modes.player import Player
from tests.modes.processes import Process

KILLED = -signal.SIGKILL
NEIGHBOUR = ["--return", "neighbour.out", "echo {} > neighbour.out", ":::", "neighbour"]
COUNT_ROWS = "import zlb; print(len(list(zlb.read_checkpoint('c.db'))))"


class AttachedUser(Player):
    def __init__(self, lab, scenario) -> None:
        super().__init__(lab, scenario)
        self.fault = scenario.fault
        self.armed = lab.control / "armed"
        """While this file exists, the tripwire counts writes."""
        self._said = ""

    def write_programs(self) -> None:
        super().write_programs()
        if isinstance(self.work, Map):
            self.write_files({"program.py": self.work.make_script(bool(self.scenario.mode.peer))})

    def do_first_round(self) -> Outcome:
        if self.morning.beside.endswith("job"):
            self.lab.run(["zlb", "run", *NEIGHBOUR], self.terminal)
        if self.morning.beside == "draft":
            words, stdin = self.make_draft().make_words(self.lab.disk)
            self.lab.run(words, self.terminal, stdin)
        if self.fault.kind == "kill submitter":
            process = self.start_work(self.arm(self.terminal, self.lab.home, self.lab.disk))
            if process.code != KILLED:
                return self.conclude(process)
        return self.conclude(
            self.start_work(self.terminal, is_previous=self.scenario.mode.by_previous_release)
        )

    def repeat(self) -> Outcome:
        return self.conclude(self.start_work(self.terminal))

    def make_draft(self) -> Commands:
        return replace(self.work, edition="draft", visits=False, checkpoint=False, halt="")

    def start_work(self, terminal: Terminal, *, detach: bool = False, is_previous: bool = False) -> Process:
        """Type the line that starts the work, and wait for the prompt."""
        if isinstance(self.work, Commands):
            words, stdin = self.work.make_words(self.lab.disk, *["--detach"] * detach)
            return self.type(words, terminal, stdin, is_previous=is_previous)
        action = "run"
        if detach:
            action = "submit"
        elif self.work.is_unread:
            action = "unread"
        words = ["python", "program.py", action, *self.work.list_items(self.lab.disk)]
        return self.type(words, terminal, is_previous=is_previous)

    def type(self, words: list[str], terminal: Terminal, stdin: str = "", **options) -> Process:
        """Run a command whose messages the user reads."""
        process = self.lab.run(words, terminal, stdin, **options)
        self.read_messages(process)
        return process

    def read_messages(self, process: Process) -> None:
        self._said += process.stderr

    def conclude(self, process: Process) -> Outcome:
        """Return the outcome of the round that this process has ended."""
        self.armed.unlink(missing_ok=True)  # a fault belongs to the first round
        outcome = self.observe(process.code, process.stdout, stderr=self._said)
        self._said = ""
        is_disturbed = self.morning.meanwhile or self.fault.kind
        if self.work.checkpoint and is_disturbed and (self.lab.project / "c.db").exists():
            count = self.lab.run(["python", "-c", COUNT_ROWS], self.terminal)
            return replace(outcome, rows=int(count.stdout or -1))
        if self._has_plain_journal() and (self.lab.project / "c.db").exists():
            return replace(outcome, logged=self._read_logged())
        return outcome

    def _has_plain_journal(self) -> bool:
        """Whether one run of this release has written it, with the same text as on stdout."""
        if self.morning.again or self.scenario.mode.by_previous_release:
            return False
        return isinstance(self.work, Commands) and not self.work.tag

    def _read_logged(self) -> str:
        lines = self.lab.run(["zlb", "logs", "--json", "c.db"], self.terminal).stdout.splitlines()
        items = sorted(map(json.loads, lines), key=lambda item: item["number"])
        return "".join(item["stdout"] for item in items if item["status"] == "succeeded")

    def arm(self, terminal: Terminal, *folders: Path, in_child: bool = False) -> Terminal:
        """Return a terminal whose next command, or its child, is killed before a write below these folders."""
        victim = "a child of the next command" if in_child else "the next command"
        self.lab.note(f"# SIGKILL strikes {victim} just before its write number {self.fault.write}.")
        self.armed.touch()
        return replace(terminal, variables=terminal.variables | self.make_tripwire(folders, in_child))

    def make_tripwire(self, folders, in_child: bool) -> dict[str, str]:
        wire = {"armed": str(self.armed), "write": self.fault.write, "in_child": in_child}
        return {"TRIPWIRE": json.dumps(wire | {"folders": [str(folder) for folder in folders]})}
