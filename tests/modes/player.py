"""The order of a scenario's steps, which is the same for the oracle and for zlb."""

import os
from dataclasses import replace
from pathlib import Path

from tests.modes.commands import Commands
from tests.modes.machines import Lab
from tests.modes.outcomes import Outcome, read_files
from tests.modes.scenario import Scenario


class Player:
    """Someone who does a scenario's work in one or two rounds. Subclasses say how."""

    def __init__(self, lab: Lab, scenario: Scenario) -> None:
        self.lab = lab
        self.scenario = scenario
        self.work = scenario.work
        """As it is now: the morning may change it."""
        self.morning = scenario.morning
        self.terminal = lab.open_terminal()
        if isinstance(self.work, Commands) and self.work.own_cat:
            self.terminal.path += (Path(os.path.relpath(lab.root / "own", lab.project)),)

    def play(self) -> list[Outcome]:
        self.write_files(self.work.list_files(self.lab.disk))
        self.write_programs()
        busy = self.lab.control / f"busy-{self.work.make_key(self.work.failing_index)}"
        if self.work.failure == "busy":
            self.lab.write(busy, "")
        outcomes = [self.do_first_round()]
        if not self.morning.again:
            return outcomes

        if self.work.failure == "busy":
            self.lab.remove(busy)
        (self.lab.control / "starts").write_text("")
        if self.morning.again == "repeat":
            self._make_change()
            outcomes.append(self.repeat())
        elif self.morning.again == "retry":
            outcomes.append(self.retry())
        else:
            outcomes.append(self.collect_again(outcomes[0]))
        return outcomes

    def do_first_round(self) -> Outcome:
        raise NotImplementedError

    def repeat(self) -> Outcome:
        raise NotImplementedError

    def retry(self) -> Outcome:
        raise NotImplementedError

    def collect_again(self, first: Outcome) -> Outcome:
        return replace(first, starts=())

    def write_programs(self) -> None:
        self.write_files(self.work.list_programs(self.lab.disk))

    def write_files(self, files: dict[str, str]) -> None:
        for name, text in files.items():
            path = self.lab.project / name
            if not path.exists() or path.read_text() != text:
                self.lab.write(path, text)

    def list_starts(self) -> list[str]:
        starts = self.lab.control / "starts"
        return starts.read_text().splitlines() if starts.exists() else []

    def observe(self, code: int, stdout: str, **more) -> Outcome:
        return Outcome(code, stdout, read_files(self.lab.disk), tuple(sorted(self.list_starts())), **more)

    def _hide_edit(self, path: Path) -> None:
        before = path.stat()
        self.lab.write(path, "x" + path.read_text()[1:])
        self.lab.note("# The file gets its earlier modification time back.")
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))

    def _make_change(self) -> None:
        """Changes to files concern the first item."""
        disk, change = self.lab.disk, self.morning.change
        if self.morning.hides_edit:
            self._hide_edit(self.lab.project / self.work.list_items(disk)[0])
        elif change == "edit input":
            self.write_files({self.work.list_items(disk)[0]: "corrected\n"})
        elif change == "remove output":
            self.lab.remove(self.lab.project / self.work.find_output(disk, 0))
        elif change == "edit code":
            self.work = replace(self.work, edition="edited")
        elif change == "add item":
            before = self.work.list_files(disk)
            self.work = replace(self.work, count=self.work.count + 1)
            files = self.work.list_files(disk)
            self.write_files({name: files[name] for name in files if name not in before})
        self.write_programs()
