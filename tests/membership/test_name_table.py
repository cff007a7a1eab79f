"""Whom each kind of client reaches under a name, on real links: the right member, or nobody and the reason.

Each server offers all services. It does not know the other peers, so only the name leads a client to it.
"""

import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

import pytest

from tests.support.internet import Internet, explain_unavailable
from tests.support.offline_grid import OfflineGrid
from tests.support.waiting import wait_until
from zlb.core.endpoints import with_key
from zlb.membership.addresses import store_address
from zlb.membership.signing_key import own_key
from zlb.protocols.membership.permissions import GridRole

pytestmark = pytest.mark.slow

CALL = """
import sys, zlb
with zlb.Grid(sys.argv[1]) as grid:
    future = grid.submit(abs, -1)
    future.result()
    print("from", future.where)
"""
GATEWAY = "-m zlb gateway --listen 127.0.0.1:0 --backend 127.0.0.1:8000 --slots 4"
CLIENTS = {
    "search": "-m zlb submit -a sleep --param seconds=0.001 --all --json -r :2 --peer {}",
    "calls": "call.py {}",
    "trackers": "-m zlb tracker status --json --tracker {}",
    "files": "-m zlb files cat zlb://{}/who",
    "feeds": "-m zlb feed follow who --once --peer {}:7301",
    "gateways": GATEWAY + " --peer {}:7501",
}
REACHED = re.compile(
    r'(?:^from |"peer": ?"|"leader": ?")([\w-]+)|([\w-]+)\.\w+\.\S+ shares these', re.MULTILINE
)
SERVERS = {"store": GridRole.TRACKER, "lab-2": GridRole.TRACKER, "vol": GridRole.WORKER}
"""`lab` is a member too, whose machine was reinstalled as `lab-2`. The member `old` was revoked."""


class Case(NamedTuple):
    """DNS has `name` at the address of `at`. Nobody is `reached` if that is empty. A warning or error `says` so."""

    name: str
    at: str
    reached: str
    says: str = ""
    client: str = "desk"
    is_owner_off: bool = False
    searched_by: str = ""
    """A name that no known member has may be a volunteer's host name. Only a search then uses that volunteer."""


CASES = {
    "unchanged": Case("store", "store", "store"),
    "passed to a volunteer": Case("store", "vol", "", "key of the member store"),
    "passed to a member": Case("store", "lab-2", "", "key of the member store"),
    "passed to a volunteer, owner off": Case(
        "store", "vol", "", "volunteer vol", is_owner_off=True, searched_by="vol"
    ),
    "passed to a member, owner off": Case("store", "lab-2", "lab-2", "member lab-2", is_owner_off=True),
    "owner off": Case("store", "store", "store", is_owner_off=True),
    "loopback of a namesake": Case("store", "loopback", "store", client="lab-2"),
    "loopback of a second account": Case("store", "loopback", "store", client="carol"),
    "own name": Case("store", "loopback", "store", client="store"),
    "second account": Case("store", "store", "store", client="colleague"),
    "reinstalled": Case("lab", "lab-2", "lab-2", "member lab-2"),
    "revoked": Case("old", "vol", "", "volunteer vol", searched_by="vol"),
    "alias": Case("data.example", "store", "store", "member store"),
    "full name": Case("store.example", "store", "store"),
}


class Lab(ExitStack):
    """The owner and the servers, running. `carol` is a second account on `store`; `colleague` knows of her peer."""

    def start(self, folder):
        self.folder, self.internet = folder, self.enter_context(Internet())
        self.hosts = {name: self.internet.add_host() for name in ("owner", "desk", *SERVERS)}
        self.hosts |= {"carol": self.hosts["store"], "colleague": self.hosts["desk"]}
        (folder / "call.py").write_text(CALL)
        self._enrol()
        started = [self._serve("owner", "peer --slots 1 --nice 0")]
        callers = [own_key(folder / name).fingerprint for name in ("desk", "carol", "colleague", *SERVERS)]
        for name, role in SERVERS.items():
            shared = folder / f"{name}-files"
            shared.mkdir()
            (shared / "who").write_text(f"from {name}\n")
            trust = " ".join(f"--functions-from {caller}" for caller in callers)
            started.append(self._serve(name, f"peer --slots 1 --nice 0 --listen tcp://*:7401 {trust}"))
            started.append(self._serve(name, f"files serve {shared} --listen tcp://*:7201", "zlb://"))
            if role is GridRole.TRACKER:
                tracker = f"tracker --bootstrap --listen tcp://*:7101 --state-dir {self._copy(name)}"
                started.append(self._serve(name, tracker, "leads"))
            feed = f"feed publish who --file {shared}/who --listen tcp://*:7301"
            started.append(self._serve(name, feed, "7301"))
            started.append(self._serve(name, f"{GATEWAY[7:]} --gossip tcp://*:7501", "7501"))
        for log, ready in started:
            wait_until(lambda log=log, ready=ready: ready in log.read_text())

    def _enrol(self):
        with pytest.MonkeyPatch.context() as patch:
            offline = OfflineGrid(self.folder, patch, address=self.hosts["owner"].address)
            members = {name: offline.join(name) for name in ("desk", "colleague", "carol", "lab", "old")}
            members |= {name: offline.join(name, offline.invite(role)) for name, role in SERVERS.items()}
            offline.owner.save_revocation(offline.revoke("old"))
        for name, member in members.items():
            for server in (*SERVERS, *["carol"] * (name == "colleague")):
                address = f"tcp://{self.hosts[server].address}:{7402 if server == 'carol' else 7401}"
                peer = with_key(address, members[server].curve.public)
                if server != name:
                    member.change(lambda record, peer=peer: store_address(record, peer))
            shutil.copytree(member.state_dir, self.folder / f"{name}-client")
        for name in SERVERS:
            members[name].change(_forget_peers)

    def _copy(self, name, suffix=""):
        """Return a state directory that knows of no earlier process."""
        copy = self.folder / f"copy-{len(os.listdir(self.folder))}"
        return shutil.copytree(self.folder / f"{name}{suffix}", copy)

    def _launch(self, name, words, state_dir, prefix=()):
        log = self.folder / f"{len(os.listdir(self.folder))}.log"
        command = self.hosts[name].command(*prefix, sys.executable, "-u", *words.split())
        environment = os.environ | {"ZLB_STATE_DIR": str(state_dir)}
        with log.open("w") as out:
            process = subprocess.Popen(command, env=environment, cwd=self.folder, stdout=out, stderr=out)
        self.enter_context(process)
        self.callback(process.terminate)
        return process, log

    def _serve(self, name, words, ready="listening"):
        return self._launch(name, f"-m zlb {words}", self.folder / name)[1], ready

    def ask(self, case):
        """Run all clients at once, each with a state directory of its own. Return what they have printed."""
        hosts = self.folder / "hosts"
        address = "127.0.1.1" if case.at == "loopback" else self.hosts[case.at].address
        hosts.write_text(f"127.0.0.1 localhost\n{address} {case.name}\n")
        prefix = "unshare", "-m", "sh", "-c", f'mount --bind {hosts} /etc/hosts && exec "$@"', "-"
        clients = {
            kind: self._launch(
                case.client, words.format(case.name), self._copy(case.client, "-client"), prefix
            )
            for kind, words in CLIENTS.items()
        }
        said = {}
        for kind, (process, log) in clients.items():
            end = (
                "shares these"
                if case.reached
                else f"shares these|(?s:no gateway answers.*{case.says})|(?s:{case.says}.*no gateway)"
            )
            wait_until(
                lambda p=process, log=log, end=end: p.poll() is not None or re.search(end, log.read_text())
            )
            process.terminate()
            said[kind] = log.read_text()
        return said

    @contextmanager
    def owner_off(self, is_off):
        with ExitStack() as stack:
            if is_off:
                stack.enter_context(self.hosts["owner"].outage())
            yield


def _forget_peers(record):
    record.peers = record.addresses = ()


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    if why := explain_unavailable():
        pytest.skip(why)
    with Lab() as lab:
        lab.start(tmp_path_factory.mktemp("names"))
        yield lab


def judge(case, kind, said):
    """Return what is wrong with the output of one client; empty if nothing."""
    reached = {one or other for one, other in REACHED.findall(said)}
    expected = case.searched_by if kind == "search" and case.searched_by else case.reached
    if reached != {expected} - {""}:
        return f"reached {reached or 'nobody'}: {said}"
    says = "no tracker answers" if (case.at, kind) == ("vol", "trackers") else case.says  # it can run none
    if says not in said:
        return f"does not say {says!r}: {said}"
    if not case.says and "the name" in said:
        return f"warns needlessly: {said}"
    return ""


@pytest.mark.nightly
@pytest.mark.parametrize("title", CASES)
def test_a_name_reaches_its_member_or_says_why_not(lab, title):
    case = CASES[title]
    with lab.owner_off(case.is_owner_off):
        said = lab.ask(case)
    wrong = {kind: why for kind, text in said.items() if (why := judge(case, kind, text))}
    assert not wrong, "\n".join(f"{kind} {why}" for kind, why in wrong.items())


@pytest.mark.nightly
def test_all_clients_work_at_a_round_trip_of_700_ms(lab):
    lab.hosts["far"] = lab.internet.add_host(rtt_ms=700)
    shutil.copytree(lab.folder / "desk-client", lab.folder / "far-client")
    case = Case("store", "store", "store", client="far")
    wrong = {kind: why for kind, text in lab.ask(case).items() if (why := judge(case, kind, text))}
    assert not wrong, "\n".join(f"{kind} {why}" for kind, why in wrong.items())
