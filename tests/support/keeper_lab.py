"""A laptop, a keeper and other peers behind NAT that share no files."""

import signal
import subprocess
import sys

from tests.support.grid_machines import GridMachines
from tests.support.power_cut import cut_power
from tests.support.processes import ENOUGH_S, Answer, Peer, run_zlb
from tests.support.waiting import wait_until
from zlb.jobs.folder import JobFolder
from zlb.protocols.membership.admission import GridRole


class Lab:
    """The peers run the laptop's functions, but not each other's. The hub only relays. The grid's owner has `own`."""

    def __init__(self, internet, root, spawn, own=()):
        self.internet, self.root, self._spawn = internet, root, spawn
        self.home = root / "home"
        self.home.mkdir()
        machines = self._grid = GridMachines(internet, root / "states")
        hub = machines.add("hub")
        known = self._known = (hub.endpoint(7401),)
        self.machines = {"hub": hub, "owner": machines.add("owner", GridRole.OWNER, known)}
        self.machines |= {
            name: machines.add(name, peers=known, is_own=name in own, nat=True)
            for name in ("laptop", "keeper", "worker")
        }
        self.machines["liar"] = machines.add("liar", GridRole.WORKER, known)
        self.peers = {}
        self._start("hub", "listening", "--listen", "tcp://*:7401", "--slots", "1")
        for name in ("keeper", "worker"):
            self.start_peer(name)

    def add_machine(self, name, role=GridRole.SUBMITTER):
        self.machines[name] = self._grid.add(name, role, self._known)
        return self.machines[name]

    def switch_off(self, name):
        cut_power(self.peers[name].popen.pid)

    def restart_peer(self, name, trusted="laptop"):
        """Only the peer crashes, so its runners may still be there when the next one starts."""
        self.peers[name].end(signal.SIGKILL)
        self.start_peer(name, trusted)

    def start_peer(self, name, trusted="laptop"):
        self._start(
            name,
            "joined",
            "--slots",
            "2",
            "--nice",
            "0",
            "--functions-from",
            self.machines[trusted].fingerprint,
        )

    def _start(self, name, word, *options):
        machine, scratch = self.machines[name], self.root / f"tmp-{name}"
        scratch.mkdir(exist_ok=True)
        script = f'hostname {name}-host && mount -t tmpfs none {self.home} && cd / && exec "$@"'
        prefix = machine.host.command("unshare", "--mount", "--uts", "sh", "-c", script, "sh")
        more = {
            "ZLB_STATE_DIR": str(machine.state_dir),
            "TMPDIR": str(scratch),
            "XDG_CACHE_HOME": str(scratch),
        }
        self.peers[name] = self._spawn(Peer, "zlb.cli.main", "peer", *options, prefix=prefix, more=more)
        self.peers[name].wait_for(word)

    def _enter(self, name):
        machine = self.machines[name]
        places = {"PYTHONPATH": str(self.home), "XDG_CACHE_HOME": str(self.root / "cache")}
        return machine.environment | places, machine.host.command("env", "-C", str(self.home))

    def python(self, name, *words, code=0):
        environment, prefix = self._enter(name)
        command = *prefix, sys.executable, "-P", *words
        ended = subprocess.run(
            command, env=environment, capture_output=True, text=True, timeout=4 * ENOUGH_S, check=False
        )
        assert ended.returncode == code, ended.stderr
        return Answer(ended.returncode, ended.stdout, ended.stderr)

    def zlb(self, name, *words, code=0):
        answer = run_zlb(words, *self._enter(name))
        assert answer.code == code, answer.err
        return answer

    def kept(self, job):
        return JobFolder.locate(self.machines["keeper"].state_dir, job)

    def wait_until(self, condition):
        wait_until(condition, 4 * ENOUGH_S)
