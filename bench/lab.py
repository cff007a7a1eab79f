"""Tries `zlb grid add` and `remove` with real OpenSSH servers, from a laptop behind NAT.

It needs root and Debian's openssh-server, and takes some minutes. `tests/support/ssh_lab.py` describes the machines.

    bench/lab.py                 all trials
    bench/lab.py night upgrade   some of them
    bench/lab.py --serve DIR     only provide the machines, to try commands by hand
"""

from __future__ import annotations

import json
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import click
from common import HERE

from tests.support.internet import OUTAGE
from tests.support.ssh_lab import COMMON, INSTALLED, LabMachine, SshLab, explain_unavailable
from zlb.hosts.wheel import build_wheel

RELEASE_0_4_0 = "d8c82628"
HOSTS = "lab1", "lab2", "lab3"
PATIENCE_S = 240
PEER = "-- --slots 1 --nice 0"
# Each item waits for /tmp/go on its host, so none can end before the laptop is cut off.
COMMANDS = """
for n in 1 2 3 4 5 6; do seq $n >$n.log; done
echo 'touch /tmp/began; until [ -e /tmp/go ]; do sleep 1; done; xz -k $1; echo >>/tmp/done' >pack
zlb run --detach --keeper lab1 --send pack --send {} --return {}.xz 'sh pack {}' ::: *.log
"""
MAP = """
import os, time, zlb
def square(n):
    while not os.path.exists("/tmp/go"):
        time.sleep(1)
    print(file=open("/tmp/done", "a"), flush=True)
    return n * n
print(zlb.Grid().map(square, range(6), detach=True).id)
"""
FIREWALL = """nft 'add table inet wall; add chain inet wall in { type filter hook input priority 0; }
add rule inet wall in ip saddr 10.1.1.2 %s drop'"""
"""Drops packets from the laptop's router."""
SYSTEMD = r"""#!/bin/bash
case "$*" in
*show-user*) [ -e /tmp/lingers ] || echo Linger=no ;;
*enable-linger) [ -e /tmp/may-linger ] && touch /tmp/lingers ;;
*restart*)
    eval "setsid $(sed -n s/^ExecStart=//p ~/.config/systemd/user/$3) &>/dev/null &"
    echo $! >/tmp/unit ;;
*is-active*) kill -0 $(</tmp/unit) ;;
*disable*) kill $(</tmp/unit) ;;
esac
"""
"""Stands in for systemctl and loginctl, because systemd itself needs a cgroup."""


def check(what: str, is_true: object, seen: object = "") -> None:
    if not is_true:
        raise click.ClickException(f"not true: {what} {seen}")
    click.echo(f"  ok: {what}")


def wait_until(what: str, is_done: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not is_done() and time.monotonic() < deadline:
        time.sleep(1)
    check(what, is_done())


def expect(owner: LabMachine, command: str, outcomes: str, code: int = 0) -> list[dict[str, Any]]:
    action, _, arguments = command.partition(" ")
    began = time.monotonic()
    reports = owner.change_grid(action, arguments, code)
    what = f"zlb grid {command}: {outcomes} ({time.monotonic() - began:.0f} s)"
    check(what, [report["outcome"] for report in reports] == outcomes.split(), reports)
    return reports


def submit(owner: LabMachine, hosts: Sequence[LabMachine]) -> list[str]:
    """Detach a `zlb run` and a map, and return their ids."""
    jobs = [owner.run(COMMANDS).strip()]
    wait_until("each host runs an item", lambda: all("began" in host.run("ls /tmp") for host in hosts))
    return [*jobs, owner.run(f"python -c {shlex.quote(MAP)}").strip()]


def collect_after_outage(owner: LabMachine, hosts: Sequence[LabMachine], jobs: Sequence[str]) -> None:
    with owner.network.outage():
        for host in hosts:
            host.run("touch /tmp/go /tmp/done")
        what = f"all 12 items end while {owner.name} is cut off"
        wait_until(what, lambda: sum(len(host.run("cat /tmp/done")) for host in hosts) >= 12)
    owner.run(f"zlb wait {jobs[0]}")
    check("the files are collected", owner.run("xzcat *.xz") == owner.run("cat *.log"))
    squares = owner.run(f"python -c 'import zlb; print(zlb.Grid().job(\"{jobs[1]}\").result())'")
    check("the map is collected", json.loads(squares) == [n * n for n in range(6)])


def remove_all(owner: LabMachine, hosts: Sequence[LabMachine]) -> None:
    expect(owner, "remove " + " ".join(host.name for host in hosts), " ".join(["removed"] * len(hosts)))
    check("nothing is left", not any(host.list_peers() or (host.home / INSTALLED).exists() for host in hosts))


def install_by_hand(lab: SshLab, machine: LabMachine) -> None:
    """Install this zlb with pip, in ~/.local."""
    wheel = build_wheel()
    (lab.common / wheel.name).write_bytes(wheel.content)
    machine.run(
        f"/usr/bin/python3 -m venv ~/.local && ~/.local/bin/pip install --no-compile {COMMON}/{wheel.name}"
    )


def night(lab: SshLab) -> None:
    """Three hosts without shared files. One has no pip, and one is reached through a jump host."""
    hosts = [lab.add_machine(name) for name in HOSTS]
    hosts[1].run("mount -t tmpfs none /usr/lib/python3/dist-packages", as_root=True)
    hosts[2].network.namespace.run(FIREWALL % "")
    lab.laptop.run(r"printf 'Host lab3\nProxyJump lab1\n' >>.ssh/config")
    expect(lab.laptop, f"add lab1 lab2 ann@lab3 {PEER}", "added added added")
    jobs = submit(lab.laptop, hosts)
    expect(lab.laptop, "remove lab1", "failed", code=6)
    collect_after_outage(lab.laptop, hosts, jobs)
    remove_all(lab.laptop, hosts)


def shared_home(lab: SshLab) -> None:
    """The owner and three hosts have one home directory."""
    owner, *hosts = [lab.add_machine(name, home="nfs") for name in ("desk", *HOSTS)]
    install_by_hand(lab, owner)
    reports = expect(owner, f"add lab1 lab2 lab3 {PEER}", "added added added")
    check("each is a member of its own", len({report["name"] for report in reports}) == 3)
    collect_after_outage(owner, hosts, submit(owner, hosts))
    expect(owner, "remove lab3", "removed")
    expect(owner, "add lab1 lab2", "unchanged unchanged")
    remove_all(owner, hosts[:2])


def unreachable(lab: SshLab) -> None:
    """One host is off. Later the keeper reboots with a damaged installation, and a host is revoked while it is off."""
    first, second, third = [lab.add_machine(name) for name in HOSTS]
    with third.network.outage():
        expect(lab.laptop, f"add lab1 lab2 lab3 {PEER}", "added added failed", code=5)
    jobs = submit(lab.laptop, [first, second])
    first.power_off()
    first.boot()
    first.run(f"rm {INSTALLED}/*/current/lib/*/site-packages/cloudpickle/cloudpickle.py")
    expect(lab.laptop, "add lab1 lab2", "updated unchanged")
    collect_after_outage(lab.laptop, [first, second], jobs)
    second.power_off()
    expect(lab.laptop, "remove lab2", "failed", code=5)
    expect(lab.laptop, "remove --force lab2", "revoked")
    check(
        "lab1 knows of the revocation",
        json.loads(first.run(f"cat {INSTALLED}/*/state/grid.json"))["revocation"],
    )
    second.boot()
    expect(lab.laptop, "add lab2", "added")
    remove_all(lab.laptop, [first, second])


def upgrade(lab: SshLab) -> None:
    """A grid of release 0.4.0, which was joined by hand, is upgraded while it keeps two jobs."""
    owner, *hosts = [lab.add_machine(name) for name in ("desk", *HOSTS)]
    archive = lab.common / "old.tar"
    subprocess.run(["git", "archive", "-o", archive, RELEASE_0_4_0, "zlb"], cwd=HERE.parent, check=True)
    packages = "cd .local/lib/*/site-packages"
    install_by_hand(lab, owner)
    owner.run(f"{packages} && mv zlb ~/.new && tar xf {COMMON}/old.tar")
    for host in hosts:
        subprocess.run(["cp", "-al", owner.home / ".local", host.home], check=True)
    creator = owner.run("nohup zlb grid create --own --uses 3 --slots 1 >peer.out 2>&1 & echo $!")
    wait_until("the owner's peer runs", lambda: "listening" in owner.run("cat peer.out"))
    invitation = owner.run("grep -o 'zlb1:[A-Za-z0-9_-]*' peer.out").strip()
    for host in hosts:
        host.run(f"nohup zlb peer --join {invitation} --trust-owner --slots 1 --nice 0 >peer.out 2>&1 &")
    wait_until("all have joined", lambda: len(owner.run("zlb peers --json").splitlines()) == 4)
    wait_until("they have met", lambda: hosts[0].run("cat .local/state/zlb/grid.json").count("@10.") >= 3)
    owner.run(f"kill {creator}")
    jobs = submit(owner, hosts)
    owner.run(f"{packages} && rm -r zlb && mv ~/.new zlb")
    expect(owner, f"add lab1 lab2 lab3 {PEER}", "added added added")
    check("they are the same members", len(owner.run("zlb grid members --json").splitlines()) == 4)
    is_new = [[INSTALLED in line for line in host.list_peers()] for host in hosts]
    check("only the new peers run", is_new == [[True]] * 3, is_new)
    owner.run(f"{packages} && echo '# a later release' >>zlb/version.py")
    expect(owner, "add lab1", "updated")
    hosts[0].run(f"grep 'a later release' {INSTALLED}/*/current/lib/*/site-packages/zlb/version.py")
    collect_after_outage(owner, hosts, jobs)
    remove_all(owner, hosts)


def tunnel(lab: SshLab) -> None:
    """A firewall lets the laptop reach only the SSH ports."""
    hosts = [lab.add_machine(name, home="nfs") for name in HOSTS[:2]]
    for host in hosts:
        host.network.namespace.run(FIREWALL % "tcp dport != 22")
    expect(lab.laptop, f"add lab1 lab2 {PEER}", "unreachable unreachable", code=5)
    lab.laptop.run("ssh -f -N -L 7401:127.0.0.1:7401 lab1 >/dev/null 2>&1")
    expect(lab.laptop, "add lab1 lab2", "unchanged unchanged")
    collect_after_outage(lab.laptop, hosts, submit(lab.laptop, hosts))


def service(lab: SshLab) -> None:
    """The peer becomes a service once the account may linger. A script stands in for systemd."""
    host = lab.add_machine("lab1")
    (lab.common / "systemd").write_text(SYSTEMD)
    for program in ("systemctl", "loginctl"):
        host.run(f"install {COMMON}/systemd /usr/local/bin/{program}", as_root=True)
    (report,) = expect(lab.laptop, f"add lab1 {PEER}", "added")
    check("it says what is missing", report["restart"] == "never" and "enable-linger" in report["notes"][0])
    host.run("touch /tmp/may-linger")
    (report,) = expect(lab.laptop, "add lab1", "updated")
    check("one peer runs, as a service", report["restart"] == "boot" and len(host.list_peers()) == 1)
    check("only this host starts it", "ConditionHost=lab1" in host.run("cat .config/systemd/user/*"))
    check(
        "its unit is valid", not host.run("systemd-analyze verify .config/systemd/user/* 2>&1", as_root=True)
    )
    expect(lab.laptop, "add lab1 -- --listen 'tcp://*:22'", "failed", code=6)
    expect(lab.laptop, "add lab1", "unchanged")
    remove_all(lab.laptop, [host])
    check("its unit is gone", not host.run("ls .config/systemd/user"))


TRIALS = {trial.__name__: trial for trial in (night, shared_home, unreachable, upgrade, tunnel, service)}


def serve(lab: SshLab, folder: Path) -> None:
    machines = [lab.laptop, *map(lab.add_machine, HOSTS)]
    machines += [lab.add_machine(name, home="nfs") for name in ("nfs1", "nfs2")]
    folder.mkdir(parents=True, exist_ok=True)
    for machine in machines:
        router = shlex.join(machine.network.router.prefix)
        scripts = {
            machine.name: f'{shlex.join(machine.make_shell())} "$@"',
            f"cut-{machine.name}": f"{router} {OUTAGE}",
            f"heal-{machine.name}": f"{router} nft delete table ip outage",
        }
        for name, line in scripts.items():
            (folder / name).write_text(f"#!/bin/sh\nPATH=$PATH:/usr/sbin\nexec {line}\n")
            (folder / name).chmod(0o700)
            lab.callback((folder / name).unlink)  # they name process ids, which will be reused
    click.echo(f"ready: {' '.join(machine.name for machine in machines)}")
    click.echo(
        f"{folder}/NAME is bash on a machine; cut-NAME and heal-NAME switch its network. Ctrl-C ends all."
    )
    while True:
        time.sleep(3600)


@click.command(help=__doc__)
@click.argument("names", nargs=-1, type=click.Choice(list(TRIALS)))
@click.option(
    "--serve", "folder", type=click.Path(path_type=Path), help="Where to put a shell for each machine."
)
def main(names: tuple[str, ...], folder: Path | None) -> None:
    if why := explain_unavailable():
        raise click.ClickException(why)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    if folder is not None:
        with SshLab() as lab:
            serve(lab, folder)
    for name in names or TRIALS:
        click.echo(f"{name}: {TRIALS[name].__doc__}")
        with SshLab() as lab:
            TRIALS[name](lab)


if __name__ == "__main__":
    main()
