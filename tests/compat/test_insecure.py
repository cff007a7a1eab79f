"""The deprecated `--insecure`: searches and trackers between machines without keys, and nothing else."""

from pathlib import Path

import pytest

from tests.compat.releases import CURRENT, open_releases
from tests.support.namespaces import network

pytestmark = pytest.mark.slow
SEARCH = "submit", "--range", "0:1000000", "--difficulty", "20", "--lowest"
WARNING = "--insecure is deprecated"
CALL = "import sys, zlb; print(zlb.Grid(sys.argv[1]).submit(abs, -1).result())"


def test_searches_work_between_machines_and_calls_do_not(
    tmp_path_factory: pytest.TempPathFactory, tmp_path: Path
) -> None:
    with network(2) as net, open_releases(tmp_path_factory) as releases:
        a, b = (
            releases.install(CURRENT, f"m{n}", ("ip", "netns", "exec", net.namespace(n))) for n in range(2)
        )
        at_tracker, at_peer = f"tcp://{net.hosts[0]}:7101", f"tcp://{net.hosts[1]}:7001"
        tracker = a.serve(
            "tracker", "--insecure", "--data", str(tmp_path / "log"), "--bootstrap", listen="tcp://*:7101"
        )
        peer = b.serve("peer", "--insecure", "--tracker", at_tracker, listen="tcp://0.0.0.0:7001")
        for server in (tracker, peer):
            assert WARNING in "".join(server.said) or server.wait_for(WARNING)
        for answer in (a.run(*SEARCH, "--peer", at_peer), b.run(*SEARCH, "--tracker", at_tracker)):
            assert (answer.integers, answer.err.count(WARNING)) == ([828028], 1)
        assert a.run("peers", "--json", "--tracker", at_tracker).events[0]["endpoint"] == at_peer

        assert "allows searches only" in b.python("-c", CALL, "tcp://127.0.0.1:7001").err
        assert "Unreachable" in a.python("-c", CALL, at_peer).err
        assert "cannot be combined" in a.run("peer", "--insecure", "--join", "zlb1:a", code=2).err
