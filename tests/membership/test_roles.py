"""Every role tries every operation at every service, over real sockets. The cases come from the role table.

The services are the real nodes, each in a thread. They are shown only greetings and tracker requests; of all other
messages the test notes whether they would have reached the node.
"""

import re
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from queue import SimpleQueue
from typing import get_args

import pytest
import zmq
from msgspec.structs import replace

from tests.support.buses import WITHIN_S
from tests.support.role_callers import (
    CALLERS,
    GRID,
    NODES,
    REVOKED_KEY,
    Caller,
    _numbers,
    ask_for_calls,
    open_bus,
    running,
)
from tests.support.sample_messages import SAMPLES
from zlb.core import endpoints
from zlb.core.errors import ErrorCode
from zlb.core.files import Lookup, RemoveName
from zlb.core.work import StopRule
from zlb.drivers.bus.bus import ABOUT_KEYS, NEED_PREPARING, NOT_FOR_NODES
from zlb.drivers.curve import CurveKey, new_curve_key
from zlb.protocols.membership import permissions
from zlb.protocols.membership.admission import name_node
from zlb.protocols.membership.permissions import ALLOWED, OPERATION_OF, GridRole, LocalRole, Operation
from zlb.protocols.raft.sessions import open_session, repeatable
from zlb.protocols.tracker import admin, commands, queries
from zlb.wire import codec
from zlb.wire.balancing_messages import SentTask, TasksMove
from zlb.wire.capabilities import CURRENT
from zlb.wire.file_messages import FileRequest
from zlb.wire.membership_messages import Credential
from zlb.wire.messages import ErrorReply, Hello, JobAdvert, JobSpec, TaskTransfer
from zlb.wire.tracker_messages import (
    Ask,
    AskKind,
    AskOutcome,
    Heartbeat,
    HeartbeatAck,
    Roster,
    TrackerReply,
    TrackerRequest,
)

LOOPBACK = "tcp://127.0.0.1:*"
SECURITY_PAGE = Path(__file__).parents[2] / "docs/reference/security.md"
END = ErrorReply(ErrorCode.KIND, "the end of a try")
"""Anyone may send this. When it has arrived, so has everything before it."""


KERNELS = {"sha256": Operation.SUBMIT, "task:t": Operation.SUBMIT_TASKS}


def list_messages() -> Iterator[tuple[object, set[Operation]]]:
    """Yield a message of each kind, in each variant that matters, and what its sender needs."""
    yield FileRequest("c", 1, 0, Lookup(b"a")), {Operation.READ_FILES}
    yield FileRequest("c", 1, 0, RemoveName(b"a", False)), {Operation.WRITE_FILES}
    own_credit = Ask(1, int(AskKind.QUERY), commands.pack(queries.ListOwnCredit()))
    yield TrackerRequest((own_credit,)), {Operation.READ_OWN_CREDIT}
    yield TrackerRequest((own_credit, own_credit)), {Operation.WATCH}
    for kernel, needed in KERNELS.items():
        yield JobAdvert("n", 1, 1, "j", kernel, 1), {Operation.COORDINATE, needed}
        yield TaskTransfer("j", 1, (), JobSpec(kernel, b"", 0)), {Operation.COORDINATE, needed}
        yield TasksMove(tuple(SentTask("t", 0, 1, k, b"", 0, 1, 1) for k in ("sha256", kernel))), {needed}
    skipped = {FileRequest, JobAdvert, TaskTransfer, TasksMove, TrackerRequest, *NEED_PREPARING}
    for kind, message in {type(message): message for message in SAMPLES}.items():
        if kind not in skipped:
            yield message, {OPERATION_OF[kind]}


def list_asks(sender: str) -> Iterator[tuple[AskKind, bytes, Operation]]:
    """Yield harmless asks of each operation."""
    submit = commands.Submit("j", "key", "", "", b"", ((0, 1),), StopRule.ALL, 0)
    calls = [
        *((replace(submit, kernel=kernel), needed) for kernel, needed in KERNELS.items()),
        (commands.Steer("none", commands.Status.PAUSED), Operation.SUBMIT),
        (commands.Finish("none", 1, commands.Status.FAILED, ""), Operation.COORDINATE),
        (commands.Leave((sender,)), Operation.COORDINATE),
        (commands.Leave((sender, "another")), Operation.REPLICATE),
        (commands.Assign("none", sender, 1), Operation.REPLICATE),
        (commands.ShareFeed("f", ()), Operation.PUBLISH_FEEDS),
    ]
    yield from ((AskKind.COMMAND, repeatable(commands.pack(call)), needed) for call, needed in calls)
    yield AskKind.COMMAND, open_session(), Operation.SUBMIT
    yield AskKind.QUERY, commands.pack(queries.ListJobs()), Operation.WATCH
    yield AskKind.STEERING, commands.pack(admin.Tell()), Operation.WATCH
    for request in (admin.Remove("nobody"), admin.Transfer("nobody"), admin.Cut()):
        yield AskKind.STEERING, commands.pack(request), Operation.ADMINISTER


class Service:
    """A node of the owner's machine, on plain loopback."""

    def __init__(self, name: str, setting: str, stack: ExitStack, shown=Hello | TrackerRequest) -> None:
        self.curve, self.arrived = new_curve_key(), SimpleQueue()
        self.bus = stack.enter_context(open_bus(Caller(setting, None, GridRole.OWNER), self.curve, LOOPBACK))
        node = NODES[name](self.bus)
        handle = node.on_message

        def on_message(now, src, message):
            if isinstance(message, shown):
                return handle(now, src, message)
            self.arrived.put(message)
            return []

        node.on_message = on_message
        stack.enter_context(running(node, self.bus))

    @contextmanager
    def connect(self, caller: Caller, curve: CurveKey) -> Iterator[tuple[zmq.Socket, str]]:
        """Yield a connection that has shown its certificate and said HELLO, and its node id."""
        with (
            zmq.Context() as context,
            context.socket(zmq.DEALER) as socket,
            pytest.MonkeyPatch.context() as patch,
        ):
            if caller.role in (LocalRole.OTHER_ACCOUNT, LocalRole.GUEST_ACCOUNT):
                patch.setattr("zlb.drivers.system.accounts.find_dialler_account", lambda *_: "65533")
            socket.linger, socket.rcvtimeo = 0, 1_000 * WITHIN_S
            if self.bus.keys is not None:
                socket.curve_serverkey = self.curve.public
                socket.curve_publickey, socket.curve_secretkey = curve
            socket.connect(self.bus.listen)
            name = name_node("c", curve.public, f"n{next(_numbers)}")
            greeting = [Hello(name, 1, self.bus.listen, "", "", software=CURRENT)]
            if caller.certified:
                greeting.insert(0, Credential(GRID.certify("c", caller.certified, curve, caller.expires_s)))
            with suppress(zmq.Again):  # once its key is refused, a socket takes no message, and would block
                for message in greeting:
                    socket.send(codec.encode(message), zmq.DONTWAIT)
            yield socket, name

    def try_sending(self, socket: zmq.Socket, *messages) -> tuple[bool, set[type]]:
        """Return whether anything was denied, and the kinds that have reached the node."""
        before = self.bus.counts["DENIED"]
        for message in (*messages, END):
            socket.send(codec.encode(message))
        kinds = set(map(type, iter(lambda: self.arrived.get(timeout=WITHIN_S), END)))
        return self.bus.counts["DENIED"] > before, kinds

    def choose_key(self, caller: Caller) -> CurveKey:
        return self.curve if caller.role is LocalRole.SELF else new_curve_key()


@pytest.fixture(scope="module")
def services() -> Iterator[Callable[[str, str], Service]]:
    started = {}
    with ExitStack() as stack:
        yield lambda *key: started.get(key) or started.setdefault(key, Service(*key, stack))


@pytest.mark.parametrize("service_name", NODES)
@pytest.mark.parametrize("caller", CALLERS.values(), ids=CALLERS)
@pytest.mark.slow
def test_a_service_gets_exactly_the_messages_that_the_role_allows(services, service_name, caller) -> None:
    service = services(service_name, caller.setting)
    with service.connect(caller, service.choose_key(caller)) as (socket, name):
        service.try_sending(socket)
        is_linked = service_name != "files" and Operation.LINK in ALLOWED[caller.role]
        assert (name in service.bus.guard.linked) == is_linked
        for message, needed in list_messages():
            kind = type(message)
            is_allowed = needed <= ALLOWED[caller.role] and not (
                kind in ABOUT_KEYS and service.bus.keys is None
            )
            is_denied, arrived = service.try_sending(socket, message)
            assert is_denied != is_allowed, message
            assert (kind in arrived) == (is_allowed and kind not in (*NOT_FOR_NODES, TrackerRequest)), message


@pytest.mark.parametrize("caller", CALLERS.values(), ids=CALLERS)
def test_a_tracker_checks_each_ask(services, caller) -> None:
    service = services("tracker", caller.setting)
    with service.connect(caller, service.choose_key(caller)) as (socket, name):
        service.try_sending(socket)
        asks = list(list_asks(name))
        request = TrackerRequest(tuple(Ask(number, int(ask[0]), ask[1]) for number, ask in enumerate(asks)))
        is_denied, _ = service.try_sending(socket, request)
        assert is_denied == (Operation.WATCH not in ALLOWED[caller.role])
        replies = {}
        while not is_denied and len(replies) < len(asks):
            if isinstance(answer := codec.decode(socket.recv()), TrackerReply):
                replies |= {reply.number: reply for reply in answer.replies}
    for number, reply in replies.items():
        needed = asks[number][2]
        is_refused = reply.outcome == AskOutcome.IMPOSSIBLE and needed.value.encode() in reply.payload
        assert is_refused == (needed not in ALLOWED[caller.role]), asks[number]


@pytest.mark.slow
def test_a_tracker_appoints_no_worker_although_it_prefers_the_newest_peer(monkeypatch) -> None:
    monkeypatch.setattr("zlb.protocols.tracker.roster.FULL_SAMPLES", 1 << 30)  # the acks are to list both
    with ExitStack() as stack:
        service = Service("tracker", "closed", stack, Hello | TrackerRequest | Heartbeat)
        peers = [
            stack.enter_context(service.connect(CALLERS[role], new_curve_key()))
            for role in ("submitter", "worker")
        ]
        (submitter, name), (worker, _) = peers

        def wait_for(socket, is_wanted):
            """Keep both peers on the roster until `socket` gets such a message."""
            by = time.monotonic() + WITHIN_S
            while not (socket.poll(0) and is_wanted(message := codec.decode(socket.recv()))):
                assert time.monotonic() < by
                for peer in () if socket.poll(50) else {submitter, socket}:
                    peer.send(codec.encode(Heartbeat(1, "tcp://10.0.0.1:1", 1, 0)))
            return message

        for count, socket in enumerate((submitter, worker), 1):
            wait_for(
                socket, lambda message, n=count: isinstance(message, HeartbeatAck) and len(message.peers) == n
            )
        kind, payload, _ = next(list_asks(name))
        submitter.send(codec.encode(TrackerRequest((Ask(1, int(kind), payload),))))
        roster = wait_for(
            worker, lambda message: isinstance(message, Roster) and any(job.node for job in message.jobs)
        )
    assert (roster.jobs[0].node, roster.jobs[0].epoch) == (name, 1)


@pytest.mark.parametrize("service_name", NODES)
def test_a_revoked_key_gets_no_connection(services, service_name) -> None:
    service = services(service_name, "closed")
    received, by = service.bus.received, time.monotonic() + WITHIN_S
    with service.connect(CALLERS["tracker"], REVOKED_KEY):
        while not service.bus.guard.counts["revoked"]:
            assert time.monotonic() < by
            time.sleep(0.01)
    assert service.bus.received == received


@pytest.mark.parametrize("service_name", NODES)
@pytest.mark.slow
def test_an_account_without_the_key_is_told_that_a_members_loopback_needs_it(services, service_name) -> None:
    service = services(service_name, "closed")
    received = service.bus.received
    with open_bus(CALLERS["own account"], new_curve_key(), None) as bus:
        assert "members of its grid only" in ask_for_calls(bus, service.bus.listen)
    assert service.bus.received == received


@pytest.mark.parametrize("caller", CALLERS.values(), ids=CALLERS)
@pytest.mark.parametrize("uses_volunteers", [False, True])
def test_a_program_opens_runs_only_on_peers_that_may_answer_it(caller, uses_volunteers, monkeypatch) -> None:
    """tests/drivers/test_accounts.py has a real second account."""
    if caller.role is not LocalRole.SELF:
        monkeypatch.setattr("zlb.drivers.system.accounts.find_listener_account", lambda *_: "65533")
    own, in_grid = new_curve_key(), caller.setting in ("closed", "open")
    theirs = own if caller.role is LocalRole.SELF else new_curve_key()
    program = Caller(caller.setting, None, GridRole.OWNER)
    with open_bus(caller, theirs, LOOPBACK) as peer, running(NODES["peer"](peer), peer):
        endpoint = endpoints.with_key(peer.listen, theirs.public) if in_grid else peer.listen
        with open_bus(program, own, None) as bus:
            was_asked = ask_for_calls(bus, endpoint, uses_volunteers) == "it runs no functions"
    needed = Operation.RUN_FUNCTIONS if uses_volunteers else Operation.RETURN_PICKLES
    assert was_asked == (needed in ALLOWED[caller.role])


@pytest.mark.parametrize("role", ALLOWED)
def test_admitting_volunteers_lets_workers_read_and_nothing_else(role) -> None:
    opened = {Operation.READ_FILES, Operation.FOLLOW_FEEDS} if role is GridRole.WORKER else set()
    for message, needed in list_messages():
        is_refused = bool(permissions.explain_refusal(role, message, admits_volunteers=True))
        assert is_refused != (needed <= ALLOWED[role] | opened), message


def test_the_tries_cover_the_table() -> None:
    assert {caller.role for caller in CALLERS.values()} == set(ALLOWED)
    tried = {op for _, needed in list_messages() for op in needed} | {ask[2] for ask in list_asks("n")}
    # The previous test has the first. The second takes the grid's key; tests/web/test_closed_grid.py has its browsers.
    assert set(Operation) - tried == {Operation.RETURN_PICKLES, Operation.ADMIT, Operation.CONTROL_ALL_JOBS}
    calls = {*get_args(commands.Commands), *admin.AdminRequest.__subclasses__()}
    assert {call.__name__ for call in calls} == set(permissions.TRACKER_CALLS)


@pytest.mark.parametrize("payload", [b"\xc1", repeatable(b"\x91\xa3New"), repeatable(b"\x91\xa6Submit")])
def test_an_ask_without_an_entry_is_denied(payload) -> None:
    assert permissions.explain_ask_refusal(GridRole.SUBMITTER, Ask(1, AskKind.COMMAND, payload), "n")


def test_the_security_page_shows_the_table() -> None:
    rows = re.findall(
        r"^\| (.+) \| (stranger|guest|worker|submitter|tracker|owner) \|$",
        SECURITY_PAGE.read_text(),
        re.MULTILINE,
    )
    written = {phrase.lower(): role for phrases, role in rows for phrase in phrases.split("; ")}
    assert written == {
        operation.value.lower(): min(role for role in GridRole if operation in ALLOWED[role]).name.lower()
        for operation in Operation
    }
