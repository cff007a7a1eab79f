"""A user who runs the work with zlb, and waits for it."""

import json
import os
import re
import shlex
import signal
import time
import zlib
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from glob import glob
from pathlib import Path

from tests.modes.commands import Commands
from tests.modes.grids import Server
from tests.modes.maps import Map
from tests.modes.messages import split_stderr
from tests.modes.outcomes import TOKEN, Outcome
from tests.modes.player import RIVAL_ITEMS, Player
from tests.modes.processes import Process, Stuck, Terminal, wait_until
from tests.modes.surroundings import TAKING_USES
from tests.modes.trees import compare_trees, describe_tree
from zlb.workspace.undo.record import list_records

KILLED = -signal.SIGKILL
NEIGHBOUR = ["--return", "neighbour.out", "echo {} > neighbour.out", ":::", "neighbour"]
RIVAL = ["-kj2", "--return", "{}.rival", "sleep 0.5; echo {} | tee {}.rival", ":::", *RIVAL_ITEMS]
INTERRUPTED = (130, -signal.SIGINT)
"""A shell reports both as 130."""
OUTAGE_S = 12
"""Long enough for zlb to give up the link, and to move the items."""
UNDO_WRITES_MAX = 24
UNDONE_JOBS_MAX = 10
COUNT_ROWS = "import zlb; print(len(list(zlb.read_checkpoint('c.db'))))"


class AttachedUser(Player):
    def __init__(self, lab, scenario) -> None:
        super().__init__(lab, scenario)
        self.fault = scenario.fault
        self.armed = lab.control / "armed"
        """While this file exists, the tripwire counts writes."""
        self.bystanders: list[Process] = []
        """Processes that belong to no job."""
        self.bookkeeping: list[str] = []
        """See `Outcome.bookkeeping`."""
        self._has_open_job = False
        self._earlier_spares = self._list_spares()
        self._said = ""
        self._rival: Process | None = None
        self._switched_off: Server | None = None
        self._leftovers: tuple[str, ...] = ()
        self._original: dict[str, tuple] = {}

    def play(self) -> list[Outcome]:
        outcomes = super().play()
        if self.work.declares_files and not (self.lab.release or self.scenario.mode.first_release):
            outcomes[-1] = replace(outcomes[-1], not_undone=self._undo_all())
        return outcomes

    def note_original(self) -> None:
        self.lab.shell(f"rm -rf {self.lab.home}/.local/state/zlb/undo")
        self._original = self._describe_undoable()

    def _describe_undoable(self) -> dict[str, tuple]:
        """Items change the directory `raw` in place, unless it is a part of the project."""
        tree = describe_tree(self.lab.disk)
        if self.work.forgets_include:
            return {name: entry for name, entry in tree.items() if Path(name).parts[0] != "raw"}
        return tree | {f"raw/{name}": entry for name, entry in describe_tree(self.raw).items()}

    def _undo_all(self) -> tuple[str, ...]:
        """Undo one job after the other. The first try is killed, unless it needs fewer writes."""
        words = ["zlb", "undo", "--json"]
        delivered = self._describe_undoable()
        jobs = [
            record.job
            for _, record in list_records(self.lab.home / ".local/state/zlb")
            if not record.read_header().is_reversal
        ]
        # After a run that has delivered nothing, the user has to name the job before it.
        planned = self.lab.run([*words, "--dry-run"], self.terminal)
        first = [
            *words,
            *re.findall(r"has delivered no files\. The last job with a record is (\S+):", planned.stderr),
        ]
        write = 1 + zlib.crc32(self.scenario.to_json().encode()) % UNDO_WRITES_MAX
        self.lab.note(f"# SIGKILL strikes the next command just before its write number {write}.")
        self.armed.touch()
        wire = self.make_tripwire([self.lab.home, self.lab.disk], in_child=False, write=write)
        self.lab.run(first, replace(self.terminal, variables=self.terminal.variables | wire))
        self.armed.unlink(missing_ok=True)
        if self.work.shared_use in TAKING_USES:
            return tuple(self._undo_but_last_copies(jobs, delivered))
        if first != words:
            self.lab.run(first, self.terminal)
        printed = ""
        for _ in range(UNDONE_JOBS_MAX):
            undone = self.lab.run(words, self.terminal)
            if undone.code or undone.stdout == printed:
                break
            printed = undone.stdout
        problems = list(compare_trees(self._original, self._describe_undoable()))
        if undone.code and "has no record" not in undone.stderr:
            problems.append(f"exit code {undone.code}: {undone.stderr or undone.stdout}")
        return tuple(problems)

    def _undo_but_last_copies(self, jobs: list[str], delivered: dict[str, tuple]) -> Iterator[str]:
        """Undo must leave what was taken, and say so. Only after a conversion may the item's other files stay."""
        held = {name for name in delivered if name.endswith(".taken")}
        named = set()
        for job in reversed(jobs):
            undone = self.lab.run(["zlb", "undo", "--json", job], self.terminal)
            rows = list(map(json.loads, undone.stdout.splitlines()))
            left = [row for row in rows if row.get("action") == "left"]
            if undone.code != (6 if left else 0):
                yield f"exit code {undone.code}: {undone.stderr or undone.stdout}"
            named |= {
                os.path.relpath(row["path"], self.lab.disk) for row in left if "last copy" in row["reason"]
            }
        yield from (f"{name} was not named as a last copy" for name in held - named)
        if self.work.shared_use == "convert":
            held |= named
        expected = self._original | {name: delivered[name] for name in held}
        for folder in {str(parent) for name in held for parent in Path(name).parents[:-1]}:
            expected[folder] = *delivered[folder][:2], None
        yield from compare_trees(expected, self._describe_undoable())

    def write_programs(self) -> None:
        super().write_programs()
        if isinstance(self.work, Map):
            workers = None if self.scenario.mode.peer else self.scenario.shape.slots
            self.write_script(self.work.make_script(workers))

    def place_obstacles(self) -> list[Path]:
        if self.work.failure == "timeout":
            return [self.steer("hang", self.work.failing_index)]
        obstacles = super().place_obstacles()
        if self.work.is_reversed:
            for index in range(min(self.scenario.width, self.work.count) - 1):
                obstacles.append(self.steer("after", index, self.work.make_key(index + 1) + "\n"))
        return obstacles

    def do_first_round(self) -> Outcome:
        if self.morning.beside.endswith("job"):
            self.lab.run(["zlb", "run", *NEIGHBOUR], self.terminal)
        if self.morning.beside == "draft":
            words, stdin = self.make_draft().make_words(self.lab.disk)
            self.lab.run(words, self.terminal, stdin)
        if self.morning.beside == "rival":
            self.start_rival()
        if self.fault.strikes_machine:
            with self.holding(self.later_items):
                process = self._launch_work(self.terminal)
                self.strike(self.choose_victim(self.lab.peers, process))
            return self.conclude(self.finish(process))
        if self.fault.kind == "ctrl-c":
            with self.holding(self.later_items, "hang"):
                process = self._launch_work(self.terminal)
                self.await_items(self.later_items, process)
                self.press_ctrl_c(process)
                self._leftovers = self.lab.find_leftovers()
        if self.fault.kind == "kill submitter":
            process = self.start_work(self.arm(self.terminal, self.lab.home, self.lab.disk))
            if process.code != KILLED:
                return self.conclude(process)
            self._leftovers = self.lab.find_leftovers()
        return self.conclude(self.start_work(self.terminal, release=self.scenario.mode.first_release))

    def repeat(self) -> Outcome:
        return self.conclude(self.start_work(self.terminal))

    def make_draft(self) -> Commands:
        return replace(self.work, edition="draft", visits=False, checkpoint=False, halt="")

    def start_work(self, terminal: Terminal, *, detach: bool = False, release: str = "") -> Process:
        """Type the line that starts the work, and wait for the prompt."""
        return self.finish(self._launch_work(terminal, detach, release=release, ending=""))

    def _launch_work(self, terminal: Terminal, detach: bool = False, **options) -> Process:
        if isinstance(self.work, Commands):
            words, stdin = self.work.make_words(self.lab.disk, *["--detach"] * detach)
            return self.lab.start(words, terminal, stdin, **options)
        action = "run"
        if detach:
            action = "submit"
        elif self.work.is_unread:
            action = "unread"
        words = ["python", "program.py", action, *self.work.list_items(self.lab.disk)]
        return self.lab.start(words, terminal, **options)

    def start_rival(self) -> None:
        self._rival = self.lab.start(["zlb", "run", *RIVAL], self.terminal)

    def finish(self, process: Process) -> Process:
        self.lab.wait(process, "the user's command")
        self.read_messages(process)
        return process

    def type(self, words: list[str], terminal: Terminal, stdin: str = "", **options) -> Process:
        """Run a command whose messages the user reads."""
        process = self.lab.run(words, terminal, stdin, **options)
        self.read_messages(process)
        return process

    def read_messages(self, process: Process) -> None:
        _, messages = split_stderr(process.stderr)
        self._said += messages

    def conclude(self, process: Process) -> Outcome:
        """Return the outcome of the round that this process has ended."""
        self.armed.unlink(missing_ok=True)  # a fault belongs to the first round
        if self._rival and not self.is_second_round:
            self.finish(self._rival)
            self.record_rival(self._rival.code, self._rival.stdout)
        leftovers = self._leftovers or self.lab.find_leftovers(
            self.bystanders
        )  # first, as they may still write
        self._note_bookkeeping(process)
        remarks, _ = split_stderr(process.stderr)
        logs = "".join(peer.log for peer in self.lab.peers)
        outcome = self.observe(
            process.code,
            process.stdout,
            stderr=remarks,
            said=self._said,
            servers_said=logs,
            processes=leftovers,
            bookkeeping=tuple(self.bookkeeping),
        )
        self._said = ""
        if self._switched_off and not self.is_second_round:
            self._switched_off.start()
        is_disturbed = self.morning.meanwhile or self.fault.kind
        if self.work.checkpoint and is_disturbed and (self.lab.project / "c.db").exists():
            count = self.lab.run(["python", "-c", COUNT_ROWS], self.terminal)
            return replace(outcome, rows=int(count.stdout or -1))
        if self._has_plain_journal() and (self.lab.project / "c.db").exists():
            return replace(outcome, logged=self._read_logged())
        return outcome

    def _note_bookkeeping(self, process: Process) -> None:
        """Only a detached job that can still be retried may keep its tokens and stamps."""
        lab = self.lab
        if self.scenario.mode.is_detached and (process.code or self.fault.kind == "kill submitter"):
            self._has_open_job = True
        elif self.morning.again == "retry" and self.fault.kind != "kill submitter":
            self._has_open_job = False
        if self._has_open_job:
            return
        for top in (lab.disk, lab.shared, self.raw):
            self.bookkeeping += map(str, top.rglob(f"{TOKEN}*"))
        if lab.release or self.scenario.mode.first_release or self.fault.kind == "kill submitter":
            return  # these leave their stamps
        stamped = [path for path in lab.shared.rglob("*") if path.stat().st_atime > time.time() + 3600]
        self.bookkeeping += (f"the access time of {path}" for path in stamped)
        if self.work.shared_use in TAKING_USES and self.fault.kind != "kill collector":  # that may leak one
            self.bookkeeping += sorted(self._list_spares() - self._earlier_spares)
            self.bookkeeping += map(str, lab.shared.rglob(".zlb-kept-*"))

    def _list_spares(self) -> set[str]:
        """Return those in the stores of all machines."""
        if not self.lab.has_namespaces:
            return set()
        return {path for desk in ("", "home*/") for path in glob(f"/var/tmp/{desk}zlb-store-*/.zlb-kept-*")}

    def _has_plain_journal(self) -> bool:
        """Whether one run of this release has written it, with the same text as on stdout."""
        if self.morning.again or self.scenario.mode.first_release or self.work.size:
            return False
        return isinstance(self.work, Commands) and not self.work.tag

    def _read_logged(self) -> str:
        lines = self.lab.run(["zlb", "logs", "--json", "c.db"], self.terminal).stdout.splitlines()
        items = sorted(map(json.loads, lines), key=lambda item: item["number"])
        return "".join(item["stdout"] for item in items if item["status"] == "succeeded")

    # Faults

    @property
    def later_items(self) -> range:
        """Those that a fault finds running or waiting. The others have had their turn."""
        return range(self.work.count // 3, self.work.count)

    @contextmanager
    def holding(self, indexes: Iterable[int], how: str = "hold") -> Iterator[None]:
        """Meanwhile these items wait at their `visit`. With `hang`, an attempt that has got there never goes on."""
        earlier = set(self.lab.control.iterdir())
        gates = {self.steer(how, index) for index in indexes}
        yield
        for gate in sorted(gates - earlier):
            self.lab.remove(gate)

    def await_items(self, indexes: range, submitter: Process | None = None, skipped: int = 0) -> list[str]:
        """Wait until one of these held items runs, and a moment for the other slots. Return their hosts.

        The first `skipped` attempts of the round do not count.
        """
        keys = [self.work.make_key(index) for index in indexes]

        def list_hosts() -> list[str]:
            if submitter and submitter.has_ended():
                raise Stuck(f"the run has ended before its items: {submitter.stderr[-600:]}")
            return [host for host, key in self.list_starts()[skipped:] if key in keys]

        self.lab.note(f"until grep -sqwF {shlex.quote(keys[0])} {self.lab.control}/starts; do sleep 1; done")
        self.lab.wait_until(list_hosts, "the start of a held item")
        with suppress(Stuck):  # zlb need not fill every slot
            wait_until(lambda: len(list_hosts()) >= min(len(keys), self.scenario.width), "busy slots", 4)
        return list_hosts()

    def choose_victim(self, peers: list[Server], submitter: Process | None = None) -> Server:
        """Return the desk that runs most of the held items."""
        hosts = self.await_items(self.later_items, submitter)
        desks = [peer for peer in peers if peer.machine.cable]
        return max(desks or peers, key=lambda peer: hosts.count(peer.machine.name))

    def strike(self, peer: Server) -> None:
        kind = self.fault.kind
        if kind.endswith("cut off"):
            cable = peer.machine.cable
            self.lab.shell(f"ip link set {cable} nomaster; sleep {OUTAGE_S}; ip link set {cable} master lan")
        elif kind.endswith("lost"):
            peer.kill()
            self._switched_off = peer
        else:
            self.shut_down(peer)
            peer.start()

    def shut_down(self, peer: Server) -> None:
        if self.fault.kind.endswith("restarted"):
            peer.stop()
        else:
            peer.kill()

    def press_ctrl_c(self, process: Process) -> None:
        self.lab.note("# The user presses Ctrl-C.")
        process.interrupt()
        self.lab.wait(process, "the interrupted command")
        if process.code not in INTERRUPTED:
            raise Stuck(f"Ctrl-C has given the exit code {process.code}: {process.stderr[-600:]}")
        if isinstance(self.work, Commands):  # Python shows a traceback
            self.read_messages(process)
        else:
            self._said += process.stderr.partition("Traceback")[0]

    def arm(self, terminal: Terminal, *folders: Path, in_child: bool = False) -> Terminal:
        """Return a terminal whose next command, or its child, is killed before a write below these folders."""
        if self.work.has_project and self.work.dies_in_delivery:
            folders = (self.lab.disk, self.raw)
        victim = "a child of the next command" if in_child else "the next command"
        self.lab.note(f"# SIGKILL strikes {victim} just before its write number {self.fault.write}.")
        self.armed.touch()
        return replace(terminal, variables=terminal.variables | self.make_tripwire(folders, in_child))

    def make_tripwire(self, folders, in_child: bool, write: int = 0) -> dict[str, str]:
        wire = {"armed": str(self.armed), "write": write or self.fault.write, "in_child": in_child}
        return {"TRIPWIRE": json.dumps(wire | {"folders": [str(folder) for folder in folders]})}
