"""Nodes learn each other's release and capabilities in the handshake, and refuse protocols they do not share."""

import random
from pathlib import Path

import pytest

from tests.support.one_account import in_one_account
from zlb.core.config import NeighboursConfig
from zlb.core.effects import Emit, Send
from zlb.core.errors import ErrorCode
from zlb.protocols.membership.links import Links
from zlb.wire.capabilities import BRIEF, CURRENT, UNANNOUNCED, Software
from zlb.wire.messages import Hello, Welcome

AT = "tcp://127.0.0.1:7001"
LATER = Software("9.0.0", 2, 7, ("later",))
TOO_NEW = Software("9.0.0", 7, 7)
PREVIOUS = Software("0.15.0", 2, 3)
TOO_OLD = Software("0.14.0", 2, 2, CURRENT.capabilities)


@pytest.fixture
def links() -> Links:
    return in_one_account(Links("me", 1, "", "", [AT], NeighboursConfig(), random.Random(0)))


def test_both_ends_learn_what_the_other_runs(links: Links) -> None:
    effects = links.on_start(0) + links.on_hello(0, "from 1", Hello("a", 1, "", "", "", software=LATER))
    links.on_welcome(0, Welcome("b", 1, AT, "", "", (), software=LATER))
    assert [effect.message.software for effect in effects if type(effect) is Send] == [CURRENT, CURRENT]
    assert links.software_of("a") == links.software_of("b") == LATER
    assert links.supports("a", "later")
    assert not links.supports("a", "other") and not links.supports("unlinked", "later")


def test_a_downgraded_neighbour_loses_its_capabilities(links: Links) -> None:
    links.on_hello(0, "from 1", Hello("a", 1, "", "", "", software=LATER))
    links.on_hello(1, "from 2", Hello("a", 2, AT, "", "", software=PREVIOUS))
    assert links.is_linked("a") and links.software_of("a") == PREVIOUS


@pytest.mark.parametrize("theirs", [PREVIOUS, Software("1.0.0", 4, 5), BRIEF])
def test_a_supported_release_is_linked_in_both_directions(links: Links, theirs: Software) -> None:
    links.on_hello(0, "from 1", Hello("a", 1, AT, "", "", software=theirs))
    links.on_welcome(0, Welcome("b", 1, AT, "", "", (), software=theirs))
    assert list(links.linked) == ["a", "b"]


@pytest.mark.parametrize("theirs", [TOO_OLD, UNANNOUNCED])
def test_a_brief_greeting_of_an_old_release_is_refused(links: Links, theirs: Software) -> None:
    links.on_hello(0, "from 1", Hello("a", 1, "", "", "", software=theirs))
    assert not links.linked


def test_all_that_the_previous_release_asks_for_is_announced() -> None:
    asked = "bulk-lane reopening kernel-versions private-tasks local-results"
    assert set(asked.split()) <= set(CURRENT.capabilities)


def test_a_dialler_names_a_listener_that_is_too_old(links: Links) -> None:
    [report] = links.on_welcome(0, Welcome("lab", 1, AT, "", "", (), software=TOO_OLD))
    assert report.event.detail == "upgrade zlb on lab: it runs 0.14.0, but this node needs 0.15.0 or later"
    assert links.refusal_at(AT) == report.event.detail
    assert not links.linked


@pytest.mark.parametrize(
    ("theirs", "outdated"),
    [
        *((old, "the connecting node a") for old in (TOO_OLD, Software("0.9.0", 2, 2), UNANNOUNCED)),
        (Software("7.0.0", 1, 1), "the connecting node a"),
        (TOO_NEW, "me"),
    ],
)
def test_a_listener_says_which_side_to_upgrade(links: Links, theirs: Software, outdated: str) -> None:
    reply, report = links.on_hello(0, "from 1", Hello("a", 1, AT, "", "", software=theirs))
    assert reply.message.code == ErrorCode.VERSION and not links.linked
    assert reply.message.detail.startswith(f"upgrade zlb on {outdated}:")
    assert report.event.detail == reply.message.detail


def test_a_dialler_says_once_which_side_to_upgrade(links: Links) -> None:
    welcome = Welcome("b", 1, AT, "", "", (), software=TOO_NEW)
    [report] = links.on_welcome(0, welcome) + links.on_welcome(1, welcome)
    assert type(report) is Emit and report.event.detail.startswith("upgrade zlb on this node:")
    assert not links.linked


def test_every_capability_is_documented(root: Path) -> None:
    page = (root / "docs/protocol.md").read_text()
    assert [name for name in CURRENT.capabilities if f"`{name}`" not in page] == []
