"""Prepares this process and then becomes bwrap. It is run by path, and uses only the standard library.

    python launcher.py CGROUP [PATH...] -- BWRAP [ARGUMENT...]

bwrap makes read-only the mounts that exist when it starts. A disk that is mounted later below a shown path would
propagate into the sandbox, and be writable there. bwrap has no option against that, but it keeps a private mount
private. So each PATH is first mounted privately onto itself, in a namespace of our own. All other mounts go on
following the host's, or a worker would keep every disk in use that its owner has since unmounted.
"""

import ctypes
import os
import sys

CLONE_NEWNS, CLONE_NEWUSER = 0x20000, 0x10000000
MS_BIND, MS_REC, MS_PRIVATE = 0x1000, 0x4000, 0x40000
OOM_SCORE_MAX = 1000


def main(arguments: list[str]) -> None:
    end = arguments.index("--")
    cgroup, *paths = arguments[:end]
    command = arguments[end + 1 :]
    _write("/proc/self/oom_score_adj", str(OOM_SCORE_MAX))  # the OOM killer's first choice
    if cgroup:
        _write(f"{cgroup}/cgroup.procs", "0")
    if paths:
        _make_private(paths)
    os.execv(command[0], command)


def _make_private(paths: list[str]) -> None:
    if sys.platform != "linux":  # for mypy: `Sandbox` has refused already
        return
    libc = ctypes.CDLL(None, use_errno=True)
    user, group = os.getuid(), os.getgid()
    _check(libc.unshare(CLONE_NEWUSER | CLONE_NEWNS), "unshare")
    _write("/proc/self/setgroups", "deny")
    _write("/proc/self/uid_map", f"{user} {user} 1")
    _write("/proc/self/gid_map", f"{group} {group} 1")
    for path in paths:
        name = os.fsencode(path)
        if path != "/":  # which is a mount already
            _check(libc.mount(name, name, None, ctypes.c_ulong(MS_BIND | MS_REC), None), path)
        _check(libc.mount(None, name, None, ctypes.c_ulong(MS_PRIVATE | MS_REC), None), path)


def _check(result: int, subject: str) -> None:
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), subject)


def _write(path: str, text: str) -> None:
    with open(path, "wb", buffering=0) as file:
        file.write(text.encode())


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except OSError as error:
        sys.exit(f"the sandbox cannot start: {error}")
