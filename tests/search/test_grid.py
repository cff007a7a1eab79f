"""Jobs across peer processes: exact whatever dies, nothing reported is hashed again, everyone stops when told."""

import hashlib
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

SIZE, HASHED = 2**24, 2**19
"""Integers that are searched, and how many of them by hashlib as well, in half a second."""
ALL = ("--all", "-r", f"0:{SIZE}", "-d", "12")
TWELVE_ZERO_BITS = {bytes((high, 0)) for high in range(0, 256, 16)}
SLEEP = ("--algo", "sleep", "--all", "--json", "-v")
"""A million integers a second on each slot, however busy the machine is: followed by a range."""
ENDLESS = (*SLEEP, "-r", ":2**60")


def test_every_hit_in_one_process(submit: Callable) -> None:
    """`bin/compare searches` and `bench/storm.py` check the hits of peers, also of those that are killed."""
    hits = sorted(submit(*ALL).integers)

    def is_hit(n: int) -> bool:
        return hashlib.sha256(b"%d" % n).digest()[-2:] in TWELVE_ZERO_BITS

    assert [n for n in hits if n < HASHED] == list(filter(is_hit, range(HASHED)))
    assert all(map(is_hit, hits))


def test_kill_9_loses_only_what_was_not_reported(
    client: Callable, peer: Callable, zlb: Callable, tmp_path: Path
) -> None:
    first, second = peer(), peer()
    size, file = 8_000_000, str(tmp_path / "job.cert")
    options = *SLEEP, "-r", f":{size}", "--chunk", "200ms", "--certificate", file
    job = client(*options, "--peer", first.endpoint, "--peer", second.endpoint)
    while int(job.wait_for_event("progress")["done"]) < size // 2:
        pass
    second.end(signal.SIGKILL)
    done = job.wait_for_event("done")
    assert job.popen.wait(60) == 0
    assert done["status"] == "complete"
    assert int(done["tested"]) == size, "each integer was reported exactly once"
    assert 0 < int(done["recomputed"]) < size // 8, "half of what it had done, and far more than it holds"
    (proof,) = zlb("verify", file, "--json").events
    assert (proof["verdict"], proof["covered"]) == ("good", str(size))
    credit = {line["peer"]: int(line["integers"]) for line in proof["peers"]}
    assert credit.keys() == {first.node, second.node} and sum(credit.values()) == size


def test_of_two_machines_made_from_one_image_the_newcomer_gets_a_name_of_its_own(
    client: Callable, peer: Callable, environment: dict[str, str], tmp_path: Path
) -> None:
    first = peer()
    shutil.copytree(environment["ZLB_STATE_DIR"], tmp_path / "copy", ignore=shutil.ignore_patterns("*.tmp"))
    second = peer("--state-dir", str(tmp_path / "copy"))
    assert second.node == first.node
    job = client(*ENDLESS, "--peer", first.endpoint, "--peer", second.endpoint)
    named = second.wait_for(f"another running peer is also called {first.node}: this one is now (.*)")[1]
    while job.wait_for_event("progress")["peers"] < 2:
        pass
    assert (tmp_path / "copy" / "identity-0").read_text().startswith(named)


def test_naming_one_peer_finds_its_neighbours(submit: Callable, peer: Callable) -> None:
    first = peer()
    second = peer("--peer", first.endpoint)
    first.wait_for(f"{second.node} joined")
    answer = submit(*SLEEP, "-r", ":1M", "--chunk", "20ms", "--peer", first.endpoint)
    assert answer.done["status"] == "complete"
    assert answer.done["tested"] == "1000000"
    assert "2 peers" in answer.err


def test_sigterm_hands_leases_back(client: Callable, peer: Callable) -> None:
    first, second = peer(), peer()
    size = 6_000_000
    job = client(*SLEEP, "-r", f":{size}", "--peer", first.endpoint, "--peer", second.endpoint)
    while int(job.wait_for_event("progress")["done"]) < size // 4:
        pass
    assert second.end(signal.SIGTERM) == 0
    done = job.wait_for_event("done")
    assert (done["status"], done["tested"], done["recomputed"]) == ("complete", str(size), "0")


def test_interrupt_cancels_everywhere(client: Callable, submit: Callable, peer: Callable) -> None:
    only = peer()
    job = client(*ENDLESS, "--peer", only.endpoint)
    job.wait_for_event("progress")
    assert job.end(signal.SIGINT) == 130
    assert job.wait_for_event("done")["status"] == "cancelled"
    only.wait_for("left")
    assert submit("-d", "16", "--lowest", "--peer", only.endpoint).integers == [31214], (
        "the peer is free again"
    )


def test_two_jobs_share_a_peer(client: Callable, submit: Callable, peer: Callable) -> None:
    only = peer()
    endless = client(*ENDLESS, "--peer", only.endpoint, "--chunk", "50ms")
    endless.wait_for_event("progress")
    assert submit("-d", "20", "--lowest", "--peer", only.endpoint).integers == [828028]
    assert endless.popen.poll() is None


def test_over_ipc(submit: Callable, peer: Callable, tmp_path_factory: pytest.TempPathFactory) -> None:
    path = tmp_path_factory.mktemp("ipc") / "p"
    only = peer(listen=f"ipc://{path}")
    assert submit("-d", "16", "--lowest", "--peer", only.endpoint).integers == [31214]


def test_a_client_of_peers_never_loads_numba(peer: Callable, environment: dict[str, str]) -> None:
    code = (
        "import sys; from zlb.cli.commands.submit import main\n"
        "try: main()\n"
        "except SystemExit as end: assert end.code == 0, end.code\n"
        "assert not {'numba', 'numpy', 'llvmlite'} & set(sys.modules)"
    )
    command = [sys.executable, "-P", "-c", code, "-d", "16", "--peer", peer().endpoint]
    assert subprocess.run(command, env=environment, timeout=60, check=False).returncode == 0
