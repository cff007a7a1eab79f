"""Gives a router the backends that the operator lists, and logs what becomes of them."""

from collections.abc import Callable

from zlb.core import humanize
from zlb.core.complaint import Complaint
from zlb.core.errors import ExitCode, ZlbError
from zlb.gateway.backend_lines import BackendList, explain_inherited_headers, merge_lists
from zlb.gateway.backend_list import BackendsFeed, BackendsFile
from zlb.gateway.options import GatewayOptions
from zlb.protocols.gateway.backend import SLOW_START_NS
from zlb.protocols.gateway.router import Router
from zlb.protocols.gateway.settings import BackendSettings

FAULTS = {
    "down": "it fails its health checks",
    "ejected": "its requests fail",
    "silent": "it leaves requests unanswered",
    "full": "its machine is out of memory",
}


class BackendWatcher:
    """The owner of a router's list, which it merges from the options, a file and a feed.

    Raises `ZlbError` (USAGE) if the first list is invalid.
    """

    def __init__(
        self,
        options: GatewayOptions,
        feed: BackendsFeed | None,
        router: Router,
        say: Callable[[str], None],
        complain: Callable[[str], None],
    ) -> None:
        self._options = options
        self._feed = feed
        self._file = None if options.backends_file is None else BackendsFile(options.backends_file)
        self._router = router
        self._say = say
        self._complain = complain
        self._complain_of_options = Complaint(complain)
        self._lists = self._read()
        self._apply(-SLOW_START_NS, merge_lists(self._lists))  # all are new: none needs a slow start
        self._states = dict.fromkeys(router.backends, "up")

    def reload(self, now: int) -> None:
        """Apply a changed file or feed. Raise `ZlbError` and keep the old list if the new one is invalid."""
        if self._file is not None:
            self._file.look(now)
        lists = self._read()
        if lists == self._lists:
            return
        merged = merge_lists(lists)
        if not (merged.addresses or self._options.accept_agents):  # more likely a mistake than a wish
            raise ZlbError("the list of servers is empty", ExitCode.USAGE)
        self._apply(now, merged)
        self._lists = lists
        self._say(
            f"{humanize.count(len(self._router.backends), 'server')}, {len(merged.draining)} of them draining"
        )

    def log_states(self, now: int) -> None:
        """Log each backend whose state has changed. A fault and its end count as warnings."""
        states = {address: backend.describe_state(now) for address, backend in self._router.backends.items()}
        for address in self._states | states:
            former = self._states.get(address)
            state = states.get(address, "removed")
            if state == former:
                continue
            if state in FAULTS:
                self._complain(f"{address} is {state}: {FAULTS[state]}")
            elif former in FAULTS:
                self._complain(f"{address} is {state}")
            else:
                self._say(f"{address} is {state}")
        self._states = states

    def _read(self) -> list[tuple[str, BackendList]]:
        lists = [("--backend", self._options.backends)]
        if self._file is not None:
            lists.append((str(self._options.backends_file), self._file.read()))
        if self._feed is not None:
            lists.append((f"feed {self._options.backends_feed}", self._feed.read()))
        return lists

    def _apply(self, now: int, backends: BackendList) -> None:
        if self._options.haproxy is not None:
            for address, settings in backends.settings.items():
                if settings != BackendSettings(weight=settings.weight):
                    why = "https://, slots=, model=, host-header=, host= and path= have no effect with --haproxy"
                    raise ZlbError(f"{address}: {why}: configure them in HAProxy", ExitCode.USAGE)
        self._router.set_backends(now, *backends)
        self._complain_of_options(self._explain_ineffective_option())
        for warning in explain_inherited_headers(backends):
            self._complain(warning)

    def _explain_ineffective_option(self) -> str:
        options = self._options
        most_slots = max((backend.slots for backend in self._router.backends.values()), default=options.slots)
        if most_slots >= options.requests_max:
            return (
                f"--max-requests {options.requests_max} answers 503 instead of queueing for {most_slots} slots: "
                f"raise it above {most_slots}"
            )
        if options.is_queue_timeout_given and not most_slots:
            return "--queue-timeout has no effect without --slots or slots="
        return ""
