"""The name of this host."""

import socket

from zlb.core.limits import HOST_NAME_MAX


def read_host_name() -> str:
    """Return it as other members show it, beside the machine's name in the grid."""
    return socket.gethostname().encode(errors="replace").decode()[:HOST_NAME_MAX]
