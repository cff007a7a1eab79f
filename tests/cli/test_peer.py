"""`zlb peer`: what its options ask for, and its life as lines."""

import json
import logging
import re
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result

from zlb.cli.options import types
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.events import (
    NeighbourLost,
    NeighbourRefused,
    NeighbourUp,
    Notice,
    Stopped,
    WorkBegan,
    WorkerAccused,
)
from zlb.drivers.lending import LendingPolicy, QuietHours
from zlb.drivers.state_dir import State
from zlb.drivers.stop_token import StopToken
from zlb.peer import run_peer
from zlb.peer.run_peer import PeerOptions, PeerStarted, WorkDone
from zlb.protocols.balancing.policy_names import find_policy

Call = Callable[..., Result]

LIFE = [
    PeerStarted("p-1a2b", "tcp://127.0.0.1:7001", "tcp://127.0.0.1:4711", 2),
    NeighbourUp("p-2"),
    NeighbourRefused("ipc://x", 1, "version 1 is not 2"),
    Notice("job j-1 dropped: no kernel is named 'x'"),
    WorkerAccused("j-2", "p-2", "missed test sample 17", 4096),
    WorkerAccused("j-2", "p-3", "reported a hit that is none", 0),
    NeighbourLost("p-2", "silent"),
    WorkBegan("j-2", "c-1"),
    WorkDone(2_200_000_000, 5),
    Stopped(),
]
LINES = [
    "p-1a2b listening on tcp://127.0.0.1:7001, 2 slots",
    "p-2 joined",
    "ipc://x refused: version 1 is not 2",
    "job j-1 dropped: no kernel is named 'x'",
    "p-2 failed a check (missed test sample 17) and is banned from job j-2; 4096 integers are searched again",
    "p-3 failed a check (reported a hit that is none) and is banned from job j-2",
    "p-2 left: silent",
    "working on j-2 for c-1",
    "tried 2.2 G numbers for 5 jobs. Thank you!",
    "bye",
]


class FakeServe:
    error: BaseException | None = None

    def __init__(self) -> None:
        self.asked: PeerOptions | None = None

    def __call__(
        self, options: PeerOptions, state: State, on_event: Callable[[Any], None], *tokens: StopToken
    ) -> None:
        self.asked, self.state_dir = options, state.path
        if self.error is not None:
            raise self.error
        for event in LIFE:
            on_event(event)


@pytest.fixture
def serve(monkeypatch: pytest.MonkeyPatch) -> FakeServe:
    fake = FakeServe()
    monkeypatch.setattr(run_peer, "run_peer", fake)
    return fake


def test_defaults(call: Call, serve: FakeServe, tmp_path: Path) -> None:
    result = call("peer", "--peer", "ipc://a")
    assert (result.exit_code, result.stderr) == (0, "")
    assert result.stdout.splitlines() == LINES
    assert serve.state_dir == tmp_path


def test_options(call: Call, serve: FakeServe, tmp_path: Path) -> None:
    where = "--listen tcp://*:* --publish ipc://p --peer ipc://a --peer ipc://b --tracker ipc://t"
    lent = f"--slots 3 --state-dir {tmp_path}/x"
    assert call("peer", *where.split(), *lent.split()).exit_code == 0
    peers = ("ipc://a", "ipc://b")
    assert serve.asked == PeerOptions("tcp://*:*", "ipc://p", peers, ("ipc://t",), 3)
    assert serve.state_dir == tmp_path / "x"


@pytest.mark.parametrize(
    ("arguments", "lending"),
    [
        ("", LendingPolicy(share=1.0, nice=10, idle_only=False, quiet=())),
        ("--max-cpu 33", LendingPolicy(share=0.33)),
        ("--max-cpu 50%", LendingPolicy(share=0.5)),
        ("--nice 0", LendingPolicy(nice=0)),
        ("--nice 19 --idle-only", LendingPolicy(nice=19, idle_only=True)),
        ("--quiet-hours 9:00-17:30", LendingPolicy(quiet=(QuietHours(540, 1050),))),
        ("--quiet-hours 22:00-07:00", LendingPolicy(quiet=(QuietHours(1320, 420),))),
        ("--quiet-hours 22:00-00:00", LendingPolicy(quiet=(QuietHours(1320, 1440),))),
        ("--quiet-hours 24:00-07:00", LendingPolicy(quiet=(QuietHours(0, 420),))),
        ("--quiet-hours 00:00-24:00", LendingPolicy(quiet=(QuietHours(0, 1440),))),
        (
            "--quiet-hours 1:00-2:00 --quiet-hours 3:00-4:00 --quiet-hours 01:00-02:00",
            LendingPolicy(quiet=(QuietHours(60, 120), QuietHours(180, 240))),
        ),
    ],
)
def test_manners(call: Call, serve: FakeServe, arguments: str, lending: LendingPolicy) -> None:
    assert call("peer", *arguments.split()).exit_code == 0
    assert serve.asked is not None
    assert serve.asked.lending == lending


def test_policy(call: Call, serve: FakeServe) -> None:
    call("peer", "--policy", "random+stealing")
    assert serve.asked is not None and serve.asked.policy == find_policy("random+stealing")
    refused = call("peer", "--policy", "best")
    assert refused.exit_code == ExitCode.USAGE and "unknown policy 'best'" in refused.stderr


def test_beacon(call: Call, serve: FakeServe) -> None:
    for arguments, wanted in (((), False), (("--beacon",), True)):
        assert call("peer", *arguments).exit_code == 0
        assert serve.asked is not None and serve.asked.beacon is wanted


def test_distance(call: Call, serve: FakeServe) -> None:
    assert call("peer", "--max-rtt", "200ms").exit_code == 0
    assert serve.asked is not None
    assert serve.asked.rtt_ns_max == 200_000_000


def test_manners_from_the_environment(call: Call, serve: FakeServe) -> None:
    env = {"ZLB_MAX_CPU": "20", "ZLB_IDLE_ONLY": "1", "ZLB_QUIET_HOURS": "22:00-23:00,01:00-02:00"}
    assert call("peer", env=env).exit_code == 0
    assert serve.asked is not None
    assert serve.asked.lending == LendingPolicy(0.2, 10, True, (QuietHours(1320, 1380), QuietHours(60, 120)))


def test_neighbours_from_the_environment(call: Call, serve: FakeServe) -> None:
    call("peer", env={"ZLB_PEERS": "ipc://a,ipc://b", "ZLB_TRACKERS": "ipc://t"})
    assert serve.asked is not None
    assert (serve.asked.peers, serve.asked.trackers) == (("ipc://a", "ipc://b"), ("ipc://t",))


def test_json(call: Call, serve: FakeServe) -> None:
    assert [json.loads(line) for line in call("peer", "--json").stdout.splitlines()] == [
        {"event": "listening", "node": "p-1a2b", "endpoint": "tcp://127.0.0.1:7001", "slots": 2},
        {"event": "joined", "node": "p-2"},
        {"event": "refused", "where": "ipc://x", "code": 1, "detail": "version 1 is not 2"},
        {"event": "notice", "text": "job j-1 dropped: no kernel is named 'x'"},
        {
            "event": "accused",
            "job": "j-2",
            "peer": "p-2",
            "why": "missed test sample 17",
            "again": "4096",
        },
        {
            "event": "accused",
            "job": "j-2",
            "peer": "p-3",
            "why": "reported a hit that is none",
            "again": "0",
        },
        {"event": "left", "node": "p-2", "reason": "silent"},
        {"event": "working", "job": "j-2", "coordinator": "c-1"},
        {"event": "worked", "integers": "2200000000", "jobs": 5},
        {"event": "stopped"},
    ]


def test_quiet_and_verbose(call: Call, serve: FakeServe) -> None:
    assert call("peer", "-q").stdout == ""
    for said, line in zip(call("peer", "-v").stdout.splitlines(), LINES, strict=True):
        assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ " + re.escape(line), said)


@pytest.mark.parametrize(
    ("arguments", "said"),
    [((), "zlb: compiling\n"), (("-v",), "zlb: compiling\n"), (("-q",), ""), (("--json",), "")],
)
def test_kernels_say_what_takes_long(
    call: Call, monkeypatch: pytest.MonkeyPatch, arguments: tuple[str, ...], said: str
) -> None:
    def serve(*arguments: Any) -> None:
        logging.getLogger("zlb.kernels").info("compiling")

    monkeypatch.setattr(run_peer, "run_peer", serve)
    assert re.sub(r"^\S+Z ", "", call("peer", *arguments).stderr) == said


@pytest.mark.parametrize("code", [ExitCode.BIND, ExitCode.USAGE])
def test_errors_are_one_line_and_a_code(call: Call, serve: FakeServe, code: ExitCode) -> None:
    serve.error = ZlbError("tcp://127.0.0.1:7001 is in use", code)
    result = call("peer")
    assert (result.exit_code, result.stdout) == (int(code), "")
    assert result.stderr == "zlb peer: tcp://127.0.0.1:7001 is in use\n"


def test_a_second_interrupt(call: Call, serve: FakeServe) -> None:
    serve.error = KeyboardInterrupt()
    assert call("peer").exit_code == 130


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ("--listen 127.0.0.1", "is not a valid endpoint"),
        ("--listen tcp://127.0.0.1:99999", "port 99999 of"),
        ("--peer tcp://*:1", "a specific host and port are needed to connect"),
        ("--slots 0", "'0' is not a number from 1 to 512"),
        ("--slots -1", "'-1' is not a number from 1 to 512"),
        ("--slots many", "'many' is not a number from 1 to 512"),
        ("--max-cpu 0", "'0' is not a number from 1 to 100"),
        ("--max-cpu 101", "'101' is not a number from 1 to 100"),
        ("--max-cpu 12.5", "'12.5' is not a number from 1 to 100"),
        ("--max-cpu -1", "'-1' is not a number from 1 to 100"),
        ("--nice -5", "'-5' is not a number from 0 to 19"),
        ("--nice 20", "'20' is not a number from 0 to 19"),
        ("--max-rtt 0", "the duration must be positive"),
        ("--max-rtt near", "'near' is not a duration"),
        ("--quiet-hours 9-17", "'9-17' is not HH:MM-HH:MM"),
        ("--quiet-hours always", "'always' is not HH:MM-HH:MM"),
        ("--quiet-hours 22:00-25:00", "25:00 is not a valid time"),
        ("--quiet-hours 22:60-23:00", "22:60 is not a valid time"),
        ("--quiet-hours 22:00-24:01", "24:01 is not a valid time"),
        ("--quiet-hours 09:00-09:00", "is an empty period; for the whole day, write 00:00-24:00"),
        ("--quiet-hours 24:00-00:00", "is an empty period"),
    ],
)
def test_usage_errors(call: Call, serve: FakeServe, arguments: str, error: str) -> None:
    result = call("peer", *arguments.split())
    assert result.exit_code == 2
    assert error in result.stderr
    assert serve.asked is None


def test_a_second_peer_takes_the_next_port_and_finds_the_first(
    call: Call, serve: FakeServe, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as first:
        port = first.getsockname()[1]
        monkeypatch.setattr(types, "DEFAULT_PEER", f"tcp://127.0.0.1:{port}")
        call("peer")
        assert serve.asked.listen != types.DEFAULT_PEER
        assert serve.asked.finds_local_nodes and not serve.asked.peers
        call("peer", "--peer", "ipc://a")
        assert serve.asked.peers == ("ipc://a",) and not serve.asked.finds_local_nodes
    call("peer")
    assert serve.asked == PeerOptions(types.DEFAULT_PEER, finds_local_nodes=True)


def test_a_peer_that_nobody_knows_says_how_to_use_it(call: Call, serve: FakeServe) -> None:
    assert call("peer", "--listen", "ipc://a").stderr == (
        "waiting for work; submit from this computer with zlb submit --peer tcp://127.0.0.1:7001 …; "
        "for other computers: zlb grid create\n"
    )
    assert call("peer", "--listen", "ipc://a", "--json").stderr == ""
    assert "with zlb submit …" in call("peer").stderr


def test_verbose_also_timestamps_stderr(call: Call, serve: FakeServe) -> None:
    assert re.match(r"[\d-]+T[\d:]+Z waiting for work", call("peer", "--listen", "ipc://a", "-v").stderr)
