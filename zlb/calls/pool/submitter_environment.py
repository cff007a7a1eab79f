"""The interpreter and environment of a submitter, for the other processes of its machine that do its work.

Local workers inherit all of this. A peer and the runner of a detached job were started at another time, from another
shell, and would run another `python3` with other variables. So the submitter writes what it has to a private file in
its state directory. Only the file's name travels: a peer with the same state directory and host name starts the run's
workers from it, and any other peer finds nothing.

The environment is not sent in a message, because that would pass through the keeper of a detached job, and so would the
secrets in it.
"""

import os
import re
import shutil
import site
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from zlb import version
from zlb.calls.exchange.host_variables import is_allocated
from zlb.calls.program.common.process_settings import WORKERS_LOCK
from zlb.drivers.system.host_name import read_host_name
from zlb.drivers.system.locks import claim_file, lock_descriptor, try_lock
from zlb.drivers.system.private_files import read_umask
from zlb.wire.capabilities import CURRENT, OLDEST_RELEASE, explain_old_python, read_release

RUNNING_PROGRAMS = "submitters"
"""The folder of the state directory that has the files of attached runs."""
FOLDER_SUFFIX = ".d"
WORKERS_EXIT_S = 4.0
"""Longer than `worker_pool.EXIT_NS`, after which a peer kills its workers."""
POLL_S = 0.001


class SubmitterEnvironment(Struct, array_like=True):
    """The process of a submitter, as a stored format. Paths and variables are bytes, as they need not be UTF-8."""

    python: bytes
    variables: dict[bytes, bytes]
    umask: int
    host: str = ""
    python_version: str = ""
    path: list[bytes] = []
    """`sys.path`."""
    sites: list[bytes] = []
    """The entries of `path` whose `.pth` files count."""
    package_file: bytes = b""
    """A file of its zlb, which can be uninstalled while `python` stays."""

    @classmethod
    def capture(cls) -> SubmitterEnvironment:
        sites = {*site.getsitepackages(), site.getusersitepackages()}
        return cls(
            os.fsencode(sys.executable),
            {os.fsencode(name): os.fsencode(value) for name, value in os.environ.copy().items()},
            read_umask(),
            read_host_name(),
            CURRENT.python,
            [os.fsencode(str(folder)) for folder in sys.path],
            [os.fsencode(folder) for folder in sys.path if folder in sites],
            os.fsencode(version.__file__),
        )

    @classmethod
    def read(cls, file: Path) -> SubmitterEnvironment | None:
        """Return None if there is no such file. Raise `OSError`."""
        try:
            return msgspec.msgpack.decode(file.read_bytes(), type=cls)
        except FileNotFoundError:
            return None
        except msgspec.MsgspecError as error:
            raise OSError(f"{file} is damaged: {error}") from None

    def encode(self) -> bytes:
        return msgspec.msgpack.encode(self)

    def explain_missing(self, needs_zlb: bool) -> str:
        """Return a warning if its installation cannot serve; else nothing. Workers get zlb from their parent."""
        has_zlb = not self.package_file or os.path.exists(self.package_file)
        if not os.path.exists(self.python) or (needs_zlb and not has_zlb):
            problem = "is gone"
        elif explain_old_python(self.python_version):
            problem = f"has Python {self.python_version}, which is too old for this zlb"
        else:
            return ""
        return (
            f"the installation with which the job was submitted {problem} ({os.fsdecode(self.python)}), "
            f"so it continues with {sys.executable}"
        )

    def has_supported_zlb(self) -> bool:
        """Return whether its installation has a release that works with this one. Raise `OSError`."""
        return self._read_release() >= read_release(OLDEST_RELEASE)

    def _read_release(self) -> list[int]:
        if not self.package_file:
            return []
        assignment = re.search(r'__version__ = "(.*)"', Path(os.fsdecode(self.package_file)).read_text())
        return read_release(assignment[1]) if assignment else []

    def use_present_installation(self) -> SubmitterEnvironment:
        """Return it with this process's interpreter and packages. On `PATH`, their programs follow the former ones."""
        present = self.capture()
        variables = dict(self.variables)
        separator = os.fsencode(os.pathsep)
        folders = variables.get(b"PATH", b"").split(separator)
        former = os.path.dirname(self.python)
        if former in folders:
            folders.insert(folders.index(former) + 1, os.path.dirname(present.python))
            variables[b"PATH"] = separator.join(folders)
        return replace(present, variables=variables, umask=self.umask)

    def find_python(self) -> str:
        return os.fsdecode(self.python)

    def list_variables(self) -> dict[str, str]:
        return {os.fsdecode(name): os.fsdecode(value) for name, value in self.variables.items()}

    def list_worker_variables(self) -> dict[str, str]:
        """Add what this peer was given to work with, such as one of two GPUs."""
        allocated = {name: value for name, value in os.environ.items() if is_allocated(name)}
        return allocated | self.list_variables()


class EnvironmentFile:
    """The environment of a running program. `close` deletes the file, or after a crash the next program does.

    Raises `OSError`.
    """

    def __init__(self, state_dir: Path) -> None:
        folder = state_dir.absolute() / RUNNING_PROGRAMS
        folder.mkdir(0o700, exist_ok=True)
        # Hosts that share the folder need not see each other's locks.
        prefix = f"{read_host_name().encode().hex()}-"
        for other in folder.glob(f"{prefix}*"):
            _remove_if_abandoned(other)
        self._descriptor, self._path = tempfile.mkstemp(prefix=prefix, dir=folder)
        self.name = f"{RUNNING_PROGRAMS}/{os.path.basename(self._path)}"
        """For `RunOpen.environment`."""
        self.folder = self._path + FOLDER_SUFFIX
        """For `Settings.home_folder`."""
        try:
            lock_descriptor(self._descriptor, wait=True)
            os.mkdir(self.folder, 0o700)
            Path(self.folder, WORKERS_LOCK).touch()
            with open(self._descriptor, "wb", closefd=False) as file:
                file.write(SubmitterEnvironment.capture().encode())
        except OSError:
            self.close()
            raise

    def close(self) -> None:
        """Call this after the run has ended. It waits for the workers here, whose open files the program may read."""
        deadline = time.monotonic() + WORKERS_EXIT_S
        with suppress(FileNotFoundError), open(Path(self.folder, WORKERS_LOCK), "r+b") as lock:
            while not try_lock(lock.fileno()) and time.monotonic() < deadline:
                time.sleep(POLL_S)
        shutil.rmtree(self.folder, ignore_errors=True)
        os.close(self._descriptor)
        with suppress(OSError):  # another program is removing it, or will
            os.unlink(self._path)


def _remove_if_abandoned(file: Path) -> None:
    with suppress(OSError):  # another program was faster
        is_written = file.stat().st_size > 0  # before that, its program may not have locked it yet
        if is_written and file.is_file() and (lock := claim_file(file)):
            lock.close()
            shutil.rmtree(f"{file}{FOLDER_SUFFIX}", ignore_errors=True)
            file.unlink()
