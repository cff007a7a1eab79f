"""Real trackers, peers and commands, none of which is given --tracker."""

import signal
import sys

import pytest

from tests.support.offline_grid import OfflineGrid
from tests.support.processes import Peer, Tracker, free_endpoints
from zlb.core.endpoints import with_key
from zlb.protocols.membership.permissions import GridRole

pytestmark = pytest.mark.slow
TRACKER = "zlb.cli.commands.tracker"
FIND_JOB = "import sys, zlb; print([hit.n for hit in zlb.Grid().job(sys.argv[1]).result()])"


def test_any_majority_of_a_local_cluster_is_found(cluster, zlb):
    job = zlb("submit", "-d", "40", "--detach").out.strip()
    cluster.kill("a")
    assert job in zlb("jobs").out
    assert zlb("cancel", job, "--tracker", cluster.endpoints["a"]).code == 0
    refused = zlb("tracker", "--listen", cluster.endpoints["a"])
    assert refused.code == 2 and "does not found a second one" in refused.err


def test_a_grid_learns_of_a_tracker_that_was_started_by_hand(tmp_path, spawn, zlb):
    peer_port, tracker_port = free_endpoints(2)
    with pytest.MonkeyPatch.context() as patch:
        grid = OfflineGrid(tmp_path, patch)
        server = grid.join("server", grid.invite(GridRole.TRACKER))
        laptop = grid.join("laptop")
    hub = with_key(peer_port, grid.owner.curve.public)
    for member in (server, laptop):
        member.change(lambda record: setattr(record, "peers", (hub,)))
    on_server, on_laptop, on_owner = (
        ("--state-dir", str(one.state_dir)) for one in (server, laptop, grid.owner)
    )
    peer_words = (
        "zlb.cli.commands.peer",
        *on_owner,
        "--listen",
        hub,
        "--advertise",
        hub,
        "--slots",
        "1",
        "--nice",
        "0",
    )

    on_loopback = spawn(Tracker, TRACKER, *on_server, "--listen", tracker_port)
    on_loopback.wait_for("t1 leads")
    on_loopback.end(signal.SIGTERM)
    peer = spawn(Peer, *peer_words)
    spawn(Tracker, TRACKER, *on_server, "--listen", with_key(tracker_port, server.curve.public))
    peer.wait_for("enrolled with t1")

    job = zlb("submit", "-d", "20", "--detach", *on_laptop).out.strip()
    peer.end(signal.SIGTERM)
    spawn(Peer, *peer_words).wait_for("found a tracker")
    assert zlb("wait", *on_laptop).integers == [828028]
    program = spawn(
        Peer, "", prefix=(sys.executable, "-c", FIND_JOB, job), more={"ZLB_STATE_DIR": on_laptop[1]}
    )
    program.wait_for(r"\[828028\]")
