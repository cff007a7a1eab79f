"""A second Linux kernel, Debian's user-mode-linux, for nightly tests on real NFS and with real power cuts.

    kernel = SecondKernel(tmp_path)
    kernel.run("serve_nfs desk lab; on lab 'echo 1 > a'; on desk 'cat a'")
    kernel.run("use_disk; echo 1 > a; cut_power")
    assert kernel.run("use_disk; ls") == ""

Scripts run as root in `bash -e`, with the functions of `second_kernel.sh`. They see this machine's files read-only.
They start in `$SHARED`, the test's folder, which is writable and has the same path in both kernels. `$DISK` is an ext4
disk that lasts from one run to the next. There is one core and no outside network, and Python starts ten times slower.
"""

import os
import shlex
import signal
import stat
import subprocess
import sys
import time
from pathlib import Path

from tests.support.skips import needs_programs

CHECKOUT = Path(__file__).resolve().parents[2]
DISK_BYTES = 8 << 30

needs_second_kernel = needs_programs("linux.uml", "exportfs", "rpcbind", "modprobe", "mkfs.ext4", "ip")


class SecondKernel:
    def __init__(self, folder, visible=()):
        """`visible` lists further directories that scripts need, which may be in /tmp or closed to other accounts."""
        self.folder = Path(folder).resolve()
        self._visible = sorted(
            {Path(path).resolve() for path in (CHECKOUT, sys.prefix, sys.base_prefix, *visible)}
        )
        self._own = self.folder / "second-kernel"
        self._own.mkdir(parents=True)
        self.folder.chmod(0o755)
        with open(self._own / "disk", "wb") as disk:
            disk.truncate(DISK_BYTES)
        subprocess.run(["mkfs.ext4", "-q", self._own / "disk"], check=True)

    def run(self, script, timeout_s=1500):
        """Boot, and run a script or a list of arguments until it ends or cuts the power. Return its stdout."""
        if not isinstance(script, str):
            script = shlex.join(map(str, script))
        (self._own / "script").write_text(script)
        (self._own / "init").write_text(self._make_init())
        for name in "stdout", "stderr", "status":
            (self._own / name).write_text("")
        self._boot(timeout_s)
        status = self.read("status").strip()
        output = self.read("stdout") + self.read("stderr")
        assert status, f"the script has not ended:\n{output}\n{self.read('console')[-2000:]}"
        assert status == "0", f"the script has ended with status {status}:\n{output}"
        return self.read("stdout")

    def read(self, name):
        """Return the "stdout", "stderr", "status" or "console" of the last run."""
        return (self._own / name).read_text(errors="replace")

    def _make_init(self):
        parents = {parent for path in (self.folder, *self._visible) for parent in path.parents}
        closed = sorted(parent for parent in parents if not parent.stat().st_mode & stat.S_IXOTH)
        search_path = f"{Path(sys.executable).parent}:/usr/sbin:/usr/bin:/sbin:/bin"
        return f"""
            export PATH={shlex.quote(search_path)} LANG=C.UTF-8
            export CHECKOUT={shlex.quote(str(CHECKOUT))} SHARED={shlex.quote(str(self.folder))}
            VISIBLE=({shlex.join(map(str, self._visible))})
            CLOSED=({shlex.join(map(str, closed))})
            . "$CHECKOUT/tests/support/second_kernel.sh"
            boot {time.time()}
        """

    def _boot(self, timeout_s):
        command = ["linux.uml", "mem=3G", "rootfstype=hostfs", "ro", "ubda=disk", "uml_dir=."]
        command += ["con=null", "con0=null,fd:1", "init=/bin/bash", "--", f'"{self._own}/init"']
        with open(self._own / "console", "wb") as console:
            kernel = subprocess.Popen(
                command,
                cwd=self._own,
                env={**os.environ, "TMPDIR": "/dev/shm"},  # for its memory
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
                start_new_session=True,
            )
        try:
            deadline = time.monotonic() + timeout_s
            while not self.read("status") and _is_running(kernel) and time.monotonic() < deadline:
                time.sleep(0.02)
        finally:
            os.killpg(kernel.pid, signal.SIGKILL)
            kernel.wait()
        self._wait_for_disk()

    def _wait_for_disk(self):
        """The kernel's other processes may still hold its lock."""
        with open(self._own / "disk", "r+b") as disk:
            os.lockf(disk.fileno(), os.F_LOCK, 0)


def _is_running(process):
    """Unlike `poll`, this does not reap the process, so its group can still be killed."""
    return os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is None
