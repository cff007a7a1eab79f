"""docs/protocol.md and the code say the same: the message table against the classes, the errors against `ErrorCode`."""

import re
from pathlib import Path
from types import UnionType
from typing import get_args

import pytest

from zlb.core import limits
from zlb.core.config import (
    CoordinatorConfig,
    GossipConfig,
    NeighboursConfig,
    WorkerConfig,
)
from zlb.core.errors import ErrorCode
from zlb.core.files import FileResult, Operation
from zlb.core.limits import MS, SECOND
from zlb.core.message import Advert
from zlb.core.replica import Entry, EntryKind
from zlb.protocols.tracker.leader_duties import LEASE_NS
from zlb.protocols.tracker.registration import HEARTBEAT_NS
from zlb.protocols.worker.lease_reports import KEPT_NS
from zlb.wire import values
from zlb.wire.balancing_messages import SentTask, TaskResult
from zlb.wire.codec import KINDS
from zlb.wire.feed_messages import Hop, Subscription, TreePlace
from zlb.wire.gateway_messages import BackendWork, ClassCost
from zlb.wire.messages import JobSpec, LeaseGrant, LeaseReport, WireHit, WireInterval, WirePattern
from zlb.wire.tracker_messages import Ask, AskKind, AskOutcome, Beat, Reply, RosterJob


@pytest.fixture(scope="module")
def page(root: Path) -> str:
    return (root / "docs/protocol.md").read_text()


@pytest.fixture(scope="module")
def prose(page: str) -> str:
    """The page as one line: where its lines break says nothing."""
    return " ".join(page.split())


def rows(page: str, heading: str) -> list[list[str]]:
    """The cells of the first table after `heading`, without its two head lines."""
    table = re.search(r"(\|.*\n)+", page[page.index(f"## {heading}\n") :])
    assert table is not None
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in table[0].splitlines()[2:]]


def shouted(name: str) -> str:
    return re.sub(r"(?<!^)(?=[A-Z])", "_", name).upper()


def test_the_message_table_is_the_classes(page: str) -> None:
    table = {int(kind): (name.strip("`"), fields) for kind, name, _, fields in rows(page, "Messages")}
    classes = {
        number: (shouted(kind.__name__), ", ".join(kind.__struct_fields__)) for number, kind in KINDS.items()
    }
    assert table == classes


def test_what_is_published_is_an_advert_and_nothing_else(page: str) -> None:
    adverts = [shouted(kind.__name__) for kind in KINDS.values() if issubclass(kind, Advert)]
    assert f"\n{' and '.join(adverts)} are publications." in page


@pytest.mark.parametrize(
    ("inner", "fields"),
    [
        (LeaseReport, "[lease, ended, done, hits, busy_ns, error, samples, returned, subworkers]"),
        (JobSpec, "[kernel, params, hits_max, mining, depth]"),
        (LeaseGrant, "[start, count, lease, patterns]"),
        (WirePattern, "[mask, value]"),
        (WireInterval, "[start, count]"),
        (WireHit, "[n, digest]"),
        (SentTask, "[task, hops, cost_ns, kernel, params, start, count, hits_max, offer, to]"),
        (TaskResult, "[task, hits, busy_ns, error, worker, value]"),
        (Ask, "[number, kind, payload]"),
        (Reply, "[number, outcome, payload]"),
        (Beat, "[node, incarnation, listen, slots, may_coordinate]"),
        (RosterJob, "[job, status, epoch, priority, node, incarnation, listen, cancelling]"),
        (TreePlace, "[number, path, room, odds]"),
        (Hop, "[node, listen]"),
        (BackendWork, "[address, work_ns]"),
        (ClassCost, "[name, cost_ns]"),
        (Subscription, "[sink, epoch, server, every_ns]"),
        (Entry, "[term, kind, time_ns, data]"),
    ],
)
def test_inner_arrays_are_as_written(prose: str, inner: type, fields: str) -> None:
    assert f"`{fields}`" in prose
    assert fields == f"[{', '.join(inner.__struct_fields__)}]"


@pytest.mark.parametrize(("heading", "union"), [("operation", Operation), ("result", FileResult)])
def test_file_tables_are_the_classes(page: str, heading: str, union: UnionType) -> None:
    table = re.search(rf"\| {heading} \| fields .*\n\|.*\n((\|.*\n)+)", page)
    assert table is not None
    written = [[cell.strip() for cell in line.split("|")[1:3]] for line in table[1].splitlines()]
    classes = [
        [f"{kind.__struct_config__.tag} `{kind.__name__}`", ", ".join(kind.__struct_fields__)]
        for kind in get_args(union)
    ]
    assert written == classes


def test_the_error_table_is_the_codes(page: str) -> None:
    table = {(int(code), name.strip("`"), kind) for code, name, kind, _ in rows(page, "Errors")}
    codes = {(int(code), code.name, "definite" if code.definite else "indefinite") for code in ErrorCode}
    assert table == codes


def test_the_table_of_outcomes_is_the_enum(page: str) -> None:
    section = page[page.index("### TRACKER_REQUEST") :]
    table = re.search(r"(\|.*\n)+", section)
    assert table is not None
    cells = [[cell.strip() for cell in line.strip("|").split("|")] for line in table[0].splitlines()[2:]]
    told = {(int(number), name.strip("`")): kind for number, name, kind, _ in cells}
    assert list(told) == [(int(outcome), outcome.name) for outcome in AskOutcome]
    assert {name: kind in ("", "definite") for (_, name), kind in told.items()} == {
        outcome.name: outcome.final for outcome in AskOutcome
    }


def test_kinds_of_asks_and_of_entries_are_as_written(prose: str) -> None:
    about = {
        AskKind.COMMAND: "a command for the log",
        AskKind.QUERY: "a query",
        AskKind.STEERING: "administration",
    }
    for kind, words in about.items():
        assert f"{int(kind)} ({words}" in prose
    for entry, words in {
        EntryKind.NOOP: "no-op",
        EntryKind.COMMAND: "command",
        EntryKind.CONFIGURATION: "conf",
    }.items():
        assert f"{int(entry)} ({words}" in prose


def test_numbers_in_the_text_are_the_defaults() -> None:
    """Sentences of the page with a number in them, by section."""
    assert limits.MESSAGE_BYTES_MAX == 1 << 20 and limits.FRAME_BYTES_MAX == 4 << 20  # Frames
    assert limits.NODE_ID_BYTES_MAX == 64 and limits.NEIGHBOURS_TOLD_MAX == 16  # Links, HELLO
    assert NeighboursConfig().silence_ns == GossipConfig().forget_ns == 4 * SECOND  # Links, LOAD_UPDATE
    assert GossipConfig().period_ns == CoordinatorConfig().period_ns == 500 * MS  # "published twice a second"
    assert WorkerConfig().report_ns == SECOND and CoordinatorConfig().silence_ns == 3 * SECOND  # TASK_REPORT
    assert limits.STOP_NS_MAX == 50 * MS  # TASK_CANCEL
    assert limits.PRIORITY_MAX == 9 and KEPT_NS == 10 * SECOND  # JOB_ADVERT, TASK_ACK
    assert HEARTBEAT_NS == SECOND and LEASE_NS == 4 * SECOND  # HEARTBEAT
    assert limits.SNAPSHOT_CHUNK_BYTES_MAX == 64 * 1024  # Replicas
    assert (values.DEPTH_MAX, limits.PARAMS_BYTES_MAX) == (8, 160 * 1024)  # Values
    assert (values.BIG_INTEGER, values.BIG_INTEGER_BYTES_MAX) == (1, 512)
