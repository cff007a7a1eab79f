"""How many results spot checks repeat, and what becomes of the others. The test plays the machines."""

from unittest.mock import Mock

import pytest

import zlb
from zlb.calls.client.referee import Referee
from zlb.calls.exchange.command_errors import CommandFailed, decline
from zlb.calls.exchange.plain_data import encode_error, encode_results
from zlb.calls.packing.call_batch import Returned
from zlb.calls.packing.volunteer_results import DataResults
from zlb.drivers.state_dir import State
from zlb.protocols.search.verification.trust import PROBATION, STRANGER
from zlb.wire.call_batches import Died, NotRun

CALLS = 14
NO_LABEL, CRASH = NotRun("no trusted machine can repeat it"), Died("SIGSEGV")
LACKS = NO_LABEL, decline("tool: command not found"), ModuleNotFoundError("torch")
RUNNING = []
"""The batches that were taken and have not ended. After a failed test, they would keep Python from exiting."""


def end(batch, where, outcome):
    """`outcome` is a result, an exception, or the end of a batch without either."""
    RUNNING.remove(batch)
    batch.is_unrepeatable = outcome is NO_LABEL
    batch.where = "" if batch.is_unrepeatable else where
    if outcome is NO_LABEL or outcome is CRASH:
        batch.end(outcome)
        return
    values, errors = (
        ([None], {0: (encode_error(outcome, ""), "")}) if isinstance(outcome, Exception) else ([outcome], {})
    )
    batch.data = DataResults(encode_results(values, errors, [], None))
    batch.end(Returned(b"", 1, False))


class Program:
    """A grid with the volunteer `eve` and the trusted peer `lab`."""

    def __init__(self, folder, monkeypatch, records):
        with State(folder) as state:
            state.save([STRANGER._replace(in_a_row=PROBATION).to_standing(name) for name in records])
        self.referee = Referee(State(folder), "me", lambda node: node == "eve", Mock())
        self.futures = []
        monkeypatch.setattr("zlb.workspace.warned._warned", set())
        monkeypatch.setattr("zlb.api.machines.GridMachines.start_runner", self._start_runner)
        self.grid = zlb.Grid(volunteers=True)

    def _start_runner(self, queue, wait_s, feed, on_output):
        self._feed = feed
        return Mock(is_remote=False, is_engine=False, slots=1, referee=self.referee)

    def take(self):
        batches = list(iter(lambda: self._feed(0), None))
        RUNNING.extend(batches)
        return batches

    def submit(self, count=CALLS, share="0.000000000000001", outcome=1.0):
        """Let the volunteer answer new calls. Return the checks that follow."""
        options = self.grid.options(verify=f"spot:{share}", retries=0)
        self.futures += [options.submit(abs, 1) for _ in range(count)]
        for batch in self.take():
            end(batch, "eve", outcome)
        return self.take()

    def finish(self, checks, outcome):
        """Let all trusted runs end like that. Return how many were open in each round."""
        rounds = []
        while checks:
            rounds.append(len(checks))
            for batch in checks:
                end(batch, "lab", outcome)
            checks = self.take()
        return rounds

    @property
    def results(self):
        done = [future for future in self.futures if future.done() and not future.cancelled()]
        return [future.result() for future in done if not future.exception()]


@pytest.fixture
def start(tmp_path, monkeypatch):
    programs = []

    def start(*records):
        programs.append(Program(tmp_path, monkeypatch, records))
        return programs[0]

    yield start
    (program,) = programs
    unfinished = [future for future in program.futures if not future.done()]
    program.finish(RUNNING[:] + program.take(), CRASH)
    program.grid.shutdown()
    program.referee.close()
    assert not unfinished


@pytest.mark.parametrize(("record", "count"), [("calls eve", 2), ("eve", PROBATION)])
def test_only_the_first_results_are_repeated_and_the_rest_wait_for_all_of_them(start, record, count):
    program = start(record)
    first, *others = program.submit()
    assert program.finish(others, 1.0) == [count - 1] and len(program.results) == count - 1
    assert program.finish([first], 1.0) == [1] and len(program.results) == CALLS


@pytest.mark.parametrize("outcome", [CRASH, OSError(), CommandFailed("exit code 1", 1, b"", b"")])
def test_no_result_is_accepted_because_its_check_has_failed(start, outcome):
    program = start("calls eve")
    program.finish(program.submit(), outcome)
    assert program.results == []


def test_aborted_checks_are_replaced_and_find_the_cheat(start):
    program = start("calls eve")
    for check in program.submit(outcome="forged"):
        end(check, "lab", CRASH)
    program.finish(program.take(), "right")
    assert program.results == ["right"] * (CALLS - 2) and program.referee.is_banned("eve")


def test_a_result_waits_for_earlier_samples_only_and_replaces_an_aborted_one(start):
    program = start("calls eve")
    program.finish(program.submit(2), 1.0)
    earlier, _, later, _ = (program.submit(1, share) for share in ["1", "0.000000000000001"] * 2)
    assert len(program.results) == 2
    program.finish(earlier, 1.0)
    assert len(program.results) == 4
    assert program.finish(later, CRASH) == [1, 1] and len(program.results) == 4


def test_a_probation_that_cannot_end_is_not_limited_to_two_checks_at_a_time(start):
    program = start("calls eve")
    assert program.finish(program.submit(), 1.0 + 1e-9) == [2, 4, 8]


@pytest.mark.parametrize("record", ["calls eve", "eve"])
@pytest.mark.parametrize("lack", LACKS)
def test_work_that_only_a_proven_volunteer_can_do_is_accepted_and_earns_no_trust(start, lack, record, caplog):
    program = start(record)
    program.finish(program.submit(), lack)
    assert len(program.results) == CALLS and caplog.text.count("unchecked") == 1
    assert program.referee.is_on_probation("eve")


@pytest.mark.parametrize("lack", LACKS)
@pytest.mark.parametrize("case", ["newcomer", "doubted", "sampled"])
def test_other_work_that_cannot_be_repeated_fails(start, lack, case, caplog):
    program = start() if case == "newcomer" else start("calls eve", "eve")
    if case == "doubted":
        program.referee.doubt("eve")
    program.finish(program.submit(share="1") if case == "sampled" else program.submit(), lack)
    assert program.results == [] and ("must first pass" in caplog.text) == (case != "sampled")


def test_a_trusted_error_stands_if_its_second_run_finds_no_machine(start):
    program = start("calls eve")
    (check,) = program.submit(1)
    end(check, "lab", OSError())
    program.finish(program.take(), NO_LABEL)
    assert program.results == []


def test_a_volunteers_own_lack_is_checked(start):
    program = start("calls eve")
    program.finish(program.submit(outcome=LACKS[1]), "right")
    assert program.results == ["right"] * CALLS


def test_a_pass_ends_the_further_checks_that_misses_have_allowed(start):
    program = start("calls eve")
    program.finish(program.submit(3), CRASH)
    program.finish(program.submit(1), 1.0)
    assert program.finish(program.submit(), 1.0) == [1]
