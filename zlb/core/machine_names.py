"""What people call a machine, and which machine they mean by a name.

A new member asks to be named after its host, and the grid's owner appends a number if that name is taken. The name
begins each of its node ids (`lab1.FINGERPRINT.p-3fa2c1`), so any message can show it without asking anybody.

A link proves only the fingerprint. The name and the host name are the machine's own claims, so a name that fits two
machines is refused. `NAME.FINGERPRINT` always means one machine.
"""

import re
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import BROWSER_PREFIX, find_machine
from zlb.core.limits import GRID_NAME_MAX

_WITH_FINGERPRINT = re.compile(r"[^.]+\.([a-z2-7]{16})(\.[^.]+)?")
HOST_SHOWN_MAX = 16


class NamedMachine(NamedTuple):
    """A machine's key fingerprint, its name in the grid, and its host name if that is known."""

    fingerprint: str
    name: str
    host: str = ""

    @classmethod
    def from_node(cls, node: str, host: str = "") -> NamedMachine:
        """Outside a grid, the node id is both the name and the fingerprint."""
        return cls(find_machine(node), humanize.shorten(node), host)

    @property
    def full_name(self) -> str:
        """The name that no other machine can claim."""
        if self.name == self.fingerprint:
            return self.name
        return f"{self.name}.{self.fingerprint}"

    def is_called(self, text: str) -> bool:
        if proven := _WITH_FINGERPRINT.fullmatch(text):
            return proven[1] == self.fingerprint
        host = self.host.lower()
        return bool(text) and text.lower() in (self.name.lower(), host, host.partition(".")[0])


def name_after_host(host: str) -> str:
    """Return `anns-laptop` for `Anns_Laptop.local`. Return "" for `localhost`, an IP address and the like."""
    words = re.findall(r"[a-z0-9]+", host.lower().partition(".")[0])
    name = "-".join(words)[:GRID_NAME_MAX].rstrip("-")
    if name == "localhost" or name.isdigit():
        return ""
    return name


def short_name(node: str) -> str:
    """Return what people call a peer or a browser."""
    return node.partition(".")[0] if node.startswith(BROWSER_PREFIX) else humanize.shorten(node)


def name_visitor(node: str) -> str:
    """Return a browser's name without the fingerprint that it has as a worker of a grid. Other names are unchanged."""
    parts = node.split(".")
    if node.startswith(BROWSER_PREFIX) and len(parts) == 3:
        return f"{parts[0]}.{parts[2]}"
    return node


def merge_visitors(credit: Iterable[tuple[str, int]]) -> list[tuple[str, int]]:
    """Return the credit, most first, with one row for a visitor that is one node for hashes and another for kernels."""
    nodes: dict[str, str] = {}
    totals = Counter[str]()
    for node, integers in credit:
        totals[nodes.setdefault(name_visitor(node), node)] += integers
    return totals.most_common()


def name_nodes(hosts: Mapping[str, str]) -> dict[str, str]:
    """Return what one screen calls each node, given its host name or "". Different machines get different names.

    A member that is not named after its host is shown with it: `brave-otter (lab1)`.
    """
    machines = {node: NamedMachine.from_node(node, host) for node, host in hosts.items()}
    distinct = {(machine.name, machine.fingerprint): machine.name for machine in machines.values()}
    claims = Counter(distinct.values())
    names = {}
    for node, machine in machines.items():
        name = machine.name
        if claims[name] > 1:
            name = machine.full_name
        host = name_after_host(machine.host)
        if host and not re.fullmatch(rf"{host}(-\d+)?", machine.name):
            name += f" ({machine.host.partition('.')[0][:HOST_SHOWN_MAX]})"
        names[node] = humanize.text(name)
    return names


def resolve_machine(text: str, machines: Iterable[NamedMachine]) -> NamedMachine | None:
    """Return the machine with that name, host name, full name or node id; None if there is none.

    Raise `ZlbError` (USAGE) if it fits several.
    """
    found = {machine.fingerprint: machine for machine in machines if machine.is_called(text)}
    if len(found) > 1:
        choices = " or ".join(sorted(machine.full_name for machine in found.values()))
        raise ZlbError(humanize.text(f"several machines are called {text}: write {choices}"), ExitCode.USAGE)
    return next(iter(found.values()), None)
