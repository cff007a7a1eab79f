"""A laptop behind NAT and hosts with OpenSSH servers, for `zlb grid add`. It needs root, and Debian's packages.

Each machine has its own network (see `internet.py`), host name, processes, accounts and home directory. The hosts'
account is unprivileged, and exists only there. They have Debian's python3, this Python by its versioned name, and no
zlb. In place of a package index, pip and uv are configured with wheels that are repacked from this environment. The
laptop runs this checkout, as root.
"""

import json
import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from contextlib import ExitStack, suppress
from importlib.metadata import distribution
from pathlib import Path
from typing import Any, NamedTuple
from zipfile import ZipFile

import psutil
from packaging.requirements import Requirement

from tests.support import internet
from zlb.software.packages.installed import INSTALLERS_FILES

UID = 61_000
HOME, COMMON = "/srv/account", "/srv/common"
INSTALLED = ".local/share/zlb-hosts"
SSHD, PYTHON = "/usr/sbin/sshd", "/usr/bin/python3"
VERSIONED_PYTHON = f"python{sysconfig.get_python_version()}"
DEADLINE_S = 280

BOOT = f"""
hostname "$1"
mount -t tmpfs -o mode=755 none /srv
mkdir {HOME} {COMMON}
mount --bind "$2" {HOME}
mount --bind "$3" {COMMON}
printf %s "$1" | md5sum | cut -c-32 >/srv/machine-id
for file in {COMMON}/passwd {COMMON}/hosts {COMMON}/fstab {COMMON}/resolv.conf /srv/machine-id; do
    [ ! -e /etc/$(basename $file) ] || mount --bind $file /etc/$(basename $file)
done
mount -t tmpfs -o mode=755 none /run
mount -t tmpfs none /var/tmp  # or all machines would have their store there
if [ "$1" != laptop ]; then
    for directory in /tmp /dev/shm /usr/local/bin; do mount -t tmpfs none $directory; done
    mkdir /run/sshd /srv/python
    mount --bind -o ro "$4" /srv/python
    (echo '#!/bin/sh'; echo 'exec /srv/python/bin/{VERSIONED_PYTHON} "$@"') >/usr/local/bin/{VERSIONED_PYTHON}
    chmod +x /usr/local/bin/{VERSIONED_PYTHON}  # behind a link, it would look for its library where it was installed
    {SSHD} -f {COMMON}/sshd_config -E /run/sshd.log
    until [ -e /run/sshd.pid ]; do sleep 0.05; done
fi
echo ready
read line
"""
COMMON_FILES = {
    "passwd": f"root:*:0:0::{HOME}:/bin/bash\nsshd:*:99:99::/:/bin/false\nann:*:{UID}:{UID}::{HOME}:/bin/bash\n",
    "fstab": f"/dev/home {HOME} auto defaults\n",
    "hosts": "127.0.0.1 localhost\n",
    "resolv.conf": "nameserver 127.0.0.1\n",
    "sshd_config": f"HostKey {COMMON}/host_key\nPasswordAuthentication no\nAllowUsers ann\n"
    "Subsystem sftp internal-sftp\n",
}
HOME_FILES = {
    ".ssh/config": "User ann\n",
    ".config/pip/pip.conf": f"[global]\nno-index = true\nfind-links = {COMMON}/wheels\n",
    ".config/uv/uv.toml": f"offline = true\nno-index = true\nfind-links = ['{COMMON}/wheels']\n",
}
FIREWALL = """nft 'add table inet wall; add chain inet wall in { type filter hook input priority 0; }
add rule inet wall in iif != lo %s tcp flags & (syn|ack) == syn drop'"""
FROM_LAPTOP, NOT_SSH = "ip saddr 10.1.1.2", "tcp dport != 22"


def explain_unavailable() -> str:
    if not (os.path.exists(SSHD) and os.path.exists(PYTHON) and shutil.which("ssh")) or os.geteuid():
        return "needs root, and the packages openssh-server and python3"
    if any(Path(path).resolve().is_relative_to("/srv") for path in (__file__, sys.prefix)):
        return "needs a checkout and an environment outside /srv, which the lab's machines mount over"
    return internet.explain_unavailable()


def repack_dependencies(name: str, wheels: Path) -> None:
    """Write a wheel for everything that an installed distribution needs."""
    for requirement in map(Requirement, distribution(name).requires or ()):
        if requirement.marker is None or requirement.marker.evaluate({"extra": ""}):
            _repack(requirement.name, wheels)
            repack_dependencies(requirement.name, wheels)


def _repack(name: str, wheels: Path) -> None:
    installed = distribution(name)
    path = wheels / f"{name.lower().replace('-', '_')}-{installed.version}-py3-none-any.whl"
    if path.exists():
        return
    files = installed.files or []
    with ZipFile(path, "w") as wheel:
        for file in files:
            if file.match("../bin/uv"):
                wheel.write(file.locate(), f"uv-{installed.version}.data/scripts/uv")
            elif not {"..", "__pycache__", "tests", *INSTALLERS_FILES} & set(file.parts):
                wheel.write(file.locate(), file)
        record = next(str(file) for file in files if file.name == "RECORD")
        lines = [f"{entry.filename},,{entry.file_size}\n" for entry in wheel.infolist()]
        wheel.writestr(record, "".join(lines) + f"{record},,\n")


def write_files(folder: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


class LinkBytes(NamedTuple):
    """What has passed a machine's network device."""

    received: int
    sent: int


class LabMachine:
    """A machine whose home directory is `home` when seen from outside."""

    def __init__(self, name: str, home: Path, common: Path, network: internet.Host) -> None:
        self.name, self.home, self.network = name, home, network
        self._common = common
        self.boot()

    def boot(self) -> None:
        unshare = "unshare", "--mount", "--uts", "--pid", "--mount-proc", "--kill-child"
        script = "bash", "-ec", BOOT, "boot", self.name, str(self.home), str(self._common), sys.base_prefix
        pipe = subprocess.PIPE
        command = self.network.command(*unshare, *script)
        self._process = subprocess.Popen(command, stdin=pipe, stdout=pipe, cwd="/", start_new_session=True)
        assert self._process.stdout and self._process.stdout.readline() == b"ready\n"
        self._init = psutil.Process(self._process.pid).children()[0]

    def power_off(self) -> None:
        """End its first process, and with that all others."""
        if self._process.returncode is None:
            self._process.communicate()

    def make_shell(self, as_root: bool = False) -> list[str]:
        """Return the command line of a shell in its home directory."""
        words = ["nsenter", f"--target={self._init.pid}", "--net", "--mount", "--uts", "--pid"]
        path = f"{HOME}/.local/bin:/usr/local/bin:/usr/bin:/bin"
        if self.name == "laptop":
            path = f"{Path(sys.executable).parent}:{path}"
        elif not as_root:
            words += [f"--setuid={UID}", f"--setgid={UID}"]
        variables = f"HOME={HOME}", f"PATH={path}", "LANG=C.UTF-8", "TERM=xterm"
        return [*words, "env", "-i", f"--chdir={HOME}", *variables, "bash"]

    def run(self, line: str, code: int = 0, as_root: bool = False) -> str:
        """Run a shell command, check its exit code, and return its stdout."""
        command = *self.make_shell(as_root), "-c", line
        done = subprocess.run(
            command, input="", capture_output=True, text=True, timeout=DEADLINE_S, check=False
        )
        assert done.returncode == code, f"{self.name}: {line}: {done.returncode}\n{done.stdout}{done.stderr}"
        return done.stdout

    def change_grid(self, action: str, arguments: str, code: int = 0) -> list[dict[str, Any]]:
        """Run `zlb grid add` or `remove`, and return the report of each host."""
        return [
            json.loads(line) for line in self.run(f"zlb grid {action} --json {arguments}", code).splitlines()
        ]

    def block(self, *conditions: str) -> None:
        """Silently drop the incoming connections that meet all of these nftables conditions."""
        self.network.namespace.run(FIREWALL % " ".join(conditions))

    def unblock(self) -> None:
        self.network.namespace.run("nft delete table inet wall")

    def remove_index(self) -> None:
        self.run("sed -i /find-links/d .config/pip/pip.conf .config/uv/uv.toml")

    def install_systemd(self, may_linger: bool = True) -> None:
        """Provide the stand-in for systemd until the next boot."""
        shutil.copy(Path(__file__).with_name("pretended_systemd.py"), self._common)
        for program in ("systemctl", "loginctl"):
            script = f"(echo '#!{PYTHON} -I'; cat {COMMON}/pretended_systemd.py)"
            self.run(f"cd /usr/local/bin; {script} >{program}; chmod +x {program}", as_root=True)
        if may_linger:
            self.run("touch /tmp/may-linger")

    def read_traffic(self) -> LinkBytes:
        table = Path(f"/proc/{self.network.namespace.pid}/net/dev").read_text()
        columns = table.partition("eth0:")[2].split()
        return LinkBytes(int(columns[0]), int(columns[8]))

    def read_cpu_s(self) -> float:
        """Return the CPU time of its processes, also of ended ones. The commands of `run` are not among them."""
        total_s = 0.0
        for process in (self._init, *self._init.children(recursive=True)):
            with suppress(psutil.NoSuchProcess):
                total_s += sum(process.cpu_times()[:4])
        return total_s

    def list_peers(self) -> list[str]:
        """Return the process id and command line of each peer."""
        return [line for line in self.run("ps -eww -o pid=,args=").splitlines() if "zlb peer" in line]


class SshLab(ExitStack):
    """The laptop, and the hosts that are added to it. Use it in a `with` block."""

    def __init__(self, has_nat: bool = True, has_index: bool = True) -> None:
        super().__init__()
        self._has_nat = has_nat
        self._folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="zlb-lab-")))
        self._internet = self.enter_context(internet.Internet())
        self.common = self._folder / "common"
        write_files(self.common, COMMON_FILES)
        (self.common / "wheels").mkdir()
        if has_index:
            repack_dependencies("zlb", self.common / "wheels")
        for key in ("host_key", "user_key"):
            subprocess.run(
                ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.common / key], check=True
            )
        self.laptop = self.add_machine("laptop")

    def add_machine(self, name: str, home: str = "") -> LabMachine:
        """Machines with the same `home` share their home directory."""
        network = self._internet.add_host(nat=self._has_nat and name == "laptop")
        with (self.common / "hosts").open("a") as hosts:
            hosts.write(f"{network.address} {name}\n")
        directory = self._folder / (home or name)
        if not directory.exists():
            self._make_home(directory, 0 if name == "laptop" else UID)
        machine = LabMachine(name, directory, self.common, network)
        self.callback(machine.power_off)
        return machine

    def _make_home(self, home: Path, uid: int) -> None:
        write_files(home, HOME_FILES)
        shutil.copy(self.common / "user_key", home / ".ssh/id_ed25519")
        shutil.copy(self.common / "user_key.pub", home / ".ssh/authorized_keys")
        (home / ".ssh/known_hosts").write_text("* " + (self.common / "host_key.pub").read_text())
        for path in (home, *home.rglob("*")):
            os.chown(path, uid, uid)
