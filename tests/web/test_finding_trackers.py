"""Which trackers a dashboard dials, believes and forgets."""

import random

import pytest

from tests.support.one_account import in_one_account
from zlb.core.effects import Send
from zlb.core.limits import SECOND
from zlb.nodes.dashboard import DashboardNode
from zlb.wire.capabilities import CURRENT
from zlb.wire.messages import Goodbye, Hello, Welcome
from zlb.wire.status_messages import NodeStatus

PEER, TRACKER, LOOPBACK = "tcp://192.0.2.1:7401", "tcp://192.0.2.1:7101", "tcp://127.0.0.1:7101"


def welcome(node: str, endpoint: str, cluster: str = "") -> Welcome:
    return Welcome(node, 1, endpoint, endpoint, "", neighbours=(), cluster=cluster, software=CURRENT)


def report(dashboard: DashboardNode, second: int, *trackers: str) -> set[str]:
    """Let the peer name its trackers, and return whom the dashboard then dials."""
    dashboard.on_message(second * SECOND, "p", NodeStatus(trackers=trackers))
    effects = dashboard.on_tick(second * SECOND)
    return {effect.to for effect in effects if isinstance(effect, Send) and isinstance(effect.message, Hello)}


@pytest.mark.parametrize(("cluster", "may_be_tracker"), [("main", True), ("main", False), ("", True)])
def test_only_a_real_tracker_is_used_and_only_while_peers_name_it(cluster, may_be_tracker):
    dashboard = in_one_account(
        DashboardNode("u", 1, [PEER], random.Random(1), lambda node: node != "t" or may_be_tracker, {})
    )
    dashboard.on_start(0)
    dashboard.on_message(0, PEER, welcome("p", PEER))
    assert report(dashboard, 1, LOOPBACK, "nonsense", TRACKER) - {PEER} == {TRACKER}
    dashboard.on_message(SECOND, TRACKER, welcome("t", TRACKER, cluster))
    report(dashboard, 2, TRACKER)
    dashboard.on_message(2 * SECOND, "t", Goodbye("stopped"))
    report(dashboard, 3, TRACKER)
    assert dashboard.observe(3 * SECOND).trackers == ((TRACKER,) if cluster and may_be_tracker else ())
    report(dashboard, 4)
    assert dashboard.observe(4 * SECOND).trackers == ()
