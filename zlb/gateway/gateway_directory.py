"""Finds other gateways through trackers: each writes into their log where it listens, as servers of pushed feeds do."""

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from zlb.core import endpoints
from zlb.core.complaint import Complaint
from zlb.core.errors import ZlbError
from zlb.core.ids import Endpoint
from zlb.core.limits import FEED_PERIOD_NS_MIN, SECOND
from zlb.drivers.dns import with_own_address
from zlb.protocols.tracker.commands import ShareFeed
from zlb.protocols.tracker.queries import ListSinks
from zlb.tracker.tracker_client import Trackers
from zlb.wire.feed_messages import Subscription

TABLE, NO_KEY = "(gateways)", "-"
"""The table in the log, as no feed is called. What it says of a gateway that needs no key."""
PATIENCE_NS = 3 * SECOND
"""How long to wait for an answer of a tracker, before asking again later."""
LOOK_S = 2.0
"""The time between two looks at the table. Gateways that know each other need none."""
LINKING_NS = 4 * SECOND
"""Gateways that the table lists have linked by then, if they can."""


class GatewayDirectory:
    """Calls `on_found` with the endpoint of each other gateway, again and again, until closed.

    A gateway says by `listen` where it is itself. Raise `ZlbError` if no tracker answers at first (UNREACHABLE). If
    they fall silent later, `say` gets a line, and we go on with the gateways that we know.
    """

    def __init__(
        self,
        trackers: tuple[Endpoint, ...],
        state_dir: Path,
        listen: Endpoint | None,
        on_found: Callable[[Endpoint], None],
        say: Callable[[str], None],
    ) -> None:
        self._listen = None if listen is None else with_own_address(listen)
        self._on_found, self._say = on_found, say
        self._listed = 0
        """The number of gateways in the table. The thread writes it."""
        self._is_hidden = (
            listen is not None and endpoints.is_local(listen) and not all(map(endpoints.is_local, trackers))
        )
        self._together_at = time.monotonic_ns()
        self._complain_of_limit = Complaint(say)
        self._is_closing = threading.Event()
        self._trackers = Trackers(
            trackers, PATIENCE_NS, state_dir=state_dir, unwanted=self._is_closing.is_set
        )
        try:
            self._look()
        except ZlbError:
            self._trackers.close()
            raise
        self._thread = threading.Thread(target=self._work, name="gateway directory", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Remove ourselves from the log, and end the thread."""
        self._is_closing.set()
        self._thread.join()
        with self._trackers.giving_up_when(None), suppress(ZlbError):
            if self._listen is not None:
                self._put(make_row(self._listen, is_there=False))
        self._trackers.close()

    def warn_if_apart(self, now: int, sharing: int) -> None:
        """Warn if the limit may not hold, because only `sharing` gateways, including this one, keep it together."""
        if sharing < self._listed:
            why = f"the trackers list {self._listed} gateways, but slots are shared among {sharing}"
            remedy = "unless the others have crashed, give each"
        elif sharing == 1 and self._is_hidden:  # equal loopback endpoints of several machines are one row
            why = "gateways of other machines cannot dial this one to share its slots"
            remedy = "give it"
        else:
            self._together_at = now
            self._complain_of_limit("")
            return
        if now - self._together_at >= LINKING_NS:
            self._complain_of_limit(f"{why}: {remedy} a reachable endpoint, such as --gossip 'tcp://*:7501'")

    def _work(self) -> None:
        complain = Complaint(self._say)
        while not self._is_closing.wait(LOOK_S):
            try:
                self._look()
                complain("")
            except ZlbError as error:
                if not self._is_closing.is_set():
                    complain(f"{error}; keeping the known gateways")

    def _look(self) -> None:
        """Report the other gateways, newest first. Enter ourselves, unless the log has us."""
        rows = self._trackers.ask(ListSinks(TABLE))
        found = [read_row(row) for row in reversed(rows) if row.server]
        self._listed = len({*found, self._listen})
        if self._listen is not None and self._listen not in found:
            self._put(make_row(self._listen))
        for endpoint in found:
            if endpoint != self._listen:
                self._on_found(endpoint)

    def _put(self, row: Subscription) -> None:
        self._trackers.tell(ShareFeed(TABLE, (row,)))


def make_row(listen: Endpoint, is_there: bool = True) -> Subscription:
    """Return the entry of a gateway that listens there, or no longer does. Its key does not fit beside the address."""
    key = endpoints.parse(listen).key.hex() or NO_KEY
    return Subscription(endpoints.shown(listen), time.time_ns(), key if is_there else "", FEED_PERIOD_NS_MIN)


def read_row(row: Subscription) -> Endpoint:
    """Return the endpoint of the gateway."""
    is_keyed = row.server != NO_KEY
    return endpoints.with_key(row.sink, bytes.fromhex(row.server)) if is_keyed else Endpoint(row.sink)
