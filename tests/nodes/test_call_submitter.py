"""Which nodes exchange calls: trusted ones, of releases that are recent enough."""

import random

import pytest

from tests.sim_harness.call_hosts import ModelDriver
from tests.support.one_account import in_one_account
from zlb.core.config import PeerConfig
from zlb.core.effects import Emit, Send
from zlb.core.events import FunctionsAnswered
from zlb.core.ids import Connection
from zlb.nodes.call_submitter import CallSubmitter
from zlb.nodes.peer import Peer
from zlb.protocols.calls.scheduler_config import RunSigner, SchedulerConfig
from zlb.protocols.membership.permissions import GridRole, LocalRole
from zlb.wire.call_messages import RunOpen, RunOpened, derive_token
from zlb.wire.capabilities import CURRENT, UNANNOUNCED, Software
from zlb.wire.function_messages import FunctionsAnswer, FunctionsAsk
from zlb.wire.messages import Hello

SIGNER = RunSigner(bytes(32), lambda _: bytes(64), "3.11")
RELEASE_0_2 = Software("0.2.0", 2, 2, ("status", "bulk-lane", "calls"))
REQUEST = RunOpen(bytes(16), bytes(32), "3.11", bytes(64))
REMEDY = "but calls and commands need 0.3.0 or newer: upgrade zlb there"


def link(node, software):
    node.on_start(0)
    return node.on_message(0, Connection("from a"), Hello("a", 1, "", "", "", software=software))


def list_sent(effects, kind):
    return [effect.message for effect in effects if isinstance(effect, Send) and type(effect.message) is kind]


def list_answers(effects):
    events = [effect.event for effect in effects if isinstance(effect, Emit)]
    return [event for event in events if isinstance(event, FunctionsAnswered)]


def make_submitter(**settings):
    return in_one_account(
        CallSubmitter("me", 1, (), SchedulerConfig(SIGNER, **settings), lambda _: None, random.Random(1))
    )


@pytest.fixture
def submitter():
    return make_submitter()


def link_peer(software):
    peer = in_one_account(
        Peer(
            "me",
            1,
            "",
            "",
            (),
            PeerConfig(measure_kernel=""),
            random.Random(1),
            {},
            call_driver=ModelDriver(),
        )
    )
    link(peer, software)
    return peer


@pytest.mark.parametrize("role", [GridRole.WORKER, LocalRole.OTHER_ACCOUNT, LocalRole.INSECURE])
def test_an_untrusted_peer_gets_no_run(submitter, role):
    submitter.neighbours.role_of = lambda _: role
    effects = link(submitter, CURRENT)
    assert not list_sent(effects, RunOpen)
    assert list_answers(effects)[0].why


@pytest.mark.parametrize("has_project", [False, True])
def test_volunteers_are_recommended_only_without_a_project(has_project):
    submitter = make_submitter(has_project=has_project)
    submitter.neighbours.role_of = lambda _: GridRole.WORKER
    [answer] = list_answers(link(submitter, CURRENT))
    assert answer.why.startswith("volunteers stay idle")
    assert ("--volunteers" in answer.why) != has_project


@pytest.mark.parametrize("is_volunteer", [False, True])
@pytest.mark.parametrize("software", [UNANNOUNCED, RELEASE_0_2])
def test_a_peer_that_is_too_old_gets_no_run(software, is_volunteer):
    submitter = make_submitter(uses_volunteers=is_volunteer)
    if is_volunteer:
        submitter.neighbours.role_of = lambda _: GridRole.WORKER
    effects = link(submitter, software)
    assert not list_sent(effects, RunOpen)
    assert list_answers(effects) == [FunctionsAnswered("a", 0, f"it runs zlb {software.release}, {REMEDY}")]


def test_capabilities_decide_and_not_the_name_of_the_release(submitter):
    software = Software("0.2.0", 2, 2, (*RELEASE_0_2.capabilities, "progress"))
    assert list_sent(link(submitter, software), RunOpen)
    [opened] = list_sent(link_peer(software).on_message(0, "a", REQUEST), RunOpened)
    assert not opened.refusal


def test_a_program_of_0_1_is_refused():
    effects = link_peer(UNANNOUNCED).on_message(0, "a", FunctionsAsk(bytes(32), "3.11"))
    refusal = f"this program (a) runs zlb 0.1.0, {REMEDY}"
    assert list_sent(effects, FunctionsAnswer) == [FunctionsAnswer(0, refusal)]


def test_a_program_of_0_2_is_refused():
    [opened] = list_sent(link_peer(RELEASE_0_2).on_message(0, "a", REQUEST), RunOpened)
    assert opened.request == derive_token(REQUEST.secret)
    assert opened.refusal == f"this program (a) runs zlb 0.2.0, {REMEDY}"
