"""A real partition: trackers in network namespaces, whose links go down and up again.

Needs the right to make namespaces (root in a container will do), and is skipped without it.
"""

import itertools
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.namespaces import Network, network
from tests.support.processes import ENOUGH_S, Peer, Process, pause
from zlb.core.endpoints import with_key
from zlb.core.errors import ZlbError
from zlb.core.ids import Endpoint
from zlb.core.limits import SECOND
from zlb.drivers.curve import own_curve_key
from zlb.membership.grid_files import GRID_FILE, GridRecord, change_record
from zlb.membership.grid_membership import GridMembership
from zlb.membership.grid_owner import create_grid, invite
from zlb.membership.member_list import admit
from zlb.protocols.membership.admission import GridRole
from zlb.protocols.membership.invitation_text import read_invitation
from zlb.protocols.tracker.queries import JobLine, ListJobs, ListPeers
from zlb.tracker.tracker_client import Trackers
from zlb.wire.membership_messages import JoinReply, JoinRequest

pytestmark = pytest.mark.slow

MEMBERS = 3
PORT = 7101


@pytest.fixture
def net() -> Iterator[Network]:
    with network(MEMBERS) as made:
        yield made


class Grid:
    """Trackers in their namespaces, and peers outside."""

    def __init__(self, net: Network, spawn: Callable[..., Any], data: Path, owner: GridMembership) -> None:
        self.network, self._spawn = net, spawn
        members = [enter(owner, data / f"state{number}", f"t{number}") for number in range(MEMBERS)]
        self.endpoints = [
            with_key(f"tcp://{host}:{PORT}", member.curve.public)
            for host, member in zip(net.hosts, members, strict=True)
        ]
        cluster = ",".join(f"t{number}={where}" for number, where in enumerate(self.endpoints))
        for number, endpoint in enumerate(self.endpoints):
            words = "--data", str(data / f"t{number}"), "--listen", endpoint, "--cluster", cluster
            prefix = "ip", "netns", "exec", net.namespace(number)
            more = {"ZLB_STATE_DIR": str(members[number].state_dir)}
            spawn(Process, "zlb.cli.commands.tracker", *words, prefix=prefix, more=more)
        self.peers = [self._volunteer(enter(owner, data / f"state{name}", name)) for name in "pq"]

    def _volunteer(self, member: GridMembership) -> Peer:
        options = [word for endpoint in self.endpoints for word in ("--tracker", endpoint)]
        where = "--listen", f"tcp://{self.network.here}:*", "--slots", "1"
        more = {"ZLB_STATE_DIR": str(member.state_dir)}
        peer: Peer = self._spawn(Peer, "zlb.cli.commands.peer", *where, *options, more=more)
        peer.wait_for("enrolled")
        return peer

    def trackers(self) -> Trackers:
        """All of them, as far as they can be reached."""
        return Trackers(tuple(self.endpoints))

    def until(self, job: str, reached: Callable[[JobLine], bool]) -> JobLine:
        """Look at a job until that is so."""
        with self.trackers() as trackers:
            for line in deadline(lambda: trackers.ask(ListJobs())):
                found: JobLine = next(one for one in line if one.job == job)
                if reached(found):
                    return found
        raise AssertionError


def enter(owner: GridMembership, state_dir: Path, name: str) -> GridMembership:
    """Have a machine join the grid as a tracker, without a network."""
    invitation = read_invitation(invite(owner, GridRole.TRACKER, 1, 3600 * SECOND))
    curve = own_curve_key(state_dir)
    reply = admit(owner.state_dir, curve.public, JoinRequest(invitation.invitation, name, bytes(32)))
    assert isinstance(reply, JoinReply), reply
    record = GridRecord(owner.record.grid, name, certificate=reply.certificate)
    change_record(state_dir / GRID_FILE, GridRecord, lambda _: record)
    return GridMembership(state_dir, record, curve)


def deadline(look: Callable[[], Any]) -> Iterator[Any]:
    """What there is to see, again and again, for as long as a test may take."""
    by = time.monotonic() + ENOUGH_S
    for _ in itertools.count():
        assert time.monotonic() < by, "not within the time a test may take"
        yield look()
        pause()


def cpu_s(process: Process) -> float:
    """CPU time a process has used."""
    fields = Path(f"/proc/{process.popen.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


@pytest.fixture
def grid(net: Network, spawn: Callable[..., Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Grid:
    owner = create_grid(tmp_path / "owner", Endpoint(f"tcp://{net.here}:7401"), None, "owner", False)
    monkeypatch.setenv("ZLB_STATE_DIR", str(owner.state_dir))
    made = Grid(net, spawn, tmp_path, owner)
    with made.trackers() as trackers:
        for peers in deadline(lambda: trackers.ask(ListPeers())):
            if len(peers) == len(made.peers):
                return made
    raise AssertionError


def submit_endless(grid: Grid, submit: Callable[..., Any], *work: str) -> str:
    """Submit a job that takes far longer than a test, and return its id once some of it is done."""
    options = [word for endpoint in grid.endpoints for word in ("--tracker", endpoint)]
    more = {"ZLB_STATE_DIR": os.environ["ZLB_STATE_DIR"]}
    answer = submit(*work, "-r", ":2^50", "--all", "--detach", *options, more=more)
    assert answer.code == 0, answer.err
    name: str = answer.out.strip()
    grid.until(name, lambda line: line.done > 0)
    return name


def test_a_minority_refuses_and_the_rest_goes_on_until_it_heals(
    grid: Grid, submit: Callable[..., Any]
) -> None:
    job = submit_endless(grid, submit, "-a", "sleep")
    with grid.trackers() as trackers:
        leader = int(trackers.state().leader[1:])
    grid.network.cut(leader)
    done = grid.until(job, lambda line: True).done  # another leads, or there would be no answer
    grid.until(job, lambda line: line.done > done)

    zlb = "from zlb.cli.start import main; main()"
    words = "-P", "-c", zlb, "pause", job, "--tracker", grid.endpoints[leader]
    inside = "ip", "netns", "exec", grid.network.namespace(leader)
    for alone in deadline(
        lambda: subprocess.run(
            [*inside, sys.executable, *words], capture_output=True, text=True, timeout=ENOUGH_S, check=False
        )
    ):
        assert alone.returncode == 5, alone
        if "no majority" in alone.stderr:  # at first it may still believe to lead
            break
    others = ", ".join(f"t{number}" for number in range(MEMBERS) if number != leader)
    assert f"t{leader} reaches 1 of 3 trackers, {others} missing" in alone.stderr

    grid.network.heal()
    with grid.trackers() as trackers:
        for state in deadline(trackers.state):
            if all(member.linked and state.last - member.match < 10 for member in state.members):
                break
    line = grid.until(job, lambda line: line.done > done)
    assert (line.status, line.epoch) == ("running", 1), "nothing that the minority was told has happened"


def test_peers_go_on_while_all_trackers_are_cut_off(grid: Grid, submit: Callable[..., Any]) -> None:
    job = submit_endless(grid, submit, "-d", "60", "--chunk", "100ms")
    grid.network.cut(*range(MEMBERS))
    with (
        pytest.raises(ZlbError, match="no tracker answers"),
        Trackers(tuple(grid.endpoints), 10**9) as trackers,
    ):
        trackers.state()
    before = [cpu_s(peer) for peer in grid.peers]
    for now in deadline(lambda: [cpu_s(peer) for peer in grid.peers]):
        # ten leases of each
        if all(later - earlier > 1 for earlier, later in zip(before, now, strict=True)):
            break
    grid.network.heal()
    line = grid.until(job, lambda line: line.done > 0)
    later = grid.until(job, lambda now: now.done > line.done)
    assert (later.status, later.tested) == ("running", later.done), "nothing was searched twice"
