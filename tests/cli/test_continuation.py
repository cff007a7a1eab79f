"""How searches at trackers continue: in place, or from a backup. The test is their coordinator."""

import hashlib
import json
import random
import threading
from pathlib import Path

import pytest
from msgspec.structs import replace

import zlb
from tests.support.processes import Tracker, free_endpoints, read_hint, run_zlb, spawning
from zlb.cli.options.kernel_params import ParamType, write_exact_param
from zlb.core.interval_set import IntervalSet
from zlb.core.limits import HITS_PER_CHECKPOINT_MAX, HITS_PER_JOB_MAX
from zlb.protocols.tracker import commands, queries
from zlb.protocols.tracker.commands import Accusation, Status, read_spans, write_spans
from zlb.search.tracked_search import TrackedSearch
from zlb.tracker.tracker_client import Trackers
from zlb.wire import values

pytestmark = pytest.mark.slow

HEADER = "01000000" + "00" * 32 + "3b" * 32 + "29ab5f49ffff001d00000000"
PUZZLES = [
    ["-d", "30"],
    [
        "-d",
        "30",
        "--match",
        "leading",
        "--algo",
        "md5",
        "--prefix",
        "text:0x it's $HOME",
        "--suffix",
        "hex:000a",
    ],
    ["--target", "00000000" + "ff" * 28, "--algo", "sha256d"],
    ["--target", "00000000" + "ff" * 28, "--match", "leading"],
    ["--nbits", "1d00ffff", "--times", "3", "--encoding", "u64be"],
    ["--at-least", "fffffff", "--prefix", "grüß"],
    ["--digest", "e7b0??...", "--mask", "?u?l-?d?d?d?d"],
    ["--digest", "ab" * 20, "--algo", "md5", "--then", "hex,sha1", "--encoding", "[a-z]:1-5"],
    ["--digest", "ab" * 32, "--digest", "cd" * 32, "--digest", "ef" * 32],
    ["--at-least", "fffffff", "--algo", "blake2b-64", "--match", "leading"],
    ["--digest", "e7b0??...", "--mask", r"?u\x00?l\x5cx00?d?d?d?d"],
    ["--header", HEADER],
    ["--algo", "sleep", "--param", "seconds=json:0.001", "--param", "every=1000"],
]
RULES = [["--all"], ["--first"], ["--lowest"], ["--count", "5"]]
OPTIONS = [
    ["--name", "-a 'b'"],
    ["--priority", "0"],
    ["--deadline", "1h0.5s"],
    ["--verify", "quorum:3"],
    ["--chunk", "250ms"],
    ["--certificate", "proof"],
]


class Coordinator:
    """A tracker without peers, and what a peer would tell it."""

    def __init__(self, endpoint, environment):
        self.endpoint = endpoint
        self.environment = environment
        self.trackers = Trackers((endpoint,), state_dir=Path(environment["ZLB_STATE_DIR"]))

    def zlb(self, command, *arguments, code=0):
        answer = run_zlb((command, *arguments, "--tracker", self.endpoint), self.environment)
        assert answer.code == code, answer.err
        return answer

    def submit(self, *arguments):
        return self.zlb("submit", *arguments, "--detach").out.strip()

    def fail(self, job, done, hits=(), status=Status.FAILED, detail="an accident", **remarks):
        self.trackers.tell(commands.Join("me", "", 1, 1))
        epoch = self.trackers.ask(queries.WatchJob(job, 0)).line.epoch + 1
        self.trackers.tell(commands.Assign(job, "me", epoch))
        pairs = tuple((n, hashlib.sha256(b"%d" % n).digest()) for n in hits)
        for first in range(0, len(pairs), HITS_PER_CHECKPOINT_MAX):
            self.trackers.tell(
                commands.Checkpoint(job, epoch, (), pairs[first:][:HITS_PER_CHECKPOINT_MAX], 0, 0)
            )
        self.trackers.tell(commands.Checkpoint(job, epoch, write_spans(done), (), 0, 0, **remarks))
        self.trackers.tell(commands.Finish(job, epoch, status, detail))
        self.trackers.tell(commands.Leave(("me",)))

    def follow(self, said, code=0):
        (command,) = read_hint(said)
        answer = run_zlb(command, self.environment)
        assert answer.code == code, answer.err
        return answer

    def restore(self, job):
        """Run the command of a backup, and return the new job."""
        command = self.zlb("status", job, "--json").events[0]["continue"]
        return self.follow(f"to continue: {command}").out.strip()

    def describe(self, job):
        return self.trackers.ask(queries.DescribeJob(job))


@pytest.fixture(scope="module")
def coordinator(environment, tmp_path_factory):
    own = environment | {"ZLB_STATE_DIR": str(tmp_path_factory.mktemp("continued"))}
    (endpoint,) = free_endpoints(1)
    with spawning(own) as spawn:
        spawn(Tracker, "zlb.cli.commands.tracker", "--listen", endpoint).wait_for("leads")
        coordinator = Coordinator(endpoint, own)
        with coordinator.trackers:
            yield coordinator


def test_a_search_that_python_has_detached_stays_unread_until_its_hits_are_delivered(coordinator):
    def is_kept():
        return coordinator.trackers.ask(queries.WatchJob(job.id, 0)).line.is_kept

    coordinator.trackers.tell(commands.AllowReopening())
    with zlb.Grid(coordinator.endpoint, state_dir=coordinator.trackers.state_dir) as grid:
        for read in zlb.Job.result, list:
            job = grid.search("sha256", range(100), difficulty=0, until="all", detach=True)
            assert f"zlb-{job.id}" not in [thread.name for thread in threading.enumerate()]
            coordinator.fail(job.id, [(0, 100)], [5], Status.COMPLETE, "")
            assert not job.running() and job.progress().hits == 1
            assert grid.job(job.id).outcome == "complete" and is_kept()
            assert [hit.n for hit in read(job)] == [5] and not is_kept()
        job = grid.search("sha256", range(100), difficulty=0, until="all", detach=True)
        assert job.running()
        job.cancel()
        assert job.outcome == "cancelled"


def test_a_retry_keeps_its_kernel_whatever_the_environment_says(coordinator):
    job = coordinator.submit("-d", "30")
    coordinator.fail(job, [(0, 100)])
    answer = run_zlb(
        ("retry", job, "--tracker", coordinator.endpoint), coordinator.environment | {"ZLB_ALGO": "md5"}
    )
    assert answer.code == 0 and coordinator.describe(job).kernel == "sha256", answer.err
    coordinator.trackers.cancel(job)


def test_a_refusal_is_no_longer_shown_once_that_machine_has_delivered(coordinator):
    job = coordinator.submit("-d", "30")
    warnings = "no functions run on ann: too old", "no functions run on bob: too old", "bob: slow"
    coordinator.fail(job, [(0, 100)], warnings=warnings, credit=(("bob", 100),))
    assert coordinator.zlb("status", job, "--json").events[0]["warnings"] == [warnings[0], warnings[2]]


@pytest.mark.parametrize("seed", range(len(PUZZLES)))
def test_the_job_of_a_backup_is_the_old_one_without_what_is_done(coordinator, seed, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rng = random.Random(seed)
    rule = RULES[seed % len(RULES)]
    options = [word for option in OPTIONS if rng.random() < 0.5 for word in option]
    job = coordinator.submit(*PUZZLES[seed], *rule, *options, "-r", "10:5000", "-r", "6000:9000")
    done = [(10, 1000), (2000, 3000), (8000, 9000)]
    hits = [] if rule == ["--first"] else [2500, 4000]
    coordinator.fail(job, done, hits)
    left = [(1000, 2000), (3000, 4000), (4001, 5000), (6000, 8000)]
    left = {
        "--first": [(1000, 2000), (3000, 5000), (6000, 8000)],
        "--lowest": [(1000, 2000), (2500, 2501)],
    }.get(rule[0], left)

    old, new = coordinator.describe(job), coordinator.describe(coordinator.restore(job))
    assert new.rest_of == job
    assert list(read_spans(new.spans)) == left
    assert new.hits_wanted == (3 if rule[0] == "--count" else old.hits_wanted)
    own = "job", "key", "spans", "hits_wanted", "submitted_wall_ns", "params", "rest_of", "submitter"
    assert replace(new, **{name: getattr(old, name) for name in own}) == old
    assert values.unpack(new.params) == values.unpack(old.params)
    remaining = coordinator.zlb("status", job, "--json").events[0]["remaining"]
    assert remaining == [[str(start), str(stop)] for start, stop in left]


def test_thousands_of_gaps_need_only_a_short_line(coordinator):
    start = 10**18
    job = coordinator.submit("-d", "60", "--all", "-r", f"{start}:+1G")
    done = [(start + 1000 * gap, start + 1000 * gap + 500) for gap in range(4000)]
    coordinator.fail(job, done, detail=commands.Denied.TOO_MANY_HITS)
    assert "no more than 100,000 hits" in coordinator.zlb("retry", job, code=6).err
    left = IntervalSet([(start, start + 10**9)])
    left.take_out(IntervalSet(done))
    status = coordinator.zlb("status", job).out
    rest = coordinator.follow(status).out.strip()
    assert read_spans(coordinator.describe(rest).spans) == tuple(left)
    assert len(status) + len(coordinator.zlb("status", rest).out) < 2000
    assert coordinator.zlb("status", job, "--json").events[0]["continue"].count("--range") == 4000


@pytest.mark.parametrize("status", [Status.FAILED, Status.CANCELLED])
@pytest.mark.parametrize("search", [["-d", "30"], ["--header", HEADER, "--roll-version", "8"]])
def test_the_printed_line_reopens_the_job_once(coordinator, search, status):
    job = coordinator.submit(*search, "--all", "-r", ":5000")
    coordinator.fail(job, [(0, 2000)], [3, 4], status, credit=(("ada", 2000),))
    jobs = len(coordinator.trackers.list_jobs())
    said = coordinator.zlb("status", job).out
    assert read_hint(coordinator.zlb("result", job, code=6).err) == read_hint(said)
    assert "being retried" in coordinator.follow(said).out
    assert "is running, so nothing has changed" in coordinator.follow(said).out
    line = coordinator.trackers.ask(queries.WatchJob(job, 0)).line
    assert (line.status, line.done, line.hits, line.epoch) == (Status.RUNNING, 2000, 2, 2)
    assert len(coordinator.trackers.list_jobs()) == jobs
    assert coordinator.zlb("credit", job, "--json").events[0]["integers"] == "2000"
    coordinator.fail(job, [], status=Status.COMPLETE)
    assert "is complete, so nothing has changed" in coordinator.follow(said).out


def test_a_hash_search_takes_no_other_kernel(coordinator):
    job = coordinator.submit("-d", "30")
    assert "zlb cancel" in coordinator.zlb("retry", job, "--algo", "md5", code=6).err
    coordinator.fail(job, [])
    assert "no kernel of yours" in coordinator.zlb("retry", job, "--algo", "md5", code=2).err


def test_a_detached_search_is_kept_until_it_is_read_or_forgotten(coordinator):
    complete, failed = (coordinator.submit("-d", "30", "--all", "-r", ":10") for _ in range(2))
    assert "zlb cancel" in coordinator.zlb("forget", failed, code=2).err
    coordinator.fail(complete, [(0, 10)], [3], Status.COMPLETE)
    coordinator.fail(failed, [])

    def list_kept():
        return {line.job for line in coordinator.trackers.list_jobs() if line.is_kept} & {complete, failed}

    coordinator.zlb("status", complete)
    assert list_kept() == {complete, failed}
    coordinator.zlb("result", complete)
    coordinator.zlb("result", failed, code=6)
    assert list_kept() == {failed}
    coordinator.zlb("forget", failed)
    assert "zlb forget has deleted it" in coordinator.zlb("status", failed, code=6).err


def test_a_program_retries_a_job_and_gets_each_hit_once(coordinator):
    job = coordinator.submit("-d", "30", "--all", "-r", ":5000")
    coordinator.fail(job, [(0, 2000)], [3, 4])
    with zlb.Grid(coordinator.endpoint, state_dir=coordinator.environment["ZLB_STATE_DIR"]) as grid:
        found = grid.job(job)
        ends = []
        found.on_end(lambda: ends.append(found.outcome))
        found.retry()
        assert found.running()
        found.cancel()
        assert found.outcome == "cancelled"
        found.retry()
        found.retry()
        coordinator.fail(job, [(2000, 5000)], [2500], Status.COMPLETE)
        assert ([hit.n for hit in found.result(60)], ends) == ([3, 4, 2500], ["failed"])
        found.retry()
        assert found.outcome == "complete"
    with zlb.Grid(max_workers=1) as grid, pytest.raises(ValueError, match="no trackers"):
        grid.search("sha256", range(1), difficulty=30).retry()


def test_a_program_that_finds_a_job_has_its_state_at_once(coordinator, monkeypatch):
    job = coordinator.submit("-d", "30", "--all", "-r", ":5000")
    coordinator.fail(job, [(0, 2000)], [3, 4])
    with zlb.Grid(coordinator.endpoint, state_dir=coordinator.environment["ZLB_STATE_DIR"]) as grid:
        found = grid.job(job)
        assert (found.running(), found.outcome, found.progress()[:3]) == (False, "failed", (2000, 5000, 2))
        monkeypatch.setattr(TrackedSearch, "run", lambda *_: None)  # as if its first poll were slow
        assert grid.job(job).progress()[:3] == (2000, 5000, 2)
        monkeypatch.setattr(zlb.Job, "wait", lambda *_: pytest.fail("it waits for an open job"))
        assert grid.job(coordinator.submit("-d", "30", "-r", ":7")).progress()[:3] == (0, 7, 0)


def test_what_a_cheat_has_searched_remains(coordinator):
    job = coordinator.submit("-d", "30", "--all", "-r", ":5000")
    credit = ("liar.aa.p-2", 10), ("honest.bb.p-1", 90)
    coordinator.fail(job, [(0, 100)], credit=credit, accused=(Accusation("liar.aa.p-1", "lied", 64, False),))
    assert coordinator.zlb("status", job, "--json").events[0]["remaining"] == [["0", "5000"]]


def test_a_search_with_all_its_hits_has_no_rest(coordinator):
    job = coordinator.submit("-d", "30", "--count", "2")
    coordinator.fail(job, [(0, 10)], [3, 4])
    assert coordinator.zlb("status", job, "--json").events[0]["continue"] is None


@pytest.mark.parametrize(("left", "code"), [(1234, 6), (0, 0)])
def test_a_search_is_not_complete_if_its_coordinator_has_kept_a_cheats_work(coordinator, left, code):
    job = coordinator.submit("-d", "30", "--all", "-r", ":5000")
    credit = ("liar", left), ("honest", 5000 - left)
    accused = (Accusation("liar", "lied", 64, False),)
    coordinator.fail(job, [(0, 5000)], status=Status.COMPLETE, credit=credit, accused=accused)
    assert ("has not repeated all of its work" in coordinator.zlb("result", job, code=code).err) == bool(left)
    (status,) = coordinator.zlb("status", job, "--json").events
    wanted = ("failed", "0", [["0", "5000"]]) if left else ("complete", "5000", [])
    assert (status["status"], status["done"], status["remaining"]) == wanted
    assert "zlb retry" not in coordinator.zlb("status", job).out


@pytest.mark.parametrize(
    ("loose", "said"),
    [(queries.LOOSE_MAX - 1, "only further hits"), (queries.LOOSE_MAX + 1, "may repeat some")],
)
def test_the_line_says_if_it_cannot_leave_out_all_known_hits(coordinator, loose, said):
    job = coordinator.submit("-d", "30", "--all", "-r", ":50000")
    coordinator.fail(job, [], range(loose), detail=commands.Denied.TOO_MANY_HITS)
    assert said in coordinator.zlb("status", job).out


def test_a_search_with_too_many_hits_continues(coordinator, peer):
    job = coordinator.submit(
        "-d", "1", "--all", "-r", f":{2 * HITS_PER_JOB_MAX + 8 * HITS_PER_CHECKPOINT_MAX}"
    )
    peer("--tracker", coordinator.endpoint, more=coordinator.environment)
    for other in coordinator.trackers.list_jobs():
        if other.job != job and other.status is Status.RUNNING:
            coordinator.trackers.tell(commands.Steer(other.job, Status.CANCELLED))
    failed = coordinator.zlb("wait", job, code=6)
    rest = coordinator.zlb("wait", coordinator.follow(failed.err).out.strip())
    size = json.loads(coordinator.zlb("status", job, "--json").out)["size"]
    even = [n for n in range(int(size)) if hashlib.sha256(b"%d" % n).digest()[-1] % 2 == 0]
    assert sorted(failed.integers + rest.integers) == even
    assert f"covers only the part that {job} has left" in rest.err


@pytest.mark.parametrize(
    "value", [7, -1, 0.1, True, b"\0", "plain text", "007", "", "hex:00", "@file", "json:1", "a\nb", [1, "x"]]
)
def test_a_parameter_is_read_as_it_was(value):
    read = ParamType().parse(write_exact_param("name", value)).value
    assert (read, type(read)) == (value, type(value))


@pytest.mark.parametrize("value", [[b"x"], float("nan")])
def test_a_parameter_that_no_option_can_express_is_refused(value):
    with pytest.raises(ValueError, match="name"):
        write_exact_param("name", value)


@pytest.mark.parametrize(
    ("content", "said"),
    [("\ufeff# gaps\r\n:5\r\n\r\n 0x10:+2 \r\n", '"7"'), ("\n", "it has no range"), (":5\n9:x\n", "line 2")],
)
def test_ranges_are_read_from_a_file(environment, tmp_path, content, said):
    (tmp_path / "gaps").write_text(content)
    search = "submit", "-d", "0", "--all", "--local", "1", "--json", f"--range=@{tmp_path}/gaps"
    answer = run_zlb(search, environment)
    assert f'"tested":{said}' in answer.out if answer.code == 0 else answer.code == 2 and said in answer.err
