"""Shows the parts of a mirrored overlay at the submitter's paths, by bind mounts. See `mirror.py`."""

import errno
import os
import sys

from zlb.drivers.system import overlays
from zlb.store.versions import sign_copy
from zlb.workspace.directory import mount_points
from zlb.workspace.directory.mirror import Mirror
from zlb.workspace.directory.sent_entries import Entries
from zlb.workspace.manifest import FileEntry, ManifestRules
from zlb.workspace.parts import name_below
from zlb.workspace.sharing import may_be_shared

assert sys.platform == "linux"


def plan_mounts(rules: ManifestRules, mirror: Mirror, entries: Entries) -> dict[str, str]:
    """Return the name to mount at each real path of this machine. None lies in another. Raise `OSError`."""
    # The root may be a link here, from which `..` leads elsewhere.
    relative = [(os.path.join(rules.root, name), name) for name, _ in rules.parts]
    wanted = set()
    for path, name in (*rules.spellings, *relative):
        real = os.path.realpath(path)
        place = mirror.locate(name)
        if name and name not in entries:  # it was deleted or left out
            continue
        entry = entries[name].entry if name else FileEntry(name)
        if _can_mount(real, entry, rules):
            wanted.add((real, name))
        elif os.path.basename(real) == place.name and mount_points.is_vacant(os.path.dirname(real)):
            # zlb makes no file to mount on, because other programs would read that.
            wanted.add((os.path.dirname(real), mirror.name_of(place.parent)))
        else:
            raise OSError(errno.ENOTSUP, f"{path} cannot be mounted there")
    return _drop_nested(wanted, mirror)


def _drop_nested(wanted: set[tuple[str, str]], mirror: Mirror) -> dict[str, str]:
    mounts: dict[str, str] = {}
    for path, name in sorted(wanted):
        outer = next((outer for outer in mounts if name_below(outer, path) is not None), None)
        if outer is None:
            mounts[path] = name
        elif mirror.locate(mounts[outer]) / os.path.relpath(path, outer) != mirror.locate(name):
            raise OSError(errno.EEXIST, f"two parts of the project would meet at {path}")
    return mounts


def _can_mount(path: str, entry: FileEntry, rules: ManifestRules) -> bool:
    """A file is mounted only to hide a different one.

    A delivery that replaces the user's own file would end the mounts on it, and running items would then write there.
    """
    if not os.path.isfile(path):
        return entry.is_directory
    has_originals = may_be_shared(rules.root, rules.inode)
    return bool(entry.blob) and not has_originals and sign_copy(os.stat(path)) != entry.signature


class PartMounts:
    """The mounts of `plan_mounts`, for an overlay that has the project's root at `root`. Methods raise `OSError`."""

    def __init__(self, root: str, names: dict[str, str]) -> None:
        self._sources = {path: os.path.normpath(os.path.join(root, name)) for path, name in names.items()}
        self._devices: dict[str, int] = {}
        """Of those that are mounted."""

    def mount(self) -> None:
        for path, source in self._sources.items():
            if os.path.exists(source):  # else the user has deleted it since an earlier snapshot
                overlays.bind(source, path)
                self._devices[path] = os.stat(path).st_dev

    def unmount(self) -> bool:
        """Return False if one may still be in use."""
        are_gone = [
            is_on_device(path, device) and overlays.unmount(path) for path, device in self._devices.items()
        ]
        self._devices.clear()
        return all(are_gone)

    def are_intact(self) -> bool:
        """A mount ends when another process replaces the machine's own file below it."""
        return all(is_on_device(path, device) for path, device in self._devices.items())


def is_on_device(path: str, device: int) -> bool:
    try:
        return os.stat(path).st_dev == device
    except FileNotFoundError, NotADirectoryError:
        return False
