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
from zlb.protocols.search.worker.lease_reports import KEPT_NS
from zlb.protocols.tracker.leader_duties import LEASE_NS
from zlb.protocols.tracker.registration import HEARTBEAT_NS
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
        (JobSpec, "[kernel, params, hits_max, mining, depth, kernel_version, admits_volunteers, ranking]"),
        (LeaseGrant, "[start, count, lease, patterns, excluded, floor]"),
        (WirePattern, "[mask, value]"),
        (WireInterval, "[start, count]"),
        (WireHit, "[n, digest]"),
        (SentTask, "[task, hops, cost_ns, kernel, params, start, count, hits_max, offer, to]"),
        (TaskResult, "[task, hits, busy_ns, error, worker, value]"),
        (Ask, "[number, kind, payload]"),
        (Reply, "[number, outcome, payload]"),
        (
            Beat,
            "[node, incarnation, listen, slots, may_coordinate, runs_puzzles, compares_versions, declined, "
            "keeps_tasks_private, ranks]",
        ),
        (RosterJob, "[job, status, epoch, priority, node, incarnation, listen, cancelling]"),
        (TreePlace, "[number, path, room, odds, is_stale]"),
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


def test_the_documented_error_codes_match_the_enum(page: str) -> None:
    table = {(int(code), name.strip("`")) for code, name, *_ in rows(page, "Errors")}
    codes = {(int(code), code.name) for code in ErrorCode}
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


@pytest.mark.parametrize(
    ("phrase", "value"),
    [
        ("A message over {} MiB", limits.MESSAGE_BYTES_MAX / 2**20),
        ("A frame over {} MiB", limits.FRAME_BYTES_MAX / 2**20),
        ("A node id is 1 to {} printable", limits.NODE_ID_BYTES_MAX),
        ("lists up to {} endpoints", limits.NEIGHBOURS_TOLD_MAX),
        ("silent for {} s MUST", NeighboursConfig().silence_ns / SECOND),
        ("ignore reports older than {} s", GossipConfig().forget_ns / SECOND),
        ("after {} s it expires", CoordinatorConfig().silence_ns / SECOND),
        ("The worker stops within {} ms", limits.STOP_NS_MAX / MS),
        ("`priority` (0 to {})", limits.PRIORITY_MAX),
        ("retries every {} s until `kept`", KEPT_NS / SECOND),
        ("or after {} s of silence", LEASE_NS / SECOND),
        ("in chunks of up to {} KiB", limits.SNAPSHOT_CHUNK_BYTES_MAX / 1024),
        ("up to {} levels", values.DEPTH_MAX),
        ("levels and {} KiB", limits.PARAMS_BYTES_MAX / 1024),
        ("The only extension is type {},", values.BIG_INTEGER),
        ("magnitude of up to {} octets", values.BIG_INTEGER_BYTES_MAX),
    ],
)
def test_numbers_in_the_text_are_the_defaults(prose: str, phrase: str, value: float) -> None:
    assert phrase.format(f"{value:g}") in prose


@pytest.mark.parametrize(
    ("phrase", "period_ns"),
    [
        ("LOAD_UPDATE Published {}", GossipConfig().period_ns),
        ("JOB_ADVERT Published {}", CoordinatorConfig().period_ns),
        ("mention each lease {}", WorkerConfig().report_ns),
        ("HEARTBEAT to one tracker {}", HEARTBEAT_NS),
    ],
)
def test_periods_in_the_text_are_the_defaults(prose: str, phrase: str, period_ns: int) -> None:
    wordings = {SECOND: ["once a second", "every second"], 500 * MS: ["twice a second"]}[period_ns]
    assert any(phrase.format(words) in prose for words in wordings)
