"""What one grid has learned about the machines that answer its calls. `verification.py` decides; this remembers.

Answers arrive in the runner's thread and in the thread that handles large results, so there is a lock.
"""

import logging
import shlex
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from functools import partial
from ipaddress import IPv6Address, ip_address
from weakref import WeakMethod

from zlb.calls.client.pending_checks import PendingChecks
from zlb.core import endpoints, humanize
from zlb.core.errors import ZlbError
from zlb.core.ids import Endpoint, NodeId, find_machine
from zlb.drivers.dns import resolve_now
from zlb.drivers.state_dir import State
from zlb.membership.bans import Ban, list_bans, save_ban
from zlb.protocols.search.verification.trust import PROBATION, STRANGER, Trust, read_standing

PROGRAM_PROBATION = 2
"""Batches of each volunteer that every program checks, because it may need software that earlier ones did not."""
RECORD_PREFIX = "calls "
"""Keeps a peer's record of calls apart from that of its searches in `trust.json`. No node id has a blank."""

log = logging.getLogger("zlb")


class Referee:
    """Bans and passed checks are stored in `state`. `expel` ends the runs on a machine; `me` is never expelled."""

    def __init__(
        self, state: State, me: str, is_volunteer: Callable[[str], bool], expel: Callable[[str], None]
    ) -> None:
        self._state, self._machine, self._expel = state, find_machine(me), expel
        self.is_volunteer = is_volunteer
        self._trust = {standing.node: read_standing(standing) for standing in state.standings()}
        """By `_name_record`."""
        self._changed: set[NodeId] = set()
        self._passes: Counter[str] = Counter()
        """For each peer, the checks in a row that it has passed in this program."""
        self._misses: Counter[str] = Counter()
        """For each peer, the checks that have ended otherwise since its last pass."""
        self._differences: dict[str, str] = {}
        """For each machine, a setting in which it differs from this one."""
        self.banned = frozenset(list_bans(state.path)) - {self._machine}
        """Machines, as `find_machine` names them. They include those that only this program has excluded."""
        self.save_ban: Callable[[Ban], None] = partial(save_ban, state.path)
        """May raise `ZlbError`. A keeper replaces it, because its bans are those of the job's submitter."""
        self.on_caught: Callable[[str], None] | None = None
        """If set, it gets each node that would be banned, which is then only excluded. A held search sets it."""
        self._guests: dict[str, str] = {}
        """The address of each machine that is only a guest, and so can make any number of keys."""
        self.lock = threading.RLock()
        self.pending: defaultdict[str, PendingChecks] = defaultdict(PendingChecks)
        """By machine. `SpotCheck` changes them under the lock."""
        self._watchers: list[WeakMethod[Callable[[str], None]]] = []

    def is_banned(self, node: str) -> bool:
        return find_machine(node) in self.banned

    def is_on_probation(self, node: str) -> bool:
        return self._count_missing_passes(node) > 0

    def wants_check(self, node: str) -> bool:
        """Return whether a peer's probation needs another check, besides those that have begun.

        Each miss allows one more at a time. Otherwise a probation that cannot end would use only two trusted slots.
        """
        if not self.is_on_probation(node):
            return False
        wanted = self._count_missing_passes(node) + self._misses[node]
        return self.pending[find_machine(node)].count_open(node) < wanted

    def is_proven(self, node: str) -> bool:
        """Return whether a peer's word may count for work that no trusted machine can run.

        Its record from searches counts too, unless a call has raised a doubt.
        """
        record = self._trust.get(_name_record(node))
        if record is not None:
            if record.in_a_row >= PROBATION:
                return True
            was_doubted = record.in_a_row < max(record.correct.good, 1)
            if was_doubted:
                return False
        return self._trust.get(NodeId(node), STRANGER).in_a_row >= PROBATION

    def _count_missing_passes(self, node: str) -> int:
        record = self._trust.get(_name_record(node), STRANGER)
        return max(PROBATION - record.in_a_row, PROGRAM_PROBATION - self._passes[node])

    def note_difference(self, node: str, setting: str) -> None:
        self._differences[find_machine(node)] = setting

    def find_difference(self, node: str) -> str:
        return self._differences.get(find_machine(node), "")

    def note_guest(self, node: str, endpoint: str) -> None:
        """Note where we have reached a guest."""
        # It is replaced rather than changed, because other threads iterate over it.
        self._guests = self._guests | {find_machine(node): _find_address(endpoint)}

    def list_aliases(self, node: str) -> set[str]:
        """Return the machines that share one vote with that node, including its own."""
        machine = find_machine(node)
        address = self._guests.get(machine)
        return {machine, *(other for other, known in self._guests.items() if known == address)}

    def watch(self, on_ban: Callable[[str], None]) -> None:
        """Call a method with each machine that is banned, for as long as its object lives."""
        with self.lock:
            self._watchers = [*(watcher for watcher in self._watchers if watcher()), WeakMethod(on_ban)]

    def credit(self, node: str) -> None:
        """Count an answer that was right."""
        with self.lock:
            self._passes[node] += 1
            self._misses[node] = 0
            self._change_trust(node, Trust.add_success)

    def note_miss(self, node: str, is_aborted: bool) -> None:
        """Count a check that has ended without a pass. One that no trusted machine has finished must be replaced."""
        with self.lock:
            self._misses[node] += 1
            if is_aborted:
                self._passes[node] = min(self._passes[node], PROGRAM_PROBATION - 1)

    def doubt(self, node: str) -> None:
        """Put a peer on probation again."""
        self._change_trust(node, lambda trust: trust._replace(in_a_row=0))

    def ban(self, node: str, why: str) -> None:
        """Stop using a machine, in this program and in later ones."""
        if self.on_caught is not None:
            self.on_caught(node)
            self.exclude(node, why)
            return
        remedy = f"If the result depends on the machine, lift the ban: zlb grid unban {shlex.quote(node)}"
        if not self._stop_using(node, f"is banned: {why}. {remedy}"):
            return
        try:
            self.save_ban(Ban(node, why, int(time.time())))
        except ZlbError as error:
            log.warning("the ban ends with this program: %s", error)

    def exclude(self, node: str, why: str) -> None:
        """Stop using a machine in this program only."""
        self._stop_using(node, f"is excluded from this run: {why}")

    def _stop_using(self, node: str, news: str) -> bool:
        """Return False if that changes nothing."""
        machine = find_machine(node)
        with self.lock:
            if machine in self.banned or machine == self._machine:
                return False
            self.banned |= {machine}
        log.warning("%s %s", humanize.shorten(node), news)
        self._expel(machine)
        for watcher in self._watchers:
            if on_ban := watcher():
                on_ban(machine)
        return True

    def close(self) -> None:
        with self._state, self.lock:
            if self._changed:
                self._state.save([self._trust[node].to_standing(node) for node in self._changed])
                self._changed.clear()

    def _change_trust(self, node: str, change: Callable[[Trust], Trust]) -> None:
        name = _name_record(node)
        with self.lock:
            self._trust[name] = change(self._trust.get(name, STRANGER))
            self._changed.add(name)


def _name_record(node: str) -> NodeId:
    return NodeId(RECORD_PREFIX + node)


def _find_address(endpoint: str) -> str:
    """Return what all endpoints of one machine probably share. It is empty for all whose address is unknown."""
    try:
        address = ip_address(endpoints.parse(resolve_now(Endpoint(endpoint)) or "").host.strip("[]"))
    except ValueError:
        return ""
    if isinstance(address, IPv6Address):
        address = address.ipv4_mapped or address
    if address.is_loopback:
        return "loopback"
    return address.packed[:8].hex()  # a machine has a whole IPv6 /64
