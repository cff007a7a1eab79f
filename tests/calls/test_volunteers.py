"""Programs on real peers with the worker role, of which one does whatever `IS_HOSTILE` lets a function do."""

import os
import pickle
import random
import sys
import time
from collections import OrderedDict
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

import zlb
from tests.support.grid_machines import GridMachines
from tests.support.processes import BEGUN_S, ENOUGH_S, _run, spawning, start_peer
from tests.support.waiting import wait_until
from zlb.calls.packing.volunteer_setup import WITHHELD
from zlb.commands.command_call import CommandCode
from zlb.commands.endings import read_ending
from zlb.commands.execution import ShellCommand
from zlb.commands.settings import CommandSettings
from zlb.core.endpoints import shown, with_key
from zlb.drivers.curve import own_curve_key
from zlb.membership.bans import list_bans
from zlb.protocols.membership.admission import fingerprint_of
from zlb.protocols.membership.permissions import GridRole
from zlb.protocols.search.coordinator.ledger import Ledger

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def volunteers(environment, tmp_path_factory):
    machines = GridMachines(SimpleNamespace(add_host=lambda: None), tmp_path_factory.mktemp("volunteers"))
    lab, endpoints, state_dirs = machines.add("lab"), {}, {}
    with spawning(environment) as spawn:
        for name in ("ann", "bob", "eve", "trusted"):
            role = GridRole.SUBMITTER if name == "trusted" else GridRole.WORKER
            state_dir = state_dirs[name] = machines.add(name, role).state_dir
            more = {"ZLB_STATE_DIR": str(state_dir), "IS_HOSTILE": "yes" * (name == "eve")}
            peer = start_peer(spawn, "--functions-from", lab.fingerprint, "--nice", "0", more=more)
            endpoints[name] = with_key(shown(peer.endpoint), own_curve_key(state_dir).public)
        yield SimpleNamespace(state_dir=lab.state_dir, endpoints=endpoints, state_dirs=state_dirs)


@pytest.fixture
def open_grid(volunteers, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("trust.json", "bans.json"):
        (volunteers.state_dir / name).unlink(missing_ok=True)

    def open_grid(*names, slots=None, **options):
        where = [volunteers.endpoints[name] for name in names]
        grid = zlb.Grid(
            *where, state_dir=volunteers.state_dir, **{"volunteers": True, "env": ["TZ"]} | options
        )
        if grid._machines.uses_volunteers:
            wait_until(lambda: grid.count_slots() == (slots or len(names)))
        return grid

    return open_grid


def is_hostile():
    return bool(os.environ.get("IS_HOSTILE"))


def forge_square(n):
    return n * n + is_hostile()


def list_distrusted(volunteers):
    return [ban.node.partition(".")[0] for ban in list_bans(volunteers.state_dir).values()]


def test_volunteers_are_idle_unless_the_program_asks_for_them(open_grid):
    with open_grid("ann", volunteers=False) as grid, pytest.raises(zlb.Refused, match=r"volunteers=True"):
        grid.submit(abs, -1)


def test_a_worker_that_submits_learns_which_role_it_needs(volunteers):
    grid = zlb.Grid(volunteers.endpoints["bob"], state_dir=volunteers.state_dirs["ann"], volunteers=True)
    with grid, pytest.raises(zlb.Refused, match=r"^bob: it refused: a worker may not .* as submitter"):
        grid.submit(abs, -1)


def test_results_and_exceptions_arrive_as_data(open_grid):
    class Odd(ZeroDivisionError):
        pass

    def fail():
        raise Odd("\x1b[2Jno")

    value = {"a": (1, 2.5, {3}), (1, 2): [None, b"x", 10**30, 1j]}
    with open_grid("ann") as grid:
        assert grid.submit(lambda: value).result() == value
        array = grid.submit(np.arange, 100_000).result()
        assert array.flags.writeable and np.array_equal(array, np.arange(100_000))
        assert list(grid.map(abs, range(-2000, 0))) == list(range(2000, 0, -1))
        error = grid.submit(fail).exception()
        assert type(error) is ZeroDivisionError and str(error) == r"Odd: \x1b[2Jno"
        assert "in fail" in str(error.__cause__) and error.__notes__[0] == "raised on ann"
        assert type(grid.submit(sys.exit, 3).exception()) is RuntimeError
        first, second = grid.map(lambda n: [OrderedDict()] * n, [1, 0], return_exceptions=True)
        assert type(first) is TypeError and "collections.OrderedDict" in str(first) and second == []
        printer = grid.submit(print, "x" * 2_000_000)
        assert printer.result() is None and printer.output.endswith("is dropped]\n")


def test_a_trusted_peer_follows_the_same_rules_in_a_program_with_volunteers(open_grid, monkeypatch):
    monkeypatch.setattr(sys, "argv", ["project/job.py", "--token", "secret"])
    for name in ("ann", "trusted"):
        with open_grid(name) as grid:
            assert type(grid.submit(OrderedDict).exception()) is TypeError
            assert grid.submit(lambda: sys.argv).result() == ["job.py", WITHHELD]
    with open_grid("trusted", volunteers=False) as grid:
        assert grid.submit(lambda: OrderedDict(argv=sys.argv)).result() == {"argv": sys.argv}


@pytest.mark.parametrize("padding", [0, 100_000])
def test_a_pickle_of_a_volunteer_is_never_loaded(open_grid, tmp_path, padding):
    class Trap:
        def __reduce__(self):
            return os.mkdir, (str(tmp_path / "loaded"),)

    def send_pickle(how):
        from zlb.workspace.notices import result_format

        result_format.is_data = False
        if how == "file":
            Path("out").write_text("x")
        return Trap(), bytes(padding)

    with open_grid("eve") as grid:
        errors = [grid.submit(send_pickle, "return").exception()]
        errors += [grid.options(outputs="out").submit(send_pickle, "file").exception()]
        for options in ({}, {"progress": True}, {"checkpoint": tmp_path / "db"}):
            errors += grid.map(send_pickle, ["return"] * 3, return_exceptions=True, **options)
    assert all(type(error) is zlb.JobFailed and "not valid data" in str(error) for error in errors)
    assert {path.name for path in tmp_path.iterdir()}.isdisjoint({"loaded", "out"})
    pickle.loads(pickle.dumps(Trap()))
    assert (tmp_path / "loaded").exists()


def test_a_map_under_quorum_is_exact_and_the_forger_is_banned(open_grid, volunteers, caplog):
    with open_grid("ann", "bob", "eve") as grid:
        results = grid.options(verify="quorum:2").map(forge_square, range(3000), checkpoint="db")
        assert list(results) == [n * n for n in range(3000)]
        wait_until(lambda: grid.count_slots() == 2)
    (ban,) = [text for text in caplog.messages if "banned" in text]
    assert ban.startswith("eve is banned") and "unban eve." in ban
    assert list_distrusted(volunteers) == ["eve"]
    with open_grid("ann", "eve", slots=1) as grid:
        assert list(grid.map(forge_square, range(3001), checkpoint="db")) == [n * n for n in range(3001)]
        wait_until(lambda: "see zlb grid bans" in caplog.text)


def test_a_variable_that_calls_read_but_do_not_get_bans_nobody(open_grid, volunteers, monkeypatch):
    monkeypatch.setenv("RATE", "2")
    with open_grid("ann") as grid:
        assert grid.options(verify="spot:1").submit(lambda: os.environ.get("RATE")).result() == "2"
    assert not list_distrusted(volunteers)


def test_only_agreed_files_are_written_and_an_error_is_only_a_vote(open_grid, volunteers):
    def write(n):
        if is_hostile() and n < 3:
            raise MemoryError
        Path(f"{n}.txt").write_text("forged" if is_hostile() else str(n))
        os.utime(f"{n}.txt", (4e9, 4e9))

    with open_grid("ann", "bob", "eve") as grid:
        checked = grid.options(verify="quorum:2", outputs="*.txt")
        list(checked.map(write, range(3)))
        assert grid.count_slots() == 3
        list(checked.map(write, range(3, 9)))
        assert type(checked.submit(divmod, 1, 0).exception()) is ZeroDivisionError
    assert [path.read_text() for path in sorted(Path().iterdir())] == list("012345678")
    assert all(path.stat().st_mtime < 4e9 for path in Path().iterdir())
    assert list_distrusted(volunteers) == ["eve"]


def test_a_quorum_that_cannot_be_reached_says_why_and_bans_nobody(open_grid, volunteers):
    with open_grid("ann", "eve") as grid:
        two, three = (grid.options(verify=f"quorum:{copies}") for copies in (2, 3))
        futures = {
            "can run it: add a machine": three.submit(abs, 1),
            "differ: add a machine": two.submit(forge_square, 2),
            "last digits": two.submit(lambda: 0.1 + 1e-12 * is_hostile()),
        }
        for text, future in futures.items():
            with pytest.raises(zlb.JobFailed, match=text):
                future.result(ENOUGH_S)
        results = two.map(lambda n: n + (n == 150 and is_hostile()), range(200), return_exceptions=True)
        assert [n for n, result in enumerate(results) if result != n] == [150]
    assert not list_distrusted(volunteers)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("verify", ["quorum:2", "spot:1"])
def test_the_order_of_a_set_of_strings_gets_no_honest_volunteer_banned(open_grid, volunteers, verify):
    with open_grid("ann", "bob") as grid:
        orders = grid.options(verify=verify).map(lambda _: "".join(set("abcdefghijklmnop")), range(4))
        assert len(set(orders)) == 1
    assert not list_distrusted(volunteers)


def test_verified_calls_take_futures_time_out_and_can_be_cancelled(open_grid, tmp_path):
    def hang(marker, seconds=ENOUGH_S):
        Path(marker).touch()
        time.sleep(seconds)

    def hang_the_second_time(marker):
        return hang(f"{marker}2") if os.path.exists(marker) else Path(marker).touch()

    with open_grid("ann", "bob", initializer=os.umask, initargs=[0o27]) as grid:
        checked = grid.options(verify="quorum:2")
        assert checked.submit(sum, checked.submit(np.ones, 10_000)).result() == 10_000
        for variant in (grid, checked):
            checked.submit(hang, tmp_path / "hung", 0).result()  # a worker's first call imports this module
            error = variant.options(timeout=BEGUN_S).submit(hang, tmp_path / "hung").exception()
            assert type(error) is TimeoutError and "in hang" in str(error.__cause__.__cause__)
        future = checked.submit(hang_the_second_time, tmp_path / "run")
        wait_until((tmp_path / "run2").exists)
        assert future.cancel() and checked.submit(os.umask, 0o27).result(ENOUGH_S / 2) == 0o27


def test_a_spot_check_writes_only_the_files_of_the_trusted_machine(open_grid):
    def write(n):
        Path(f"{n}.txt").write_text("forged" if is_hostile() else str(n))

    with open_grid("eve") as grid:
        checked = grid.options(verify="spot:0.01", outputs="*.txt")
        assert checked.submit(write, 1).exception() is None and Path("1.txt").read_text() == "1"
        with pytest.raises(zlb.JobFailed, match="banned"):
            checked.submit(write, 2).result(ENOUGH_S)


def test_a_command_runs_on_a_volunteer_and_a_forged_result_is_reported(open_grid):
    command = ShellCommand("", CommandCode("echo found", ()), "", CommandSettings(), "")
    with open_grid("eve") as grid:
        assert list(grid.map(command, [((), "")] * 4)) == [(b"found\n", b"")] * 4
    assert "not the output" in read_ending(("text", 1), None).error


def test_commands_run_on_volunteers_under_a_quorum(open_grid, volunteers, environment):
    peers = [word for name in ("ann", "bob", "eve") for word in ("--peer", volunteers.endpoints[name])]
    script = "echo {}$IS_HOSTILE; echo e >&2; echo {} > {}.out; exit $(({} == 5 ? 7 : 0))"
    options = "--volunteers", "--verify", "quorum:2", "--json", "-k", "--return", "{}.out"
    variables = environment | {"ZLB_STATE_DIR": str(volunteers.state_dir)}
    answer = _run("zlb.cli.main", ("run", *peers, *options, script, ":::", *"123456"), variables)
    items = [(item["exit_code"], item["stdout"], item["stderr"]) for item in answer.events[:-1]]
    assert items == [(7 * (n == 5), f"{n}\n", "e\n") for n in range(1, 7)], answer.err
    assert answer.code == 6 and sorted(os.listdir()) == [f"{n}.out" for n in "123456"]


def make_lazy_kernels():
    """Return a kernel of integers and one of words, of which the hostile peer finds nothing."""

    @zlb.kernel
    def sevens(n: int) -> bool:
        time.sleep(0.001)
        return n % 100 == 7 and not os.environ.get("IS_HOSTILE")

    @zlb.kernel
    def ends_in_seven(word: bytes) -> bool:
        return word.endswith(b"07") and not os.environ.get("IS_HOSTILE")

    return sevens, ends_in_seven


@pytest.mark.parametrize(
    "names", [("eve", "trusted"), ("eve", "ann"), ("ann",), ("ann", "bob")], ids="+".join
)
def test_a_lazy_volunteer_hides_no_hit_and_no_search_waits_for_a_second(open_grid, volunteers, names):
    sevens, _ = make_lazy_kernels()
    with open_grid(*names) as grid:
        hits = grid.search(sevens, range(1000), until="all").result()
    assert sorted(hit.n for hit in hits) == list(range(7, 1000, 100))
    assert set(list_distrusted(volunteers)) <= {"eve"}


def test_a_lazy_volunteer_hides_no_word(open_grid):
    Path("words").write_text("".join(f"w{n:03}\n" for n in range(1000)))
    with open_grid("eve", "ann") as grid:
        assert len(grid.search(make_lazy_kernels()[1], words="words", until="all").result()) == 10


def test_with_verify_none_a_volunteers_answer_counts_alone(open_grid):
    with open_grid("eve") as grid:
        assert grid.search(make_lazy_kernels()[0], range(300), until="all", verify="none").result() == []


def test_a_volunteer_that_fails_a_check_of_calls_loses_its_part_of_a_running_search(
    open_grid, volunteers, caplog, monkeypatch
):
    machine = fingerprint_of(own_curve_key(volunteers.state_dirs["ann"]).public)
    authors, report = [], Ledger.report

    def note_author(ledger, *arguments, **options):
        update = report(ledger, *arguments, **options)
        authors[:] = ledger.list_authors()
        return update

    monkeypatch.setattr(Ledger, "report", note_author)
    with open_grid("ann", "trusted") as grid:
        job = grid.search(make_lazy_kernels()[0], range(10**6), until="all", verify="spot:0.01")
        wait_until(lambda: any(machine in author for author in authors))
        grid._calls.find_referee().ban(f"ann.{machine}.p-1", "it lied")
        wait_until(lambda: "searched again" in caplog.text)
        job.cancel()


def test_a_second_call_that_draws_from_one_generator_fails_but_a_check_does_not(open_grid):
    rng = random.Random(1)
    with open_grid("ann") as grid:
        checked = grid.options(verify="spot:1")
        assert checked.submit(random.Random.random, rng).result() == random.Random(1).random()
        assert "same random numbers" in str(checked.submit(random.Random.random, rng).exception())
