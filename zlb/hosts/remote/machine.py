"""Facts about a host: its identity, its platform and its file systems. It must run in Python 3.6."""

import os
import platform
import re
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

MOUNTS, FSTAB = Path("/proc/self/mounts"), Path("/etc/fstab")
_LOCAL_KINDS = re.compile(r"ext[234]|xfs|btrfs|zfs|f2fs|bcachefs|jfs|overlay|tmpfs")


class MountEntry(NamedTuple):
    """A line of `MOUNTS` or `FSTAB`."""

    point: Path
    kind: str
    options: "list[str]"


def read_machine_id() -> str:
    """Return what identifies the system whatever its host name; empty if it has nothing. Clones may share it."""
    with suppress(OSError, subprocess.CalledProcessError):
        if platform.system() == "Darwin":
            shown = subprocess.check_output(["/usr/sbin/ioreg", "-rd1", "-c", "IOPlatformExpertDevice"])
            return "".join(re.findall(r'"IOPlatformUUID" = "(.+)"', shown.decode(errors="replace")))
        return "".join(re.findall(r"^[0-9a-f]{32}$", Path("/etc/machine-id").read_text("latin-1")))
    return ""


def read_ssh_address() -> str:
    """Return the address at which SSH has reached this host; empty if that is unknown."""
    return "".join(os.environ.get("SSH_CONNECTION", "").split()[2:3])


def describe_platform() -> "tuple[str, str, str]":
    """Return the system, the processor, and the version of glibc or macOS. That is empty with another C library."""
    version = platform.mac_ver()[0]
    if hasattr(os, "confstr"):
        with suppress(ValueError, OSError):
            version = (os.confstr("CS_GNU_LIBC_VERSION") or "").rpartition(" ")[2]
    return platform.system(), platform.machine(), version


def may_be_shared(path: Path) -> bool:
    """Return whether other hosts may have mounted the same directory."""
    mount = _find_mount(path)
    return mount is not None and not _LOCAL_KINDS.fullmatch(mount.kind)


def explain_late_mount(path: Path) -> str:
    """Return why `path` may be missing when services start after a reboot; empty if it will be there."""
    mount = _find_mount(path)
    if mount is None or mount.point == Path("/") or mount.kind == "zfs":  # ZFS has its own list
        return ""
    if mount.kind == "tmpfs":
        return f"{mount.point} is in memory"
    for entry in _read_mounts(FSTAB):
        if entry.point == mount.point and not {"noauto", "bg"}.intersection(entry.options):
            return ""
    return f"{FSTAB} does not mount {mount.point} ({mount.kind}) at boot"


def _find_mount(path: Path) -> "MountEntry | None":
    real = path.resolve()
    above = [entry for entry in _read_mounts(MOUNTS) if entry.point in (real, *real.parents)]
    return max(reversed(above), key=lambda entry: len(entry.point.parts), default=None)


def _read_mounts(table: Path) -> "list[MountEntry]":
    entries = []
    with suppress(OSError):  # macOS has neither file
        for fields in map(str.split, os.fsdecode(table.read_bytes()).splitlines()):
            if len(fields) >= 4 and not fields[0].startswith("#"):
                point = Path(fields[1].replace("\\040", " "))
                entries.append(MountEntry(point, fields[2], fields[3].split(",")))
    return entries
