"""`--dry-run`: what a job would be, how many hits to expect, who would do it, how long it would take."""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

from msgspec import structs

from zlb.cli.options.command import as_json
from zlb.cli.options.job_request import DEFAULT_KERNEL, JobRequest, SearchSpec
from zlb.cli.options.kernel_params import show_params, write_params
from zlb.cli.options.types import Verification
from zlb.cli.output.odds import chance, chance_of_none
from zlb.core import humanize
from zlb.core.config import CoordinatorConfig, Method, Scheme
from zlb.core.limits import SECOND
from zlb.nodes.peer_survey import PeerSeen
from zlb.protocols.scheduling.chunk_size import ChunkSizer

PEERS_SHOWN_MAX = 16
"""A plan is to fit a screen."""

_CHECKED = {
    Method.NONE: "every hit",
    Method.SHARES: "every hit, and samples of all work",
    Method.SPOT: "every hit, samples of all work, and parts that another peer searches again",
    Method.QUORUM: "every hit; {} peers search each number",
}


@dataclass(frozen=True, slots=True)
class Workforce:
    """Those who would do a job: `slots` of all `peers`, each `slot_per_s` integers a second, `rtt_ns` away on average.

    `peers` is 0 for a job without any, on this machine.
    """

    peers: int
    slots: int
    slot_per_s: float
    rtt_ns: int


@dataclass(frozen=True, slots=True)
class Sizes:
    """Integers of a slot's subjobs. `seed_height` is None where there is no tree: with less than two peers."""

    first: int
    grown: int
    """The next ones, once some have been done. Towards the end of the job they shrink."""
    seed: int
    seed_height: int | None


@dataclass(frozen=True, slots=True)
class Resources:
    """Where the job would run: on peers of these `trackers`, on these `peers`, or on `slots` threads here, each testing
    `slot_per_s` if that is known. Of the peers those in `seen` have answered."""

    peers: tuple[str, ...]
    slots: int
    slot_per_s: float | None
    trackers: tuple[str, ...] = ()
    seen: tuple[PeerSeen, ...] = ()
    speed_from: str = "measured here before"
    """How the speed is known."""

    @property
    def per_s(self) -> float | None:
        """Integers a second of all who are known, or else of this machine."""
        return None if self.slot_per_s is None else self.slot_per_s * self.slots

    @property
    def force(self) -> Workforce | None:
        """Who would do the job, as far as it is known; None without a speed, or if no peer has answered."""
        if not self.slot_per_s or ((self.peers or self.trackers) and not self.seen):
            return None
        rtts = [one.rtt_ns for one in self.seen]
        rtt_ns = sum(rtts) // len(rtts) if rtts else 0
        return Workforce(len(self.seen), self.slots, self.slot_per_s, rtt_ns)


def seconds_needed(request: JobRequest, per_s: float | None) -> tuple[float, float] | None:
    """For the whole range, and on average until the stop rule is reached; None without a speed."""
    if not per_s:
        return None
    search, wanted = request.search, request.job.hits_wanted
    whole = search.size / per_s
    if search.tests_per_hit is not None:
        return whole, min(whole, wanted * search.tests_per_hit / per_s) if wanted else whole
    # The integer of a digest may be anywhere, and is the only one.
    return whole, whole / 2 if search.hashes and wanted == 1 else whole


def plan_lines(
    request: JobRequest, place: Resources, verification: Verification, config: CoordinatorConfig
) -> list[str]:
    """The plan for people."""
    search, place = request.search, _with_speed(request, place)
    rows = [
        ("range", " and ".join(f"[{start}, {stop})" for start, stop in search.ranges)),
        ("size", _size(search)),
        *kernel_rows(search),
        ("stop", stop_words(request)),
        *_hits(request),
        ("checked", f"{verification.text}: {_CHECKED[verification.method].format(verification.copies)}"),
        *_grid(request, place, config),
        ("time", _time(seconds_needed(request, place.per_s), place)),
    ]
    return [f"{label:7} {text}" for label, text in rows]


def grid_lines(request: JobRequest, place: Resources, config: CoordinatorConfig) -> list[str]:
    """Who does the job, and how large its subjobs are, for people."""
    return [f"{label:7} {text}" for label, text in _grid(request, _with_speed(request, place), config)]


def plan_json(
    request: JobRequest, place: Resources, verification: Verification, config: CoordinatorConfig
) -> str:
    """The plan as one JSON object, see docs/reference/json.md."""
    search, job, place = request.search, request.job, _with_speed(request, place)
    needed, tries = seconds_needed(request, place.per_s), search.tests_per_hit
    wanted = max(job.hits_wanted, 1)
    fields: dict[str, object] = {
        "event": "plan",
        "ranges": [[str(start), str(stop)] for start, stop in search.ranges],
        "size": str(search.size),
        "kernel": search.kernel_name,
        "encoding": search.encoding,
        "match": search.match,
        "stop": job.rule.value,
        "hits_wanted": str(job.hits_wanted),
        "tests_per_hit": tries,
        "expected_hits": search.expected_hits,
        "chance_of_none": None if tries is None else chance_of_none(search.size, tries),
        "chance": None if tries is None else chance(search.size, tries, wanted),
        "verify": verification.text,
        "peers": list(place.peers),
        "trackers": list(place.trackers),
        "slots": place.slots,
        "seen": [seen_fields(one) | {"endpoint": one.endpoint} for one in place.seen],
        "subjob": _subjob_fields(request, place, config),
        "hashrate": place.per_s,
        "eta_s": needed[1] if needed else None,
        "whole_range_s": needed[0] if needed else None,
    }
    if search.rolled is not None:
        fields["versions"] = search.rolled
    if not search.hashes:
        fields["params"] = write_params(search.params)
    return as_json(fields)


def seen_fields(seen: PeerSeen | None) -> dict[str, object]:
    """What a peer says of itself, and how far away it is, see docs/reference/json.md. Null if it did not answer."""
    load = None if seen is None else seen.load
    return {
        "node": None if seen is None else seen.node,
        "slots": None if load is None else load.slots,
        "hashrate": None if load is None else load.rate * load.slots,
        "load_s": None if load is None else load.left_ns / SECOND,
        "rtt_s": None if seen is None else seen.rtt_ns / SECOND,
    }


def _subjob_fields(
    request: JobRequest, place: Resources, config: CoordinatorConfig
) -> dict[str, object] | None:
    if place.force is None:
        return None
    sizes = find_sizes(request.search.size, config, place.force)
    counts = {"first": str(sizes.first), "grown": str(sizes.grown), "seed": None, "seed_height": None}
    return counts | ({"seed": str(sizes.seed), "seed_height": sizes.seed_height} if place.seen else {})


def _with_speed(request: JobRequest, place: Resources) -> Resources:
    """Return the place with the slots and speed of the peers that have answered, as far as these say what they are.

    Some kernels know their speed from their parameters. Peers tell theirs for the default kernel only.
    """
    loads = [one.load for one in place.seen if one.load is not None]
    slots = sum(load.slots for load in loads) or place.slots
    slot_per_s, speed_from = place.slot_per_s, place.speed_from
    tell = getattr(request.search.kernel, "slot_per_s", None)
    if tell is not None:
        slot_per_s = tell(request.search.params)
        speed_from = f"as its parameters say, on {humanize.count(slots, 'thread')}"
    elif loads and request.search.kernel_name == DEFAULT_KERNEL:
        slot_per_s, speed_from = sum(load.rate * load.slots for load in loads) / slots, "as the peers say"
    elif loads:
        speed_from = "if their slots are as fast as those here"
    elif place.peers or place.trackers:
        speed_from = "this machine's speed; the peers' is not known"
    return replace(place, slots=slots, slot_per_s=slot_per_s, speed_from=speed_from)


def _size(search: SearchSpec) -> str:
    size = f"{search.size} integers"
    if search.rolled is None:
        return size
    return f"{size}: {search.size // search.rolled} nonces in {humanize.count(search.rolled, 'version')}"


def kernel_rows(search: SearchSpec) -> list[tuple[str, str]]:
    """What wins; of a kernel that is none of ours only its parameters are known, and what it expects."""
    if search.kernel is None:
        return [("kernel", f"{search.kernel_name}, which is not known here")]
    if search.hashes:
        match = "" if search.match is None else f", match {search.match}"
        times = f" {search.params['times']} times" if "times" in search.params else ""
        how = f"{search.kernel_name}{times}, encoding {search.encoding}{match}"
        return [("kernel", how), ("goal", _goal(search))]
    rows = [("kernel", search.kernel_name), *(("param", line) for line in show_params(search.params))]
    return [*rows, ("goal", _tries(search.tests_per_hit))] if search.tests_per_hit is not None else rows


def _tries(tests_per_hit: float) -> str:
    tries = humanize.number(tests_per_hit)
    return f"{tries} {'try' if tries == '1' else 'tries'} for a hit on average"


def _goal(search: SearchSpec) -> str:
    match search.params:
        case {"digest": bytes(digest)}:
            return f"digest {digest.hex()}"
        case {"digest": str(part)}:
            goal = f"digest {part}"
        case {"at_least": bytes(bound)}:
            goal = f"digest at least {bound.hex()}"
        case {"target": bytes(target)}:
            goal = f"digest at most {target.hex()}"
        case _:
            goal = f"{search.params['difficulty']} zero bits"
    assert search.tests_per_hit is not None
    return f"{goal}: {_tries(search.tests_per_hit)}"


def _hits(request: JobRequest) -> list[tuple[str, str]]:
    size, tries, mean = request.search.size, request.search.tests_per_hit, request.search.expected_hits
    if tries is None or mean is None:
        return [("hits", "one, if the range holds its integer" if request.search.hashes else "unknown")]
    spread = math.sqrt(mean * (1 - 1 / tries))
    return [
        ("hits", f"{_few(mean)} ± {_few(spread)} expected in the whole range"),
        ("chance", _chances(size, tries, max(request.job.hits_wanted, 1))),
    ]


def stop_words(request: JobRequest) -> str:
    """When the job ends, besides the end of its range."""
    wanted = request.job.hits_wanted
    return {
        "first": "at the first hit",
        "lowest": "at the lowest hit",
        "count": f"after {humanize.count(wanted, 'hit')}",
        "all": "at the end of the range",
    }[request.job.rule.value]


def _chances(size: int, tests_per_hit: float, wanted: int) -> str:
    some = humanize.percent(chance(size, tests_per_hit, wanted))
    none = humanize.percent(chance_of_none(size, tests_per_hit))
    return f"{some} for {'a hit' if wanted == 1 else humanize.count(wanted, 'hit')}, {none} for none at all"


def _grid(request: JobRequest, place: Resources, config: CoordinatorConfig) -> list[tuple[str, str]]:
    if place.trackers:
        rows = [("grid", f"trackers {' '.join(place.trackers)}")]
    elif place.peers:
        rows = [("grid", f"peers {' '.join(place.peers)}")]
    else:
        each = f" of {humanize.rate(place.slot_per_s)}" if place.slot_per_s else ""
        rows = [("grid", f"this process, {humanize.count(place.slots, 'thread')}{each}")]
    if (place.trackers or place.peers) and not place.seen:
        rows.append(("peer", "none answers"))
    rows += [("peer", _peer(one)) for one in place.seen[:PEERS_SHOWN_MAX]]
    if len(place.seen) > PEERS_SHOWN_MAX:
        rows.append(("peer", f"and {len(place.seen) - PEERS_SHOWN_MAX} more: see zlb peers"))
    rows = [(label, humanize.shorten(text)) for label, text in rows]
    if place.force is not None:
        sizes = find_sizes(request.search.size, config, place.force)
        rows.append(("subjob", _subjob(sizes, config)))
        if place.seen:
            rows.append(("seed", _seed(sizes, place.force, config.seed_factor)))
    return rows


def _peer(seen: PeerSeen) -> str:
    away = f"{seen.node} at {seen.endpoint}, round trip {humanize.seconds(seen.rtt_ns / SECOND)}"
    if seen.load is None:
        return away
    busy = f"busy for {humanize.seconds(seen.load.left_ns / SECOND)}" if seen.load.left_ns else "idle"
    return f"{away}, {humanize.count(seen.load.slots, 'slot')} of {humanize.rate(seen.load.rate)}, {busy}"


def _subjob(sizes: Sizes, config: CoordinatorConfig) -> str:
    if config.chunk_count is not None or config.scheme is Scheme.ROUND_TRIP:
        return f"{humanize.count(sizes.first, 'integer')} each"
    return f"{humanize.number(sizes.first)} integers at first, then up to {humanize.number(sizes.grown)}"


def _seed(sizes: Sizes, force: Workforce, factor: float) -> str:
    """The capacity of `--scheme seed`, as its formula has it."""
    product = f"{humanize.rate(force.slot_per_s)} x {humanize.seconds(force.rtt_ns / SECOND)} x {factor:g}"
    tree = "" if sizes.seed_height is None else f", in a tree of height {sizes.seed_height}"
    return f"{humanize.number(sizes.seed)} integers each ({product}){tree}, with --scheme seed"


def _time(needed: tuple[float, float] | None, place: Resources) -> str:
    if needed is None or place.per_s is None:
        return "unknown: not measured here yet, as zlb-peer does when it starts"
    whole, mean = needed
    speed = f"{humanize.rate(place.per_s)} ({place.speed_from})"
    return f"about {humanize.seconds(mean)}, the whole range {humanize.seconds(whole)}, at {speed}"


def _few(value: float) -> str:
    return f"{value:.0f}" if 100 <= value < 10**6 else humanize.number(value)


def find_sizes(size: int, config: CoordinatorConfig, force: Workforce) -> Sizes:
    """Return what the coordinator of a job of `size` integers would give to one slot of that workforce."""
    sizer, power = ChunkSizer(config, force.slot_per_s), force.slot_per_s * force.slots
    first = sizer.next_count(size, power, force.rtt_ns)
    # as if much had been done: what it may be, not what it may grow to with the next step
    sizer.allow_double(size)
    grown = sizer.next_count(size, power, force.rtt_ns)
    fixed = structs.replace(config, scheme=Scheme.ROUND_TRIP, chunk_count=None)
    capacity = ChunkSizer(fixed, force.slot_per_s).next_count(size, power, force.rtt_ns)
    return Sizes(min(first, size), min(grown, size), capacity, find_height(size, capacity, force.peers))


def find_height(size: int, capacity: int, peers: int) -> int | None:
    """Return the height of a tree in which each of `peers` passes on what is beyond its capacity. None with one."""
    return None if peers < 2 else max(0, int(math.log(size / capacity, peers)))
