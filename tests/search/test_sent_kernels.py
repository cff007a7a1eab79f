"""A kernel that peers lack travels as calls, from Python and from a file. The peers cannot see that file."""

import json
import os
import re
import signal
import subprocess
import sys
import textwrap
import uuid
from collections.abc import Callable, Iterator

import pytest

from tests.support.processes import ENOUGH_S, Answer, read_hint
from tests.support.separate_peers import SeparatePeers, start_separate_peers
from tests.support.without_functions import start_peer_without_functions
from zlb.search.search_notes import SearchNotes

pytestmark = pytest.mark.slow

SEVENS = """
import zlb
from siblings import rest

print("loading")
MODULUS = 1000


def reduce(n):
    return rest(n, MODULUS)


@zlb.kernel
def sevens(n: int, wanted: int = 7) -> bool:
    return reduce(n) == wanted


if __name__ == "__main__":
    raise SystemExit("the guard was ignored")
"""
SIBLINGS = "def rest(n, modulus):\n    return n % modulus\n"
HEAD = "import os, socket, sys, threading, time, zlb\n"
WHERE = """
@zlb.kernel
def where(n: int) -> bool:
    time.sleep(0.002)
    return 2 if socket.gethostname() == "peer-0" and os.path.exists(LIES) else n % 10 == 0
"""
"""On the first peer all its hits are false while the file LIES exists."""
MEET = """
def meet():
    if socket.gethostname() == "peer-0":
        open(BEGUN, "w").close()
    while socket.gethostname() == "peer-1" and not os.path.exists(BEGUN):
        time.sleep(0.01)
"""
"""Holds the second peer until the first has begun. On a busy machine, it might otherwise search everything alone."""
PLUGIN = """
from zlb.kernels import Found

class Plugin:
    name = "plugin"
    validate = tests_per_hit = lambda *_: 0
    checker = lambda *_: lambda n: None
    prepare = lambda self, params: self

    def search(self, start, stop, flag, hits_max):
        meet()
        time.sleep(0.001 * (stop - start))
        return Found({found}) if socket.gethostname() == "peer-0" else Found(stop, ())

PLUGIN = Plugin()
"""


@pytest.fixture(scope="module")
def peers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SeparatePeers]:
    with start_separate_peers(tmp_path_factory.mktemp("sent"), 2) as started:
        (started.home / "puzzle.py").write_text(SEVENS)
        (started.home / "siblings.py").write_text(SIBLINGS)
        yield started


@pytest.fixture
def search(peers: SeparatePeers, submit: Callable[..., Answer]) -> Callable[..., Answer]:
    """Run `zlb-submit --algo FILE ARGUMENTS` on the peers."""

    def run(file: str, *arguments: str) -> Answer:
        where = [f"--peer={endpoint}" for endpoint in peers.endpoints]
        return submit(f"--algo={peers.home / file}", *arguments, *where, f"--state-dir={peers.state_dir}")

    return run


@pytest.fixture
def script(peers: SeparatePeers, environment: dict[str, str]) -> Callable[[str], Answer]:
    """Run a script whose `zlb.Grid()` is the peers, and which must succeed."""

    def run(source: str) -> Answer:
        (peers.home / "main.py").write_text(HEAD + textwrap.dedent(source))
        variables = {"ZLB_PEERS": ",".join(peers.endpoints), "ZLB_STATE_DIR": str(peers.state_dir)}
        ended = subprocess.run(
            [sys.executable, "main.py"],
            cwd=peers.home,
            env=environment | variables,
            capture_output=True,
            text=True,
            timeout=2 * ENOUGH_S,
            check=False,
        )
        assert ended.returncode == 0, ended.stderr
        return Answer(0, ended.stdout, ended.stderr)

    return run


def make_head(peers: SeparatePeers) -> str:
    """Return `HEAD` and `MEET`, for one search."""
    return f"{HEAD}BEGUN = {str(peers.home.parent / uuid.uuid4().hex)!r}\n{MEET}"


def read_logs(peers: SeparatePeers) -> str:
    return "".join(path.read_text() for path in peers.home.parent.glob("peer-*.log"))


def list_nodes(peers: SeparatePeers) -> list[str]:
    logs = sorted(peers.home.parent.glob("peer-*.log"))
    return [re.search(r"(\S+) listening on", log.read_text())[1] for log in logs]


def list_hits(answer: Answer) -> list[int]:
    return sorted(int(event["n"]) for event in answer.events if event["event"] == "hit")


def test_a_file_with_a_sibling_module_is_compiled_and_searched_by_the_peers(search, peers) -> None:
    answer = search("puzzle.py", "--range=:5000", "--all", "--param=wanted=8", "--json")
    assert (answer.code, list_hits(answer)) == (0, [8, 1008, 2008, 3008, 4008]), answer.err
    assert {row["peer"] for row in answer.done["credit"]} <= set(list_nodes(peers))
    assert {event["peer"] for event in answer.events if event["event"] == "hit"} <= set(list_nodes(peers))
    assert sum(int(row["integers"]) for row in answer.done["credit"]) == 5000
    assert answer.err.count("loading") == 1 and "warning" not in answer.err


def test_a_quorum_finds_the_lowest_hit_and_passes_on_the_kernels_warning(search, peers) -> None:
    (peers.home / "slow.py").write_text(f"{HEAD}LIES = ''\n{WHERE}")
    answer = search("slow.py", "--range=3:2**40", "--lowest", "--verify=quorum:2")
    assert (answer.code, answer.integers) == (0, [10]), answer.err
    assert "slow.py, line " in answer.err


def test_a_false_hit_is_blamed_on_its_peer_for_this_search_only(search, peers, tmp_path) -> None:
    lies = peers.home.parent / "lies"
    lies.touch()
    source = f"LIES = {str(lies)!r}\n" + WHERE.replace("time.sleep", "meet()\n    time.sleep")

    def search_lying() -> Answer:
        (peers.home / "lying.py").write_text(make_head(peers) + source)
        return search("lying.py", "--range=:500", "--all", "--json")

    liar, honest = list_nodes(peers)
    answer = search_lying()
    assert (answer.code, list_hits(answer)) == (0, list(range(0, 500, 10))), answer.err
    assert [event["peer"] for event in answer.events if event["event"] == "accused"] == [liar]
    assert [row["peer"] for row in answer.done["credit"]] == [honest]
    assert answer.err.count("lying.py, line ") == 1
    lies.unlink()
    answer = search_lying()
    assert {row["peer"] for row in answer.done["credit"]} == {liar, honest}


@pytest.mark.sampled(3)
@pytest.mark.parametrize("found", ["stop + 1, ()", "stop, ((stop, b'x'),)", "stop, (), ((1,),)"])
def test_a_peer_whose_result_cannot_be_that_of_its_slice_gets_no_more(search, peers, found) -> None:
    (peers.home / "plugin.py").write_text(make_head(peers) + PLUGIN.format(found=found))
    answer = search("plugin.py", "--range=:500", "--all", "--json")
    honest = list_nodes(peers)[1]
    assert (answer.code, [row["peer"] for row in answer.done["credit"]]) == (0, [honest]), answer.err
    assert answer.err.count("returned an invalid result") == 1


@pytest.mark.sampled(2)
@pytest.mark.parametrize("verify", ["none", "quorum:2"])
def test_an_exception_names_its_line_and_integer_and_bans_nobody(search, peers, verify) -> None:
    source = "import zlb\n@zlb.kernel\ndef divides(n: int) -> bool:\n    return 1 // (n - 123) > 5\n"
    (peers.home / "raising.py").write_text(source)
    answer = search("raising.py", "--range=:1000", "--all", "--verbose", f"--verify={verify}")
    assert answer.code == 6
    assert re.search(
        r"ZeroDivisionError: .*raising.py, line 4, with n = 123", answer.err.partition(": failed (")[2]
    )
    assert "banned" not in answer.err and "no more of this search" not in answer.err


def write_kernel(peers: SeparatePeers, name: str, body: str) -> None:
    """Its hits are every tenth integer, unless `body` says otherwise. That may read `host`."""
    lines = f"host = socket.gethostname()\n{textwrap.dedent(body)}\ntime.sleep(0.002)\nreturn n % 10 == 0\n"
    head = f"{make_head(peers)}@zlb.kernel\ndef odd(n: int) -> bool:\n    meet()\n"
    (peers.home / name).write_text(head + textwrap.indent(lines, "    "))


@pytest.mark.sampled(3)
@pytest.mark.parametrize("fault", ["raise MemoryError", "import a_missing_module", "sys.exit()"])
def test_a_peer_on_which_the_kernel_fails_is_named_once_and_the_other_goes_on(search, peers, fault) -> None:
    write_kernel(peers, "odd.py", f"if host == 'peer-0':\n    {fault}")
    answer = search("odd.py", "--range=:500", "--all", "--json")
    assert (answer.code, list_hits(answer)) == (0, list(range(0, 500, 10))), answer.err
    assert re.findall(r"(\S+) gets no more of this search: \S", answer.err) == list_nodes(peers)[:1]


@pytest.mark.parametrize(
    ("fault", "reason"),
    [("raise MemoryError", "with n = 499)"), ("sys.exit(0)", "with n = 499)")],
)
def test_a_failure_on_all_peers_names_one_and_counts_the_others(search, peers, fault, reason) -> None:
    write_kernel(peers, "odd.py", f"if n == 499:\n    {fault}")
    answer = search("odd.py", "--range=:500", "--all")
    assert answer.code == 6
    assert re.search(rf"{re.escape(reason)} on \S+ and 1 more", answer.err), answer.err


def test_a_peer_that_never_starts_does_not_hold_up_the_lowest_hit(search, peers) -> None:
    """The first slices are single integers, so the peer has one below the hit."""
    write_kernel(peers, "late.py", "if host == 'peer-0':\n    time.sleep(3600)")
    answer = search("late.py", "--range=1:2**40", "--lowest")
    assert (answer.code, answer.integers) == (0, [10]), answer.err
    assert re.findall(r"(\S+) is slow to start", answer.err) == list_nodes(peers)[:1]


@pytest.mark.nightly
def test_a_peer_that_starts_after_its_backup_takes_part_and_nothing_counts_twice(search, peers) -> None:
    """It starts once the other has gone on from its integer. The only hit comes when it has computed some more."""
    body = f"""
        held, repeated, gate, later = (f"{peers.home.parent}/{{name}}" for name in (f"held-{{n}}", "a", "b", "c"))
        if host == "peer-0" and os.path.exists(gate):
            open(later, "a").write("x")
        while host == "peer-0" and not os.path.exists(gate):
            open(held, "w").close()
            time.sleep(0.01)
        if os.path.exists(repeated) and time.time() > os.path.getmtime(repeated) + 2:
            open(gate, "w").close()
        if host == "peer-1" and os.path.exists(held):
            open(repeated, "w").close()
        time.sleep(0.002)
        return os.path.exists(later) and os.path.getsize(later) > 1000
    """
    write_kernel(peers, "late.py", body)
    answer = search("late.py", "--range=:2**40", "--json")
    assert answer.code == 0, answer.err
    assert {row["peer"] for row in answer.done["credit"]} == set(list_nodes(peers))


@pytest.mark.nightly
def test_the_backup_of_an_endless_integer_does_not_take_the_last_peer_for_good(
    search, peers, tmp_path
) -> None:
    """The only hit comes after a second attempt at the endless integer."""
    attempts = peers.home.parent / "attempts"
    body = f"""
        while n == 0:
            open({str(attempts)!r}, "a").write("x")
            time.sleep(3600)
        time.sleep(0.01)
        return os.path.exists({str(attempts)!r}) and os.path.getsize({str(attempts)!r}) > 1
    """
    write_kernel(peers, "endless.py", body)
    answer = search("endless.py", "--range=:2**40")
    assert (answer.code, len(answer.integers)) == (0, 1), answer.err
    assert "slow to start" not in answer.err


def test_a_quorum_names_a_failing_peer_and_waits_for_another(client, peers, capfd) -> None:
    write_kernel(peers, "odd.py", "if host == 'peer-0':\n    raise MemoryError")
    where = [f"--peer={endpoint}" for endpoint in peers.endpoints]
    arguments = (
        "--range=:500",
        "--verify=quorum:2",
        f"--timeout={ENOUGH_S}s",
        f"--state-dir={peers.state_dir}",
    )
    running = client(f"--algo={peers.home / 'odd.py'}", *arguments, *where)
    said = ""
    while "gets no more of this search" not in said or "waiting for another machine" not in said:
        with pytest.raises(subprocess.TimeoutExpired):
            running.popen.wait(0.1)
        said += capfd.readouterr().err
    assert running.end(signal.SIGINT) == 130


def test_a_quorum_does_not_wait_if_wait_is_set(script, peers) -> None:
    answer = script(f"""
        @zlb.kernel
        def mine(n: int) -> bool:
            return n == 3

        try:
            zlb.Grid({peers.endpoints[0]!r}, wait=1).search(mine, range(9), verify="quorum:2").result()
        except zlb.JobFailed as error:
            print(error)
    """)
    assert "needs 2 machines" in answer.out


def test_peers_and_the_confirmation_have_the_decimal_context(script) -> None:
    answer = script("""
        import decimal

        @zlb.kernel
        def precision(n: int) -> int:
            return decimal.getcontext().prec

        with zlb.Grid(volunteers=True) as grid, decimal.localcontext(prec=77):
            job = grid.search(precision, range(4), until="all", verify="spot")
        print([hit.digest[-1] for hit in job.result()])
    """)
    assert answer.out == "[77, 77, 77, 77]\n"
    assert answer.err.count("cannot notice a volunteer that skips") == 1


def test_a_kernel_whose_results_vary_is_told_the_remedy(search, peers) -> None:
    write_kernel(peers, "varies.py", "return os.getpid()")
    answer = search("varies.py", "--range=:500", "--all")
    assert answer.code == 6
    assert "must depend only on its arguments" in answer.err


@pytest.mark.nightly
def test_an_interrupted_search_resumes_from_its_checkpoint(client, search, peers, tmp_path) -> None:
    (peers.home / "slow.py").write_text(f"{HEAD}LIES = ''\n{WHERE}")
    arguments = "--range=:3000", "--all", "--json", f"--checkpoint={tmp_path / 'saved'}"
    where = f"--peer={peers.endpoints[0]}", f"--state-dir={peers.state_dir}"
    first = client(f"--algo={peers.home / 'slow.py'}", *arguments, *where)
    first.wait_for_event("hit")
    assert first.end(signal.SIGINT) == 130
    answer = search("slow.py", *arguments)
    assert (answer.code, list_hits(answer)) == (0, list(range(0, 3000, 10))), answer.err
    assert 0 < int(answer.done["tested"]) < 3000


@pytest.mark.nightly
def test_a_search_whose_integers_become_costly_still_reports_its_hits(client, peers) -> None:
    """The slice with the hit is sized for cheap integers, and would take hours."""
    body = "    if n > 10**6:\n        time.sleep(0.05)\n    return n == 10**6\n"
    (peers.home / "costly.py").write_text(f"{HEAD}@zlb.kernel\ndef costly(n: int) -> bool:\n{body}")
    where = f"--peer={peers.endpoints[0]}", f"--state-dir={peers.state_dir}"
    running = client(f"--algo={peers.home / 'costly.py'}", "--range=:2**40", "--all", "--json", *where)
    assert running.wait_for_event("hit")["n"] == str(10**6)
    assert running.end(signal.SIGINT) == 130


def test_edits_and_changed_globals_take_effect_in_the_next_search(script, peers) -> None:
    answer = script("""
        import puzzle

        def show(grid, kernel):
            print([hit.n for hit in grid.search(kernel, range(2000), until="all").result()])

        with zlb.Grid() as grid:
            for WANTED in 5, 6:
                @zlb.kernel
                def mine(n: int) -> bool:
                    return n == WANTED
                show(grid, mine)

            @zlb.kernel
            def mine(n: int) -> bool:
                return n == WANTED + 1
            show(grid, mine)
            show(grid, puzzle.sevens)
            puzzle.MODULUS = 1500
            show(grid, puzzle.sevens)
    """)
    assert re.findall(r"\[.*\]", answer.out) == ["[5]", "[6]", "[7]", "[7, 1007]", "[7, 1507]"]
    assert "no kernel is named" not in read_logs(peers)


def test_a_search_has_the_variables_of_its_grid_and_outlives_it(script) -> None:
    answer = script("""
        @zlb.kernel
        def waits(n: int) -> bool:
            while not os.path.exists(os.environ["GATE"]):
                time.sleep(0.01)
            return n == 3

        os.environ["GATE"] = os.path.abspath("../gate")
        with zlb.Grid(env=["GATE"]) as grid:
            job = grid.search(waits, range(100), until="all")
        open(os.environ["GATE"], "w").close()
        print([hit.n for hit in job.result()], [one.name for one in threading.enumerate() if "grid" in one.name])
    """)
    assert answer.out == "[3] []\n"


def test_a_dashboard_sees_the_integers_the_hits_and_the_id_of_the_search(client, zlb, peers) -> None:
    (peers.home / "slow.py").write_text(f"{HEAD}LIES = ''\n{WHERE}")
    where = f"--peer={peers.endpoints[0]}", f"--state-dir={peers.state_dir}"
    running = client(
        f"--algo={peers.home / 'slow.py'}", "--range=:1G", "--all", "--json", "--name=seen", *where
    )
    running.wait_for_event("hit")
    jobs = []
    while not any(int(job["done"]) and int(job["hits"]) for job in jobs):
        assert running.popen.poll() is None
        events = zlb("top", "--once", "--json", *where).events
        jobs = [event for event in events if event["event"] == "job" and event["size"] == str(10**9)]
    [job] = jobs
    assert job["status"] == "running"
    assert [note.job for note in SearchNotes(peers.state_dir).list_open()] == [job["search"]]
    assert running.end(signal.SIGINT) == 130


def test_a_peer_that_runs_no_functions_never_runs_the_kernel(spawn, submit, tmp_path) -> None:
    mark = tmp_path / "mark"
    body = f"    os.close(os.open({str(mark)!r}, os.O_CREAT))\n    return False\n"
    (tmp_path / "marks.py").write_text(f"{HEAD}@zlb.kernel\ndef marks(n: int) -> bool:\n{body}")
    endpoint = start_peer_without_functions(spawn).endpoint
    answer = submit(f"--algo={tmp_path / 'marks.py'}", "--range=:10", f"--peer={endpoint}")
    assert (answer.code, mark.exists()) == (6, False), answer.err


def test_trackers_supply_the_peers_and_keep_no_job(cluster, environment, tmp_path) -> None:
    cluster.peer()
    (tmp_path / "main.py").write_text(
        f"{HEAD}@zlb.kernel\ndef mine(n: int) -> bool:\n    return n == 5\n"
        "print(zlb.Grid(sys.argv[1]).search(mine, range(100), timeout=600).result()[0].n)\n"
    )
    command = [sys.executable, os.fspath(tmp_path / "main.py"), cluster.endpoints["a"]]
    ended = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert ended.stdout == "5\n", ended.stderr
    assert "ends with this program" in ended.stderr
    assert [json.dumps(job) for job in cluster("jobs", "--json").events if job["kernel"] == "mine"] == []


def test_a_failed_search_prints_the_command_for_the_corrected_kernel(peers, search, submit, tmp_path):
    source = (
        HEAD
        + "@zlb.kernel\ndef fails(n):\n    time.sleep(0.001)\n    return 1 // (n - 700) > 1 or n % 100 == 7\n"
    )
    (peers.home / "fails.py").write_text(source)
    failed = search("fails.py", "-r:1000", "--all", "--chunk=50", f"--checkpoint={tmp_path}/saved")
    (peers.home / "fails.py").write_text(source.replace("1 // (n - 700) > 1 or ", ""))
    rest = submit(*read_hint(failed.err)[0][1:])
    assert (failed.code, rest.code) == (6, 0) and failed.integers
    assert sorted(failed.integers + rest.integers) == list(range(7, 1000, 100))


def test_a_hung_worker_is_replaced_and_its_slice_repeated_elsewhere(peers, script):
    """It stops at an integer, after it has returned other slices."""
    answer = script(f"""
        import signal, zlb.sent.slice_machines
        import zlb.sent.kernel_calls  # first, or a slice of 2 s on a busy machine would count as a long integer
        zlb.sent.slice_machines.OVERDUE_S_MIN = 2
        HUNG = {str(peers.home.parent / uuid.uuid4().hex)!r}

        @zlb.kernel
        def hangs(n):
            time.sleep(0.001)
            os.environ["SEEN"] = seen = str(int(os.environ.get("SEEN", 0)) + 1)
            if seen == "2500" and not os.path.exists(HUNG):
                open(HUNG, "w").write(socket.gethostname())
                os.kill(os.getpid(), signal.SIGSTOP)
            return n % 1000 == 7

        print([hit.n for hit in zlb.Grid().search(hangs, range(6000), until="all").result()], open(HUNG).read())
    """)
    hits, _, hung = answer.out.strip().rpartition(" ")
    assert json.loads(hits) == list(range(7, 6000, 1000)) and hung.startswith("peer-")
    assert "so others have searched its integers" in answer.err
