"""How a command reaches the machines that keep jobs: by requests to any peer."""

import random
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future, wait
from functools import partial
from pathlib import Path
from typing import Self

from zlb.core import humanize
from zlb.core.effects import Effect
from zlb.core.endpoints import is_relayed
from zlb.core.events import Event
from zlb.core.grid_errors import Unreachable
from zlb.core.ids import Endpoint, NodeId, find_machine
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.reactor import Reactor, ReactorThread
from zlb.membership.connections import open_bus
from zlb.nodes.job_asker import Ask, JobAnswered, JobAsker
from zlb.wire.capabilities import Capability
from zlb.wire.job_messages import JobRefused, JobReply

CONNECT_S = 3.0
"""If no peer has answered by then, none is there."""
QUIET_S = 0.5
"""All peers are known if none has been added for this long, and none is awaited."""
ALL_ANSWERED_S = 0.1
"""The same if every known endpoint has answered."""
DISCOVER_S_MAX = 10.0
REPLY_S = 15.0
POLL_S = 0.02


class JobPeers:
    """The links to the peers at `endpoints` and to those that they know. They last until it is closed."""

    def __init__(self, endpoints: Sequence[Endpoint], state_dir: Path) -> None:
        bus = open_bus(draw_node_id("u"), state_dir, tuple(endpoints), dials_peers=True)
        self.me = bus.me
        self.machine = find_machine(bus.me)
        self._keys = bus.keys
        self._guard = bus.guard
        self._node = JobAsker(bus.me, time.time_ns(), endpoints, random.Random())
        self._replies: dict[int, Future[JobReply]] = {}
        self._reactor = Reactor(self._node, bus, self._on_event)
        self._thread = ReactorThread(self._reactor, "zlb-jobs")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def close(self) -> None:
        self._thread.join()

    def dial(self, endpoints: Sequence[Endpoint]) -> None:
        """Also link with these peers, which the others may not have named."""
        for endpoint in endpoints:
            self._reactor.call(partial(self._node.try_dialling, endpoint=endpoint))

    def discover(self, machine: str = "") -> list[NodeId]:
        """Return the peers that can be found; with `machine` only its peers, as soon as there is one."""
        began = changed = time.monotonic()
        count = 0
        while True:
            linked, keepers, awaits_more, is_dialling = self._in_thread(self._look)
            found = [node for node in keepers if machine in ("", find_machine(node))]
            now = time.monotonic()
            if linked != count or awaits_more:
                count = linked
                changed = now
            quiet_s = QUIET_S if is_dialling else ALL_ANSWERED_S
            is_quiet = now - changed >= quiet_s
            has_any_peer = count and not machine
            has_had_its_chance = found or has_any_peer or now - began >= CONNECT_S
            is_complete = is_quiet and has_had_its_chance
            has_machine = machine and found
            if has_machine or is_complete or now - began >= DISCOVER_S_MAX:
                return sorted(found)
            time.sleep(POLL_S)

    def has_links(self) -> bool:
        return self._in_thread(lambda: bool(self._node.neighbours.linked))

    def _look(self) -> tuple[int, list[NodeId], bool, bool]:
        neighbours = self._node.neighbours
        keepers = self._node.list_keepers()
        return len(neighbours.linked), keepers, neighbours.awaits_peers, neighbours.is_dialling

    def ask(self, node: NodeId, ask: Ask) -> JobReply:
        """Raise `Unreachable`, or `JobRefused`."""
        reply = self.ask_each([node], ask).get(node)
        if reply is None:
            raise Unreachable(f"{humanize.shorten(node)} does not answer")
        if reply.refusal:
            raise JobRefused(humanize.text(reply.refusal))
        return reply

    def ask_each(self, nodes: Sequence[NodeId], ask: Ask) -> dict[NodeId, JobReply]:
        """Return the replies that come in time."""
        numbers = {node: next(self._node.numbers) for node in nodes}
        for node, number in numbers.items():
            self._replies[number] = Future()
            self._reactor.call(partial(self._node.ask, node=node, number=number, ask=ask))
        wait([self._replies[number] for number in numbers.values()], REPLY_S)
        replies = {}
        for node, number in numbers.items():
            self._reactor.call(partial(self._node.give_up, number=number))
            if (reply := self._replies.pop(number)).done():
                replies[node] = reply.result()
        return replies

    def list_pythons(self) -> set[str]:
        """Return the minor versions of Python that the linked peers have announced."""
        neighbours = self._node.neighbours
        return self._in_thread(
            lambda: {neighbours.software_of(node).python for node in neighbours.linked}
        ) - {""}

    def list_direct_routes(self) -> dict[NodeId, str]:
        """Return the endpoints of the peers that are linked without a relay."""
        neighbours = self._node.neighbours
        routes = self._in_thread(lambda: {node: neighbours.route_of(node) for node in neighbours.linked})
        return {node: route for node, route in routes.items() if not is_relayed(route)}

    def list_lacking(self, capability: Capability, nodes: Iterable[NodeId]) -> list[NodeId]:
        neighbours = self._node.neighbours
        return self._in_thread(lambda: [node for node in nodes if not neighbours.supports(node, capability)])

    def select_own(self, nodes: Iterable[NodeId]) -> list[NodeId]:
        """Return the peers that belong to the same owner as this machine."""
        return self._in_thread(lambda: list(filter(self._guard.has_our_owner, nodes)))

    def is_owners_key(self, key: bytes) -> bool:
        """Return whether a linked peer's certificate gives that signing key to one of the owner's machines."""
        keys = self._keys
        return keys is not None and self._in_thread(
            lambda: keys.rules.is_owners_signer(key, int(time.time()))
        )

    def _on_event(self, event: Event) -> None:
        if isinstance(event, JobAnswered) and (reply := self._replies.get(event.reply.number)):
            reply.set_result(event.reply)

    def _in_thread[T](self, look: Callable[[], T]) -> T:
        result: Future[T] = Future()

        def step(now: int) -> list[Effect]:
            result.set_result(look())
            return []

        self._reactor.call(step)
        return result.result(REPLY_S)
