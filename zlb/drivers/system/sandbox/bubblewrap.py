"""Builds the command line that confines a worker process, and tests that it does.

A list of what untrusted code must not touch is never complete: the next secret lies in the next dotfile or behind the
next socket. So bubblewrap starts the worker in empty namespaces, and only what Python needs is put there:

```
 launcher.py ─► bwrap ─┬─ new user, pid, mount, network, IPC, UTS and cgroup namespaces, no capabilities
                       └─► init (pid 1) ─► prlimit ─► python       read-only: see mounts.py
                                                                   writable:  /tmp and /dev/shm, in memory
```

All limits are set before Python starts, because a package can run code at start-up through a `.pth` file. The whole
chain is one new session and process group, so it has no terminal and takes signals like any other worker. When init
dies, the kernel kills whatever else is inside, and the scratch space disappears. Nothing has to be removed, and the
peer never opens a path that confined code can write.

Unlike Landlock, namespaces hide processes, limit the scratch space and end all descendants at once. But they need
unprivileged user namespaces, which Docker's default profiles forbid and Ubuntu 24.04 restricts.
"""

import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from zlb.core import limits
from zlb.drivers.system.memory import memory_here
from zlb.drivers.system.sandbox import SandboxUnavailable
from zlb.drivers.system.sandbox.delegation import SandboxCgroup, find_delegated
from zlb.drivers.system.sandbox.mounts import (
    HOSTNAME,
    SCRATCH,
    USER,
    FileView,
    list_python_paths,
    make_name_files,
)
from zlb.drivers.system.sandbox.syscalls import compile_filter

PROGRAMS = {"bwrap": "bubblewrap", "prlimit": "util-linux"}
"""With their packages."""
SYSTEM_PATH = "/usr/local/bin:/usr/bin:/bin"
ISOLATION = (
    *("--unshare-user", "--unshare-pid", "--unshare-ipc", "--unshare-uts", "--unshare-cgroup"),
    *("--disable-userns", "--cap-drop", "ALL", "--die-with-parent", "--hostname", HOSTNAME),
)
LAUNCHER = str(Path(__file__).with_name("launcher.py"))
LATE_MOUNTS_WARNING = "it could write to a disk that is mounted later below /usr or Python's directories"
SELF_TEST_S = 60
SELF_TEST = """
import os, sys
canary, *namespaces = sys.argv[1:]
assert not os.path.exists(canary), "it sees the temporary directory"
for path in "/", os.path.dirname(os.__file__):  # of sys.prefix only parts are mounted, and it may be in /tmp
    assert not os.access(path, os.W_OK), "it can write outside its scratch"
for name in namespaces:
    assert os.readlink("/proc/self/ns/" + name.partition(":")[0]) != name, "it shares the namespace " + name
status = open("/proc/self/status").read()
assert "Seccomp:\\t2" in status and "CapEff:\\t" + "0" * 16 in status, "it has privileges"
assert os.path.exists("/proc/1/task/1/children"), "the kernel does not list child processes"
open("written", "w").close()
print("confined")
"""


class SandboxLimits(NamedTuple):
    memory: int
    """Bytes for all confined workers together, including their scratch space."""
    scratch: int
    """Bytes in each of a worker's two writable directories."""
    processes: int = limits.SANDBOX_PROCESSES_MAX
    """Processes and threads of one worker."""
    disk: int = limits.SANDBOX_DISK_BYTES_MAX
    """Bytes of inputs and results that the peer stores for all confined runs together."""


class Sandbox:
    """Confined code can also read `readable`, but nothing in `secrets`. Raise `SandboxUnavailable`."""

    def __init__(
        self,
        secrets: Sequence[Path] = (),
        readable: Sequence[str] = (),
        has_network: bool = False,
    ) -> None:
        _check_system()
        memory = int(memory_here() * limits.SANDBOX_MEMORY_SHARE)
        self.limits = SandboxLimits(memory, memory // 2)
        self._readable, self._has_network = readable, has_network
        self._programs = {name: _find_program(name) for name in PROGRAMS}
        self._files = FileView(secrets, readable, has_network)
        self._filter = compile_filter()
        self.cgroup: SandboxCgroup | None = None
        self._enforcement = ""
        """Which kind of limit is in force. Only a peer knows, once it has called `use_cgroup`."""
        self._has_private_mounts = True
        try:
            self._test()
        except SandboxUnavailable as error:
            self._do_without_private_mounts(error)

    def use_cgroup(self) -> None:
        """Take over a delegated cgroup if there is one, which moves this process. Polling goes on in any case."""
        if (top := find_delegated()) is None:
            self._enforcement = "limits are polled, because this peer has no delegated cgroup"
            return
        try:
            self.cgroup = SandboxCgroup(top, self.limits.memory)
        except OSError as error:
            self._enforcement = f"limits are polled, because the delegated cgroup cannot be used: {error}"
        else:
            self._enforcement = f"a cgroup enforces the limits ({', '.join(self.cgroup.controllers)})"

    def describe(self) -> str:
        network = "has this machine's network" if self._has_network else "has no network"
        files = f"reads {', '.join(self._readable) or 'none of your files'}"
        text = f"confined code {files}, {network}, and gets {self.limits.memory / 2**30:.1f} GiB of memory"
        caveat = "" if self._has_private_mounts else LATE_MOUNTS_WARNING
        return "; ".join(filter(None, (text, self._enforcement, caveat)))

    @contextmanager
    def confine(
        self, command: Sequence[str], needed: Sequence[str] = (), inputs: str = "", cgroup: Path | None = None
    ) -> Iterator[tuple[list[str], list[int]]]:
        """Yield a command line, and the descriptors that it must inherit. Start it in a new session.

        `needed` are further paths to read. The directory `inputs` appears as `mounts.INPUTS`.
        """
        with ExitStack() as stack:
            readers = [_fill_pipe(stack, self._filter)]
            bounds = [f"--data={self.limits.memory}", "--core=0"]
            if counts_processes_per_namespace(platform.release()):
                bounds.append(f"--nproc={self.limits.processes}")
            mounts = self._files.list_mounts(
                [self._programs["prlimit"], *needed], inputs, self.limits.scratch
            )
            line = [*self._launch_bwrap(mounts.sources, cgroup), "--seccomp", str(readers[0])]
            line += [] if self._has_network else ["--unshare-net"]
            for path, text in make_name_files().items():  # first, so that what the owner allows covers them
                readers.append(_fill_pipe(stack, text.encode()))
                line += "--file", str(readers[-1]), path
            line += mounts.options
            # Inside, where the limit on processes does not count the other ones of this user.
            yield [*line, "--", self._programs["prlimit"], *bounds, "--", *command], readers

    def make_environment(self, python: str, variables: Mapping[str, str]) -> dict[str, str]:
        """Return all variables for `confine`'s command. bwrap itself must get no more, because its own are visible."""
        path = ":".join(
            dict.fromkeys([os.path.dirname(python), os.path.dirname(sys.executable), SYSTEM_PATH])
        )
        basics = {"HOME": SCRATCH, "TMPDIR": SCRATCH, "USER": USER, "LOGNAME": USER, "LANG": "C.UTF-8"}
        return {**variables, **basics, "PATH": path}

    def confine_installer(self, directory: Path) -> list[str]:
        """Return a prefix for a trusted program that unpacks untrusted archives. It can write only `directory`."""
        writable = "--bind", *[str(directory.resolve())] * 2, "--setenv", "TMPDIR", str(directory)
        view = "--ro-bind", "/", "/", "--dev", "/dev", "--proc", "/proc"
        return [*self._launch_bwrap(["/"], None), *view, *writable, "--"]

    def _launch_bwrap(self, sources: Sequence[str], cgroup: Path | None) -> list[str]:
        private = sources if self._has_private_mounts else ()
        launcher = sys.executable, "-IS", LAUNCHER, str(cgroup or ""), *private
        return [*launcher, "--", self._programs["bwrap"], *ISOLATION]

    def _do_without_private_mounts(self, error: SandboxUnavailable) -> None:
        """AppArmor may allow user namespaces to bwrap alone. That suffices unless the owner's directories are shown."""
        self._has_private_mounts = False
        self._test()
        if self._readable:
            raise SandboxUnavailable(
                f"--allow-read could not keep later mounts read-only: {error.cause}",
                f"drop that option, or allow {os.path.realpath(sys.executable)} to create user namespaces",
            )

    def _test(self) -> None:
        kinds = ["user", "pid", "mnt", "ipc", *([] if self._has_network else ["net"])]
        namespaces = [os.readlink(f"/proc/self/ns/{kind}") for kind in kinds]
        try:
            with tempfile.NamedTemporaryFile() as canary:
                command = [sys.executable, "-IS", "-c", SELF_TEST, canary.name, *namespaces]
                with self.confine(command, list_python_paths()) as (line, descriptors):
                    ended = subprocess.run(
                        line,
                        stdin=subprocess.DEVNULL,
                        capture_output=True,
                        env=self.make_environment(sys.executable, {}),
                        pass_fds=descriptors,
                        start_new_session=True,
                        timeout=SELF_TEST_S,
                        check=False,
                    )
        except subprocess.TimeoutExpired:
            raise SandboxUnavailable(f"its self-test took over {SELF_TEST_S} s", "try again") from None
        except OSError as error:
            remedy = "check that this account can read all of Python's files, and write to TMPDIR"
            raise SandboxUnavailable(f"its self-test could not run ({error})", remedy) from None
        if ended.stdout != b"confined\n":
            why = ended.stderr.decode(errors="replace").strip().rpartition("\n")[2] or "no output"
            raise SandboxUnavailable(f"its self-test failed ({why})", suggest_remedy(why))


def counts_processes_per_namespace(release: str) -> bool:
    """Before Linux 5.14, RLIMIT_NPROC counts all threads of the account, and a desktop has more than the limit."""
    return [int(number) for number in re.findall(r"\d+", release)[:2]] >= [5, 14]


def suggest_remedy(error: str, root: Path = Path("/")) -> str:
    if "Unknown option" in error:
        return "install bubblewrap 0.8 or later"
    if (root / ".dockerenv").exists() or (root / "run/.containerenv").exists():
        options = (f"--security-opt {name}=unconfined" for name in ("seccomp", "apparmor", "systempaths"))
        return f"run the peer outside the container, or start that with {' '.join(options)}"
    restriction = root / "proc/sys/kernel/apparmor_restrict_unprivileged_userns"
    if restriction.exists() and restriction.read_text().strip() == "1":
        return "AppArmor restricts user namespaces: enable the profile bwrap-userns-restrict of apparmor-profiles"
    return "it needs unprivileged user namespaces: check sysctl user.max_user_namespaces"


def _fill_pipe(stack: ExitStack, data: bytes) -> int:
    """Return a descriptor that yields `data`, which must fit into a pipe. `stack` closes it."""
    reader, writer = os.pipe()
    stack.callback(os.close, reader)
    with open(writer, "wb") as pipe:
        pipe.write(data)
    return reader


def _check_system() -> None:
    if sys.platform != "linux":
        raise SandboxUnavailable("it needs Linux", "run the peer in a Linux virtual machine, such as WSL 2")
    if getattr(sys, "frozen", False):
        raise SandboxUnavailable("a packaged program has no interpreter to confine", "install zlb with pip")


def _find_program(name: str) -> str:
    if path := shutil.which(name) or shutil.which(name, path=SYSTEM_PATH):
        return os.path.realpath(path)
    raise SandboxUnavailable(f"{name} is not installed", f"install the package {PROGRAMS[name]}")
