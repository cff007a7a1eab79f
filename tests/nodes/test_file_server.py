"""A file server and its client, by hand: every request is answered, and a repeated mutation acts once."""

from collections import deque

from zlb.core.effects import Effect, Emit, HangUp, Run, Send
from zlb.core.events import FileAnswered
from zlb.core.files import (
    CreateFile,
    FileOutcome,
    GetAttributes,
    Handle,
    MakeDirectory,
    Operation,
    ReadFile,
    RemoveName,
)
from zlb.core.ids import Connection, Endpoint
from zlb.core.limits import (
    FILE_QUESTIONS_PER_CLIENT_MAX,
    FILE_READ_BYTES_MAX,
    FILE_READING_BYTES_MAX,
    FILE_REQUESTS_PER_CLIENT_MAX,
    SECOND,
)
from zlb.nodes.file_server import FileServer
from zlb.protocols.files.calls import FileCalls
from zlb.protocols.files.replies import MUTATIONS_KEPT
from zlb.wire.file_messages import RESTARTED, FileReply, FileRequest
from zlb.wire.messages import ErrorReply, Goodbye

A, B = Connection("from 0a"), Connection("from 0b")
SERVER = Endpoint("tcp://127.0.0.1:7201")
HANDLE = Handle(1, 2, 3)
MAKE = MakeDirectory(b"d")


def request(sequence: int, operation: Operation = MAKE, boot: int = 7) -> FileRequest:
    return FileRequest("c", sequence, boot, operation)


def runs(effects: list[Effect]) -> list[Run]:
    return [effect for effect in effects if isinstance(effect, Run)]


def replies(effects: list[Effect]) -> list[tuple[str, FileReply]]:
    return [(str(effect.to), effect.message) for effect in effects if isinstance(effect, Send)]  # type: ignore[misc]


def test_repeated_mutation_runs_once_and_gets_the_same_answer() -> None:
    server = FileServer(7)
    (run,) = runs(server.on_message(0, A, request(1)))
    assert not server.on_message(0, A, request(1))  # it is being done
    ((_, first),) = replies(server.on_done(0, run.run_id, FileOutcome("EEXIST")))
    assert first.error == "EEXIST"
    assert replies(server.on_message(0, B, request(1))) == [(B, first)]


def test_answer_goes_to_the_connection_that_asked_last() -> None:
    server = FileServer(7)
    (run,) = runs(server.on_message(0, A, request(1)))
    server.on_message(0, B, request(1))
    assert [to for to, _ in replies(server.on_done(0, run.run_id, FileOutcome("")))] == [B]


def test_mutation_for_an_earlier_start_is_not_done() -> None:
    effects = FileServer(8).on_message(0, A, request(1, boot=7))
    assert replies(effects) == [(A, FileReply(1, 8, RESTARTED, None))]


def test_reading_is_done_whatever_start_it_was_for() -> None:
    assert runs(FileServer(8).on_message(0, A, request(1, GetAttributes(HANDLE), boot=0)))


def test_contents_of_all_that_ask_at_once_are_read_a_few_at_a_time() -> None:
    server, served = FileServer(7), []
    asked = [request(number, ReadFile(HANDLE, 0, FILE_READ_BYTES_MAX)) for number in range(50)]
    running = deque(run for one in asked for run in runs(server.on_message(0, A, one)))
    while running:
        assert len(running) * FILE_READ_BYTES_MAX <= FILE_READING_BYTES_MAX
        effects = server.on_done(0, running.popleft().run_id, FileOutcome(""))
        served += [reply.sequence for _, reply in replies(effects)]
        running += runs(effects)
    assert served == list(range(50))


def test_late_double_of_a_forgotten_mutation_does_nothing() -> None:
    server = FileServer(7)
    for sequence in range(1, MUTATIONS_KEPT + 2):
        (run,) = runs(server.on_message(0, A, request(sequence)))
        server.on_done(0, run.run_id, FileOutcome(""))
    assert server.on_message(0, A, request(1)) == []


def test_other_messages_are_refused_and_refusals_are_not_answered() -> None:
    server = FileServer(7)
    assert isinstance(replies(server.on_message(0, A, Goodbye("")))[0][1], ErrorReply)
    assert server.on_message(0, A, ErrorReply(1, "")) == []


def sent(effects: list[Effect]) -> list[FileRequest]:
    return [message for _, message in replies(effects)]  # type: ignore[misc]


def answers(effects: list[Effect]) -> list[FileAnswered]:
    return [e.event for e in effects if isinstance(e, Emit) and isinstance(e.event, FileAnswered)]


def test_silent_server_is_dialled_anew_and_asked_the_same() -> None:
    calls = FileCalls("c", SERVER)
    _, effects = calls.ask(0, GetAttributes(HANDLE))
    assert calls.on_tick(calls.deadline() - 1) == []
    again = calls.on_tick(calls.deadline())
    assert again[0] == HangUp(SERVER) and sent(again) == sent(effects)


def test_wait_grows_on_a_slow_link() -> None:
    calls = FileCalls("c", SERVER)
    for _ in range(2):
        calls.ask(0, GetAttributes(HANDLE))
    calls.on_reply(5 * SECOND, FileReply(1, 7, "", None))
    assert calls.deadline() >= 20 * SECOND


def test_mutation_is_sent_anew_to_a_restarted_server_and_marked() -> None:
    calls = FileCalls("c", SERVER)
    calls.ask(0, MAKE)
    assert [one.boot for one in sent(calls.on_reply(1, FileReply(1, 7, RESTARTED, None)))] == [7]
    assert [one.boot for one in sent(calls.on_reply(2, FileReply(1, 8, RESTARTED, None)))] == [8]
    assert not calls.on_reply(3, FileReply(1, 8, RESTARTED, None))  # late: about the first try
    (answer,) = answers(calls.on_reply(4, FileReply(1, 8, "EEXIST", None)))
    assert (answer.error, answer.is_retry, calls.restarts) == ("EEXIST", True, 1)


def test_first_try_at_an_unknown_server_is_no_retry() -> None:
    calls = FileCalls("c", SERVER)
    calls.ask(0, CreateFile(b"f", True))
    calls.on_reply(1, FileReply(1, 7, RESTARTED, None))
    assert [one.is_retry for one in answers(calls.on_reply(2, FileReply(1, 7, "", None)))] == [False]


def test_retried_removal_is_done_when_the_name_is_gone() -> None:
    calls = FileCalls("c", SERVER)
    calls.ask(0, RemoveName(b"f", False, HANDLE))
    calls.on_reply(1, FileReply(1, 7, RESTARTED, None))
    calls.on_reply(2, FileReply(1, 8, RESTARTED, None))
    assert [one.error for one in answers(calls.on_reply(3, FileReply(1, 8, "ENOENT", None)))] == [""]


def test_doubled_answer_counts_once() -> None:
    calls = FileCalls("c", SERVER)
    calls.ask(0, GetAttributes(HANDLE))
    reply = FileReply(1, 7, "", None)
    assert len(answers(calls.on_reply(1, reply) + calls.on_reply(2, reply))) == 1


def test_requests_in_flight_are_few_and_near_each_other() -> None:
    calls = FileCalls("c", SERVER)
    for _ in range(2 * MUTATIONS_KEPT):
        calls.ask(0, MAKE)
    highest = 0
    for sequence in range(2, 2 * MUTATIONS_KEPT):  # the first is never answered
        highest = max(
            [highest, *(one.sequence for one in sent(calls.on_reply(0, FileReply(sequence, 7, "", None))))]
        )
    assert highest == MUTATIONS_KEPT
    assert len(sent(calls.on_tick(calls.deadline()))) <= FILE_REQUESTS_PER_CLIENT_MAX


def test_many_questions_are_in_flight_and_mutations_wait_for_old_ones() -> None:
    calls = FileCalls("c", SERVER)
    effects = [effect for _ in range(500) for effect in calls.ask(0, GetAttributes(HANDLE))[1]]
    assert len(sent(effects)) == FILE_QUESTIONS_PER_CLIENT_MAX
    calls.ask(0, MAKE)
    for sequence in range(2, 500):  # the first is never answered
        assert all(one.sequence <= 500 for one in sent(calls.on_reply(0, FileReply(sequence, 7, "", None))))
    assert [one.sequence for one in sent(calls.on_reply(0, FileReply(1, 7, "", None)))] == [501]
