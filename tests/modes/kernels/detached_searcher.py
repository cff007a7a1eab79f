"""A user who plays the searches of `detached_searches.py`, from a laptop without a peer."""

import json
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import suppress

from tests.modes.grids import Machine, Server, join_grid, make_desk
from tests.modes.installation import Unavailable
from tests.modes.kernels.detached_searches import DetachedSearch
from tests.modes.kernels.whole_searcher import FAILED, judge_hits
from tests.modes.machines import Lab
from tests.modes.outcomes import Difference
from tests.modes.processes import Process, Stuck, Terminal, describe_descendants
from tests.modes.trial import Verdict

JOBS = ".local/state/zlb/jobs"
LIAR = "liar"


class DetachedSearcher:
    """Plays searches on one grid, which is started again only after a difference."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self._servers: dict[str, Server] = {}
        """The keeper and the tracker, which share a machine, two volunteers, and an own desktop that is mostly off."""
        self._script: list[str] = []
        """The commands that have started those."""
        self._orders = lab.root / "orders/lie"
        self._job = ""
        self._earlier_jobs: set[str] = set()
        """Those of other scenarios on the same grid. An attached search is listed as its program's."""

    def try_search(self, search: DetachedSearch) -> Verdict:
        remarks = ["detached searches", search.candidates, "attached" if search.is_attached else search.fault]
        try:
            self._prepare(search)
            if search.is_attached:
                ended = self.lab.run(search.make_command(), Terminal(self.lab.project, {}))
                differences = list(self._judge_result(search, ended))
                self._run("grid", "unban", LIAR)
            else:
                self._submit(search)
                differences = list(self._disturb(search))
                ended = self._run("wait", self._job, "--json")
                if (
                    _has_lost_track(ended) and search.lie and search.fault
                ):  # even an early lie may be caught late
                    differences += self._order("retry")
                    ended = self._run("wait", self._job, "--json")
                differences += [*self._judge_result(search, ended), *self._judge_credit(search, ended)]
                differences += self._judge_leftovers(must_forget=ended.code == FAILED)
            remarks.append("with a caught liar" if '"accused"' in ended.stdout else "")
        except Stuck as error:
            differences = [Difference("progress", "an end", str(error), said=str(error))]
        verdict = Verdict(differences, script=self.lab.make_script(), remark=", ".join(filter(None, remarks)))
        if differences:
            self.stop()
        return verdict

    def stop(self) -> None:
        while self._servers:
            self._servers.popitem()[1].kill()

    def _run(self, *words: str) -> Process:
        return self.lab.run(["zlb", *words], Terminal(self.lab.project, {}))

    def _order(self, command: str) -> Iterator[Difference]:
        ended = self._run(command, self._job)
        if ended.code:
            yield Difference(f"exit code of zlb {command}", 0, ended.code, said=ended.stderr)

    def _await_status(self, holds, what: str) -> None:
        def ask() -> bool:
            with self.lab.unrecorded():
                status = self._run("status", self._job, "--json")
            return status.code == 0 and holds(json.loads(status.stdout))

        self.lab.wait_until(ask, what, pause_s=0.3)
        self.lab.note(f"sleep 5  # for {what}")

    # The search

    def _prepare(self, search: DetachedSearch) -> None:
        lab = self.lab
        if not self._servers:
            self._start_grid()
        lab.script = list(self._script)
        lab.remove(self._orders)
        if search.fault == "desktop off":
            self._servers["desktop"].start()
            self._servers["desktop"].await_sign("enrolled")
        if search.lie and not search.is_lie_late:
            lab.write(self._orders, "")
        lab.write(lab.project / "puzzle.py", search.make_source(self._orders, lab.control))

    def _submit(self, search: DetachedSearch) -> None:
        lab = self.lab
        self._earlier_jobs = set(self._list_jobs())
        submitted = lab.run(search.make_command(), Terminal(lab.project, {}))
        signs = "keeper keeps its kernel", "grant ends on"
        if submitted.code or not all(sign in submitted.stderr for sign in signs):
            raise Stuck(f"the submission has ended with {submitted.code}: {submitted.stderr}")
        self._job = submitted.stdout.strip()
        lab.keep_in_variable(self._job, "job")
        lab.remove(lab.project / "puzzle.py")

    def _disturb(self, search: DetachedSearch) -> Iterator[Difference]:
        keeper, tracker = self._servers["keeper"], self._servers["tracker"]
        if search.fault:
            self._await_status(lambda job: job["done"] != "0", "progress")
        match search.fault:
            case "keeper reboot":
                keeper.kill()
                self._await_status(lambda job: _says(job, "keeper does not answer"), "the reason")
                keeper.start()
            case "tracker reboot":
                self._start_tracker()
            case "reboot":
                tracker.kill()
                keeper.start()
                self._start_tracker()
            case "cancel and retry":
                self._run("cancel", self._job)  # it may have ended
                yield from self._order("retry")
            case "volunteers leave":
                for name in "volunteer", LIAR:
                    self._servers[name].kill()
                self._start_volunteers()
            case "desktop off":
                self._servers["desktop"].kill()
            case "pause":
                yield from self._order("pause")
                self._await_status(lambda job: job["status"] == "paused", "the pause")
                yield from self._order("resume")
            case "retry" | "cancel":
                yield from self._order(search.fault)
            case "cancel, keeper off":
                keeper.kill()
                yield from self._order("cancel")
                keeper.start()
        if search.is_lie_late:
            self.lab.write(self._orders, "")

    def _judge_result(self, search: DetachedSearch, ended: Process) -> Iterator[Difference]:
        said = ended.stderr
        events = [json.loads(line) for line in ended.stdout.splitlines()]
        expected = search.expected
        if search.is_cancelled:
            hits = {(int(event["n"]), event["digest"]) for event in events if event["event"] == "hit"}
            if ended.code != FAILED or not hits <= expected.hits.items():
                yield Difference("a cancelled search", FAILED, (ended.code, sorted(hits)), said=said)
        else:
            yield from judge_hits(expected, search.until, True, ended)
        accused = [event["peer"] for event in events if event["event"] == "accused"]
        if any(not (search.lie and peer.startswith(LIAR)) for peer in accused):
            yield Difference("accused machines", LIAR if search.lie else "", accused, said=said)

    def _judge_credit(self, search: DetachedSearch, ended: Process) -> Iterator[Difference]:
        said, expected = ended.stderr, search.expected
        events = [json.loads(line) for line in ended.stdout.splitlines()]
        accused = any(event["event"] == "accused" for event in events)
        credit = {row["peer"]: int(row["integers"]) for event in events for row in event.get("credit", ())}
        is_whole = search.until == "all" and not (search.is_cancelled or expected.failing)
        if is_whole and sum(credit.values()) != search.size:
            yield Difference("the sum of the credit", search.size, credit, said=said)
        for name in "volunteer", LIAR:
            own = sum(count for peer, count in credit.items() if peer.startswith(name))
            if own and name == LIAR and accused:
                yield Difference("the credit of a caught liar", 0, own, said=said)
            if own != (seen := self._read_own_credit(self._servers[name].machine)):
                yield Difference(f"the credit that {name} sees", own, seen, said=said)

    def _read_own_credit(self, machine: Machine) -> int:
        words = [*machine.prefix, "zlb", "credit", self._job, "--json"]
        ended = self.lab.run(words, Terminal(machine.home, {}), home=machine.home)
        if ended.code:
            raise Stuck(f"{machine.name} cannot read its credit: {ended.stderr}")
        return sum(int(json.loads(line)["integers"]) for line in ended.stdout.splitlines())

    def _judge_leftovers(self, must_forget: bool) -> Iterator[Difference]:
        def list_leftovers() -> list[str]:
            homes = self.lab.home, self._servers["keeper"].machine.home
            folders = [str(path) for home in homes for path in (home / JOBS).glob("*")]
            return folders + [line for line in describe_descendants([]) if "zlb.sent.held" in line]

        listed = [job for job in self._list_jobs() if job not in self._earlier_jobs]
        if listed != [self._job]:
            yield Difference("listed jobs", self._job, listed)
        if must_forget:  # its kernel is kept for a retry
            yield from self._order("forget")
        with suppress(Stuck):
            self.lab.wait_until(lambda: not list_leftovers(), "tidy machines")
        if leftovers := list_leftovers():
            yield Difference("leftovers", [], leftovers)

    def _list_jobs(self) -> list[str]:
        return [json.loads(line)["job"] for line in self._run("jobs", "--json").stdout.splitlines()]

    # The machines

    def _start_grid(self) -> None:
        lab = self.lab
        if not lab.has_namespaces:
            raise Unavailable("volunteers need namespaces")
        lab.begin("")
        lab.make_folders(self._orders.parent)
        desk = make_desk(lab, "keeper", 5)
        options = ["--slots=1", "--simd=hashlib"]
        keeper = self._servers["keeper"] = Server(
            lab, desk, [*options, f"--listen=tcp://{desk.address}:7401"]
        )
        keeper.start("grid create")
        self._servers["tracker"] = Server(lab, desk, [f"--listen=tcp://{desk.address}:7101"])
        self._start_tracker()
        join_grid(lab, desk, Machine("laptop", lab.home), "--own")
        desktop = make_desk(lab, "desktop", 8)
        join_grid(lab, desk, desktop, "--own")
        self._servers["desktop"] = Server(lab, desktop, [*options, "--trust-owner"])
        # The installation consists of links to the packages of this one.
        options += [
            "--sandbox",
            *(f"--allow-read={path}" for path in (sysconfig.get_path("purelib"), sys.base_prefix)),
        ]
        for socket, name in enumerate(("volunteer", LIAR), 6):
            guest = make_desk(lab, name, socket)
            join_grid(lab, desk, guest, "--volunteer")
            readable = [f"--allow-read={self._orders.parent}"] if name == LIAR else []
            self._servers[name] = Server(lab, guest, options + readable)
        self._start_volunteers()
        self._script = list(lab.script)

    def _start_tracker(self) -> None:
        self._servers["tracker"].start("tracker", "leads")

    def _start_volunteers(self) -> None:
        for name in "volunteer", LIAR:
            self._servers[name].start(PATH=f"{self.lab.root}/zlb-/bin:/usr/bin:/bin:/usr/sbin:/sbin")
        for name in "volunteer", LIAR:
            self._servers[name].await_sign("enrolled")


def _has_lost_track(ended: Process) -> bool:
    """Return whether the search has failed because its liar was caught after a restart."""
    return (
        ended.code == FAILED and "it is no longer known what it has searched" in ended.stdout + ended.stderr
    )


def _says(job: dict, words: str) -> bool:
    """On a slow machine, the search may have ended before its fault."""
    return words in job["detail"] or job["status"] == "complete"
