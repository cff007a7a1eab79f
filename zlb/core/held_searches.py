"""The names of a *held search*: one that trackers keep, and whose kernel only its keeper has.

    j-7Q2MXK         the search, whose kernel is called `sent:NAME` at the trackers
    r-7Q2MXK         its folder on the keeper, and the subject of its grant
    j-7Q2MXK-3fa2    its *holder*: the node on the keeper that coordinates it, with a new suffix at each start

A kernel that replaces the first one gets a new folder, such as `r-B4TT9C`, so that one command in the trackers' log
switches from one to the other. Its holder is `j-7Q2MXK-3fa2B4TT9C`, and trackers appoint no holder of another folder.

These names are part of the protocol. `sent/held/` has the design.
"""

import re

from zlb.core.limits import NODE_ID_BYTES_MAX

SENT = "sent:"
RUNNER_MODULE = "zlb.sent.held.runner"
"""What a keeper starts for such a folder. It only starts the process, and imports none of it."""
_HOLDER = re.compile(r"(j-[0-9A-Z]{6})-[0-9a-f]{4}([0-9A-Z]{6})?")


def name_kernel(function: str) -> str:
    """No peer has such a kernel, so none runs an installed one in its place. The rest is only for display."""
    return (SENT + re.sub(r"[^\w.-]", "_", function, flags=re.ASCII))[:NODE_ID_BYTES_MAX]


def is_held(kernel: str) -> bool:
    return kernel.startswith(SENT)


def name_folder(search: str) -> str:
    return "r-" + search.removeprefix("j-")


def name_holder(search: str, start: int, new_folder: str = "") -> str:
    return f"{search}-{start & 0xFFFF:04x}{new_folder.removeprefix('r-')}"


def find_new_folder(node: str) -> str:
    """Return the folder that a holder names; empty if it has the search's first one."""
    named = _HOLDER.fullmatch(node.rpartition(".")[2])
    return f"r-{named[2]}" if named and named[2] else ""


def find_held_search(node: str) -> str:
    """Return the search whose holder a node is; empty for any other node."""
    named = _HOLDER.fullmatch(node.rpartition(".")[2])
    return named[1] if named else ""


NO_FUNCTIONS = "no functions run on "
"""Begins the warning about a peer that has refused. Trackers store it, so it must never change."""


def find_refusing_node(warning: str) -> str:
    """Return the peer that such a warning names; empty for any other warning."""
    if not warning.startswith(NO_FUNCTIONS):
        return ""
    return warning.removeprefix(NO_FUNCTIONS).partition(": ")[0]
