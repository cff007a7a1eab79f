"""Tries `zlb grid add` and `remove` with real OpenSSH servers, from a laptop behind NAT.

It needs root and Debian's openssh-server, and takes some minutes. `tests/support/ssh_lab.py` describes the machines.
`offline_venv` and `offline_conda` download the laptop's packages from PyPI and conda-forge.

    bench/lab.py                 all trials
    bench/lab.py night upgrade   some of them
    bench/lab.py --serve DIR     only provide the machines, to try commands by hand
"""

import hashlib
import json
import os
import re
import shlex
import shutil
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import click
from support.common import HERE
from support.lab_software import create_conda, create_virtual

from tests.support.internet import OUTAGE
from tests.support.ssh_lab import (
    COMMON,
    FIREWALL,
    FROM_LAPTOP,
    INSTALLED,
    NOT_SSH,
    VERSIONED_PYTHON,
    LabMachine,
    SshLab,
    explain_unavailable,
    write_files,
)
from zlb.hosts.wheel import build_wheel

RELEASE_0_4_0, RELEASE_0_5_0, PREVIOUS = "d8c82628", "9abce9f1", "72ee4b9e"
HOSTS = "lab1", "lab2", "lab3"
PACKAGES = "cd .local/lib/*/site-packages"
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
HALF_DONE = """zlb run --detach --keeper lab1 --workdir ... \
'until [ {} -le 3 -o -e /tmp/go ]; do sleep 1; done; echo {} | tee -a /tmp/done' ::: 1 2 3 4 5 6"""
SLOW_KERNEL = """
import time, zlb
@zlb.kernel
def puzzle(n):
    time.sleep(0.02)
    return n % 100 == 7
"""
SLOW_KERNEL_STOP = 40_000
SEARCH = "zlb-submit --range '0:2**32' --difficulty 20"
WHERE_MAP = """
import socket, time, zlb
print(*zlb.Grid().map(lambda n: time.sleep(2) or socket.gethostname(), range(9)))
"""
STUDY = {
    "analyse.py": """
import json, platform, sys, pandas
def analyse(path):
    total = int(pandas.read_csv(path).x.sum())
    return json.dumps({"total": total, "pandas": pandas.__version__, "python": platform.python_version()})
if __name__ == "__main__":
    print(analyse(sys.argv[1]))
""",
    "compare.py": """
import glob, socket, zlb
from analyse import analyse
paths = glob.glob("data/*.csv")
with zlb.Pool() as pool:
    print(pool.map(analyse, paths) == list(map(analyse, paths)), pool.apply(socket.gethostname))
""",
    **{f"data/{number}.csv": f"x\n{number}\n10\n" for number in range(6)},
}
LINKS = ("100mbit", 60), ("1gbit", 400)
"""The rates of the laptop's link in `transfer`, and the size of the file in MB."""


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
        f"{VERSIONED_PYTHON} -m venv ~/.local && ~/.local/bin/pip install --no-compile {COMMON}/{wheel.name}"
    )


def install_release(lab: SshLab, machine: LabMachine, commit: str) -> None:
    """Install an earlier release, and keep this one aside for `install_upgrade`."""
    subprocess.run(
        ["git", "archive", "-o", lab.common / "old.tar", commit, "zlb"], cwd=HERE.parent, check=True
    )
    install_by_hand(lab, machine)
    machine.run(f"{PACKAGES} && mv zlb ~/.new && tar xf {COMMON}/old.tar")


def install_upgrade(machine: LabMachine) -> None:
    machine.run(f"{PACKAGES} && rm -r zlb && mv ~/.new zlb")


def add_jump_host(lab: SshLab) -> None:
    lab.add_machine("gate")
    lab.laptop.run(r"printf 'Host lab*\nProxyJump gate\n' >>.ssh/config")


def night(lab: SshLab) -> None:
    """Three hosts without shared files. One has no pip, and one is reached through a jump host."""
    hosts = [lab.add_machine(name) for name in HOSTS]
    hosts[1].run("mount -t tmpfs none /usr/lib/python3/dist-packages", as_root=True)
    hosts[2].block(FROM_LAPTOP)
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
    install_release(lab, owner, RELEASE_0_4_0)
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
    install_upgrade(owner)
    expect(owner, f"add lab1 lab2 lab3 {PEER}", "added added added")
    check("they are the same members", len(owner.run("zlb grid members --json").splitlines()) == 4)
    is_new = [[INSTALLED in line for line in host.list_peers()] for host in hosts]
    check("only the new peers run", is_new == [[True]] * 3, is_new)
    owner.run(f"{PACKAGES} && echo '# a later release' >>zlb/version.py")
    expect(owner, "add lab1", "updated")
    hosts[0].run(f"grep 'a later release' {INSTALLED}/*/current/lib/*/site-packages/zlb/version.py")
    collect_after_outage(owner, hosts, jobs)
    remove_all(owner, hosts)


def upgrade_added(lab: SshLab) -> None:
    """Release 0.5.0 has added two hosts, one of them as a service. They are upgraded with a job half done."""
    owner, *hosts = [lab.add_machine(name) for name in ("desk", *HOSTS[:2])]
    hosts[0].install_systemd()
    install_release(lab, owner, RELEASE_0_5_0)
    expect(owner, f"add lab1 lab2 {PEER}", "added added")
    job = owner.run(HALF_DONE).strip()
    wait_until("half of the job is done", lambda: "3/6" in owner.run(f"zlb status {job}"))
    install_upgrade(owner)
    for host in hosts:
        host.block(f"ip saddr {owner.network.address}", NOT_SSH)
    expect(owner, "add", "updated updated")
    for host in hosts:
        host.run("touch /tmp/go /tmp/done")
    check("the job ends", sorted(owner.run("zlb wait").split()) == list("123456"))
    check("no item has ended twice", sum(len(host.run("cat /tmp/done").split()) for host in hosts) == 6)
    remove_all(owner, hosts)


def upgrade_rolling(lab: SshLab) -> None:
    """A grid of the previous release, with three trackers, is upgraded machine by machine under two detached jobs."""
    owner, *hosts = [lab.add_machine(name) for name in ("desk", *HOSTS)]
    install_release(lab, owner, PREVIOUS)
    expect(
        owner, f"add --tracker lab1 lab2 lab3 {PEER.replace('--slots 1', '--slots 3')}", "added added added"
    )
    start_peer = "nohup zlb peer --slots 1 --nice 0 >peer.out 2>&1 & echo $!"
    own_peer = owner.run(start_peer).strip()
    run = owner.run(HALF_DONE).strip()
    wait_until("half of the run is done", lambda: "3/6" in owner.run(f"zlb status {run}"))
    write_files(owner.home, {"puzzle.py": SLOW_KERNEL})
    search = owner.run(f"zlb submit --algo puzzle.py --range :{SLOW_KERNEL_STOP} --all --detach").strip()

    def count_searched() -> int:
        return int(json.loads(owner.run(f"zlb status --json {search}"))["done"])

    def await_progress(after: str) -> None:
        before = count_searched()
        check(f"the search is still open {after}", before < SLOW_KERNEL_STOP)
        wait_until(f"the search advances {after}", lambda: count_searched() > before)

    await_progress("before the upgrade")
    owner.run(f"kill {own_peer}; while kill -0 {own_peer} 2>/dev/null; do sleep 0.2; done")
    install_upgrade(owner)
    own_peer = owner.run(start_peer).strip()
    await_progress("after the upgrade of desk")
    for host in hosts:
        expect(owner, f"add {host.name}", "updated")
        await_progress(f"after the upgrade of {host.name}")
    for machine in owner, *hosts:
        machine.run("touch /tmp/go /tmp/done")
    check("the run ends", sorted(owner.run(f"zlb wait {run}").split()) == list("123456"))
    hits = [int(line.split()[0]) for line in owner.run(f"zlb wait {search}").splitlines()]
    check("the search has each hit once", sorted(hits) == list(range(7, SLOW_KERNEL_STOP, 100)), hits)
    check("no older node is left", "(here " not in owner.run("zlb doctor || true"))
    owner.run(f"kill {own_peer}")


def only_ssh(lab: SshLab) -> None:
    """Three hosts behind a jump host admit only port 22, and have no package index. One forbids forwarding."""
    laptop = lab.laptop
    hosts = [lab.add_machine(name) for name in HOSTS]
    add_jump_host(lab)
    for host in hosts:
        host.block(NOT_SSH)
        host.block(FROM_LAPTOP)
        host.remove_index()
    hosts[2].run("sed -i 's/^/no-port-forwarding /' .ssh/authorized_keys; echo 'printf Welcome' >.bashrc")
    expect(laptop, f"add lab1 lab2 lab3 {PEER}", "added added added")
    expect(laptop, "add", "unchanged unchanged unchanged")
    said = laptop.run(f"{SEARCH} 2>&1")
    check("README's search finds its answer", "828028" in said, said)
    said = laptop.run(f"{SEARCH} --all --range :64Mi 2>&1")
    check("a longer one uses all three", all(name in said.partition("done by")[2] for name in HOSTS), said)
    laptop.run("head -c 30M /dev/urandom >common; for n in $(seq 9); do seq $n >$n.log; done")
    said = laptop.run(
        "zlb run --send common --send {} --return {}.xz 'sleep 3; xz -k {}; hostname' ::: *.log"
    )
    check("a run uses all three", set(said.split()) == set(HOSTS), said)
    check("its files are back", laptop.run("xzcat *.xz") == laptop.run("cat *.log"))
    said = laptop.run(f"python -c {shlex.quote(WHERE_MAP)}")
    check("a map uses all three", set(said.split()) == set(HOSTS), said)
    said = laptop.run("zlb run --detach --keeper lab2 --workdir ... echo ::: 1 2>&1")
    check("--detach says who goes on", "goes on only on lab2:" in said, said)
    check("its job is collected", laptop.run("zlb wait") == "1\n")
    hosts.append(lab.add_machine("hub"))
    expect(laptop, f"add hub {PEER}", "added")
    said = laptop.run("zlb run --detach --keeper lab2 --workdir ... 'sleep 5; hostname #' ::: $(seq 12) 2>&1")
    check("a later open host joins them all", "goes on only" not in said, said)
    check("a detached job then uses all four", len(set(laptop.run("zlb wait").split())) == 4)
    hosts[0].power_off()
    for command in ("grid members", "top --once", "run --workdir ... echo ::: 1"):
        check(f"zlb {command} shows a host that is down", "down: lab1" in laptop.run(f"zlb {command} 2>&1"))
    laptop.run("timeout -s KILL 10 zlb top >/dev/null; true")
    wait_until("no ssh outlives a killed command", lambda: "ssh" not in laptop.run("ps -e -o comm="))
    remove_all(laptop, hosts[1:])


def one_session(lab: SshLab) -> None:
    """The server allows one session for each login, and only the user can log in, as with a second factor."""
    laptop = lab.laptop
    with (lab.common / "sshd_config").open("a") as config:
        config.write("MaxSessions 1\n")
    host = lab.add_machine("lab1")
    host.block(NOT_SSH)
    expect(laptop, f"add lab1 {PEER}", "added")
    laptop.run(r"printf 'ControlMaster auto\nControlPath ~/.ssh/%%C\nControlPersist 8h\n' >>.ssh/config")
    log_in = "ssh -i key lab1 true >/dev/null 2>&1"
    laptop.run(f"mv .ssh/id_ed25519 key; {log_in}")
    item = "touch /tmp/began; until [ -e /tmp/go ]; do sleep 1; done; echo {}"
    laptop.run(f"zlb run --workdir ... '{item}' ::: survived >out 2>err &")
    wait_until("a run has begun", lambda: "began" in host.run("ls /tmp"))
    laptop.run("ssh lab1 'touch /tmp/shell; sleep 600' >/dev/null 2>&1 &")
    wait_until("the user still gets a shell", lambda: "shell" in host.run("ls /tmp"))
    said = laptop.run("zlb top --once 2>&1")
    check("a second command works beside both", "1 peer" in said and "down" not in said, said)
    laptop.run(f"ssh -O exit lab1; sleep 3; {log_in}")
    host.run("touch /tmp/go")
    wait_until("the run goes on after a new login", lambda: laptop.run("cat out") == "survived\n")


def offline_venv(lab: SshLab) -> None:
    """README's night with pandas from a virtual environment, on hosts that admit only SSH and have no index."""
    spend_night_offline(lab, create_virtual(lab, "pandas"), 'python analyse.py "$1"')


def offline_conda(lab: SshLab) -> None:
    """The same with Python 3.12, pandas and jq from conda-forge. The laptop needs micromamba in /usr/local/bin."""
    if not shutil.which("micromamba", path="/usr/local/bin"):
        click.echo("  skipped: it is missing")
        return
    activation = create_conda(lab, "python=3.12", "pandas", "jq")
    script = 'python analyse.py "$1" | jq -c .; jq --version'
    spend_night_offline(lab, f"{activation}; export ZLB_CONDA=1", script)


def spend_night_offline(lab: SshLab, activation: str, script: str) -> None:
    """The laptop is cut off as soon as it has submitted, so the job must carry all of its software."""
    laptop = lab.laptop
    keeper, other = hosts = [lab.add_machine(name) for name in HOSTS[:2]]
    for host in hosts:
        host.block(NOT_SSH)
        host.remove_index()
    write_files(laptop.home / "study", STUDY | {"analyse.sh": f"{script}\necho >>/var/tmp/done\n"})

    def type_line(line: str) -> str:
        said = laptop.run(f"{activation}; cd study; {{ {line}; }} 2>~/said || {{ cat ~/said; false; }}")
        click.echo(laptop.run("sed 's/^/    /' said"), nl=False)
        return said

    expected = type_line("for file in data/*.csv; do sh analyse.sh $file; done")
    type_line(f"zlb grid add lab1 lab2 {PEER}")
    type_line("zlb run --project --detach --keeper lab1 'sh analyse.sh {} > {.}.out' ::: data/*.csv")
    check("no item fails at once", "failed" not in laptop.run("cat said"))
    with laptop.network.outage():
        keeper.run("touch /var/tmp/done")
        wait_until(
            "all items end while the laptop is closed", lambda: len(keeper.run("cat /var/tmp/done")) == 6
        )
    type_line("zlb wait")
    found = type_line("cat data/*.out")
    check(f"the outputs equal the laptop's, such as {expected.splitlines()[0]}", found == expected, found)
    check("no item has failed", "analyse.sh" not in type_line("zlb logs --failed"))
    check("undo lists the outputs", "0.out" in type_line("zlb undo --dry-run"))
    found = type_line("zlb run --project -k --label lab2 sh analyse.sh ::: data/*.csv")
    check(
        "an attached run supplies the other host", found == expected and other.run("cat /var/tmp/done"), found
    )
    found = type_line("ZLB_PROJECT=. python compare.py")
    check("a Pool gives the laptop's results on a host", found.startswith("True lab"), found)
    remove_all(laptop, hosts)


def standby(lab: SshLab) -> None:
    """README's night on three hosts without an index. The laptop leaves, and the keeper's disk is lost halfway."""
    laptop = lab.laptop
    keeper, *others = hosts = [lab.add_machine(name) for name in HOSTS]
    activation = create_virtual(lab, "pandas")
    for host in hosts:
        host.remove_index()
    script = (
        'until [ $1 \\< data/3 -o -e /var/tmp/go ]; do sleep 1; done; python analyse.py "$1"; cksum reference'
    )
    write_files(laptop.home / "study", STUDY | {"analyse.sh": f"{script}\necho $1 >>/var/tmp/done\n"})

    def type_line(line: str) -> str:
        return laptop.run(f"{activation}; cd study; {line}")

    type_line(f"zlb grid add lab1 lab2 lab3 {PEER}")
    compare_standby_rate(laptop)
    size = 100_000_000
    laptop.run(f"head -c {size} /dev/urandom >large")
    before = count_sent_bytes(laptop)
    laptop.run("zlb run --detach --standby --send large 'cksum large #' ::: 1 2 3 && zlb wait")
    sent = (count_sent_bytes(laptop) - before) / size
    check(f"the laptop uploads each byte once ({sent:.2f} times, with all headers)", sent < 1.2)

    type_line("head -c 10M /dev/urandom >reference; touch /var/tmp/go")
    expected = type_line("for file in data/*.csv; do sh analyse.sh $file; done")
    said = type_line(
        "zlb run --project --detach --standby --keeper lab1 'sh analyse.sh {} > {.}.out' ::: data/*.csv 2>&1"
    )
    click.echo(said, nl=False)
    job = re.findall(r"^r-\w+$", said, re.MULTILINE)[0]

    def ask_hosts() -> str:
        status = f"{INSTALLED}/*/current/bin/python -m zlb status {job} 2>&1; true"
        return "".join(host.run(f"ZLB_STATE_DIR=$(echo {INSTALLED}/*/state) {status}") for host in others)

    with laptop.network.outage():
        wait_until("half of the job is done", lambda: "3/6" in ask_hosts())
        wait_until("it is mirrored", lambda: ask_hosts().count("up to date") == len(others))
        keeper.run(f"rm -rf {INSTALLED} .cache; true")
        keeper.power_off()
        for host in others:
            host.run(": >/var/tmp/done; touch /var/tmp/go")
        wait_until("the job ends without keeper and laptop", lambda: "complete" in ask_hosts())
    type_line("zlb wait --timeout 30s")
    check("the files are exact", type_line("cat data/*.out") == expected)
    repeated = {name for host in others for name in host.run("cat /var/tmp/done").split()}
    check("no mirrored item has run again", repeated == {f"data/{n}.csv" for n in (3, 4, 5)}, repeated)


def compare_standby_rate(laptop: LabMachine) -> None:
    """Items print the time of their end. All machines have one clock."""
    spans_s: dict[str, list[float]] = {"--standby": [], "--no-standby": []}
    for option in [*spans_s] * 2:
        laptop.run(f"zlb run --detach {option} --workdir ... 'sleep 1; date +%s.%N #' ::: $(seq 60)")
        ends = sorted(map(float, laptop.run("sleep 20; zlb wait").split()))
        spans_s[option].append(ends[-1] - ends[0])
    ratio = sum(spans_s["--no-standby"]) / sum(spans_s["--standby"])
    click.echo(f"  with a standby, items of 1 s run at {ratio:.2f} of their rate")


def count_sent_bytes(machine: LabMachine) -> int:
    rows = [line.split() for line in machine.run("cat /proc/net/dev").splitlines()[2:]]
    return sum(int(row[9]) for row in rows if row[0] != "lo:")


def moving(lab: SshLab) -> None:
    """The laptop submits in the lab, and collects at home, where only a jump host answers. Then it returns."""
    laptop = lab.laptop
    hosts = [lab.add_machine(name) for name in HOSTS[:2]]
    add_jump_host(lab)
    expect(laptop, f"add lab1 lab2 {PEER}", "added added")
    jobs = submit(laptop, hosts)
    for host in hosts:
        host.block(FROM_LAPTOP)
    collect_after_outage(laptop, hosts, jobs)
    item = "echo >>/tmp/again; sleep 20; echo {}"
    laptop.run(f"zlb run --label lab1 --workdir ... '{item}' ::: survived >out 2>err &")
    wait_until("an attached run has begun", lambda: "again" in hosts[0].run("ls /tmp"))
    with laptop.network.outage():
        time.sleep(30)
    wait_until("it reconnects after SSH has timed out", lambda: laptop.run("cat out") == "survived\n")
    check("its item has run once", hosts[0].run("cat /tmp/again") == "\n")
    tunnel = laptop.run("ssh -N -L 7401:127.0.0.1:7401 lab2 >/dev/null 2>&1 & echo $!")
    wait_until("a manual tunnel is open", lambda: ":7401" in laptop.run("ss -ltn"))
    laptop.run("rm .ssh/id_ed25519")
    check("that alone reaches both", "2 peers" in laptop.run("zlb top --once"))
    laptop.run(f"kill {tunnel}")
    for host in hosts:
        host.unblock()
    check("in the lab it needs no SSH", "2 peers" in laptop.run("zlb top --once"))


def environment(lab: SshLab) -> None:
    """The guide's start-up lines, on a service. It needs environment-modules, and a conda in $CONDA_ROOT."""
    conda = os.environ.get("CONDA_ROOT")
    if not (conda and os.path.exists("/etc/profile.d/modules.sh")):
        click.echo("  skipped: one of them is missing")
        return
    host = lab.add_machine("lab1")
    host.install_systemd()
    expect(lab.laptop, f"add lab1 {PEER}", "added")
    host.run(f"ln -s {shlex.quote(conda)} miniforge3; miniforge3/bin/conda create -y --offline -n analysis")
    host.run(
        r"mkdir modules; for m in samtools bwa; do printf '#%%Module\nsetenv DB %s\n' $m >modules/$m; done"
    )
    lines = re.findall(r"^\. .*\n", (HERE.parent / "docs/guides/machines.md").read_text(), re.MULTILINE)
    (host.home / ".bashrc").write_text("".join(["export MODULEPATH=~/modules\n", *lines]))
    expect(lab.laptop, "add", "updated")
    expect(lab.laptop, "add", "unchanged")
    command = "'echo $CONDA_DEFAULT_ENV $DB $PATH; module load bwa && echo $DB #'"
    said = lab.laptop.run(f"zlb run --workdir ... {command} ::: 1")
    check("both lines take effect", said.startswith("analysis samtools") and said.endswith("bwa\n"), said)
    other = lab.laptop.run("zlb run --workdir ... conda run -n base printenv ::: CONDA_DEFAULT_ENV")
    check("conda run chooses another environment", other.strip() == "base", other)
    check("ssh gives the same", said == lab.laptop.run(f"ssh lab1 {command}"))


def transfer(lab: SshLab) -> None:
    """Compares zlb run through SSH with scp, in turns, on new random files. An empty file gives the start-up time."""
    laptop = lab.laptop
    host = lab.add_machine("lab1")
    host.block(NOT_SSH)
    expect(laptop, f"add lab1 {PEER}", "added")
    laptop.run("zlb run --workdir ... true ::: 1")
    directions = {
        "send": (laptop, "scp data lab1:copy", "zlb run --send {} 'test -e {}' ::: data"),
        "return": (
            host,
            "scp lab1:data copy",
            "zlb run --peer-path ~/data --return {} 'mv ~/data {}' ::: result",
        ),
    }
    for rate, size_mb in LINKS:
        shaper = f"root tbf rate {rate} burst 256kb latency 50ms"
        laptop.network.router.run(*(f"tc qdisc replace dev {device} {shaper}" for device in ("wan", "lan")))
        for name, (source, *commands) in directions.items():
            rounds = [time_copies(laptop, source, commands, size) for size in (0, size_mb) * 3]
            scp_start_s, start_s = map(statistics.median, zip(*rounds[::2], strict=True))
            scp_s, zlb_s = map(statistics.median, zip(*rounds[1::2], strict=True))
            scp_rate = size_mb / (scp_s - scp_start_s)
            zlb_rate = size_mb / (zlb_s - start_s)
            click.echo(
                f"  {rate}, {name} {size_mb} MB: scp {scp_start_s:.1f} s + {scp_rate:.1f} MB/s, "
                f"zlb {start_s:.1f} s + {zlb_rate:.1f} MB/s; "
                f"ratio {zlb_rate / scp_rate:.2f}, or {scp_s / zlb_s:.2f} with start-up"
            )


def time_copies(laptop: LabMachine, source: LabMachine, commands: Sequence[str], size_mb: int) -> list[float]:
    source.run(f"head -c {size_mb}MB /dev/urandom >data; sync data")
    times_s = []
    for command in commands:
        began = time.monotonic()
        laptop.run(command)
        times_s.append(time.monotonic() - began)
    laptop.run("rm -f data copy result; ssh lab1 rm -f copy")
    return times_s


def service(lab: SshLab) -> None:
    """The peer becomes a service once the account may linger. A script stands in for systemd."""
    host = lab.add_machine("lab1")
    host.install_systemd(may_linger=False)
    (report,) = expect(lab.laptop, f"add lab1 {PEER}", "added")
    check("it says what is missing", report["restart"] == "never" and "enable-linger" in report["notes"][0])
    host.run("touch /tmp/may-linger")
    (report,) = expect(lab.laptop, "add lab1", "updated")
    check("one peer runs, as a service", report["restart"] == "boot" and len(host.list_peers()) == 1)
    check("only this host starts it", "ConditionHost=|lab1" in host.run("cat .config/systemd/user/*"))
    check(
        "its unit is valid", not host.run("systemd-analyze verify .config/systemd/user/* 2>&1", as_root=True)
    )
    expect(lab.laptop, "add lab1 -- --listen 'tcp://*:22'", "failed", code=6)
    expect(lab.laptop, "add lab1", "unchanged")
    host.power_off()
    host.boot()
    host.install_systemd()
    host.run("hostname lab1.example.org", as_root=True)
    host.run("systemctl --user start default.target")
    wait_until("it returns under another host name", lambda: "down" not in lab.laptop.run("zlb grid members"))
    remove_all(lab.laptop, [host])
    check("its unit is gone", not host.run("ls .config/systemd/user"))
    host.run("echo 'export XDG_CONFIG_HOME=~/settings' >.bashrc; cp -r .config settings")
    (report,) = expect(lab.laptop, f"add lab1 {PEER}", "added")
    check("the shell's XDG_CONFIG_HOME does not matter", report["restart"] == "boot", report)
    remove_all(lab.laptop, [host])
    check("no unit or link is left", not host.run("find .config settings -name '*.service'"))


def trackers(lab: SshLab) -> None:
    """Three trackers keep a search while their leader's machine is killed and a volunteer skips half of its work."""
    laptop = lab.laptop
    hosts = {name: lab.add_machine(name) for name in HOSTS}
    for host in hosts.values():
        host.install_systemd()
    expect(laptop, f"add --tracker lab1 lab2 lab3 {PEER} --max-cpu 2", "added added added")
    laptop.run("zlb-submit --range '0:2**32' --difficulty 20 --detach")
    check("README's search is collected", laptop.run("zlb wait").startswith("828028\t"))

    start_cheat(laptop)
    size = 2**25
    laptop.run(f"zlb-submit --range :{size} --difficulty 16 --all --detach")
    wait_until("the search has begun", lambda: int(json.loads(laptop.run("zlb status --json"))["done"]))
    leader = hosts[json.loads(laptop.run("zlb tracker status --json"))["leader"]]
    leader.power_off()
    check("it outlasts the leader", json.loads(laptop.run("zlb status --json"))["status"] == "running")
    hits = sorted(int(line.split()[0]) for line in laptop.run("zlb wait").splitlines())
    expected = [n for n in range(size) if hashlib.sha256(b"%d" % n).digest().endswith(bytes(2))]
    check(f"it has hashlib's {len(expected)} hits", hits == expected, len(hits))
    check("the volunteer is banned", "cheat" in laptop.run("zlb grid bans"))

    leader.boot()
    leader.install_systemd()
    leader.run("systemctl --user start default.target")
    wait_until("its tracker returns after a reboot", lambda: "down" not in laptop.run("zlb tracker status"))
    for host in hosts.values():
        host.block(FROM_LAPTOP, NOT_SSH)
    check("the trackers are found through SSH", "zlb cancel" in laptop.run("zlb-submit -d 20 2>&1"))
    remove_all(laptop, list(hosts.values()))


def lost_trackers(lab: SshLab) -> None:
    """One of two tracker hosts is gone for good, and the survivor's log is carried over to a new cluster."""
    laptop = lab.laptop
    lost, _ = [lab.add_machine(name) for name in HOSTS[:2]]
    expect(laptop, f"add --tracker lab1 lab2 {PEER}", "added added")
    laptop.run("zlb-submit --range '0:2**32' --difficulty 20 --detach")
    lost.power_off()
    expect(laptop, "remove --force lab1", "failed", code=5)
    laptop.run(f"scp -r 'lab2:{INSTALLED}/lab2-*/tracker' saved")
    expect(laptop, "remove --force lab1 lab2", "revoked removed")
    laptop.run(
        "nohup zlb tracker --data restored --new-cluster-from saved --listen 'tcp://*:7101' >out 2>&1 &"
    )
    expect(laptop, f"add --tracker lab2 {PEER}", "added")
    laptop.run("zlb tracker remove laptop")
    check("the search is collected", laptop.run("zlb wait").startswith("828028\t"))


def start_cheat(laptop: LabMachine) -> None:
    """Start a dishonest volunteer in a second state directory. The owner's peer runs only to admit it."""
    owner = laptop.run("nohup zlb peer --slots 1 >peer.out 2>&1 & echo $!")
    wait_until("the owner's peer runs", lambda: "enrolled" in laptop.run("cat peer.out"))
    invitation = json.loads(laptop.run("zlb grid invite --role worker --json"))["invitation"]
    options = f"--state-dir cheat --name cheat --join {invitation} --slots 1 --nice 0"
    laptop.run(f"ZLB_CHEAT=skip=0.5 nohup zlb peer {options} >cheat.out 2>&1 &")
    wait_until("the volunteer has registered", lambda: "cheat" in laptop.run("zlb peers"))
    laptop.run(f"kill {owner}")


TRIALS = {
    trial.__name__: trial
    for trial in (
        night,
        shared_home,
        unreachable,
        upgrade,
        upgrade_added,
        upgrade_rolling,
        only_ssh,
        one_session,
        offline_venv,
        offline_conda,
        standby,
        moving,
        service,
        environment,
        transfer,
        trackers,
        lost_trackers,
    )
}


def serve(lab: SshLab, folder: Path) -> None:
    machines = [lab.laptop, *map(lab.add_machine, HOSTS)]
    machines += [lab.add_machine(name, home="nfs") for name in ("nfs1", "nfs2")]
    folder.mkdir(parents=True, exist_ok=True)
    for machine in machines:
        router = shlex.join(machine.network.router.prefix)
        inside = shlex.join(machine.network.namespace.prefix)
        scripts = {
            machine.name: f'{shlex.join(machine.make_shell())} "$@"',
            f"cut-{machine.name}": f"{router} {OUTAGE}",
            f"heal-{machine.name}": f"{router} nft delete table ip outage",
            f"root-{machine.name}": f'{shlex.join(machine.make_shell(as_root=True))} "$@"',
            f"only-ssh-{machine.name}": f"{inside} {FIREWALL % NOT_SSH}",
            f"open-{machine.name}": f"{inside} nft delete table inet wall",
        }
        for name, line in scripts.items():
            (folder / name).write_text(f"#!/bin/sh\nPATH=$PATH:/usr/sbin\nexec {line}\n")
            (folder / name).chmod(0o700)
            lab.callback((folder / name).unlink)  # they name process ids, which will be reused
    click.echo(f"ready: {' '.join(machine.name for machine in machines)}")
    click.echo(
        f"{folder}/NAME and root-NAME are bash on a machine. cut-NAME and heal-NAME switch its network, "
        "and only-ssh-NAME and open-NAME its firewall. Ctrl-C ends all."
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
