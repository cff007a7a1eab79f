"""A replica of the log as a simulated node, with a state machine that reveals repeated commands, and its own clock."""

import msgspec

from zlb.core.effects import Effect, Emit, Send
from zlb.core.events import ReadConfirmed
from zlb.core.ids import Address, Endpoint, NodeId, RunId
from zlb.core.message import Message
from zlb.core.work import Outcome
from zlb.protocols.raft.replica import Replica

State = dict[str, tuple[int, ...]]


class ListStore:
    """A state machine with a list for each key. A command that is applied twice makes the list too long."""

    def __init__(self) -> None:
        self.lists: State = {}

    def apply(self, _time_ns: int, payload: bytes) -> bytes:
        """Append a value to the list of a key. Return the new length."""
        key, value = msgspec.msgpack.decode(payload, type=tuple[str, int])
        self.lists[key] = (*self.lists.get(key, ()), value)
        return msgspec.msgpack.encode(len(self.lists[key]))

    def snapshot(self) -> bytes:
        """See `StateMachine.snapshot`."""
        return msgspec.msgpack.encode(self.lists)

    def restore(self, data: bytes) -> None:
        """See `StateMachine.restore`."""
        self.lists = msgspec.msgpack.decode(data, type=State)


class Clock:
    """The clock of a machine, which may be fast, slow or wrong. It goes on when a process crashes."""

    def __init__(self, rate: float, offset: int) -> None:
        self._rate, self._offset = rate, offset

    def read(self, now: int) -> int:
        """Return the time that it shows at `now`, the simulation's time."""
        return int(now * self._rate) + self._offset

    def when(self, local: int) -> int:
        """Return the simulation's time at which it will show `local`, unless it jumps."""
        return int((local - self._offset) / self._rate) + 1

    def jump(self, by: int) -> None:
        """Move it forward, as for a virtual machine that was suspended, or back."""
        self._offset += by


class RaftMember:
    """A replica that sends to endpoints, and reads its own clock."""

    def __init__(self, replica: Replica, lists: ListStore, clock: Clock) -> None:
        self.replica, self.lists, self.clock = replica, lists, clock
        self.shown: dict[int, State] = {}
        """For each read, by token, the state after the step that confirmed it. That step may still wait for a sync."""

    def deadline(self) -> int:
        """See `Node.deadline`."""
        return self.clock.when(self.replica.deadline())

    def on_start(self, now: int) -> list[Effect]:
        """See `Node.on_start`."""
        return self.send_to_endpoints(self.replica.on_start(self.clock.read(now)))

    def on_tick(self, now: int) -> list[Effect]:
        """See `Node.on_tick`."""
        return self.send_to_endpoints(self.replica.on_tick(self.clock.read(now)))

    def on_message(self, now: int, src: Address, message: Message) -> list[Effect]:
        """See `Node.on_message`."""
        return self.send_to_endpoints(self.replica.on_message(self.clock.read(now), NodeId(src), message))

    def on_done(self, now: int, run_id: RunId, outcome: Outcome) -> list[Effect]:
        """See `Node.on_done`; a replica runs nothing."""
        raise AssertionError("nothing was run")

    def on_stop(self, now: int) -> list[Effect]:
        """See `Node.on_stop`."""
        return []

    def send_to_endpoints(self, effects: list[Effect]) -> list[Effect]:
        """Return the effects of the last step, with endpoints as receivers in place of names."""
        for effect in effects:
            if isinstance(effect, Emit) and isinstance(effect.event, ReadConfirmed):
                self.shown.setdefault(effect.event.token, dict(self.lists.lists))
        return [
            Send(endpoint_of(effect.to), effect.message) if isinstance(effect, Send) else effect
            for effect in effects
        ]


def endpoint_of(name: str) -> Endpoint:
    """Return the endpoint at which a simulated replica listens."""
    return Endpoint(f"inproc://{name}")
