"""Asks the kernel which account is behind a listener on this machine. Loopback is shared by all accounts.

A secret file would shut out peers with another home directory, and a signature could be relayed over the unencrypted
links outside a grid.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path

TRUSTED_VARIABLE = "ZLB_TRUSTED_ACCOUNTS"
"""Names or numeric ids of other accounts whose peers may run this user's Python calls, separated by commas."""
UNKNOWN = ""
LISTENING_OR_ESTABLISHED = "0A", "01"
"""As /proc/net/tcp writes these states."""

Host = IPv4Address | IPv6Address


def is_trusted_account(account: str) -> bool:
    """Return whether `account` is that of this process, or one that the user has named."""
    named = {name.strip() for name in os.environ.get(TRUSTED_VARIABLE, "").split(",")}
    return account != UNKNOWN and (account == _find_own() or bool({account, _find_name(account)} & named))


def find_listener_account(host: str, port: int) -> str:
    """Return the account that listens at a numeric address and has accepted all connections there; else `UNKNOWN`.

    A connection outlives its listener, whose port another account can take then, so both must have the same owner.
    """
    dialled = _read_host(host)
    sockets = _list_linux_sockets(port) if sys.platform == "linux" else _list_sockets(port)
    accounts = {account for local, account in sockets if local == dialled or local.is_unspecified}
    return accounts.pop() if len(accounts) == 1 else UNKNOWN


def find_file_account(path: str) -> str:
    """Return the owner of a Unix socket's file; `UNKNOWN` if there is none."""
    try:
        return str(os.stat(path).st_uid)
    except OSError:
        return UNKNOWN


def _find_own() -> str:
    if sys.platform == "win32":
        return _find_process_account(os.getpid())
    return str(os.geteuid())


def _find_name(account: str) -> str:
    if sys.platform != "win32":
        import pwd

        with suppress(KeyError, ValueError):
            return pwd.getpwuid(int(account)).pw_name
    return account


def _read_host(host: str | bytes) -> Host:
    address = ip_address(host.strip("[]") if isinstance(host, str) else host)
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address


def _list_linux_sockets(port: int) -> Iterator[tuple[Host, str]]:
    """Yield the local address and the owner of each open TCP socket with that local port. See proc_net(5)."""
    suffix = f":{port:04X}"
    for table in ("tcp", "tcp6"):
        try:
            rows = Path("/proc/net", table).read_text().splitlines()[1:]
        except OSError:  # no IPv6, or no /proc
            continue
        for row in rows:
            if suffix not in row:
                continue
            _, local, _, state, _, _, _, uid, _, inode, *_ = row.split()
            # A socket that no process holds has no inode, and some kernels show root as its owner.
            if local.endswith(suffix) and state in LISTENING_OR_ESTABLISHED and inode != "0":
                words = [int(local[start : start + 8], 16) for start in range(0, local.index(":"), 8)]
                yield _read_host(b"".join(word.to_bytes(4, sys.byteorder) for word in words)), uid


def _list_sockets(port: int) -> Iterator[tuple[Host, str]]:
    """The same with psutil. macOS shows a user only the sockets of their own processes."""
    import psutil

    try:
        found = [(entry.pid, entry.laddr, entry.status) for entry in psutil.net_connections("tcp")]
    except psutil.AccessDenied:
        found = []
        for process in psutil.process_iter():
            with suppress(psutil.Error):
                found += [
                    (process.pid, entry.laddr, entry.status) for entry in process.net_connections("tcp")
                ]
    for pid, local, status in found:
        if local and local.port == port and status in (psutil.CONN_LISTEN, psutil.CONN_ESTABLISHED):
            account = UNKNOWN
            with suppress(psutil.Error):
                account = _find_process_account(pid) if pid else UNKNOWN
            yield _read_host(local.ip), account


def _find_process_account(pid: int) -> str:
    """Return the user id of a process, or on Windows its user name. Raises `psutil.Error`."""
    import psutil

    if sys.platform == "win32":
        return str(psutil.Process(pid).username())
    return str(psutil.Process(pid).uids().effective)
