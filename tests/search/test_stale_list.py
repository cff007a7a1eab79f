"""Peers live on a stale list: with every tracker gone, a new job finds them all the same."""

import json
from collections.abc import Callable, Mapping
from pathlib import Path

import pytest

from tests.support.processes import Answer, Cluster, pause

pytestmark = pytest.mark.slow


def known(state_dir: str) -> set[str]:
    """Endpoints of peers that this machine knows."""
    files = [json.loads(path.read_text()) for path in Path(state_dir).glob("contacts-*.json")]
    return {peer for contacts in files for peer in contacts["peers"]}


def test_a_new_job_uses_every_peer_that_was_enrolled(
    cluster: Cluster, submit: Callable[..., Answer], environment: Mapping[str, str]
) -> None:
    peers = [cluster.peer() for _ in range(3)]
    endpoints = {peer.endpoint for peer in peers}
    while not endpoints <= known(environment["ZLB_STATE_DIR"]):
        assert all(peer.popen.poll() is None for peer in peers)
        pause()
    cluster.kill("a", "b", "c")
    # One tracker is enough to name, though the peers have named all of them.
    job = "--algo", "sleep", "-r", ":1M", "--chunk", "10000", "--all", "--json"
    answer = submit(*job, more={"ZLB_TRACKERS": cluster.endpoints["b"]})
    assert answer.code == 0, answer.err
    why = f"no tracker answers at {cluster.endpoints['b']}"
    assert answer.err.startswith(f"zlb-submit: {why}: asking 3 of ")
    assert {credit["peer"] for credit in answer.done["credit"]} == {peer.node for peer in peers}
