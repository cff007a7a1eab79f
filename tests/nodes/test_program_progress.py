"""A program's progress on its way to a dashboard, in the simulator."""

import random
from functools import partial

import pytest

from tests.sim_harness.calls import Call, CallsScenario
from tests.support.programs import list_jobs, make_status
from zlb.calls.client.tally import ProgramTallies
from zlb.core.limits import PROGRESS_PEERS_MAX, SECOND, STATUS_PROGRAMS_MAX
from zlb.nodes.dashboard import DashboardNode, ReportedNode
from zlb.nodes.program_board import ProgramBoard
from zlb.protocols.calls import submitter
from zlb.protocols.calls.events import OrderReceived
from zlb.protocols.calls.progress import ProgressTable
from zlb.protocols.membership.permissions import GridRole, LocalRole, Operation
from zlb.web.totals import GridTotals
from zlb.wire.call_messages import RunOrder
from zlb.wire.status_messages import CallsStatus, NodeStatus


class WatchedProgram:
    def __init__(self, peers, trusts=lambda node: True):
        self.scenario = scenario = CallsScenario(1, [Call(9000 * SECOND, 2)], peers=peers)
        self.world, tallies = scenario.world, ProgramTallies()
        self.tally = tallies.add_map("f", 100)
        self.dashboard = DashboardNode("u", 1, scenario.endpoints, random.Random(1), trusts, {})
        self.world.add("u", lambda *_: self.dashboard, scenario._make_cpu, crashes=False)
        self.world.run(1)
        self.node("s").progress.read = tallies.report

    def node(self, name):
        return self.world.machines[name].node

    def after(self, seconds):
        self.world.run(self.world.now + seconds * SECOND)
        return self.dashboard.observe(self.world.now)

    def list_reports(self):
        programs = {name: self.node(name).calls.list_programs(self.world.now) for name in self.scenario.peers}
        return {name: rows[0] for name, rows in programs.items() if rows}


@pytest.mark.slow
def test_a_few_peers_get_reports_and_only_when_there_is_news():
    program = WatchedProgram(peers=5)
    program.after(30)
    reports = program.list_reports()
    assert len(reports) == PROGRESS_PEERS_MAX and all(row.age_ns > 20 * SECOND for row in reports.values())
    for _ in range(100):
        program.tally.add(1, "p0")
        program.world.run(program.world.now + SECOND // 20)
    ((line, *_),) = program.after(3).programs
    assert (line.done, line.size, line.status) == (100, 100, "running")
    assert all(row.report.sequence <= 7 for row in program.list_reports().values())


@pytest.mark.slow
def test_another_peer_takes_over_from_one_that_has_died():
    program = WatchedProgram(peers=4)
    program.after(10)
    victim = next(iter(program.list_reports()))
    program.scenario.isolate(victim)
    seen = program.after(20)
    assert (list(seen.dead), seen.hidden, len(program.list_reports())) == ([victim], [], 4)
    program.scenario.isolate("")
    assert not program.after(60).dead


@pytest.mark.slow
def test_a_new_peer_at_the_same_endpoint_replaces_a_dead_one():
    program = WatchedProgram(peers=2)
    program.after(10)
    program.scenario.isolate("p1")
    assert list(program.after(20).dead) == ["p1"]
    scenario, endpoint = program.scenario, program.scenario.endpoints[1]
    boot = partial(scenario._boot, "successor", endpoint, scenario.endpoints[:1])
    program.world.add("successor", boot, scenario._make_cpu, endpoint)
    seen = program.after(60)
    assert ([peer.node for peer in seen.peers], seen.dead) == (["p0", "successor"], {})


def test_a_peer_that_says_goodbye_is_not_dead():
    program = WatchedProgram(peers=2)
    program.after(10)
    program.world.call(program.world.now, "p1", lambda node, now: node.on_stop(now))
    seen = program.after(3)
    assert ([peer.node for peer in seen.peers], seen.dead, seen.hidden) == (["p0"], {}, [])


def test_the_last_report_precedes_the_goodbye():
    program = WatchedProgram(peers=1)
    program.after(10)
    program.tally.add(100, "p0")
    program.tally.finish(is_complete=True)
    program.world.call(program.world.now, "s", lambda node, now: node.on_stop(now))
    assert [job.line.status for job in program.after(3).programs] == ["complete"]


def test_a_peer_that_may_not_watch_gets_no_report():
    program = WatchedProgram(peers=2)
    program.node("s").neighbours.permits = lambda node, operation: (
        (node, operation) != ("p0", Operation.WATCH)
    )
    program.after(10)
    assert list(program.list_reports()) == ["p1"]


@pytest.mark.parametrize(("is_volunteer", "orders"), [(False, 1), (True, 0)])
def test_a_program_takes_orders_from_its_peers_but_not_from_volunteers(monkeypatch, is_volunteer, orders):
    program, order, received = WatchedProgram(peers=1), RunOrder("r-222222", "cancel"), []
    monkeypatch.setattr(submitter, "OrderReceived", lambda got: received.append(got) or OrderReceived(got))
    program.tally.job = order.job
    program.after(10)
    host = program.node("p0").calls
    assert (host.find_program(order.job), host.find_program("r-333333")) == ("s", None)
    if is_volunteer:
        program.node("s").calls.peers.volunteers.add("p0")
    host.on_order(program.world.now, "s", order)  # the frame is lost, and sent again
    program.after(30)
    assert received == [order] * orders


def test_a_guest_cannot_make_up_programs():
    seen = WatchedProgram(peers=1, trusts=lambda node: node == "u").after(10)
    assert seen.nodes["p0"].status.programs and not seen.programs


@pytest.mark.parametrize(
    ("links", "changes", "age_s", "status", "detail", "eta_s"),
    [
        (["linked", "ended"], {}, 10, "running", "", 30),
        (["linked"], {}, 40, "running", "no call has ended for 40 s", None),
        (["linked"], {"per_s": 0.01}, 40, "running", "", 6000),
        (["ended", "silent"], {}, 1, "running", "the program does not answer", None),
        (["ended"], {}, 1, "failed", "the program ended early, or lost its peers", 30),
        (["ended"], {"state": "complete", "failed": 0}, 1, "complete", "", None),
        (["ended"], {"state": "complete", "failed": 1}, 1, "failed", "", None),
        (["linked"], {"state": "cancelled"}, 1, "failed", "", None),
        (["linked"], {"state": "cancelled", "failed": 0}, 1, "cancelled", "", None),
    ],
)
def test_a_job_follows_its_report_and_its_program(links, changes, age_s, status, detail, eta_s):
    ((line, _, progress, _),) = list_jobs(
        *(make_status(link=link, **changes) for link in links), now=age_s * SECOND
    )
    assert (line.status, line.detail, progress.eta_s) == (status, detail, eta_s)
    assert line.elapsed_ns == (20 + age_s * (status == "running")) * SECOND


def test_an_older_report_does_not_replace_a_newer_one():
    (job,) = list_jobs(make_status(sequence=2, done=50), make_status(sequence=1))
    assert job.line.done == 50


def test_a_peer_keeps_running_programs_and_the_last_ended_ones():
    store = ProgressTable()
    for number in range(20):
        store.keep(0, f"g-{number}", make_status().report)
    store.forget_old(["g-0"])
    kept = [row.submitter for row in store.list_status(0, {})]
    assert (kept[0], kept[-1], len(kept)) == ("g-19", "g-0", STATUS_PROGRAMS_MAX + 1)


def test_totals_survive_restarts_and_absences():
    totals = GridTotals()
    for counts in (5, 1), (9, 3), None, (9, 3), (2, 0), (2, 1):
        totals.update({"p": ReportedNode(NodeStatus(call_totals=counts), 0, "p")} if counts else {})
    assert totals.grid == {"done": 11, "failed": 4, "searched": 0} and totals.by_peer["p"]["failed"] == 4


@pytest.mark.parametrize(
    ("asker", "role", "own_role", "is_shown"),
    [
        ("ann.a.u-1", GridRole.SUBMITTER, GridRole.OWNER, True),
        ("bob.b.u-1", GridRole.SUBMITTER, GridRole.OWNER, False),
        ("bob.b.u-1", GridRole.TRACKER, GridRole.SUBMITTER, False),
        ("boss.o.u-1", GridRole.OWNER, GridRole.SUBMITTER, True),
        ("lab.l.u-1", LocalRole.SELF, GridRole.SUBMITTER, False),
        ("lab.l.u-1", LocalRole.SELF, GridRole.OWNER, True),
        ("u-1", LocalRole.SELF, LocalRole.SELF, True),
    ],
)
def test_only_the_submitter_and_the_owner_see_what_a_program_has_raised(asker, role, own_role, is_shown):
    peer = WatchedProgram(peers=1).node("p0")
    peer.neighbours.role_of = lambda node: role
    peer.neighbours.find_own_role = lambda: own_role
    error = "KeyError: 'patient-4711'"
    calls = CallsStatus("ann.a.g-1", 0, 1, 1, error)
    status = NodeStatus(calls=(calls,), programs=(make_status("ann.a.g-1", last_error=error),))
    shown = peer._hide_errors(status, asker, asker)
    assert repr(shown).count(error) == 2 * is_shown and len(shown.programs) == len(shown.calls) == 1
    if isinstance(own_role, GridRole):  # forwarded by the asker for another machine
        assert error not in repr(peer._hide_errors(status, "eve.e.u-1", asker))


@pytest.mark.parametrize("errors", [("", "KeyError"), ("KeyError", "")])
def test_a_copy_without_the_traceback_does_not_hide_it(errors):
    board = ProgramBoard()
    for error in errors:
        board.add(0, make_status("g-1", last_error=error))
    assert [job.progress.last_error for job in board.list_jobs(0, ())] == ["KeyError"]
