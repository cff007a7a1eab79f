"""Asks the kernel which account is at the other end of a connection. Loopback is shared by all accounts.

A secret file would shut out peers with another home directory, so it serves only where the kernel does not answer.
"""

import os
import socket
import sys
from contextlib import suppress
from functools import cache
from pathlib import Path

from zlb.drivers.system.tcp_table import list_sockets, read_host

TRUSTED_VARIABLE = "ZLB_TRUSTED_ACCOUNTS"
"""Names or numeric ids of other accounts that count as this user's own, separated by commas."""
UNKNOWN = ""
OVERFLOW_ID_FILE = Path("/proc/sys/kernel/overflowuid")
ID_MAP_FILE = Path("/proc/self/uid_map")
IDS = 2**32 - 1


@cache
def can_name_accounts() -> bool:
    """Return whether this system says who owns a TCP socket. Some that imitate Linux do not."""
    if sys.platform != "linux":
        return False
    if _shares_id_with_outsiders():
        return False
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", 0))
            probe.listen()
        except OSError:  # Without loopback only Unix sockets are left, which always name it.
            return True
        return find_listener_account(*probe.getsockname()) != UNKNOWN


def _shares_id_with_outsiders() -> bool:
    """Return whether this process has the id under which its user namespace shows all accounts that it lacks."""
    try:
        overflow_id = int(OVERFLOW_ID_FILE.read_text())
        mapped = sum(int(line.split()[2]) for line in ID_MAP_FILE.read_text().splitlines())
    except OSError:  # Without these files, assume the kernel's default id, and a namespace.
        overflow_id, mapped = 65534, 0
    return sys.platform == "linux" and os.geteuid() == overflow_id and mapped < IDS


def is_trusted_account(account: str) -> bool:
    """Return whether `account` is that of this process, or one that the user has named."""
    if sys.platform == "win32" or account == UNKNOWN:
        return False
    if account == str(os.geteuid()):
        return True
    named = {name.strip() for name in os.environ.get(TRUSTED_VARIABLE, "").split(",")}
    return account in named or name_account(account) in named


def name_account(account: str) -> str:
    """Return the name of a user id, or the id if it has none."""
    if sys.platform != "win32":
        import pwd

        with suppress(KeyError, ValueError):
            return pwd.getpwuid(int(account)).pw_name
    return account


def find_listener_account(host: str, port: int) -> str:
    """Return the account that listens at a numeric address; `UNKNOWN` if none does.

    A connection outlives its listener, whose port another account can take then. So the owners of the connections that
    were accepted there count too, and one that is not trusted is returned first.
    """
    dialled = read_host(host)
    rows = list_sockets(local_port=port)
    accounts = {row.account for row in rows if row.local[0] == dialled or row.local[0].is_unspecified}
    return min(accounts, key=is_trusted_account, default=UNKNOWN)


def find_dialler_account(remote: tuple[str, int], local: tuple[str, int]) -> str:
    """Return the account that has made the connection which we have accepted; `UNKNOWN` if it has closed its end."""
    ends = (read_host(remote[0]), remote[1]), (read_host(local[0]), local[1])
    rows = list_sockets(local_port=remote[1], remote_port=local[1])
    return next((row.account for row in rows if (row.local, row.remote) == ends), UNKNOWN)


def find_file_account(path: str) -> str:
    """Return the owner of a Unix socket's file; `UNKNOWN` if there is none."""
    try:
        return str(os.stat(path).st_uid)
    except OSError:
        return UNKNOWN
