"""Decides which files confined code sees. All are read-only and at their usual paths, apart from the scratch space.

Python is often installed in the home directory, and zlb may be a checkout beside private files. So only the parts that
run code are mounted, never a whole prefix or checkout. Private directories that lie within a mount are covered.
"""

from __future__ import annotations

import os
import site
import sys
import sysconfig
import tempfile
from collections.abc import Iterator, Sequence
from functools import cache
from glob import glob
from pathlib import Path

from zlb.drivers.system.sandbox import SandboxUnavailable

SCRATCH, INPUTS = "/tmp", "/zlb-inputs"
USER, HOSTNAME = "zlb", "zlb-sandbox"
SYSTEM = (
    *("/usr", "/bin", "/sbin", "/lib*", "/nix/store", "/sys/devices/system/cpu"),
    *(
        "/etc/ld.so.*",
        "/etc/alternatives",
        "/etc/localtime",
        "/etc/fonts",
        "/etc/mime.types",
        "/etc/python3*",
    ),
)
NETWORK = (
    *("/etc/resolv.conf", "/etc/hosts", "/etc/nsswitch.conf", "/etc/services"),
    *(
        "/etc/ssl/certs",
        "/etc/ssl/cert.pem",
        "/etc/pki/tls/certs",
        "/etc/pki/ca-trust",
        "/etc/ca-certificates",
    ),
)
LINKS_MAX = 40


class FileView:
    """`readable` are the owner's additions, which may include the home directory but no `secrets`."""

    def __init__(self, secrets: Sequence[Path], readable: Sequence[str], has_network: bool) -> None:
        self._secrets = [path.resolve() for path in secrets]
        self._private = [*self._secrets, _find_home(), Path(tempfile.gettempdir()).resolve()]
        self._system = [path for pattern in (*SYSTEM, *NETWORK * has_network) for path in glob(pattern)]
        self._readable = [os.path.abspath(path) for path in readable]
        for path in self._readable:
            self._check_readable(path)

    def list_options(self, needed: Sequence[str], inputs: str, scratch_bytes: int) -> list[str]:
        """Return bwrap's options."""
        mounts: dict[Path, bool] = {}  # whether it is shown, or covered
        for name in filter(os.path.exists, dict.fromkeys((*self._system, *needed, *self._readable))):
            real = Path(name).resolve()
            if real not in self._private or name in self._readable:
                mounts[Path(name)] = True
                for private in self._private:
                    if str(private).startswith(f"{real}/") and private.is_dir():
                        mounts.setdefault(name / private.relative_to(real), False)
        options = ["--proc", "/proc", "--dev", "/dev", "--chdir", SCRATCH]
        for writable in (SCRATCH, "/dev/shm"):
            options += "--size", str(scratch_bytes), "--tmpfs", writable
        if not any(path.is_relative_to("/var/tmp") for path in mounts):
            options += "--symlink", SCRATCH, "/var/tmp"
        covers = ["/proc", "/dev", "/"]
        for path in sorted(mounts):  # a directory before its contents
            is_visible = next((mounts[parent] for parent in path.parents if parent in mounts), False)
            if mounts[path] and not is_visible:
                options += "--ro-bind", str(path), str(path)
            elif is_visible and not mounts[path]:
                options += "--tmpfs", str(path)
                covers.append(str(path))
        if inputs:
            options += "--ro-bind", inputs, INPUTS
        return options + [word for path in covers for word in ("--remount-ro", path)]

    def _check_readable(self, path: str) -> None:
        real = Path(path).resolve()
        if not os.path.exists(path):
            raise SandboxUnavailable(f"--allow-read {path} does not exist", "create it, or drop that option")
        if any(map(real.is_relative_to, self._secrets)):
            raise SandboxUnavailable(f"--allow-read {path} holds keys of zlb", "name another directory")
        is_replaced = str(real) in ("/", SCRATCH, "/dev", "/dev/shm") or real.is_relative_to("/proc")
        if is_replaced or real == Path(tempfile.gettempdir()).resolve():
            raise SandboxUnavailable(
                f"--allow-read {path} would expose other programs", "name only the directory with the data"
            )


def make_name_files() -> dict[str, str]:
    """Return stand-ins for the files in which libraries look up their user and host. The real ones are private."""
    if sys.platform == "win32":  # for mypy: `Sandbox` has refused already
        return {}
    return {
        "/etc/passwd": f"{USER}:x:{os.getuid()}:{os.getgid()}::{SCRATCH}:/bin/sh\n",
        "/etc/group": f"{USER}:x:{os.getgid()}:\n",
        "/etc/hosts": f"127.0.0.1 localhost {HOSTNAME}\n::1 localhost\n",
    }


@cache
def list_python_paths() -> list[str]:
    """Return what this interpreter needs to run zlb and the installed packages."""
    sites = [path for path in sys.path if path in (*site.getsitepackages(), site.getusersitepackages())]
    package = Path(__file__).parents[3]
    paths = [sysconfig.get_path("stdlib"), *sites, str(package), *list_interpreter_paths(sys.executable)]
    return paths + [path for prefix in {sys.prefix, sys.base_prefix} for path in _list_parts(Path(prefix))]


def list_interpreter_paths(python: str) -> list[str]:
    """Return the installation of an interpreter, and of each link on the way to it."""
    paths: list[str] = []
    for _ in range(LINKS_MAX):
        paths += python, *_list_parts(Path(python).parents[1])
        if not os.path.islink(python):
            break
        python = os.path.normpath(os.path.join(os.path.dirname(python), os.readlink(python)))
    return paths


def _list_parts(prefix: Path) -> Iterator[str]:
    if prefix.resolve() in (
        _find_home(),
        _find_home() / ".local",
    ):  # shared with other software
        yield from map(str, (*prefix.glob("lib*/*python3*"), prefix / "pyvenv.cfg"))
    elif (prefix / "pyvenv.cfg").exists() or any(prefix.glob("lib*/python3*")):
        data = ("share", "ssl") if (prefix / "conda-meta").exists() else ()
        yield from (str(prefix / name) for name in ("bin", "lib", "lib64", "pyvenv.cfg", *data))


def _find_home() -> Path:
    return Path(os.path.expanduser("~")).resolve()  # Path.home raises for an account without one
