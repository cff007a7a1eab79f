"""Does every job end with the exact answer while processes die? A storm over real trackers, peers and clients.

Three trackers and four peers each get a network namespace. Two peers and the users are behind NAT on slow links, and
one of those peers loses its network for a minute. Where namespaces are not permitted, everything runs on loopback.
Users submit searches to the trackers or directly to peers, and Python calls to the peers behind NAT, which also keep
detached jobs. Meanwhile processes are killed, paused, stopped and started again: any of them, the leader, a
coordinator, a client, all at once. The peers that run functions also rest, and some calls hide the interrupt that a
stop sends them. After the first power cut one tracker and one peer are only paused, so that leaks have time to show.

Each job must bring exactly the known hits, test all of its range, and have a certificate that verifies. No process may
end by itself, ignore SIGTERM, or print a traceback or a failed assertion. In the calm after the storm no process may
hold much more memory, threads or descriptors than in the calm before.

The seed decides what happens to whom, but not how the machine schedules: a replay is similar, not the same.
"""

import asyncio
import hashlib
import random
import secrets
import shutil
import signal
import sys
import tempfile
from collections.abc import Coroutine
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import click
from support import common
from support.daemons import Daemon, Fault, Figures, Logbook, Shell, find_leaks
from support.storm_networks import USER, HomeNetworks, Loopback

from tests.support.internet import Internet, explain_unavailable

SIZE, BITS = 1 << 24, 15
"""Integers whose hits are known beforehand, some 512. Each job searches a part of them."""
HASHED = 1 << 19
"""The first integers, which `hashlib` searches as well, in half a second."""
TRACKERS = "tracker-a", "tracker-b", "tracker-c"
PEERS = "peer-0", "peer-1", "peer-2", "peer-3"
FUNCTION_PEERS = PEERS[2:]
OUTAGE_S = 60
LANES = "tracker", "tracker", "peer"
"""Where each user submits jobs, one after another."""
PROGRAMS = {"calls": "Python programs", "jobs": "detached jobs"}
"""The modules `support.storm_NAME`."""
ACTS = {
    "kill": 30,
    "pause": 20,
    "rest": 10,
    "stop": 14,
    "kill leader": 8,
    "kill coordinator": 14,
    "power cut": 4,
}
"""What happens to processes, and how many times in a hundred."""
CALM_S = 20
"""The part of `--seconds` that is left for the last jobs and the search for leaks."""
STUCK_S = 300
"""A job or a recovery that takes longer is stuck. Jobs take seconds, on a busy host a minute."""
LEVEL_S = 30
"""After the storm, memory, threads and descriptors have this long to come down."""

Events = list[dict[str, Any]]


class Storm:
    """The trackers and peers, and what happens to them."""

    def __init__(self, seed: str, logbook: Logbook, network: Loopback | HomeNetworks) -> None:
        self.seed, self.logbook, self.network = seed, logbook, network
        self.user_site = network.sites[USER]
        names = *TRACKERS, *PEERS
        self.daemons = {
            name: Daemon(name, partial(self._command, name), network.sites[name], logbook) for name in names
        }
        self.spared = "tracker-a", "peer-0"
        self.is_raging = False
        self._shell = Shell("asks", self.user_site, logbook)
        self._dice = {name: self.dice(name) for name in ("rage", "asks", *names)}

    def dice(self, name: str) -> random.Random:
        """Return dice for one purpose, so that the pace of others changes no throw."""
        return random.Random(f"{self.seed} {name}")

    def options(self, kind: str, dice: random.Random) -> list[str]:
        """Return `--tracker` or `--peer` options for all of that kind, the first in all of its spellings."""
        first, *others = (
            spellings for name, spellings in self.network.endpoints.items() if name.startswith(kind)
        )
        endpoints = first + [dice.choice(spellings) for spellings in others]
        dice.shuffle(endpoints)
        return [word for endpoint in endpoints for word in (f"--{kind}", endpoint)]

    async def ask(self, *words: str) -> Events:
        """Return what `zlb WORDS --json` prints; nothing if no tracker answers."""
        try:
            return await self._shell.run(*words, "--json", *self.options("tracker", self._dice["asks"]))
        except Fault as fault:
            self.logbook.add_fault(fault)
            return []

    async def rage(self, until_s: float) -> None:
        """Cut the power, then strike one process after another until `until_s` after the start."""
        dice, self.is_raging = self._dice["rage"], True
        self._cut_power(dice, spared=())
        while self.logbook.elapsed_s() < until_s:
            await asyncio.sleep(dice.uniform(0.5, 4))
            (act,) = dice.choices(list(ACTS), list(ACTS.values()))
            name, seconds = dice.choice(list(self.daemons)), dice.choice((0.1, 0.5, 1, 2, 4, 6, 12))
            if act == "power cut":
                self._cut_power(dice, self.spared)
            elif act == "rest":
                self._rest(dice.choice(FUNCTION_PEERS), seconds)
            else:
                await self._strike(act, name, seconds)
        self.is_raging = False

    async def cut_network(self, until_s: float) -> None:
        """Take one peer offline for a minute, or for all of a shorter storm."""
        if not isinstance(self.network, HomeNetworks):
            return
        name, left_s = self.dice("outage").choice(FUNCTION_PEERS), until_s - self.logbook.elapsed_s()
        seconds = min(OUTAGE_S, left_s)
        await asyncio.sleep((left_s - seconds) / 2)
        self.logbook.counts["outage"] += 1
        self.logbook.say(f"outage: {name}, for {seconds:.0f} s")
        with self.network.machines[name].host.outage():
            await asyncio.sleep(seconds)

    async def wait_until_healed(self) -> None:
        """Wait until a leader is linked with all trackers, all peers have joined, and no job is open."""
        seen: Events = []
        try:
            async with asyncio.timeout(STUCK_S):
                while not (seen and is_healthy(seen[0])):
                    seen = await self.ask("tracker", "status")
        except TimeoutError:
            self.logbook.add_fault(Fault(f"the grid has not healed in {STUCK_S} s: {seen}"))

    async def finish(self) -> None:
        """Stop all processes."""
        while any(daemon.is_running() for daemon in self.daemons.values()):
            for daemon in self.daemons.values():
                daemon.finish()
            await asyncio.sleep(0.1)

    def figures(self) -> dict[str, Figures]:
        """Return what each running process holds; nothing on systems without /proc."""
        seen = {name: daemon.figures() for name, daemon in self.daemons.items()}
        return {name: figures for name, figures in seen.items() if figures}

    def _command(self, name: str) -> list[str]:
        """Return the command line of that process, with other hosts each time."""
        endpoints = self.network.endpoints
        if name in TRACKERS:
            cluster = ",".join(f"{tracker}={endpoints[tracker][0]}" for tracker in TRACKERS)
            where = "--listen", endpoints[name][0], "--cluster", cluster
            return ["zlb.cli.commands.tracker", "-v", "--data", str(self.logbook.folder / name), *where]
        dice = self._dice[name]
        # A CPU limit makes jobs take as long on any host, but rules out functions.
        share = self.network.function_options if name in FUNCTION_PEERS else ("--max-cpu", "30")
        # A peer that loaded numba during the storm would seem to leak.
        lent = "--slots", "1", "--nice", "0", "--simd", "llvmlite", *share
        listen = "--listen", dice.choice(endpoints[name])
        module = (
            ["support.storm_peer", str(self._quiet_file(name))]
            if name in FUNCTION_PEERS
            else ["zlb.cli.commands.peer"]
        )
        return [*module, "-v", *lent, *listen, *self.options("tracker", dice)]

    async def _strike(self, act: str, name: str, seconds: float) -> None:
        """Do `act` to the process, or to the leader or coordinator it names, for `seconds`. Only pause those spared."""
        if act == "kill leader":
            leaders = [status["leader"] for status in await self.ask("tracker", "status")]
            name = next((one for one in leaders if one in self.daemons), "")
        elif act == "kill coordinator":
            ports = [peer["endpoint"].rpartition(":")[2] for peer in await self.ask("peers") if peer["jobs"]]
            busy = [peer for peer in PEERS if self.network.endpoints[peer][0].rpartition(":")[2] in ports]
            name = busy[-1] if busy else ""  # the first peer is spared
        if not name or not self.daemons[name].is_up():
            return
        daemon = self.daemons[name]
        if act == "pause" or name in self.spared:
            act = "pause"
            daemon.pause(seconds)
        elif act == "stop":
            daemon.stop(seconds)
        else:
            daemon.kill(seconds)
        self.logbook.counts[act] += 1
        self.logbook.say(f"{act}: {name}, for {seconds} s")

    def _quiet_file(self, name: str) -> Path:
        return self.logbook.folder / f"{name}.quiet"

    def _rest(self, name: str, seconds: float) -> None:
        """Give a peer quiet hours. It looks only once a second, so they last that much longer."""
        switch = self._quiet_file(name)
        switch.touch()
        asyncio.get_running_loop().call_later(1 + seconds, partial(switch.unlink, missing_ok=True))
        self.logbook.counts["rest"] += 1
        self.logbook.say(f"rest: {name}, for {seconds} s")

    def _cut_power(self, dice: random.Random, spared: tuple[str, ...]) -> None:
        for name, daemon in self.daemons.items():
            away_s = dice.uniform(0, 3)
            if name not in spared:
                daemon.kill(away_s)
        self.logbook.counts["power cut"] += 1
        self.logbook.say(f"power cut: all but {' and '.join(spared) or 'none'}")


class User:
    """Submits one job after another and checks every answer. Some of the commands are killed."""

    def __init__(self, name: str, kind: str, storm: Storm, hits: dict[int, str]) -> None:
        self.name = name
        self._kind, self._storm, self._hits = kind, storm, hits
        self._dice = storm.dice(name)
        self._shell = Shell(name, storm.user_site, storm.logbook)

    async def submit_jobs(self, until_s: float) -> None:
        """Submit one job after another until `until_s` after the start."""
        while self._storm.logbook.elapsed_s() < until_s:
            await self.submit_job(*sorted(self._dice.sample(range(0, SIZE + 1, SIZE // 16), 2)))

    async def submit_job(self, start: int, stop: int) -> None:
        """Have the range searched, and log how it went."""
        logbook = self._storm.logbook
        began = logbook.elapsed_s()
        try:
            async with asyncio.timeout(STUCK_S):
                await self._search(start, stop, logbook.folder / f"{self.name}.cert")
        except TimeoutError:
            seen = await self._storm.ask("jobs", "--open") + await self._storm.ask("peers")
            logbook.add_fault(Fault(f"{self.name}: no end after {STUCK_S} s", "\n".join(map(str, seen))))
        except Fault as fault:
            logbook.add_fault(fault)
        else:
            logbook.counts[f"exact jobs at {self._kind}s"] += 1
            logbook.say(f"{self.name}: exact, {logbook.elapsed_s() - began:.1f} s")

    async def _search(self, start: int, stop: int, certificate: Path) -> None:
        """Run commands until the job has ended and has a certificate. Raise `Fault` if an answer is wrong."""
        job = "-r", f"{start}:{stop}", "-d", str(BITS), "--all", "--certificate", str(certificate)
        events: Events = []
        certificate.unlink(missing_ok=True)  # of the job before
        while not (is_done(events) and certificate.exists()):
            # An untracked job ends with its client. That includes one submitted while no tracker answered.
            if not (events and events[0].get("tracked")):
                events = await self._run("submit", *job)
            elif is_done(events):
                await self._run("result", events[0]["job"], *job[-2:])
            else:
                events = await self._run("wait", events[0]["job"]) or events
        self._check(events, start, stop)
        (verified,) = await self._shell.run("verify", "--json", str(certificate))
        if int(verified["covered"]) != stop - start:
            raise Fault(f"{self.name}: a certificate of {verified['covered']} integers, not {stop - start}")

    async def _run(self, *words: str) -> Events:
        """Run a command on trackers or peers; during the storm, kill every other one after a while."""
        kill_after_s = self._dice.choice((None, None, None, 1, 3, 6)) if self._storm.is_raging else None
        where = self._storm.options(self._kind, self._dice)
        return await self._shell.run(*words, "--json", *where, kill_after_s=kill_after_s)

    def _check(self, events: Events, start: int, stop: int) -> None:
        done = events[-1]
        found = [(int(event["n"]), event["digest"]) for event in events if event["event"] == "hit"]
        wanted = {(n, digest) for n, digest in self._hits.items() if start <= n < stop}
        missing, alien, twice = len(wanted - {*found}), len({*found} - wanted), len(found) - len({*found})
        untested = stop - start - int(done["tested"])
        if missing or alien or twice or untested > 0 or done["status"] != "complete":
            hits = f"hits: {missing} missing, {alien} alien, {twice} twice"
            raise Fault(f"{self.name}: [{start}, {stop}): {hits}; {untested} integers untested; {done}")


async def run_programs(storm: Storm, until_s: float) -> None:
    await asyncio.gather(*(run_program(storm, name, until_s) for name in PROGRAMS))


async def run_program(storm: Storm, name: str, until_s: float) -> None:
    """Run a Python program again and again, until it has succeeded after `until_s`."""
    logbook, dice = storm.logbook, storm.dice(name)
    shell = Shell(name, storm.user_site, logbook, module=f"support.storm_{name}")
    while True:
        began, events = logbook.elapsed_s(), Events()
        try:
            async with asyncio.timeout(STUCK_S):
                while not is_done(events):
                    events = await shell.run(str(dice.random()), *storm.options("tracker", dice)[1::2])
        except TimeoutError:
            logbook.add_fault(Fault(f"{name}: no end after {STUCK_S} s"))
        except Fault as fault:
            logbook.add_fault(fault)
        else:
            logbook.counts[f"exact {PROGRAMS[name]}"] += 1
            logbook.say(f"{name}: exact, {logbook.elapsed_s() - began:.1f} s")
        if logbook.elapsed_s() >= until_s:
            return


def is_done(events: Events) -> bool:
    """Has the job ended?"""
    return bool(events) and events[-1]["event"] == "done"


def is_healthy(status: dict[str, Any]) -> bool:
    """Are all trackers linked and all peers enrolled, and has every job ended?"""
    all_linked = status["leader"] and all(member["linked"] for member in status["members"])
    return bool(all_linked) and status["peers"] == len(PEERS) and status["open_jobs"] == 0


async def find_hits(storm: Storm) -> dict[int, str]:
    """Search the whole range in one process, and check the hits with `hashlib`."""
    words = "-r", f"0:{SIZE}", "-d", str(BITS), "--all", "--json", "--local", "1"
    events = await Shell("reference", storm.user_site, storm.logbook).run("submit", *words)
    hits = {int(event["n"]): event["digest"] for event in events if event["event"] == "hit"}
    wrong = [n for n, digest in hits.items() if digest != digest_of(n) or not is_hit(digest)]
    if wrong or {n for n in hits if n < HASHED} != {n for n in range(HASHED) if is_hit(digest_of(n))}:
        raise Fault(f"zlb submit --local is wrong: {wrong or 'hits are missing'}")
    return hits


def digest_of(n: int) -> str:
    """Return the SHA-256 of the integer in decimal."""
    return hashlib.sha256(b"%d" % n).hexdigest()


def is_hit(digest: str) -> bool:
    """Does it end with enough zero bits?"""
    return int(digest[-16:], 16) % (1 << BITS) == 0


async def run_storm(storm: Storm, seconds: float) -> None:
    """Run calm, storm and calm. Whatever goes wrong is in the logbook."""
    logbook = storm.logbook
    hits = await find_hits(storm)
    users = [User(f"user-{number}", kind, storm, hits) for number, kind in enumerate(LANES)]
    async with asyncio.TaskGroup() as group:
        keepers = [group.create_task(daemon.keep_running()) for daemon in storm.daemons.values()]
        await storm.wait_until_healed()
        logbook.say("the grid is up")
        await asyncio.gather(run_programs(storm, 0), *(user.submit_job(0, SIZE // 2) for user in users))
        await storm.wait_until_healed()
        before = storm.figures()
        until_s = max(seconds - CALM_S, logbook.elapsed_s() + seconds / 2)
        logbook.say(f"the storm begins, until {until_s:.0f} s")
        await asyncio.gather(
            storm.rage(until_s),
            storm.cut_network(until_s),
            run_programs(storm, until_s),
            *(user.submit_jobs(until_s) for user in users),
        )
        logbook.say("the storm is over")
        await storm.wait_until_healed()
        logbook.say("the grid has healed")
        level_by = logbook.elapsed_s() + LEVEL_S
        jobs = logbook.counts["exact jobs at trackers"]
        while (leaks := find_leaks(before, storm.figures(), jobs)) and logbook.elapsed_s() < level_by:
            await asyncio.sleep(1)
        for leak in leaks:
            logbook.add_fault(Fault(leak))
        print_summary(logbook, before, storm.figures())
        await storm.finish()
        for keeper in keepers:
            keeper.cancel()


def print_summary(logbook: Logbook, before: dict[str, Figures], now: dict[str, Figures]) -> None:
    """Print how often each thing happened, and what each process held before and holds now."""
    counts = [(what, str(times)) for what, times in sorted(logbook.counts.items())]
    common.print_table(("what", "times"), counts)
    rows = [
        (name, *(f"{was} - {held}" for was, held in zip(before[name], now[name], strict=True)))
        for name in before.keys() & now.keys()
    ]
    common.print_table(("before - after", "memory, MB", "threads", "descriptors"), sorted(rows))


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option("--seconds", default=120.0, help="For all of it, the calm before and after included.")
@click.option("--seed", default=lambda: secrets.token_hex(3), show_default="another one each time")
@click.option("--keep", type=click.Path(path_type=Path), help="Keep all logs, in a new folder there.")
@click.option("--loopback", is_flag=True, help="Use no network namespaces.")
def main(seconds: float, seed: str, keep: Path | None, loopback: bool) -> None:
    if keep:
        keep.mkdir(parents=True, exist_ok=True)
    folder = Path(tempfile.mkdtemp(prefix=f"storm-{seed}-", dir=keep and keep.resolve()))
    logbook = Logbook(folder)
    logbook.say(f"seed {seed}, logs in {folder}")
    code = 0
    try:
        with ExitStack() as stack:
            if why := "--loopback" if loopback else explain_unavailable():
                logbook.say(f"running on loopback: {why}")
            names = *TRACKERS, *PEERS
            network = (
                Loopback(names, folder)
                if why
                else HomeNetworks(names, folder, stack.enter_context(Internet()))
            )
            asyncio.run(run_until_interrupted(run_storm(Storm(seed, logbook, network), seconds)))
    except asyncio.CancelledError:
        logbook.say("interrupted")
        code = 130
    if logbook.faults:
        print(f"{len(logbook.faults)} faults, logs in {folder}:", *logbook.faults, sep="\n  ")
        print(f"For a similar storm: bench/storm.py --seed {seed} --seconds {seconds:g}")
        code = code or 1
    elif not keep:
        shutil.rmtree(folder)
    sys.exit(code)


async def run_until_interrupted(run: Coroutine[Any, Any, None]) -> None:
    """Await `run`; cancel it at SIGINT, SIGTERM or SIGHUP."""
    task = asyncio.current_task()
    assert task is not None
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        asyncio.get_running_loop().add_signal_handler(number, task.cancel)
    await run


if __name__ == "__main__":
    main()
