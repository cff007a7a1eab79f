"""The name of this host."""

import hashlib
import os
import socket
from contextlib import suppress
from pathlib import Path

from zlb.core.limits import HOST_NAME_MAX


def read_host_name() -> str:
    """Return it as other members show it, beside the machine's name in the grid."""
    return socket.gethostname().encode(errors="replace").decode()[:HOST_NAME_MAX]


def identify_loopback() -> str:
    """Return a file name that processes share if 127.0.0.1 means the same to them.

    Linux also tells apart hosts of one name, and network namespaces.
    """
    facts = [read_host_name().encode()]
    with suppress(OSError):
        facts.append(os.readlink(b"/proc/self/ns/net"))
        facts.append(Path("/etc/machine-id").read_bytes())
    return hashlib.blake2b(b" ".join(facts), digest_size=8).hexdigest()
