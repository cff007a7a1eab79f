"""Mounts overlay file systems that only this process and its children see. It needs Linux 5.11, but not root.

A process cannot leave a user namespace again, and Ubuntu lets it enter one in which it may not mount. So callers try
everything with `try_in_child` first.
"""

import ctypes
import errno
import os
import re
import stat
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress

from zlb.drivers.system.errors import os_error

assert sys.platform == "linux"

CLONE_NEWNS = 0x20000
CLONE_NEWUSER = 0x10000000
MS_RDONLY = 0x1
MS_REMOUNT = 0x20
MS_BIND = 0x1000
MS_MOVE = 0x2000
MS_REC = 0x4000
MS_UNBINDABLE = 1 << 17
MS_PRIVATE = 1 << 18
MS_SLAVE = 1 << 19
MNT_DETACH = 2
CAPABILITY_VERSION_3 = 0x20080522
OPAQUE = "user.overlay.opaque"
COVERED_ENTRIES_MAX = 1000
"""Each is a mount in every worker."""

_libc = ctypes.CDLL(None, use_errno=True)


def try_in_child(action: Callable[[], object]) -> str:
    """Run `action` in a fork. Return why it has failed, or an empty text."""
    if len(os.listdir("/proc/self/task")) > 1:
        return "the worker has started a thread"
    reader, writer = os.pipe()
    child = os.fork()
    if not child:
        try:
            action()
            os._exit(0)
        except OSError as error:
            os.write(writer, os.fsencode(error.strerror or ""))
        finally:
            os._exit(1)
    os.close(writer)
    with open(reader, "rb") as pipe:
        reason = os.fsdecode(pipe.read())
    if os.waitpid(child, 0)[1]:
        return reason or "mounting is forbidden"
    return ""


def enter_namespace() -> None:
    """Give this process its own mounts. It must have one thread. Later mounts of the machine still appear."""
    user = os.geteuid()
    group = os.getegid()
    # In a user namespace, root would lose its access to the files of other accounts.
    if _libc.unshare(CLONE_NEWNS):
        try:
            _check(_libc.unshare(CLONE_NEWUSER | CLONE_NEWNS))
            maps = {"setgroups": "deny", "uid_map": f"{user} {user} 1", "gid_map": f"{group} {group} 1"}
            for name, text in maps.items():
                with open(f"/proc/self/{name}", "w", encoding="ascii") as file:
                    file.write(text)
        except OSError as error:
            raise OSError(error.errno, "user namespaces are not allowed") from None
    _mount("none", "/", MS_REC | MS_SLAVE)


def mount_overlay(lower: str, upper: str, work: str, target: str) -> None:
    """`work` must be empty, and on the file system of `upper`."""
    layers = {"lowerdir": lower, "upperdir": upper, "workdir": work}
    options = [name + "=" + re.sub(r"[\\,:]", r"\\\g<0>", path) for name, path in layers.items()]
    # Without `volatile`, unmounting would flush the whole disk.
    options += "userxattr", "volatile", "index=off"
    _mount("overlay", target, 0, "overlay", ",".join(options))
    for name in ("work", "work/incompat", "work/incompat/volatile"):
        with suppress(FileNotFoundError):
            os.chmod(os.path.join(work, name), stat.S_IRWXU)  # with mode 0, only root could delete them


def bind(source: str, target: str) -> None:
    _mount(source, target, MS_BIND | MS_REC)


def bind_read_only(source: str, target: str) -> None:
    bind(source, target)
    _make_read_only(target)


def unmount(target: str) -> bool:
    """Return False if a process still uses the file system, which then lives on without a path."""
    with _capabilities():
        if not _libc.umount2(os.fsencode(target), 0):
            return True
        _check(_libc.umount2(os.fsencode(target), MNT_DETACH))
    return False


def add_directories(parent: str, paths: Iterable[str], staging: str) -> None:
    """Let `paths` exist below `parent`, which stays unchanged for other processes. `staging` is an empty directory.

    The parent is covered by a tmpfs in which its entries are mounted. That is read-only, or new files would be lost.
    """
    entries = list(os.scandir(parent)) if os.access(parent, os.X_OK) else []
    is_automounter = not os.statvfs(parent).f_blocks
    if is_automounter or len(entries) > COVERED_ENTRIES_MAX:
        raise OSError(errno.ENOTSUP, f"no mount point can be made in {parent}")
    _mount("none", staging, 0, "tmpfs", "mode=755")
    _mount("none", staging, MS_UNBINDABLE)  # it may lie in one of the entries
    for entry in entries:
        place = os.path.join(staging, entry.name)
        if entry.is_symlink():
            os.symlink(os.readlink(entry), place)
            continue
        if entry.is_dir():
            os.mkdir(place)
        else:
            os.mknod(place)
        _mount(entry.path, place, MS_BIND | MS_REC)
    for path in paths:
        os.makedirs(os.path.join(staging, os.path.relpath(path, parent)))
    _mount("none", staging, MS_PRIVATE)
    _make_read_only(staging)
    os.chdir(staging)
    _mount(".", parent, MS_MOVE)
    if parent == "/":  # a process does not see a mount on its own root
        with _capabilities():
            os.chroot(".")


def is_whiteout(status: os.stat_result) -> bool:
    """Return whether an entry of an upper directory stands for a deletion."""
    return stat.S_ISCHR(status.st_mode) and not status.st_rdev


def is_opaque(directory: str) -> bool:
    """Return whether an upper directory hides the lower one, because that was deleted first."""
    return OPAQUE in os.listxattr(directory) and os.getxattr(directory, OPAQUE) == b"y"


def _make_read_only(target: str) -> None:
    locked = os.statvfs(target).f_flag & (os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC)
    _mount("none", target, MS_REMOUNT | MS_BIND | MS_RDONLY | locked)


def _mount(source: str, target: str, flags: int, kind: str = "", options: str = "") -> None:
    names = map(os.fsencode, (source, target, kind))
    with _capabilities():
        if _libc.mount(*names, ctypes.c_ulong(flags), os.fsencode(options)):
            number = ctypes.get_errno()
            raise OSError(number, f"mounting failed: {os.strerror(number)}", target)


@contextmanager
def _capabilities() -> Iterator[None]:
    """Use the namespace's capabilities only in here. With them, calls could write to read-only files."""
    _set_effective(True)
    try:
        yield
    finally:
        _set_effective(os.geteuid() == 0)


def _set_effective(is_on: bool) -> None:
    header = (ctypes.c_uint32 * 2)(CAPABILITY_VERSION_3, 0)
    sets = (ctypes.c_uint32 * 6)()  # effective, permitted and inheritable, for each half
    _check(_libc.capget(header, sets))
    for effective in (0, 3):
        sets[effective] = sets[effective + 1] if is_on else 0
    _check(_libc.capset(header, sets))


def _check(result: int) -> None:
    if result:
        raise os_error(ctypes.get_errno())
