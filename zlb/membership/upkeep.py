"""Keeps the membership of a running process current: revocations, its certificate, and addresses.

A service that read the grid file once would admit a revoked machine until its next restart. Instead, all processes of
a machine share what they learn through that file:

    zlb grid revoke, zlb grid join ──┐
    a link brings a revocation ──────┼──► grid.json ──► `Upkeep.refresh` in every bus, once a second
    renewal, in a thread ────────────┘

Revocations travel between machines over links with peers. A file server, feed or gateway has none, so its process
keeps one for that purpose (`_Contact`).
"""

import logging
import math
import os
import random
import threading
import time
from collections.abc import Callable, Collection
from functools import cache, partial
from pathlib import Path

from msgspec.structs import replace

from zlb.core.errors import ZlbError
from zlb.core.ids import Endpoint
from zlb.drivers.bus.bus import Bus
from zlb.drivers.reactor import Reactor
from zlb.drivers.spare_threads import try_thread
from zlb.drivers.state_dir import is_peer_id
from zlb.membership.added_hosts import warn_of_expiry
from zlb.membership.addresses import AddressBook, list_all_endpoints, list_remote_endpoints
from zlb.membership.catch_up import catch_up
from zlb.membership.grid_files import GRID_FILE, GridRecord, read_record
from zlb.membership.grid_membership import GridMembership
from zlb.membership.host_routes import find_routes
from zlb.membership.member_list import recall_member
from zlb.membership.member_names import answer_name
from zlb.membership.renewal import RETRY_S_MAX, Renewal
from zlb.membership.signing_key import is_signed
from zlb.nodes.grid_contact import GridContact
from zlb.protocols.membership.admission import Admission, read_revocations
from zlb.protocols.membership.permissions import GridRole, Operation, permits
from zlb.wire.messages import Hello, Welcome

log = logging.getLogger(__name__)

CONTACT_DELAY_S = 0.9
"""A command that is done sooner needs no contact."""
CONTACT_IDLE_S = 10.0
"""The contact ends when no bus has asked for it for this long: they are closed, or their programs do not use them."""
ASK_S = 10.0
"""The least time between two questions why this machine is refused."""

OpenBus = Callable[[list[Endpoint]], Bus]


class Upkeep:
    """The `keys` of one bus, which follow the grid file. The bus calls the methods, in its own thread.

    `dialled` are the endpoints of its node. `open_contact` opens a bus that will dial the given endpoints.
    """

    def __init__(self, grid: GridMembership, dialled: Collection[Endpoint], open_contact: OpenBus) -> None:
        self._grid = grid
        self._open_contact = open_contact
        process = os.getpid(), grid.state_dir
        if process not in _SHARED:
            warn_of_expiry(grid)
        self._renewal, self._contact = _SHARED.setdefault(process, (Renewal(), _Contact()))
        dials_peers = not set(dialled).isdisjoint((*grid.peers, *list_all_endpoints(grid.record)))
        is_informed = dials_peers or grid.role == GridRole.OWNER  # revocations begin at the owner
        self._contact_at = math.inf if is_informed else time.monotonic() + CONTACT_DELAY_S
        self._ask_at = 0.0
        self._addresses = AddressBook()
        self._is_owner = grid.is_owner
        self._member = grid.read_membership()
        self._version: object = None
        """Identifies the content of the file that was read last."""
        self._hosts = find_routes(grid).list_host_keys() | grid.list_host_keys()
        self.keys = grid.make_keys()._replace(
            hosts=self._hosts,
            refresh=self.refresh,
            on_greeting=self._on_greeting,
            on_refused=self._on_refused,
            find_detour=find_routes(grid).find_detour,
        )
        if self._is_owner:
            self.keys = self.keys._replace(on_name=partial(answer_name, grid.state_dir))
        assert isinstance(self.keys.rules, Admission)
        self._rules = self.keys.rules
        self._check_renewal(may_wait=True)
        self._reload()  # so that the first greeting already has a certificate that was just renewed

    def refresh(self) -> None:
        """Apply changes of the grid file, and start what is due."""
        try:
            self._reload()
        except ZlbError as error:
            log.warning("%s; this process keeps its previous membership", error)
        self._check_renewal()
        if time.monotonic() >= self._contact_at:
            self._contact.keep(list_remote_endpoints(self._grid.record), self._open_contact)

    def _reload(self) -> None:
        path = self._grid.state_dir / GRID_FILE
        try:
            status = path.stat()
        except OSError:
            # The machine has left the grid. Peers stop, and other processes stay members until they end.
            return
        version = status.st_ino, status.st_mtime_ns, status.st_size
        if version == self._version:
            return
        self._version = version
        record = read_record(path, GridRecord)
        if record is None or record.grid != self._grid.record.grid:
            return
        self._grid = replace(self._grid, record=record)
        self._hosts.update(self._grid.list_host_keys())
        for revocation in record.revocations:
            self._rules.on_revoked(revocation)
        if self._rules.revocations != record.revocations:  # the file may have been restored from a backup
            stored = read_revocations(record.revocations, record.grid, is_signed)
            for revocation in filter(stored.add, self._rules.revocations):
                self._grid.save_revocation(revocation)
        if self._rules.is_revoked(self._grid.curve.public):
            _report_removal(self._grid.curve.public)
        member = self._grid.read_membership()
        if member is not None:  # else it is for a new key, which this process does not have
            self._member, self._rules.certificate = member, record.certificate

    def _check_renewal(self, may_wait: bool = False) -> None:
        # The two differ after a renewal until the next reload, and if the machine has a new key.
        is_current = self._rules.certificate == self._grid.record.certificate
        if self._member is not None and is_current and not self._rules.is_revoked(self._grid.curve.public):
            self._renewal.check(self._grid, self._member.expires_s, may_wait)

    def _on_refused(self) -> None:
        """A machine that had no link when it was revoked gets none afterwards, so it has to ask."""
        if time.monotonic() >= self._ask_at and not self._rules.is_revoked(self._grid.curve.public):
            self._ask_at = time.monotonic() + ASK_S
            try_thread("revocations", self._catch_up)

    def _catch_up(self) -> None:
        try:
            catch_up(self._grid)
        except ZlbError as error:
            log.warning("this process cannot learn of revocations: %s", error)

    def _on_greeting(self, key: bytes, greeting: Hello | Welcome) -> None:
        """Remember where a member's peer listens. Other services listen too, but name no further members."""
        self._recall_member(key)
        if not is_peer_id(greeting.node) or not greeting.listen or key == self._grid.curve.public:
            return
        role = self._rules.find_role(key, int(time.time()))
        if role > GridRole.GUEST:
            # Most workers are behind NAT. Thousands of them must not displace the few members that can be dialled.
            is_preferred = permits(role, Operation.COORDINATE)
            self._addresses.note(time.monotonic(), self._grid, greeting.listen, is_preferred)

    def _recall_member(self, key: bytes) -> None:
        member = self._rules.find_member(key) if self._is_owner else None
        try:
            if member is not None and recall_member(self._grid.state_dir, member):
                self._grid.unite_revocations()
        except ZlbError as error:
            self._is_owner = False  # one warning is enough
            log.warning("%s: members that a restored backup lacks are not listed again", error)


@cache  # once per process, however many buses it opens
def _report_removal(_key: bytes) -> None:
    """Without this, a follower or a dashboard would only fall silent, and jobs would only get slower."""
    log.warning(
        "this machine was removed from the grid: other members refuse its connections, and it refuses theirs"
    )


class _Contact:
    """A link with the grid's peers, in a thread of its own. Its bus stores the revocations that they send."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None
        self._wanted: list[Endpoint] = []
        self._wanted_at = 0.0

    def keep(self, wanted: list[Endpoint], open_contact: OpenBus) -> None:
        """Stay linked with these peers for another `CONTACT_IDLE_S`."""
        with self._lock:
            self._wanted, self._wanted_at = wanted, time.monotonic()
            if wanted and not (self._thread and self._thread.is_alive()):
                self._thread = try_thread("contact", self._run, open_contact)

    def _run(self, open_contact: OpenBus) -> None:
        try:
            bus = open_contact(self._wanted)
        except ZlbError as error:
            log.warning("this process cannot learn of revocations: %s", error)
            time.sleep(RETRY_S_MAX)  # while this thread lives, no other is started
            return
        node = GridContact(bus.me, time.time_ns(), self._list_wanted, random.Random())
        Reactor(node, bus, lambda event: None).run()

    def _list_wanted(self) -> list[Endpoint]:
        return self._wanted if time.monotonic() - self._wanted_at < CONTACT_IDLE_S else []


_SHARED: dict[tuple[int, Path], tuple[Renewal, _Contact]] = {}
"""A process needs one of each per state directory. A forked child must not share its parent's threads and locks."""
