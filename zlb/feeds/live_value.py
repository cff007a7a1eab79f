"""The newest value of a feed, kept current in the background, so that reading it takes no lock and no system call.

A dead publisher's value is still useful to a program that watches a sensor. But a worker outlives the `with` block
whose calls it runs, and the best score of the last problem would prune the next one wrongly. So a program gets such a
value with a warning, and a call waits for a live publisher.
"""

import logging
import marshal
import math
import threading
import time
from typing import Any

from zlb.core.events import Event, FeedMissing, FeedState, FeedUpdated
from zlb.core.grid_errors import Unreachable
from zlb.core.limits import SECOND
from zlb.drivers.feed_versions import feed_versions, hash_name
from zlb.drivers.system.host_name import read_host_name
from zlb.drivers.system.signals import wait_interruptibly
from zlb.feeds.follower_hub import Listener
from zlb.feeds.following import explain_missing, prepare_part
from zlb.feeds.options import FeedOptions
from zlb.feeds.values import read_value

log = logging.getLogger("zlb")
RECHECK_S = 0.1
RETURN_S = 30.0
"""How long a call waits for a lost publisher, whose program may only be stalled."""


def explain_namesake(feed: str) -> str:
    found = f"a call on {read_host_name()} finds feed {feed} only at another publisher than its program"
    return f"{found}: is the name used twice?"


class HeldValue:
    """One update, which is decoded at most once. Each reader gets its own copy of a list or dict."""

    def __init__(self, update: FeedUpdated) -> None:
        self.update = update
        self._marshalled = b""

    def read(self) -> Any:
        if not self.update.packed:
            return self.update.value
        if not self._marshalled:
            self._marshalled = marshal.dumps(read_value(self.update))
        return marshal.loads(self._marshalled)


class LiveValue:
    """Follows a feed until the process ends. The hub's thread replaces the attributes; any thread reads them."""

    def __init__(self, options: FeedOptions) -> None:
        self.feed = options.feed
        self.current: HeldValue | None = None
        """None while no live publisher has given us a value."""
        self._last: HeldValue | None = None
        self._is_attached = False
        self._absence = ""
        """Why nothing serves us; empty while the first search goes on."""
        self._has_warned = False
        """Whether the program has been told of the present loss of the publisher."""
        self._name = hash_name(options.feed)
        self._failure: BaseException | None = None
        self._changed = threading.Condition()
        hub, self._part = prepare_part(options, Listener(self._on_event, self._on_failure))
        hub.follow(self._part)

    def find_current(self, is_named: bool) -> HeldValue | None:
        """Return `current`, unless a call must not read it. One that `is_named` by its reader may be any program's."""
        current = self.current
        if current is None or not feed_versions.expected:
            return current
        stamp = current.update.incarnation, current.update.version
        if feed_versions.is_outdated(self._name, stamp) or self._is_namesake(current, is_named):
            return None
        return current

    def _is_namesake(self, value: HeldValue | None, is_named: bool) -> bool:
        if value is None or is_named:
            return False
        return feed_versions.is_foreign(self._name, value.update.incarnation)

    def wait(self, timeout_s: float | None, needs_publisher: bool, is_named: bool) -> HeldValue:
        """Return the newest update, as described at `Feed.latest`."""
        began = time.monotonic()
        limit_s = math.inf if timeout_s is None else timeout_s
        with self._changed:
            while (current := self.find_current(is_named)) is None:
                if self._failure is not None:
                    raise self._failure
                takes_last = self.current is None and not needs_publisher
                if takes_last and self._last is not None:
                    self._warn_of_loss()
                    return self._last
                waited_s = time.monotonic() - began
                if waited_s >= limit_s:
                    raise TimeoutError(self._absence or self._explain_timeout(limit_s, is_named))
                if timeout_s is None and self._absence and waited_s >= self._find_patience_s():
                    raise Unreachable(self._absence)
                is_overdue = timeout_s is None and waited_s >= self._part.patience_ns / SECOND
                if is_overdue and self._is_namesake(self.current, is_named):
                    raise Unreachable(explain_namesake(self.feed))
                wait_interruptibly(self._changed.wait, min(RECHECK_S, limit_s - waited_s))
            return current

    def is_alive(self, is_named: bool) -> bool:
        """Wait only for the end of the first search."""
        with self._changed:
            while not (self._is_attached or self._absence or self._failure):
                wait_interruptibly(self._changed.wait)
            if self._failure is not None:
                raise self._failure
            return self.current is not None and not self._is_namesake(self.current, is_named)

    def _explain_timeout(self, limit_s: float, is_named: bool) -> str:
        if self.current is None:
            return f"feed {self.feed} has no value after {limit_s:g} s"
        if self._is_namesake(self.current, is_named):
            return explain_namesake(self.feed)
        return f"the newest value of feed {self.feed} has not arrived after {limit_s:g} s"

    def _find_patience_s(self) -> float:
        return self._part.patience_ns / SECOND if self._last is None else RETURN_S

    def _warn_of_loss(self) -> None:
        if not self._has_warned:
            self._has_warned = True
            log.warning("feed %s has lost its publisher; using its last value", self.feed)

    def _on_event(self, event: Event) -> None:
        if not isinstance(event, FeedState | FeedMissing):
            return
        with self._changed:
            if isinstance(event, FeedMissing):
                self._absence = explain_missing(event)
            else:
                self._on_state(event)
            self._changed.notify_all()

    def _on_state(self, state: FeedState) -> None:
        if state.newest is not None:
            self._last = HeldValue(state.newest)
        self._is_attached = state.is_attached
        self._absence = ""
        if not state.is_alive:
            self.current = None
            if self._last is not None or not state.is_attached:
                self._absence = f"feed {self.feed} is closed, or has lost its publisher"
            return
        if self._has_warned:
            self._has_warned = False
            log.warning("the publisher of feed %s is back", self.feed)
        self.current = self._last

    def _on_failure(self, error: BaseException) -> None:
        with self._changed:
            self._failure = error
            self.current = None
            self._changed.notify_all()
