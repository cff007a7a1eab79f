"""How runs are shared between tabs and the executor without them. The test plays the tabs, the desk and the clock."""

import itertools
import threading

import pytest

from tests.support.waiting import wait_until
from zlb.browsers.desks import Cut, Desk
from zlb.browsers.sessions import STALL_S, STALLED
from zlb.browsers.tab_runs import FIRST_COUNT, LATE_S, REVIEW_LATE_S, SLICE_S, Tab, TabRuns
from zlb.core.events import JobProgress, WorkerAccused
from zlb.core.limits import SECOND, SLOTS_MAX
from zlb.core.work import Hit, Searched, SearchRange
from zlb.kernels.lent_orders import Caught, Undecided, Unusable
from zlb.search.kernel_runs import KernelRuns

SIZE = 10**6
TICK = JobProgress(*[()] * len(JobProgress._fields))


class Home(KernelRuns):
    def __init__(self):
        super().__init__()
        self.runs, self.stopped, self.events, self.foreign = {}, [], [], 0

    def count_slots(self):
        return 1

    def on_event(self, event):
        self.events.append(event)

    def count_foreign(self, integers):
        self.foreign += integers

    def run(self, run_id, work):
        self.runs[run_id] = work

    def stop(self, run_id):
        self.stopped.append(run_id)

    def finish(self, run_id, busy_ns=SECOND // 2, hits=()):
        self._end(run_id, Searched(self.runs.pop(run_id).stop, hits, busy_ns))

    def close(self):
        pass


class PlayedDesk(Desk):
    """A tab's text names the verdict."""

    def __init__(self):
        self.has_program, self.refusal, self.reviewed = True, None, 0
        self.is_free = threading.Event()
        self.is_free.set()

    def cut(self, work):
        return Cut({"start": work.start, "stop": work.stop}, work) if self.has_program else None

    def prepare(self, n):
        return self.refusal

    def review(self, cut, text):
        self.is_free.wait()
        self.reviewed += 1
        verdicts = {"true": Searched(cut.work.stop, (), 0), "false": Caught("lied"), "raises": Undecided()}
        verdicts["hit"] = Searched(cut.work.stop, (Hit(cut.work.start, b""),), 0)
        verdicts["half"] = Searched(cut.work.start + 5, (), 0)
        return (verdicts | {"unusable": Unusable("no\x1bway")})[text]


class Line:
    def __init__(self):
        self.sent, self.ended = {}, []

    def send_run(self, run_id, fields):
        self.sent[run_id] = fields

    def end(self, reason, retry=False):
        self.ended.append((reason, retry))


class Rig:
    def __init__(self, confirms=False):
        self.home, self.desk, self.now, self.accused = Home(), PlayedDesk(), 0.0, []
        self.runs = TabRuns(
            self.home, self.desk, lambda *words: self.accused.append(words), lambda: self.now, confirms
        )
        self.ended = {}
        self._ids = itertools.count(1)

    def join(self, name="browser-a", cores=1, host=""):
        tab = Tab(name, cores, Line(), host)
        self.runs.join(tab)
        return tab

    def start(self, count, **fields):
        for run_id in itertools.islice(self._ids, count):
            self.runs.run(run_id, SearchRange("k", b"", run_id * SIZE, (run_id + 1) * SIZE, 9, **fields))

    def take(self):
        while ended := self.runs.take():
            assert ended[0] not in self.ended
            self.ended[ended[0]] = ended[1]
        return self.ended

    def answer(self, tab, run_id, text, busy_ms=10):
        self.runs.receive(tab, run_id, busy_ms, text)

    def await_end(self, run_id):
        wait_until(lambda: run_id in self.take())
        return self.ended[run_id]

    def pass_time(self, seconds):
        self.now += seconds
        self.runs.on_event(TICK)


@pytest.fixture
def rig():
    rig = Rig()
    yield rig
    rig.desk.is_free.set()
    rig.runs.close()


def test_home_and_each_core_of_a_tab_get_two_runs_and_home_the_first(rig):
    tab = rig.join(cores=2)
    assert rig.runs.count_slots() == 4, "one is spare"
    rig.start(8)
    assert (list(rig.home.runs), list(tab.line.sent)) == ([1, 4], [2, 3, 5, 6])
    rig.home.finish(1)
    assert list(rig.take()) == [1] and list(rig.home.runs) == [4, 7]


def test_home_gets_the_rest_that_a_slow_tab_has_left(rig):
    tab = rig.join()
    rig.start(6)
    rig.answer(tab, 2, "true")
    rest = SearchRange("k", b"", rig.await_end(2).stopped_at, 3 * SIZE, 9)
    rig.runs.run(99, rest)
    rig.home.finish(1)
    rig.take()
    assert list(tab.line.sent) == [2, 4, 6] and list(rig.home.runs) == [3, 99]


def test_slots_are_bounded(rig):
    for number in range(40):
        rig.join(f"browser-{number}", cores=16)
    assert rig.runs.count_slots() == SLOTS_MAX


def test_a_device_gets_its_runs_at_once(rig):
    tab = rig.join()
    rig.start(5, device="gpu")
    assert len(rig.home.runs) == 5 and not tab.line.sent


def test_a_tab_is_the_author_of_its_slice_and_the_next_is_sized_by_its_rate(rig):
    tab = rig.join()
    rig.start(2)
    rig.now += 0.1
    rig.answer(tab, 2, "true", busy_ms=100)
    assert rig.await_end(2) == Searched(2 * SIZE + FIRST_COUNT, (), SECOND // 10, author=tab.name)
    assert rig.home.foreign == FIRST_COUNT
    rig.start(1)
    assert tab.line.sent[3]["stop"] - 3 * SIZE == pytest.approx(10 * FIRST_COUNT * SLICE_S, abs=2)


@pytest.mark.parametrize(("claimed_ms", "busy_s"), [(0, 0.001), (1e9, FIRST_COUNT / SIZE / 2)])
def test_a_false_time_does_not_change_the_size_of_runs_much(rig, claimed_ms, busy_s):
    tab = rig.join()
    rig.start(2)
    rig.home.finish(1)
    rig.take()
    rig.now += 0.004 if claimed_ms == 0 else 1
    rig.answer(tab, 2, "true", claimed_ms)
    assert rig.await_end(2).busy_ns == pytest.approx(busy_s * SECOND, rel=0.01)


def test_a_tab_cannot_claim_to_be_much_faster_than_its_answer(rig):
    tab = rig.join()
    rig.start(2)
    rig.now += 2
    rig.answer(tab, 2, "true", busy_ms=0)
    assert rig.await_end(2).busy_ns == SECOND // 2


def test_a_cheat_is_accused_once_and_loses_all_its_runs_and_its_name(rig):
    tab = rig.join(cores=2)
    rig.start(6)
    rig.desk.is_free.clear()
    for run_id, text in (2, "false"), (3, "false"), (5, "true"):
        rig.answer(tab, run_id, text)
    rig.desk.is_free.set()
    assert [rig.await_end(run_id).stopped_at for run_id in (2, 3, 5, 6)] == [n * SIZE for n in (2, 3, 5, 6)]
    assert rig.accused == [(tab.name, "lied")]
    again = rig.join()
    assert again.line.ended == tab.line.ended == [("This browser is banned from the search: it lied.", False)]
    assert rig.runs.count_slots() == 1


def test_the_coordinators_accusation_bans_a_tab_and_is_not_for_home(rig):
    tab = rig.join()
    rig.runs.on_event(WorkerAccused("j", tab.name, "lied", 30, True))
    assert "banned" in tab.line.ended[0][0] and (rig.home.foreign, rig.home.events) == (-30, [])


def test_only_the_first_answer_of_its_own_tab_is_reviewed(rig):
    tab, other = rig.join(), rig.join("browser-b")
    rig.start(3)
    rig.desk.is_free.clear()
    rig.answer(other, 2, "false")
    rig.answer(tab, 2, "true")
    rig.answer(tab, 2, "false")
    rig.answer(other, 3, "true")
    rig.desk.is_free.set()
    rig.await_end(3)
    assert rig.desk.reviewed == 2 and not rig.accused


def test_a_tab_gets_nothing_for_a_result_before_its_review(rig):
    tab = rig.join()
    rig.start(5)
    rig.desk.is_free.clear()
    rig.answer(tab, 2, "true")
    assert not rig.take() and list(tab.line.sent) == [2, 4]
    rig.desk.is_free.set()
    rig.await_end(2)
    assert list(tab.line.sent) == [2, 4, 5]


def test_the_runs_of_a_tab_that_leaves_end_empty(rig):
    tab = rig.join()
    rig.start(4)
    rig.runs.leave(tab)
    assert rig.take() == {run_id: Searched(run_id * SIZE, (), 0) for run_id in (2, 4)}


def test_a_late_run_goes_to_no_other_tab_and_a_silent_tab_is_dismissed(rig):
    silent = rig.join()
    rig.start(4)
    other = rig.join("browser-b")
    rig.pass_time(LATE_S - 0.1)
    rig.home.finish(1)
    assert list(rig.take()) == [1] and list(rig.home.runs) == [3]
    rig.pass_time(0.1)
    assert list(rig.home.runs) == [3, 2] and not other.line.sent
    rig.answer(silent, 2, "false")
    assert not silent.line.ended
    rig.pass_time(STALL_S)
    assert silent.line.ended == [(STALLED, True)] and not rig.accused and list(rig.take()) == [1]


def test_a_run_goes_home_if_its_review_hangs(rig):
    tab = rig.join()
    rig.start(2)
    rig.desk.is_free.clear()
    rig.answer(tab, 2, "true")
    rig.pass_time(LATE_S)
    assert list(rig.home.runs) == [1]
    rig.pass_time(REVIEW_LATE_S)
    assert list(rig.home.runs) == [1, 2]


@pytest.mark.parametrize("text", ["raises", "unusable"])
def test_home_repeats_a_run_that_the_desk_cannot_decide(rig, text, caplog):
    tab = rig.join()
    rig.start(2)
    rig.answer(tab, 2, text)
    wait_until(lambda: not rig.take() and 2 in rig.home.runs)
    assert not rig.accused and not tab.line.ended
    is_over = text == "unusable"
    assert ("browsers cannot help" in caplog.text) == (rig.runs.count_slots() == 1) == is_over
    rig.start(1)
    assert (3 in tab.line.sent) != is_over and "\x1b" not in rig.runs.obstacle


def test_an_error_of_the_desk_ends_only_the_lending(rig):
    tab = rig.join()
    rig.start(2)
    rig.answer(tab, 2, "unknown")
    wait_until(lambda: not rig.take() and "internal error" in rig.runs.obstacle)
    rig.pass_time(REVIEW_LATE_S)
    assert 2 in rig.home.runs


def test_an_error_in_cutting_a_slice_ends_only_the_lending(rig):
    rig.desk.cut = lambda work: 1 / 0
    rig.join()
    rig.start(2)
    assert list(rig.home.runs) == [1, 2] and "ZeroDivisionError" in rig.runs.obstacle


def test_an_unusable_kernel_is_named_before_any_tab_has_come(rig):
    rig.desk.refusal = Unusable("no way")
    rig.start(1)
    wait_until(lambda: not rig.take() and rig.runs.obstacle == "no way")


def test_no_run_waits_for_a_program(rig):
    rig.desk.has_program = False
    tab = rig.join()
    rig.start(3)
    assert list(rig.home.runs) == [1, 2] and not tab.line.sent
    rig.desk.has_program = True
    rig.take()
    assert list(tab.line.sent) == [3]


def test_a_stopped_run_ends_once_wherever_it_is(rig):
    tab = rig.join()
    rig.start(5)
    for run_id in 1, 2, 5:
        rig.runs.stop(run_id)
    rig.answer(tab, 2, "true")
    assert rig.take() == {run_id: Searched(run_id * SIZE, (), 0) for run_id in (2, 5)}
    assert rig.home.stopped == [1]


@pytest.fixture
def doubter():
    """A rig without samples, whose first tab has the run 2."""
    rig = Rig(confirms=True)
    rig.first = rig.join(host="10.0.0.1")
    rig.start(4)
    assert len(rig.home.runs) == 2 and 2 in rig.first.line.sent
    yield rig
    rig.runs.close()


def claim(rig, tab, text):
    """Have a tab answer the run 2, and wait for the verdict."""
    rig.answer(tab, 2, text)
    wait_until(lambda: rig.take() is None or not tab.unreviewed)


@pytest.mark.parametrize(("text", "is_honest"), [("hit", True), ("true", False)])
def test_a_tabs_answer_counts_only_with_homes(doubter, text, is_honest):
    hit = Hit(2 * SIZE, b"")
    claim(doubter, doubter.first, text)
    assert 2 not in doubter.ended
    doubter.home.finish(1)
    doubter.take()
    doubter.home.finish(2, hits=(hit,))
    found = doubter.await_end(2)
    assert (found.hits, found.author) == ((hit,), "browser-a" if is_honest else None)
    assert doubter.accused == ([] if is_honest else [("browser-a", f"did not report the hit {hit.n}")])


def test_only_a_tab_at_another_address_confirms_a_tabs_answer(doubter):
    neighbour = doubter.join("browser-b", host="10.0.0.1")
    claim(doubter, doubter.first, "hit")
    assert 2 not in neighbour.line.sent and 2 not in doubter.ended
    stranger = doubter.join("browser-c", host="10.0.0.2")
    doubter.take()
    claim(doubter, stranger, "hit")
    assert len(doubter.ended[2].hits) == 1 and not doubter.accused and not doubter.runs.repeated


@pytest.mark.parametrize(("texts", "lazy"), [(("true", "hit"), "browser-a"), (("hit", "true"), "browser-b")])
def test_the_tab_that_lacks_a_hit_is_caught_and_the_other_still_needs_a_second(doubter, texts, lazy):
    claim(doubter, doubter.first, texts[0])
    second = doubter.join("browser-b", host="10.0.0.2")
    doubter.take()
    claim(doubter, second, texts[1])
    assert [name for name, _ in doubter.accused] == [lazy] and 2 not in doubter.ended


def test_two_tabs_confirm_only_what_both_have_searched(doubter):
    claim(doubter, doubter.first, "true")
    second = doubter.join("browser-b", host="10.0.0.2")
    doubter.take()
    claim(doubter, second, "half")
    assert doubter.ended[2].stopped_at == 2 * SIZE + 5


def test_the_claim_of_a_tab_that_was_banned_meanwhile_excludes_nobody(doubter):
    claim(doubter, doubter.first, "true")
    doubter.runs.ban("browser-a", "lied")
    neighbour = doubter.join("browser-b", host="10.0.0.1")
    doubter.take()
    assert 2 in neighbour.line.sent
