"""Injects faults into workers just after they have received a lease.

A fault at a random time mostly hits an idle worker, or a job that has ended. Recovery code runs only if work is at
stake, so these faults are triggered by the protocol's own messages.
"""

from collections.abc import Collection

from zlb.core.config import CoordinatorConfig
from zlb.core.effects import Effect
from zlb.core.ids import NodeId
from zlb.core.limits import MS
from zlb.core.message import Message
from zlb.core.node import Node
from zlb.nodes.submitter import Submitter
from zlb.sim.engine.faults import stream
from zlb.sim.engine.world import SimulatedMachine, World, WorldObserver
from zlb.wire.messages import TaskTransfer

TAIL_WEIGHT = 10
"""Faults are this much more likely for a job's last leases: only then are other workers idle and get backup leases."""


class LeaseFaults(WorldObserver):
    """Stops, restarts or stalls lease holders. The `permanent` peers are never stopped, so that jobs can finish."""

    def __init__(self, world: World, permanent: Collection[NodeId]) -> None:
        self._world, self._permanent = world, permanent
        self._rng = stream(world.seed, "lease faults")

    def on_message(self, machine: SimulatedMachine, src: NodeId, message: Message) -> None:
        world, rng = self._world, self._rng
        if world.faults is None or not isinstance(message, TaskTransfer) or not message.leases:
            return
        sender = world.machines[src].node
        is_tail = isinstance(sender, Submitter) and not sender.coordinator.ledger.unleased
        if rng.random() < world.faults.lease_fault * (TAIL_WEIGHT if is_tail else 1):
            at = world.now + rng.randint(0, MS)
            world.call(at, machine.name, lambda node, now: self._inject(machine, node, now))

    def _inject(self, machine: SimulatedMachine, node: Node, now: int) -> list[Effect]:
        if self._world.faults is None:
            return []
        fault = self._rng.choice(["stop", "restart", "stall"])
        if fault == "stop" and machine.name not in self._permanent:
            return node.on_stop(now)
        if fault == "restart":
            self._world.crash(machine)
        else:  # long enough for a backup lease, too short for the lease to expire
            timeout_ns = CoordinatorConfig().silence_ns
            machine.paused_until = now + self._rng.randint(timeout_ns // 2, timeout_ns)
        return []
