"""How the owners of simulated peers lend their machines: with rests, and with `--max-cpu`."""

from dataclasses import dataclass

from tests.sim_harness.throttled_cpu import ThrottledCpu
from zlb.core.limits import MS, SECOND
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.faults import stream


@dataclass(frozen=True, slots=True)
class Lending:
    always_rests: bool = False
    pauses: tuple[tuple[int, int], ...] = ()
    """When the owner comes and goes."""
    share: float = 1.0

    def make_cpu(self, slots, rate, known_hits):
        if self.share == 1:
            return Cpu(slots, rate, known_hits)
        return ThrottledCpu(slots, rate, known_hits, self.share, 300 * MS)

    def on_boot(self, world, name):
        if self.always_rests:
            world.call(world.now, name, rest)
        for since, until in self.pauses:
            if world.now < until:
                world.call(max(since, world.now), name, rest)
                world.call(until, name, resume)


FULLY = Lending()


def rest(peer, now):
    return peer.on_rest(now, "in use")


def resume(peer, now):
    return peer.on_resume(now)


def draw_lendings(seed, peers, needed):
    """In a third of all grids, only the last `needed` peers are sure to be lent fully. The first ones are the hubs."""
    rng = stream(seed, "lending")
    lendings = [FULLY] * peers
    if rng.random() < 1 / 3:
        for number in range(peers - needed):
            times = sorted(rng.randrange(15 * SECOND) for _ in range(6))
            paused = Lending(pauses=tuple(zip(times[::2], times[1::2], strict=True)))
            throttled = Lending(share=rng.choice([0.01, 0.05, 0.5]))
            lendings[number] = rng.choice([Lending(always_rests=True), paused, throttled])
    return lendings
