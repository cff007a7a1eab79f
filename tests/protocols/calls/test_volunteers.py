"""The scheduler against volunteers that send anything at all."""

import random
from collections import deque
from unittest.mock import Mock

import pytest

from tests.sim_harness.calls import Data
from zlb.core import limits
from zlb.core.effects import Emit, Send
from zlb.core.limits import SECOND
from zlb.core.software import PACKAGE, PACKAGE_LIST, Wanted
from zlb.protocols.calls.batch_placer import NO_ELIGIBLE_PEER
from zlb.protocols.calls.call_attempt import AttemptOptions, CallAttempt, Eligibility
from zlb.protocols.calls.channel import CallChannel
from zlb.protocols.calls.events import (
    AttemptEnded,
    AttemptMoved,
    CallsNotice,
    DataReceived,
    ResultsDropped,
    SoftwareRequested,
)
from zlb.protocols.calls.run_software import NOT_FOR_VOLUNTEERS
from zlb.protocols.calls.scheduler_config import RunSigner, SchedulerConfig, SchedulerDriver
from zlb.protocols.calls.submitter import CallScheduler
from zlb.protocols.calls.volunteer import FinishedWithData
from zlb.wire import call_messages as wire
from zlb.wire.call_batches import Died, Finished, NotRun, Recalled, RunSetup

SETUP = RunSetup(settings=1)
STATUS = wire.RunStatus(2, "", 2, 1000)


class Program:
    """A scheduler, and the far ends of its channels. Names that end in "!" are of trusted peers."""

    def __init__(self, *names):
        self.now, self.events, self.queue, self.channels = 0, [], deque(), {}
        self.received = {name: [] for name in names}
        signer = RunSigner(bytes(32), lambda _: bytes(64), "3")
        node = Mock(awaits_links=lambda: False, offer_blob=lambda *_: b"offered")
        self.scheduler = CallScheduler(
            "s", SchedulerConfig(signer), node, SchedulerDriver(), random.Random(1)
        )
        for name in names:
            self.link(name)

    def link(self, name):
        self.scheduler.set_volunteer(self.now, name, not name.endswith("!"))
        self.scheduler.on_linked(self.now, name)
        for effect in self.scheduler.flush():
            if isinstance(effect, Send) and isinstance(request := effect.message, wire.RunOpen):
                opened = wire.RunOpened(wire.derive_token(request.secret), bytes(16), STATUS, "", b"shared")
                self.channels[name] = CallChannel(
                    wire.derive_token(wire.derive_token(request.secret + bytes(16)))
                )
                self.scheduler.on_message(self.now, name, opened)
                self.step()

    def submit(self, number, eligibility=None, cost_ns=0, has_journal=False):
        batch = wire.CallBatch(number, 0, (9,), (), b"", cost_ns=cost_ns, measures_memory=has_journal)
        self.queue.append(CallAttempt(batch, (), SETUP, (), AttemptOptions(eligibility=eligibility)))
        self.step()

    def send(self, name, item):
        channel = self.channels[name]
        if isinstance(item, tuple):
            blob, size, offset, length = item
            sequence = self.scheduler.sessions[name].channel._pieces.received
            messages = [
                wire.BlobPiece(channel.token, sequence, blob, size, offset, memoryview(bytes(length)))
            ]
        else:
            channel.put(item)
            messages = channel.poll(self.now)
        for message in messages:
            self.scheduler.on_message(self.now, name, message)
        self.step()

    def step(self):
        self.now += SECOND
        self.scheduler.on_tick(self.now)
        for effect in self.scheduler.dispatch(
            self.now, lambda _: self.queue.popleft() if self.queue else None
        ):
            if isinstance(effect, Emit):
                self.events.append(effect.event)
            elif isinstance(effect.message, wire.ChannelMessage):
                self.received[effect.to] += self.channels[effect.to].receive(self.now, effect.message)
        self.scheduler.validate_state()

    def list_batches(self, name):
        return [item.number for item in self.received[name] if isinstance(item, wire.CallBatch)]

    def list_outcomes(self):
        return [event.ended.outcome for event in self.events if isinstance(event, AttemptEnded)]


def test_only_the_results_of_volunteers_are_marked_as_data():
    program = Program("ann!", "eve", "bob!")
    for number in (1, 2):
        program.submit(number)
    for number, name in enumerate(("ann!", "eve"), 1):
        program.send(name, wire.BatchEnded(number, Finished(b"x", 1)))
    assert list(map(type, program.list_outcomes())) == [Finished, FinishedWithData]
    assert [len(session.blobs.siblings) for session in program.scheduler.sessions.values()] == [1, 0, 1]


def test_a_run_ends_when_its_peer_is_no_longer_trusted():
    program = Program("ann!")
    program.submit(1)
    program.scheduler.set_volunteer(program.now, "ann!", True)
    program.send("ann!", wire.BatchEnded(1, Finished(b"x", 1)))
    assert list(map(type, program.list_outcomes())) == [Died]


@pytest.mark.parametrize("cost_ns", [0, 1000])
def test_a_copy_avoids_all_peers_of_a_machine(cost_ns):
    program = Program("eve.key1.p-1", "eve.key1.p-2", "ann.key2.p-1")
    for number in range(1, 7):  # they fill all slots, so that the copies can only be prefetched
        program.submit(number, None, cost_ns)
    for number in range(7, 13):
        program.submit(number, Eligibility(frozenset(["key1"])), cost_ns)
    for name in program.received:
        program.send(name, wire.BatchEnded(program.list_batches(name)[0], Finished(b"x", 1)))
    assert [max(program.list_batches(name)) > 6 for name in program.received] == [False, False, True]


def test_a_volunteer_gets_large_blobs_directly():
    program = Program("ann!", "eve")
    for number, session in enumerate(program.scheduler.sessions.values(), 1):
        attempt = CallAttempt(wire.CallBatch(number, 0, (9,), (), b""), [Data(9, 70_000)], SETUP, ())
        session.send(0, attempt, gets_variables=lambda node: False)
    program.step()
    assert [wire.BlobOffered in map(type, items) for items in program.received.values()] == [True, False]


def test_only_the_peers_that_the_driver_names_get_the_variables():
    program = Program("ann!", "bob!", "eve")
    owners, *_ = program.scheduler.sessions
    for number, session in enumerate(program.scheduler.sessions.values(), 1):
        attempt = CallAttempt(wire.CallBatch(number, 0, (), (), b""), [], SETUP, (), variables=b"TOKEN=1\0")
        session.send(0, attempt, gets_variables=owners.__eq__)
    program.step()
    assert ["TOKEN" in repr(items) for items in program.received.values()] == [True, False, False]


def test_a_sample_goes_to_a_trusted_peer_or_ends():
    for names, outcomes in ((["eve", "ann!"], []), (["eve"], [NO_ELIGIBLE_PEER])):
        program = Program(*names)
        program.submit(1, Eligibility(frozenset(), needs_trust=True))
        for _ in range(3):
            program.step()
        assert not program.list_batches("eve") and program.list_outcomes() == outcomes


def test_an_expelled_machine_loses_its_batches_and_cannot_return():
    program = Program("eve.key1.p-1", "ann")
    program.submit(1, Eligibility(frozenset()))
    program.scheduler.expel(program.now, "key1", "it is banned")
    program.step()
    program.link("eve.key1.p-2")
    assert program.received["eve.key1.p-1"][-1] == wire.RecallBatches((1,), running=True)
    assert program.list_batches("ann") == [1] and list(program.scheduler.sessions) == ["ann"]


@pytest.mark.parametrize(
    "items",
    [
        [(1, limits.VOLUNTEER_BLOB_BYTES_MAX + 1, 0, 1)],
        [(1, 10, 0, 1), (1, 10, 5, 1)],
        [(1, 10, 0, 11)],
        [(1, 10, 0, 1), (2, 10, 0, 1)],
        [(blob, 100, 0, 100) for blob in (1, 2, 3)],
        [wire.BatchEnded(7, Finished(5, 1))] * 2,
    ],
)
def test_a_volunteer_cannot_make_the_program_store_more_than_its_limit(items, monkeypatch):
    monkeypatch.setattr(limits, "VOLUNTEER_BLOB_BYTES_MAX", 100)
    program = Program("eve")
    for item in items:
        program.send("eve", item)
    program.submit(1)
    for _ in range(3):
        program.step()
    assert not program.scheduler.sessions and any(isinstance(event, CallsNotice) for event in program.events)
    assert "eve has sent" in program.list_outcomes()[0].why


def draw_item(rng):
    def number():
        return rng.choice([0, 1, 1, 2, 3, 2**63])

    text, flags = "\x1b[2J" * 1000, [rng.random() < 0.2 for _ in range(3)]
    outcomes = [
        Finished(rng.choice([b"x", b"x", 1, number()]), number(), *flags, number(), number(), text),
        *(Died(text, number(), number()), NotRun(text), Recalled()),
    ]
    return rng.choice(
        [
            *(
                wire.BatchEnded(rng.randrange(9), outcome, flags[0])
                for outcome in outcomes[:1] * 3 + outcomes
            ),
            *((1, 2, 0, 2), (rng.randrange(3), rng.randrange(3), rng.randrange(2), 1)),
            wire.RunStatus(rng.randrange(3), rng.choice(["", text]), rng.randrange(3), number()),
            wire.CallOutput(rng.randrange(9), 1, b"x"),
            *(wire.BlobStored(number(), "x"), wire.BlobWanted(number()), SETUP),
        ]
    )


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.slow
def test_no_sequence_of_items_breaks_what_the_driver_relies_on(seed):
    rng = random.Random(seed)
    for _ in range(60):
        program = Program("eve", "mallory")
        for number in range(1, 9):
            program.submit(number, cost_ns=rng.choice([0, 1000]))
        for _ in range(25):
            if program.scheduler.sessions:
                program.send(rng.choice(list(program.scheduler.sessions)), draw_item(rng))
        stored, ended = {}, []
        for event in program.events:
            assert "\x1b" not in repr(event).replace("\\x1b[", "\x1b").replace("\\\x1b", "")
            match event:
                case DataReceived(node, wire.BlobPiece() as piece):
                    assert stored.get((node, piece.blob), 0) == piece.offset
                    stored[node, piece.blob] = piece.offset + len(piece.data)
                case DataReceived(node, wire.CallOutput(number)):
                    assert number in program.list_batches(node)
                case ResultsDropped(node, blob) if blob:
                    del stored[node, blob]
                case AttemptEnded(node, end):
                    ended.append(end.number)
                    assert type(end.outcome) is not Finished and not end.expired
                    if isinstance(results := getattr(end.outcome, "results", b""), int):
                        assert (node, results) in stored
        assert len(ended) == len(set(ended))


def test_a_journal_follows_a_running_batch_that_leaves_an_expelled_machine():
    program = Program("eve", "ann")
    program.submit(1, Eligibility(frozenset()), has_journal=True)
    program.send("eve", wire.BatchesStarted((1,)))
    program.scheduler.expel(program.now, "eve", "it is banned")
    program.step()
    program.send("ann", wire.BatchesStarted((1,)))
    assert [event.node for event in program.events if isinstance(event, AttemptMoved)] == ["eve", "", "ann"]


@pytest.mark.parametrize(
    ("wishes", "outcome"),
    [
        ("postpone", Recalled()),
        ("withdraw", NotRun("no")),
        ("postpone withdraw", NotRun("no")),
        ("withdraw postpone", NotRun("no")),
    ],
)
def test_a_batch_that_the_program_wants_back_goes_to_no_other_peer(wishes, outcome):
    program = Program("ann!", "bob!")
    program.submit(1)
    for wish in wishes.split():
        if wish == "postpone":
            program.scheduler.postpone(1)
        else:
            program.scheduler.withdraw(1, running=False)
    program.send("ann!", wire.BatchEnded(1, NotRun("no")))
    assert program.list_outcomes() == [outcome]
    assert not program.list_batches("bob!")


@pytest.mark.parametrize("kind", [PACKAGE_LIST, PACKAGE, "unknown"])
def test_a_volunteer_gets_no_software(kind):
    program = Program("eve")
    program.send("eve", wire.SoftwareWanted(Wanted(kind)))
    assert not any(isinstance(event, SoftwareRequested) for event in program.events)
    program.scheduler.supply(
        program.now, wire.SoftwareSupplied(Wanted(kind), 10), Data(10, 500)
    )  # for others
    program.step()
    [answer] = program.received["eve"]
    assert (answer.blob, answer.reason) == (0, NOT_FOR_VOLUNTEERS)
