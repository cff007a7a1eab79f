"""Ways around the checks that were open for a while."""

import random

from tests.support.checked_job import A, B, Bench
from tests.support.coordinators import digest, sent
from tests.support.hit_events import emitted_hits
from tests.support.link_facts import MEMBER
from zlb.core.config import CoordinatorConfig, Method
from zlb.core.ids import JobId, NodeId
from zlb.core.work import Oracle, SearchJob, StopRule
from zlb.protocols.search.coordinator.checkpoints import ResumedState
from zlb.protocols.search.coordinator.coordinator import Coordinator
from zlb.protocols.search.coordinator.quorum_ledger import QuorumLedger
from zlb.wire.messages import (
    LeaseReport,
    TaskReport,
    TaskRequest,
    TaskTransfer,
    WireHit,
    WireInterval,
)


def test_a_hit_that_is_in_the_log_though_its_integer_is_to_be_searched_again_is_counted_once() -> None:
    job = SearchJob(JobId("j"), "k", b"", ((1, 101),), StopRule.COUNT, 2)
    config = CoordinatorConfig(verify=Method.NONE, chunk_count=100)
    # 7 was found by somebody who was found out, and its integers were undone
    resumed = ResumedState(hits=1, loose=(7,))
    core = Coordinator(
        NodeId("me"), 1, job, Oracle(digest), config, random.Random(1), 2, resumed, links=MEMBER
    )
    core.on_start(0)
    now = config.adopt_ns
    (transfer,) = sent(core.on_lease_request(now, A, TaskRequest("j", 1, 1, 1, 0.0, True, 2)), TaskTransfer)
    part = LeaseReport(transfer.leases[0].lease, False, (WireInterval(1, 10),), (WireHit(7, b"\x07"),), 1, "")
    effects = core.on_lease_report(now, A, TaskReport("j", 1, 2, (part,), 2))
    assert not emitted_hits(effects) and core.ended is None


def test_a_piece_about_which_one_of_two_has_lied_is_searched_by_a_third() -> None:
    ledger = QuorumLedger([(0, 10)], [], 2)
    for worker, hits in ((A, [3]), (B, [])):
        lease = ledger.lease(worker, 10, 0)
        assert lease is not None
        news = ledger.report(lease, [(0, 10)], hits)
    assert news.withheld == [(B, 3)] and not ledger.done


def test_in_the_first_epoch_nobody_can_have_searched_for_an_earlier_one() -> None:
    bench = Bench(epoch=1)
    bench.lease(A)
    bench.report(A, LeaseReport(0, False, (WireInterval(500, 100),), (), 0, ""))
    assert not bench.core.ledger.done
