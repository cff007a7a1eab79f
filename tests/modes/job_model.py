"""A state machine that plays the job commands against a plain description of each job.

No command touches or reports another job than the one meant, nothing succeeds while results are missing, and no result
is lost before `zlb forget`.

A run has two items. The first may fail until the machine lets the jobs finish, and the second waits until then. So a
job's state is known after each rule, whatever the load. A search has no peer, and stays open until it is cancelled.
"""

import json
from dataclasses import dataclass, field

from hypothesis import HealthCheck, Phase, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule, run_state_machine_as_test

from tests.modes.detached_user import STATE
from tests.modes.machines import Lab
from tests.modes.processes import Process, Stuck

OPEN = ("running", "paused")
FAILED, STILL_OPEN = 6, 4
SEQUENCES, STEPS = 6, 15
"""For each seed. The first sequences of hypothesis are short."""
CHANGES = {
    "pause": {"running": "paused", "paused": "paused"},
    "resume": {"running": "running", "paused": "running"},
    "cancel": {"running": "cancelled", "paused": "cancelled"},
    "retry": {"failed": "running", "cancelled": "running"},
    "forget": {"failed": "forgotten", "cancelled": "forgotten", "complete": "forgotten"},
}
"""For each command, the states in which it works, and what becomes of them."""
NAMES = st.sampled_from(["night", "two words"])
TARGETS = st.none() | st.integers(0, 3) | NAMES
"""No JOB, a job counted from the newest, or a name that any number of jobs may have."""


@dataclass
class Job:
    id: str
    items: tuple[str, ...]
    """Each prints its name, and writes a file of that name. A search has none."""
    name: str = ""
    state: str = "running"
    seen: set[str] = field(default_factory=set)
    """The items whose output has been shown."""
    is_collected: bool = False
    """Whether a command has collected it since it last ended."""


class JobCommands(RuleBasedStateMachine):
    def __init__(self, lab: Lab, peer_kind: str) -> None:
        super().__init__()
        lab.begin(peer_kind)
        self.lab = lab
        self.jobs: list[Job] = []
        self.tracker: Process | None = None
        self.jobs_disk = None
        if lab.has_namespaces and not peer_kind:
            self.jobs_disk = lab.home / STATE / "jobs"
            lab.shell(f"mkdir -p {self.jobs_disk}; mount -t tmpfs -o size=1g,mode=700 jobs {self.jobs_disk}")

    def teardown(self) -> None:
        try:
            self.lab.end(is_tidy=not self._list(*OPEN))
        finally:
            if self.jobs_disk:
                self.lab.shell(f"umount -l {self.jobs_disk}")

    # Rules

    @initialize(fails=st.booleans(), name=st.just("") | NAMES)
    def submit_first(self, fails: bool, name: str) -> None:
        self.submit(fails, name)

    @rule(fails=st.booleans(), name=st.just("") | NAMES)
    def submit(self, fails: bool, name: str) -> None:
        items = tuple(f"item{len(self.jobs)}{letter}" for letter in "ab")
        if fails:
            self.lab.write(self.lab.control / f"busy-{items[0]}", "")
        self.lab.write(self.lab.control / f"hold-{items[1]}", "")
        command = "visit {} && echo {} | tee {}.out"
        options = ["--detach", "-kj1", "--return", "{}.out"]
        if name:
            options += ["--name", name]
        self._add(self._zlb("run", *options, command, ":::", *items), items, name)

    @rule()
    def submit_search(self) -> None:
        if self.lab.peer_kind or self._is_tracker_off() or not self.lab.has_namespaces:
            return
        self.tracker = self.tracker or self.lab.start_tracker()
        self._add(self.lab.submit_search(), ())

    @rule()
    def switch_tracker(self) -> None:
        if self._is_tracker_off():
            self.tracker = self.lab.start_tracker()
        elif self.tracker:
            self.lab.note("kill -9 %%  # the tracker")
            self.tracker.kill()

    @rule()
    def let_jobs_finish(self) -> None:
        runs = [job for job in self._list(*OPEN) if job.items]
        for job in runs:
            assert self._zlb("resume", job.id).code == 0
        for job in runs:
            for item in job.items:
                self.lab.remove(self.lab.control / f"hold-{item}")
        for job in runs:
            self.lab.await_end(job.id)
            busy = self.lab.control / f"busy-{job.items[0]}"
            job.state = "failed" if busy.exists() else "complete"
            self.lab.remove(busy)

    @rule()
    def reboot_keeper(self) -> None:
        if self.lab.peer_kind:
            self.lab.keeper.start()
            return
        self.lab.note("# All background processes of runs are killed.")
        self.lab.kill_strays(spared=[self.tracker] if self.tracker else [])
        for job in self._list("running"):
            if job.items:
                assert self._zlb("resume", job.id).code == 0

    @rule()
    def fill_keepers_disk(self) -> None:
        """A job that cannot go on says so."""
        if not self.jobs_disk:
            return
        self.lab.shell(f"mount -o remount,size=16m {self.jobs_disk}")
        for job in self._list("running"):
            if job.items:
                assert "no room" in self._zlb("status", job.id).stdout, "zlb status hides the full disk"
        self.lab.shell(f"mount -o remount,size=1g {self.jobs_disk}")

    @rule(name=NAMES)
    def show_named(self, name: str) -> None:
        job = self._find_named(name)
        process = self._zlb("status", name, "--json")
        shown = json.loads(process.stdout)["job"] if process.stdout else None
        assert shown == (job and job.id), f"zlb status shows {shown} instead of {job}: {process.stderr}"

    @rule(command=st.sampled_from(list(CHANGES)), which=TARGETS)
    def change(self, command: str, which: int | str | None) -> None:
        job, words = self._resolve(command, which)
        if job and not self._is_predictable(command, job):
            return
        if job and command == "retry" and job.state in CHANGES["retry"]:
            self._hold_again(job)
        process = self._zlb(command, *words)
        if job is None or job.state not in CHANGES[command]:
            is_repeated = job and (command, job.state) == ("cancel", "cancelled")
            assert process.code or is_repeated, f"zlb {command} has succeeded without a job that it fits"
        elif process.code:
            may_refuse = which is None and (command == "forget" or len(self._list()) > 1)
            may_refuse |= sum(other.name == which for other in self._list()) > 1
            assert may_refuse, f"zlb {command} has failed: {process.stderr}"
        else:
            job.state = CHANGES[command][job.state]
            job.is_collected = False
            if command == "cancel":
                self.lab.await_end(job.id)

    @rule(command=st.sampled_from(["wait", "result"]), which=st.integers(0, 3))
    def collect(self, command: str, which: int) -> None:
        job = self._pick(which)
        if not job.items:
            return
        options = ["--timeout", "0.5s"] if command == "wait" and job.state in OPEN else []
        process = self._zlb(command, job.id, *options)
        shown = set(process.stdout.split())
        assert shown <= set(job.items), f"zlb {command} shows the output of another job"
        if job.state in OPEN:
            assert process.code == STILL_OPEN, process.stderr
        elif job.state == "forgotten":
            assert process.code and not shown
        else:
            assert process.code == (0 if job.state == "complete" else FAILED), process.stderr
            assert shown >= job.seen, "a result has been lost"
            self._require_results(job, shown)
        job.seen |= shown

    @rule()
    def wait_for_all(self) -> None:
        """Plain `zlb wait` collects every job that has not been collected."""
        if self._list(*OPEN):
            process = self._zlb("wait", "--timeout", "0.5s")
            is_missing_results = any(job.items for job in self._list(*OPEN))
            assert process.code or not is_missing_results, "zlb wait has succeeded while a job is open"
            if self._is_list_incomplete():
                assert process.code or "tracker" in process.stderr, "zlb wait has ignored the tracker"
            for job in self._list():
                job.is_collected |= job.state not in OPEN  # it may have been
            return
        waiting = [job for job in self._list() if job.items and not job.is_collected]
        process = self._zlb("wait")
        for job in waiting:
            if job.state != "cancelled":
                self._require_results(job, set(process.stdout.split()))
                assert process.code or job.state == "complete", "zlb wait has succeeded despite a failed item"
        if waiting and all(job.state == "complete" for job in self._list()):
            assert process.code == 0, process.stderr

    @invariant()
    def listing_agrees(self) -> None:
        expected = {job.id: job.state for job in self._list() if job.items or not self._is_tracker_off()}
        known = {job.id for job in self.jobs}
        if (
            self._is_tracker_off()
        ):  # this machine remembers its open searches, but not whether they are paused
            expected |= {job.id: "running" for job in self._list(*OPEN) if not job.items}
        listed = {}

        def agrees() -> bool:
            nonlocal listed
            with self.lab.unrecorded():
                rows = self.lab.list_jobs()
            listed = {row["job"]: row["status"] for row in rows if row["job"] in known}
            return listed == expected

        try:
            self.lab.wait_until(agrees, "the listing", pause_s=0.5)
        except Stuck:
            raise AssertionError(f"zlb jobs lists {listed} instead of {expected}") from None

    # The description

    def _list(self, *states: str) -> list[Job]:
        """Return the jobs in these states, or all that are not forgotten."""
        if states:
            return [job for job in self.jobs if job.state in states]
        return [job for job in self.jobs if job.state != "forgotten"]

    def _pick(self, which: int) -> Job:
        return self.jobs[-1 - which % len(self.jobs)]

    def _resolve(self, command: str, which: int | str | None) -> tuple[Job | None, list[str]]:
        """Return the job that one of `TARGETS` means, if any, and the arguments to type."""
        if which is None:
            return self._find_default(command), []
        if isinstance(which, str):
            return self._find_named(which), [which]
        return self._pick(which), [self._pick(which).id]

    def _find_named(self, name: str) -> Job | None:
        return _choose_current([job for job in self._list() if job.name == name])

    def _find_default(self, command: str) -> Job | None:
        """An incomplete list has no default."""
        jobs = self._list()
        if command in ("retry", "forget"):  # these do not apply to searches
            jobs = [job for job in jobs if job.items]
        elif self._is_list_incomplete():
            return None
        return _choose_current(jobs)

    def _is_predictable(self, command: str, job: Job) -> bool:
        if not job.items:
            return (
                command in ("pause", "resume", "cancel") and not self._is_tracker_off() and job.state in OPEN
            )
        return command != "retry" or job.state not in OPEN  # the first item may or may not have failed yet

    def _is_tracker_off(self) -> bool:
        return self.tracker is not None and self.tracker.has_ended()

    def _is_list_incomplete(self) -> bool:
        """A tracker that is off matters only if it has an open search."""
        return self._is_tracker_off() and any(not job.items for job in self._list(*OPEN))

    def _hold_again(self, job: Job) -> None:
        """Keep a job open after `zlb retry`. A cancelled one still has its second item held."""
        if job.state == "failed":
            self.lab.write(self.lab.control / f"hold-{job.items[0]}", "")

    def _require_results(self, job: Job, shown: set[str]) -> None:
        due = {"complete": job.items, "failed": job.items[1:], "cancelled": ()}[job.state]
        assert shown >= set(due), f"the output of {job.id} is missing"
        for item in due:
            assert (self.lab.project / f"{item}.out").read_text() == f"{item}\n"
        job.is_collected = True

    def _add(self, submission: Process, items: tuple[str, ...], name: str = "") -> None:
        assert submission.code == 0, submission.stderr
        self.jobs.append(Job(submission.stdout.strip(), items, name))
        self.lab.keep_in_variable(self.jobs[-1].id, "job")

    def _zlb(self, *words: str) -> Process:
        return self.lab.run(["zlb", *words], self.lab.open_terminal())


def _choose_current(jobs: list[Job]) -> Job | None:
    """Return the only open job, or the newest if none is open."""
    candidates = [job for job in jobs if job.state in OPEN] or jobs[-1:]
    return candidates[0] if len(candidates) == 1 else None


def play_job_commands(lab: Lab, number: int, peer_kind: str, shrinks: bool) -> None:
    """Raise what the first sequence of commands that contradicts the model raises, with its steps as notes."""
    phases = [Phase.generate, Phase.shrink] if shrinks else [Phase.generate]
    options = settings(
        max_examples=SEQUENCES,
        stateful_step_count=STEPS,
        phases=phases,
        deadline=None,
        database=None,
        derandomize=False,
        report_multiple_bugs=False,
        suppress_health_check=list(HealthCheck),
    )
    run_state_machine_as_test(seed(number)(lambda: JobCommands(lab, peer_kind)), settings=options)
