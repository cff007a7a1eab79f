"""A small model of who may run code where. It has no keys, files or signatures, and uses nothing of zlb.

Each method that stands for a command returns whether that command must succeed.
"""

from copy import deepcopy
from dataclasses import dataclass, field
from itertools import count, permutations
from typing import NamedTuple

OWNER = "owner"
NAMES = OWNER, "ann", "bob", "cat"


class Invitation(NamedTuple):
    role: str
    is_own: bool
    is_open: bool


class Certificate(NamedTuple):
    """A later one has a higher `serial`. `invitations` are the numbers of all that its machine has used."""

    serial: int
    role: str
    is_own: bool
    invitations: frozenset[int] = frozenset()


class Trust(NamedTuple):
    """The options of a peer. `keys` are the machines that --functions-from names."""

    trust_owner: bool = False
    keys: frozenset[str] = frozenset()
    sandbox: bool = False
    allow_network: bool = False


@dataclass
class Disk:
    """What a machine keeps of its grid, and loses when it leaves."""

    is_open: bool
    certificate: Certificate | None = None
    saved: Trust = field(default_factory=Trust)
    used: set[int] = field(default_factory=set)
    ended: set[str | int] = field(default_factory=set)
    """The revoked machines and withdrawn invitations that it knows of."""


@dataclass
class Peer:
    trust: Trust
    seen: dict[str, Certificate] = field(default_factory=dict)
    """The latest certificate that each machine has shown to it."""


class TrustModel:
    def __init__(self) -> None:
        self.disks: dict[str, Disk] = {}
        self.peers: dict[str, Peer] = {}
        self.invitations: list[Invitation] = []
        self.backups: dict[str, tuple] = {}
        self.listed: dict[str, Certificate] = {}
        """The owner's list of members. It outlives leaving, like the next two."""
        self.ended: set[str | int] = set()
        self.is_open = False
        self._serials = count()

    # -- the owner's commands

    def create(self, is_open: bool) -> bool:
        if OWNER in self.disks or (self.is_open and not is_open):
            return False
        self.is_open = is_open
        self.disks[OWNER] = Disk(is_open, Certificate(next(self._serials), "owner", True), ended=self.ended)
        return self.start(OWNER)

    def invite(self, role: str, is_own: bool) -> bool:
        if OWNER not in self.disks or (is_own and role == "worker"):
            return False
        self.invitations.append(Invitation(role, is_own, self.is_open))
        return True

    def withdraw(self, number: int) -> bool:
        if OWNER not in self.disks:
            return False
        self.ended.add(number)
        return True

    def revoke(self, name: str) -> bool:
        if OWNER not in self.disks or name not in self.listed:
            return False
        self.ended.update({name}, self.listed[name].invitations)
        return True

    # -- any machine's commands

    def join(self, name: str, number: int) -> bool:
        invitation = self.invitations[number]
        disk = self.disks.get(name) or Disk(invitation.is_open)
        if name in disk.ended:
            return False
        if number in disk.used:
            return True
        if OWNER not in self.peers or name in self.ended:
            return False
        used = self.listed[name].invitations if name in self.listed else frozenset()
        if number not in used and number not in self.ended:
            used |= {number}
            self.listed[name] = Certificate(next(self._serials), invitation.role, invitation.is_own, used)
        if number in used:
            disk.certificate = self.listed[name]
            disk.ended |= self.ended
        elif disk.certificate or not invitation.is_open:  # else it is a guest
            return False
        disk.used.add(number)
        self.disks[name] = disk
        return True

    def leave(self, name: str) -> bool:
        self.stop(name)
        return self.disks.pop(name, None) is not None

    def start(self, name: str, remembered: Trust | None = None) -> bool:
        disk = self.disks[name]
        if remembered is not None:
            disk.saved = remembered
        self.peers[name] = Peer(disk.saved)
        return True

    def install(self, name: str, trust: Trust) -> bool:
        return self.start(name, None if trust == Trust() else trust)

    def stop(self, name: str) -> None:
        self.peers.pop(name, None)

    def back_up(self, name: str) -> None:
        self.backups[name] = deepcopy((self.disks[name], self.listed))

    def may_restore(self, name: str) -> bool:
        """The owner needs a running member from which it can relearn all that it has ended."""
        witnesses = set(self.peers) - self.ended - {OWNER}
        has_witness = any(
            self.disks[one].certificate and self.disks[one].ended == self.ended for one in witnesses
        )
        return name in self.backups and (name != OWNER or has_witness)

    def restore(self, name: str) -> None:
        self.disks[name], listed = deepcopy(self.backups[name])
        if name == OWNER:
            self.listed = listed
            self.ended = self.disks[name].ended
            self.is_open = self.disks[name].is_open

    # -- the network

    def link_peers(self) -> None:
        """Peers that accept each other exchange what they know to be ended. The owner lists those that it meets."""
        for one, other in list(permutations(sorted(self.peers), 2)) * 2:
            if "stranger" in (self._find_role(one, other), self._find_role(other, one)):
                continue
            self.disks[one].ended |= self.disks[other].ended
            shown = self.peers[one].seen.get(other)
            if one == OWNER and shown and other not in self.ended:
                self.listed[other] = max(shown, self.listed.get(other, shown))

    def find_rights(self, name: str, host: str) -> tuple[str, str]:
        """Return the role of a machine at the peer of `host`, and how its code runs there."""
        role, peer = self._find_role(name, host), self.peers[host]
        if role in ("stranger", "guest", "worker"):
            return role, "not at all"
        trusts_owner = peer.trust.trust_owner or host == OWNER
        if name in peer.trust.keys or (trusts_owner and peer.seen[name].is_own):
            return role, "unconfined"
        if peer.trust.sandbox:
            return role, "confined, with network" if peer.trust.allow_network else "confined"
        return role, "not at all"

    def _find_role(self, name: str, host: str) -> str:
        seen, shown = self.peers[host].seen, self.disks[name].certificate
        if shown is not None:
            seen[name] = max(shown, seen.get(name, shown))
        if name in self.disks[host].ended:
            return "stranger"
        if name in seen:
            return seen[name].role
        return "guest" if self.disks[host].is_open else "stranger"
