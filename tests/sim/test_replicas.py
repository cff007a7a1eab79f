"""Replicas of a log under many seeds; and bugs planted in them, each of which some seed must find."""

from collections import Counter
from collections.abc import Callable

import msgspec
import pytest

from tests.sim_harness import raft
from zlb.core.effects import Effect, Persist
from zlb.core.ids import NodeId
from zlb.core.node import Core
from zlb.core.replica import Vote
from zlb.core.work import Record
from zlb.protocols.raft import replica as replica_module
from zlb.protocols.raft.leader import FollowerProgress, Leader
from zlb.protocols.raft.majority import majority_match
from zlb.protocols.raft.replica import Replica
from zlb.protocols.raft.sessions import Sessions, command
from zlb.sim.engine.disk import Disk
from zlb.sim.engine.faults import Faults
from zlb.sim.engine.world import SimulatedMachine, World

SEEDS = range(60, 100)
"""Among which is all that can befall them; `bin/sweep --scenario replicas` runs as many as you like."""
SEEDS_TO_FIND_A_BUG = 50


def test_seeds_pass_though_everything_befalls_them() -> None:
    counts = sum((raft.run(seed).fault_counts for seed in SEEDS), Counter[str]())
    for fault in (
        "crashes",
        "pauses",
        "jumps back",
        "jumps forward",
        "two leaders",
        "changes in a partition",
        "group syncs",
        "failed syncs",
        "transactions in doubt",
        "transactions found again",
        "unsynced suffixes lost",
    ):
        assert counts[fault], f"{fault}: {counts[fault]} in 40 seeds"


# Seeds that found something, in the words of what was wrong; found again by planting it anew when their dice changed.
FOUND = {
    67: "a leader of an old term, elected by a delayed vote, was blamed for lacking what later terms committed",
    37: "a read was answered from entries that the leader had applied but not yet made durable, and then lost",
}


@pytest.mark.parametrize("seed", FOUND)
def test_found_seeds_stay_mended(seed: int) -> None:
    raft.run(seed)


# --- planted bugs --------------------------------------------------------------------------------------------------


def no_vote_is_durable(patch: pytest.MonkeyPatch) -> None:
    """§3.8: term and vote are kept through crashes."""
    persist = Core._persist
    patch.setattr(Replica, "_persist", lambda self, record: isinstance(record, Vote) or persist(self, record))


def votes_are_counted(patch: pytest.MonkeyPatch) -> None:
    """§3.4: a voter counts once, however often its answer arrives."""
    patch.setattr(replica_module, "majority", lambda voters, agreed: 2 * len(agreed) > len(voters))

    class Counted(list[str]):
        add = list.append

    stand = Replica._start_election

    def counting(self: Replica, now: int, pre: bool, transfer: bool) -> None:
        stand(self, now, pre, transfer)
        if isinstance(self._votes, set):
            self._votes = Counted(self._votes)  # type: ignore[assignment]

    patch.setattr(Replica, "_start_election", counting)


def old_terms_commit_by_counting(patch: pytest.MonkeyPatch) -> None:
    """§3.6.2: only entries of the leader's own term are committed by counting replicas."""

    def majority_holds(self: Leader) -> int:
        _, configuration = self.log.configuration
        match = {node: progress.match for node, progress in self.progress.items()}
        return majority_match(configuration.voters, match | {self.me: self.persisted})

    patch.setattr(Leader, "majority_holds", majority_holds)


def configurations_change_before_the_noop(patch: pytest.MonkeyPatch) -> None:
    """The bug of 2015: a new leader changes the configuration before an entry of its term is committed."""
    patch.setattr(Leader, "may_change", lambda self: True)


def commands_are_repeated(patch: pytest.MonkeyPatch) -> None:
    """§6.3: a repeated command is answered, not executed again."""

    apply = Sessions.apply

    def renumbered(self: Sessions, time_ns: int, asked: bytes) -> object:
        number, _, payload = msgspec.msgpack.decode(asked, type=tuple[int, int, bytes])
        if number in self.sessions:
            asked = command(number, self.sessions[number].sequence + 1, payload)
        return apply(self, time_ns, asked)

    patch.setattr(Sessions, "apply", renumbered)


def sent_before_persisted(patch: pytest.MonkeyPatch) -> None:
    """The law of the list: what follows a Persist waits for it."""
    flush = Core.flush

    def reordered(self: Core) -> list[Effect]:
        return sorted(flush(self), key=lambda effect: isinstance(effect, Persist))

    patch.setattr(Replica, "flush", reordered)


def answers_run_ahead_of_the_disk(patch: pytest.MonkeyPatch) -> None:
    """Nothing is committed, and no read answered, before the record of its step: it could be lost again."""
    send_entries, broadcast = Leader._send_entries, Replica._broadcast

    def send_all(self: Leader, node: NodeId, progress: FollowerProgress) -> bool:
        self.sendable = self.log.last
        return send_entries(self, node, progress)

    def advance(self: Replica, now: int) -> None:
        broadcast(self, now)
        self._advance(now)

    patch.setattr(Leader, "_send_entries", send_all)
    patch.setattr(Replica, "_broadcast", advance)


def reads_are_not_confirmed(patch: pytest.MonkeyPatch) -> None:
    """§6.4: a leader that was deposed without knowing answers from the past."""

    def confirmed(self: Leader) -> list[object]:
        ready, self.reads = self.reads, []
        return ready  # type: ignore[return-value]

    patch.setattr(Leader, "confirmed_reads", confirmed)


def logs_are_not_compared_before_voting(patch: pytest.MonkeyPatch) -> None:
    """§3.6.1: nobody votes for a candidate whose log is behind."""
    vote = Replica._on_request_vote

    def blind(self: Replica, now: int, src: str, ask: replica_module.RequestVote) -> None:
        vote(self, now, src, msgspec.structs.replace(ask, last_index=2**40, last_term=2**40))  # type: ignore[arg-type]

    patch.setattr(Replica, "_on_request_vote", blind)


# --- and in the driver, which the law of the list binds ---


def nothing_waits_for_a_sync(patch: pytest.MonkeyPatch) -> None:
    """A driver holds back what follows a record until that is durable."""
    sync = World._sync

    def eager(self: World, machine: SimulatedMachine, held: list[Effect]) -> None:
        sync(self, machine, [effect for effect in held if isinstance(effect, Persist)])
        self._perform_in_order(machine, [effect for effect in held if not isinstance(effect, Persist)], 0)

    patch.setattr(World, "_sync", eager)


def later_steps_do_not_wait(patch: pytest.MonkeyPatch) -> None:
    """What a step without records says may rest on a record of the step before."""
    wait = World._hold_back

    def overtake(self: World, machine: SimulatedMachine, effects: list[Effect]) -> bool:
        persists = any(isinstance(effect, Persist) for effect in effects)
        return wait(self, machine, effects) if persists else self._perform_in_order(machine, effects, 0)

    patch.setattr(World, "_hold_back", overtake)


def half_a_transaction_is_read(patch: pytest.MonkeyPatch) -> None:
    """A transaction that a crash tore is dropped whole."""

    def read(self: Disk) -> list[Record]:
        self.durable += self._in_doubt[: len(self._in_doubt) // 2]
        self._in_doubt = []
        return list(self.durable)

    patch.setattr(Disk, "read", read)


def a_failed_sync_is_taken_for_done(patch: pytest.MonkeyPatch) -> None:
    """After a failed fsync a second one succeeds, though the pages of the first were dropped."""
    end = Disk.end

    def forgiving(self: Disk, faults: Faults | None) -> bool:
        if not end(self, faults):
            self._syncing = []
        return True

    patch.setattr(Disk, "end", forgiving)


def what_is_found_is_not_synced(patch: pytest.MonkeyPatch) -> None:
    """What a crashed process left may be readable, and yet not be there after the next crash."""
    read = Disk.read

    def trusting(self: Disk) -> list[Record]:
        doubtful, durable = self._in_doubt, list(self.durable)
        found = read(self)
        self.durable, self._in_doubt = durable, doubtful if len(found) > len(durable) else []
        return found

    patch.setattr(Disk, "read", trusting)


BUGS = {
    no_vote_is_durable: 0,
    votes_are_counted: 42,
    old_terms_commit_by_counting: 154,
    configurations_change_before_the_noop: 32,
    commands_are_repeated: 6,
    sent_before_persisted: 0,
    answers_run_ahead_of_the_disk: 37,
    reads_are_not_confirmed: 129,
    logs_are_not_compared_before_voting: 5,
    nothing_waits_for_a_sync: 0,
    later_steps_do_not_wait: 5,
    half_a_transaction_is_read: 12,
    a_failed_sync_is_taken_for_done: 19,
    what_is_found_is_not_synced: 19,
}
"""And a seed from which on they are soon found."""


@pytest.mark.sampled(3)
@pytest.mark.parametrize("plant", BUGS)
def test_planted_bugs_are_found(
    plant: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    for seed in range(BUGS[plant], BUGS[plant] + SEEDS_TO_FIND_A_BUG):
        try:
            raft.run(seed)
        except AssertionError:
            return
    pytest.fail(f"{SEEDS_TO_FIND_A_BUG} seeds did not notice: {plant.__doc__}")
