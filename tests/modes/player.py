"""The order of a scenario's steps, which is the same for the oracle and for zlb."""

import os
import shlex
from dataclasses import replace
from pathlib import Path

from tests.modes.commands import Commands
from tests.modes.machines import Lab
from tests.modes.outcomes import Outcome, read_files, read_other_entries
from tests.modes.private_packages import create_environment, create_index
from tests.modes.scenario import Scenario
from tests.modes.surroundings import IN_HOME, OWN_FILES, SHOUT

RIVAL_ITEMS = [f"rival{number}" for number in range(12)]
"""Those of the job that runs at the same time."""


class Player:
    """Someone who does a scenario's work in one or two rounds. Subclasses say how."""

    def __init__(self, lab: Lab, scenario: Scenario) -> None:
        self.lab = lab
        self.scenario = scenario
        self.work = scenario.work
        """As it is now: the morning may change it."""
        self.morning = scenario.morning
        self.outcomes: list[Outcome] = []
        """Of the rounds that have ended."""
        self.terminal = lab.open_terminal()
        for name, value in self.work.list_variables().items():
            self.terminal.variables[name] = value.replace("DISK", str(lab.disk))
        self.raw = (lab.home if self.work.outside in IN_HOME else lab.disk) / "raw"
        """The directory outside the project."""
        if isinstance(self.work, Commands) and self.work.own_cat:
            self.terminal.path += (Path(os.path.relpath(lab.root / "own", lab.project)),)

    @property
    def is_second_round(self) -> bool:
        return bool(self.outcomes)

    def play(self) -> list[Outcome]:
        self._write_data(self.work.list_files(self.lab.disk))
        if set_up := self.work.make_set_up():
            self.lab.shell(f"(cd {self.lab.project}; export LC_ALL=C; {set_up})")
        self._create_surroundings()
        if self.work.package:
            self._activate_private_package()
        self.write_programs()
        self._write_note("to do\n")
        obstacles = self.place_obstacles()
        self.note_original()
        self.outcomes.append(self.do_first_round())
        if not self.morning.again:
            return self.outcomes

        for obstacle in obstacles:
            self.lab.remove(obstacle)
        (self.lab.control / "starts").write_text("")
        if self.morning.again == "repeat":
            self._make_change()
            if self.morning.change:
                self._write_note("to do: plots\n")
                self.note_original()
            self.outcomes.append(self.repeat())
        elif self.morning.again == "retry":
            self.outcomes.append(self.retry())
        else:
            self.outcomes.append(self.collect_again(self.outcomes[0]))
        return self.outcomes

    def _write_note(self, text: str) -> None:
        """No item opens it, so a checkpoint must ignore its edit. An earlier release has not recorded that."""
        if self.work.has_project and self.work.checkpoint and not self.scenario.mode.first_release:
            self.write_files({"notes.md": text})

    def _create_surroundings(self) -> None:
        for name, text in self.work.list_outside_files().items():
            self.lab.write(self.raw / name, text)
        if self.work.outside == "link":
            self.lab.shell(f"ln -s ../raw {self.lab.project}/linked")
        if self.work.shared_use:
            self.lab.make_folders(self.lab.shared / "study/out")
            for number in range(1, self.work.count + 2):  # a morning may add an item
                self.lab.write(self.lab.shared / f"study/in/{number}.dat", f"{number}\n")
        if self.work.own_path:
            self._create_own_paths()
        if not self.work.lacking:
            return
        self.lab.write(self.lab.control / "needs-shout", "")
        desks = [peer.machine.home for peer in self.lab.peers if peer.machine.cable]
        lacking = {"no peer": 0, "one peer": 1, "all peers": len(desks)}[self.work.lacking]
        for home in desks[:lacking]:
            self.lab.remove(home / "bin/shout")
        for home in (self.lab.home, *desks[lacking:]):
            self.lab.write(home / "bin/shout", SHOUT)
            self.lab.shell(f"chmod +x {home}/bin/shout")

    def _create_own_paths(self) -> None:
        for home in {self.lab.home, *(peer.machine.home for peer in self.lab.peers)}:
            self.lab.shell(f"rm -rf {home}/scratch; mkdir {home}/scratch")
            for name in OWN_FILES:
                self.lab.write(home / name, f"{home.name}\n")

    def _activate_private_package(self) -> None:
        """Its text varies, so that what a peer has cached for an earlier seed is a namesake too."""
        lab, name = self.lab, self.work.package
        prefix = lab.root / "laptop/venv"
        lab.note(f"# {prefix} gets the package {name}: see tests/modes/private_packages.py.")
        create_environment(prefix, lab.root / "zlb-", name, f"private {self.work.count}")
        for peer in lab.peers:
            create_index(peer.machine.home)
        self.terminal.path += (prefix / "bin",)

    def note_original(self) -> None:
        """Called when the user has last changed the files."""

    def place_obstacles(self) -> list[Path]:
        """Return the files that steer items in the first round."""
        if self.work.failure in ("busy", "timeout"):
            return [self.steer("busy", self.work.failing_index)]
        return []

    def steer(self, how: str, index: int, text: str = "") -> Path:
        """Tell `visit` what to do with an item, until the returned file is removed."""
        path = self.lab.control / f"{how}-{self.work.make_key(index)}"
        self.lab.write(path, text)
        return path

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

    def write_script(self, text: str) -> None:
        self.write_files({"program.py": text.replace("DISK", str(self.lab.disk))})

    def write_files(self, files: dict[str, str]) -> None:
        for name, text in files.items():
            path = self.lab.project / name
            if not path.exists() or path.read_text() != text:
                self.lab.write(path, text)

    def record_rival(self, code: int, stdout: str) -> None:
        """Put its outcome among the files, which are compared."""
        (self.lab.project / "outcome.rival").write_text(f"{stdout}exit code {code}\n")

    def list_starts(self) -> list[tuple[str, str]]:
        """Return the host and the key of each attempt in this round."""
        starts = self.lab.control / "starts"
        lines = starts.read_text().splitlines() if starts.exists() else []
        return [tuple(line.split(" ", 1)) for line in lines]

    def observe(self, code: int, stdout: str, **more) -> Outcome:
        starts = self.list_starts()
        keys = tuple(sorted(key for _, key in starts))
        hosts = frozenset(host for host, _ in starts)
        files = read_files(self.lab.disk)
        if self.work.has_project:
            files |= read_other_entries(self.lab.disk)
        if self.work.outside in IN_HOME:
            entries = read_files(self.raw) | read_other_entries(self.raw)
            files |= {f"~/raw/{name}": text for name, text in entries.items()}
        files |= {f"shared/{name}": text for name, text in read_files(self.lab.shared).items()}
        return Outcome(code, stdout, files, keys, hosts=hosts, **more)

    def _write_data(self, files: dict[str, str]) -> None:
        """Inputs are filled up with rising numbers, so that a misplaced piece shows."""
        self.write_files(files)
        if not self.work.size:
            return
        for name in sorted(files.keys() & self.work.list_items(self.lab.disk)):
            first = files[name].split()[1]
            missing = self.work.size - len(files[name]) - 1
            path = shlex.quote(str(self.lab.project / name))
            self.lab.shell(f"(seq -s, {first} 99999999 | head -c {missing}; echo) >> {path}")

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
            self.work = replace(self.work, edition="edited", if_changed=self.morning.if_changed)
        elif change == "edit work":
            self.work = replace(self.work, edition="rewritten", if_changed=self.morning.if_changed)
        elif change == "add item":
            before = self.work.list_files(disk)
            self.work = replace(self.work, count=self.work.count + 1)
            files = self.work.list_files(disk)
            self._write_data({name: files[name] for name in files if name not in before})
        self.write_programs()
