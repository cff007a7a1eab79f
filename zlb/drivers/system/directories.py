"""Where each system keeps a user's state and caches.

The platformdirs package is not used, because it would slow every command's start to replace a dozen lines.
"""

import os
import sys
from contextlib import suppress
from functools import cache
from pathlib import Path

from zlb.drivers.system.private_files import belongs_to_another

PEER_STATE_VARIABLE = "ZLB_PEER_STATE_DIR"
"""Tells the calls of a peer its --state-dir, whose keys they need to follow feeds."""


def default_state_dir() -> Path:
    """Return `ZLB_STATE_DIR`, or the usual place for such files on this platform."""
    if chosen := os.environ.get("ZLB_STATE_DIR"):
        return Path(chosen)
    return state_directory()


def list_own_directories() -> list[str]:
    """Return those that zlb uses by itself in a call, as for the file server. Each machine has its own."""
    peers_own = os.environ.get(PEER_STATE_VARIABLE)
    return [str(path) for path in (default_state_dir(), peers_own, locate_cache_directory()) if path]


def state_directory() -> Path:
    """Return the default directory for keys and identities. On Windows it does not roam: they belong to one machine."""
    if sys.platform == "win32":
        return _follow_redirection(
            Path(os.environ.get("LOCALAPPDATA") or _home() / "AppData" / "Local") / "zlb"
        )
    if sys.platform == "darwin":
        return _home() / "Library" / "Application Support" / "zlb"
    return Path(os.environ.get("XDG_STATE_HOME") or _home() / ".local" / "state") / "zlb"


def cache_directory() -> Path:
    """Return the directory for data that may be deleted at any time. It holds code, so it must be ours."""
    usual = locate_cache_directory()
    with suppress(OSError):
        # Callers report that when they write. Creating it first leaves no time for another to.
        usual.mkdir(0o700, parents=True, exist_ok=True)
    return make_substitute(usual) if belongs_to_another(usual) else usual


@cache
def make_substitute(foreign: Path) -> Path:
    """Return a temporary directory to use instead of one that another account owns, and say so once."""
    import atexit
    import logging
    import shutil
    import tempfile

    remedy = "using a temporary directory, so nothing is cached between runs"
    logging.getLogger("zlb").warning("warning: %s belongs to another account: %s", foreign, remedy)
    directory, pid = tempfile.mkdtemp(prefix="zlb-cache-"), os.getpid()

    @atexit.register
    def remove() -> None:
        if pid == os.getpid():  # not in a fork
            shutil.rmtree(directory, ignore_errors=True)

    return Path(directory)


def locate_cache_directory() -> Path:
    """Return the usual place of `cache_directory`, without creating it or checking its owner."""
    if chosen := os.environ.get("XDG_CACHE_HOME"):
        return Path(chosen) / "zlb"
    if sys.platform == "win32":
        return state_directory() / "Cache"
    return _home() / ("Library/Caches" if sys.platform == "darwin" else ".cache") / "zlb"


def is_in_home(path: str) -> bool:
    return Path(path).is_relative_to(_home())


def distinct_name(name: str) -> str:
    """Return a file name for a percent-encoded one. macOS and Windows ignore case, and Windows reserves names."""
    if sys.platform == "linux":
        return name
    from hashlib import blake2b

    return blake2b(name.encode(), digest_size=16).hexdigest()


def _follow_redirection(directory: Path) -> Path:
    """Return a path that other programs, such as schtasks and uv, can open too.

    Python from the Microsoft Store writes to a private copy of AppData. Only an existing directory reveals where.
    """
    if "WindowsApps" in sys.base_prefix:
        with suppress(OSError):  # whoever uses the directory reports this
            directory.mkdir(parents=True, exist_ok=True)
            return directory.resolve()
    return directory


def _home() -> Path:
    try:
        return Path.home()
    except RuntimeError:  # neither HOME nor a passwd entry: login(1) uses / then
        return Path("/")
