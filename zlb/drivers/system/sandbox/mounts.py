"""Decides which files confined code sees. All are read-only and at their usual paths, apart from the scratch space.

Python is often installed in the home directory, and zlb may be a checkout beside private files. So only the parts that
run code are mounted, never a whole prefix or checkout. Private directories that lie within a mount are covered,
and so is whatever other accounts cannot read in the system's directories.
"""

import os
import site
import stat
import sys
import sysconfig
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cache
from glob import glob
from pathlib import Path
from typing import NamedTuple

from zlb.drivers.system.sandbox import SandboxUnavailable

SCRATCH, INPUTS = "/tmp", "/zlb-inputs"
USER, HOSTNAME = "zlb", "zlb-sandbox"
PUBLIC = "/nix/store", "/sys/devices/system/cpu"
"""These hold nothing of the owner's, so they are not searched for private files."""
SYSTEM = (
    *("/usr", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/libx32"),
    *("/etc/ld.so.cache", "/etc/ld.so.conf", "/etc/ld.so.conf.d", "/etc/ld.so.preload", "/etc/alternatives"),
    *("/etc/os-release", "/etc/debian_version", "/etc/localtime", "/etc/timezone", "/etc/locale.alias"),
    *("/etc/mime.types", "/etc/protocols", "/etc/services", "/etc/python3", "/etc/python3.[0-9]*"),
    *("/etc/java", "/etc/java-[0-9]*-openjdk", "/etc/maven/m2.conf", "/etc/ImageMagick-[0-9]"),
    *("/etc/fonts", "/etc/ghostscript", "/var/lib/ghostscript", "/etc/papersize", "/etc/X11/rgb.txt"),
    *("/etc/R/Renviron", "/etc/R/ldpaths", "/etc/R/Makeconf", "/etc/R/repositories"),
    *("/etc/groff", "/etc/matplotlibrc"),
    *("/etc/ssl/certs", "/etc/ssl/cert.pem", "/etc/pki/tls/certs", "/etc/pki/ca-trust", "/etc/pki/java"),
    *("/etc/ca-certificates", "/etc/crypto-policies"),
)
"""Programs and their settings. A wildcard stands only for a version number. R's `*.site` files may hold secrets."""
NETWORK = "/etc/resolv.conf", "/etc/hosts", "/etc/nsswitch.conf"
KEY_LISTS = "/proc/keys", "/proc/key-users"
"""No namespace hides the names in the owner's keyring."""
PREFIX_PARTS = "bin", "lib", "lib64", "share"
"""A Python in /usr shares these directories with other software."""
COVERED_MAX = 1000
"""bwrap takes 9,000 arguments, and each cover is a mount that slows the start of a worker."""
LINKS_MAX = 40


class Mounts(NamedTuple):
    options: list[str]
    """For bwrap."""
    sources: list[str]
    """The paths of this machine that they show."""


class FileView:
    """`readable` are the owner's additions, which may include the home directory but no `secrets`."""

    def __init__(self, secrets: Sequence[Path], readable: Sequence[str], has_network: bool) -> None:
        self._secrets = [path.resolve() for path in secrets]
        self._private = [*self._secrets, _find_home(), Path(tempfile.gettempdir()).resolve()]
        system = [path for pattern in (*SYSTEM, *NETWORK * has_network) for path in glob(pattern)]
        self._system = [*system, *PUBLIC]
        self._readable = [os.path.abspath(path) for path in readable]
        for path in self._readable:
            self._check_readable(path)
        self._unreadable = [path for top in _keep_outermost(system) for path in _find_unreadable(top)]

    def list_mounts(self, needed: Sequence[str], inputs: str, scratch_bytes: int) -> Mounts:
        hidden = self._list_hidden(needed)
        mounts: dict[Path, bool] = {}  # whether it is shown, or covered
        for name in filter(os.path.exists, dict.fromkeys((*self._system, *needed, *self._readable))):
            real = Path(name).resolve()
            if real not in hidden or name in self._readable:
                mounts[Path(name)] = True
                for private in hidden:
                    if str(private).startswith(f"{real}/"):
                        mounts.setdefault(name / private.relative_to(real), False)
        sources = [inputs] if inputs else []
        options = ["--proc", "/proc", "--dev", "/dev", "--chdir", SCRATCH]
        for name in filter(os.path.exists, KEY_LISTS):
            options += "--ro-bind", os.devnull, name
        for writable in (SCRATCH, "/dev/shm"):
            options += "--size", str(scratch_bytes), "--tmpfs", writable
        if not any(path.is_relative_to("/var/tmp") for path in mounts):
            options += "--symlink", SCRATCH, "/var/tmp"
        covers = ["/proc", "/dev", "/"]
        for path in sorted(mounts):  # a directory before its contents
            is_visible = next((mounts[parent] for parent in path.parents if parent in mounts), False)
            if mounts[path] and not is_visible:
                options += "--ro-bind", str(path), str(path)
                sources.append(str(path))
            elif is_visible and not mounts[path] and path.is_dir():
                options += "--tmpfs", str(path)
                covers.append(str(path))
            elif is_visible and not mounts[path]:
                options += "--ro-bind", os.devnull, str(path)  # without devices, so it cannot be opened
        if inputs:
            options += "--ro-bind", inputs, INPUTS
        options += [word for path in covers for word in ("--remount-ro", path)]
        return Mounts(options, _keep_outermost(sources))

    def _list_hidden(self, needed: Sequence[str]) -> list[Path]:
        """Return the real paths to cover. Python's files and the owner's additions are shown whatever their mode."""
        wanted = [name for name in needed if os.path.basename(name) not in PREFIX_PARTS]
        shown = tuple(f"{os.path.realpath(name)}/" for name in (*wanted, *self._readable))
        unreadable = [path for path in self._unreadable if not f"{path}/".startswith(shown)]
        if len(unreadable) > COVERED_MAX:
            raise SandboxUnavailable(
                f"{len(unreadable):,} system files, such as {unreadable[0]}, are private and cannot all be hidden",
                "make their directory private instead, or name it with --allow-read",
            )
        return [path for path in (*self._private, *map(Path, unreadable)) if os.path.exists(path)]

    def _check_readable(self, path: str) -> None:
        real = Path(path).resolve()
        if not os.path.exists(path):
            raise SandboxUnavailable(f"--allow-read {path} does not exist", "create it, or drop that option")
        if any(map(real.is_relative_to, self._secrets)):
            raise SandboxUnavailable(
                f"--allow-read {path} holds keys of zlb, or its store", "name another directory"
            )
        is_replaced = str(real) in ("/", SCRATCH, "/dev", "/dev/shm") or real.is_relative_to("/proc")
        if is_replaced or real == Path(tempfile.gettempdir()).resolve():
            raise SandboxUnavailable(
                f"--allow-read {path} would expose other programs", "name only the directory with the data"
            )


def _keep_outermost(paths: Sequence[str]) -> list[str]:
    """Return the real paths, without those that lie within another."""
    kept: list[str] = []
    for path in sorted(set(map(os.path.realpath, paths))):
        if not any(path.startswith(f"{outer}/") for outer in kept):
            kept.append(path)
    return kept


@cache
def _find_unreadable(top: str) -> list[str]:
    """Return the outermost paths in `top` that we can read and other accounts cannot. For /usr it takes a second."""
    found = []
    left = [top]
    while left:
        path = left.pop()
        with suppress(OSError):  # it has vanished, or is closed to us as well
            mode = os.lstat(path).st_mode
            is_directory = stat.S_ISDIR(mode)
            public = stat.S_IROTH | stat.S_IXOTH if is_directory else stat.S_IROTH
            if mode & public != public:
                if os.access(path, os.R_OK) or (is_directory and os.access(path, os.X_OK)):
                    found.append(path)
            elif is_directory:
                left += [f"{path}/{name}" for name in os.listdir(path)]
    return found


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
    home = _find_home()
    if prefix.resolve() in (home, home / ".local"):  # shared with other software
        yield from map(str, (*prefix.glob("lib*/*python3*"), prefix / "pyvenv.cfg"))
    elif (prefix / "pyvenv.cfg").exists() or any(prefix.glob("lib*/python3*")):
        data = ("share", "ssl") if (prefix / "conda-meta").exists() else ()
        yield from (str(prefix / name) for name in ("bin", "lib", "lib64", "pyvenv.cfg", *data))


def _find_home() -> Path:
    return Path(os.path.expanduser("~")).resolve()  # Path.home raises for an account without one
