"""The names of a *held search*: one that trackers keep, and whose kernel only its keeper has.

    j-7Q2MXK         the search, whose kernel is called `sent:NAME` at the trackers
    r-7Q2MXK         its folder on the keeper, and the subject of its grant
    j-7Q2MXK-3fa2    its *holder*: the node on the keeper that coordinates it, with a new suffix at each start

These names are part of the protocol. `sent/held/` has the design.
"""

from __future__ import annotations

import re

from zlb.core.limits import NODE_ID_BYTES_MAX

SENT = "sent:"
RUNNER_MODULE = "zlb.sent.held.runner"
"""What a keeper starts for such a folder. It only starts the process, and imports none of it."""
_HOLDER = re.compile(r"(j-[0-9A-Z]{6})-[0-9a-f]{4}")


def name_kernel(function: str) -> str:
    """No peer has such a kernel, so none runs an installed one in its place. The rest is only for display."""
    return (SENT + re.sub(r"[^\w.-]", "_", function, flags=re.ASCII))[:NODE_ID_BYTES_MAX]


def is_held(kernel: str) -> bool:
    return kernel.startswith(SENT)


def name_folder(search: str) -> str:
    return "r-" + search.removeprefix("j-")


def name_search(folder: str) -> str:
    return "j-" + folder.removeprefix("r-")


def name_holder(search: str, start: int) -> str:
    return f"{search}-{start & 0xFFFF:04x}"


def find_held_search(node: str) -> str:
    """Return the search whose holder a node is; empty for any other node."""
    named = _HOLDER.fullmatch(node.rpartition(".")[2])
    return named[1] if named else ""
