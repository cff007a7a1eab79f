"""`--dry-run`: what a job would be, how many hits to expect, who would do it, how long it would take."""

import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, cast

from msgspec import structs

from zlb.cli.options.command import as_json
from zlb.cli.options.kernel_params import show_params, write_params
from zlb.cli.output.odds import chance, chance_of_none
from zlb.core import humanize
from zlb.core.config import CoordinatorConfig, Method, Scheme
from zlb.core.errors import ZlbError
from zlb.core.held_searches import is_held
from zlb.core.limits import SECOND
from zlb.kernels.candidates import PARAMETER
from zlb.nodes.peer_survey import PeerSeen
from zlb.protocols.search.coordinator.chunk_size import ChunkSizer
from zlb.search.key_space import find_left_out
from zlb.search.puzzle_params import count_listed
from zlb.search.request import DEFAULT_KERNEL, SearchRequest

if TYPE_CHECKING:
    from zlb.calls.engines.connection import ClusterConnection

PEERS_SHOWN_MAX = 16
"""A plan is to fit a screen."""

_CHECKED = {
    Method.NONE: "every hit",
    Method.SHARES: "every hit, and samples of all work",
    Method.SPOT: "every hit, samples of all work, and parts that another peer searches again",
    Method.QUORUM: "every hit; {} peers search each number",
}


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
    devices: str = ""
    """Where this process hashes, unless that is the CPU alone."""

    @property
    def per_s(self) -> float | None:
        """Integers a second of all who are known, or else of this machine."""
        return None if self.slot_per_s is None else self.slot_per_s * self.slots

    @property
    def rtt_ns(self) -> int:
        """The mean round-trip time of the peers that answered."""
        return sum(peer.rtt_ns for peer in self.seen) // max(len(self.seen), 1)


def find_resources(request: SearchRequest, warn: Callable[[str], None]) -> Resources:
    """Ask the target of the request for its peers, and those for their speed."""
    from zlb.drivers.state_dir import State
    from zlb.drivers.system.cores import count_cores
    from zlb.membership.peer_status import survey
    from zlb.tracker.tracker_client import find_peers

    target = request.target
    state, peers = State(target.state_dir, target.trackers), target.peers
    if target.trackers:
        try:
            peers = find_peers(target.trackers, target.state_dir)
        except ZlbError as error:
            warn(str(error))
            peers = state.find_peers()
    slots, rate = target.slots or count_cores(), state.rates().get(request.job.kernel)
    if target.hash_on is not None:
        return Resources((), slots, None, devices=target.hash_on.describe())
    if target.engine is not None:
        slots = cast("ClusterConnection", target.engine).count_slots()
    return _with_speed(
        request, Resources(target.peers, slots, rate, target.trackers, tuple(survey(peers, target.state_dir)))
    )


def grid_lines(request: SearchRequest, resources: Resources) -> list[str]:
    """Return the part of the plan that `--verbose` prints: the peers and the subjob sizes."""
    return [f"{label:7} {text}" for label, text in _grid(request, resources)]


def seconds_needed(request: SearchRequest, per_s: float | None) -> tuple[float, float] | None:
    """For the whole range, and on average until the stop rule is reached; None without a speed."""
    if not per_s:
        return None
    wanted = request.job.hits_wanted
    whole = request.size / per_s
    if request.tests_per_hit is not None:
        return whole, min(whole, wanted * request.tests_per_hit / per_s) if wanted else whole
    # The integer of a digest may be anywhere, and is the only one.
    return whole, whole / 2 if request.hashes and wanted == 1 else whole


def plan_lines(request: SearchRequest, resources: Resources) -> list[str]:
    options, left_out = request.options, find_left_out(request)
    rows = [
        ("range", " and ".join(f"[{start}, {stop})" for start, stop in request.ranges)),
        ("size", _size(request)),
        *([("omitted", left_out.text)] if left_out else []),
        *kernel_rows(request),
        ("stop", stop_words(request)),
        *_hits(request),
        ("checked", f"{options.verify_text}: {_CHECKED[options.verify].format(options.copies)}"),
        *_grid(request, resources),
        ("time", _time(seconds_needed(request, resources.per_s), resources)),
    ]
    return [f"{label:7} {text}" for label, text in rows]


def plan_json(request: SearchRequest, resources: Resources) -> str:
    """The plan as one JSON object, see docs/reference/json.md."""
    job, options = request.job, request.options
    needed, tries = seconds_needed(request, resources.per_s), request.tests_per_hit
    wanted = max(job.hits_wanted, 1)
    fields: dict[str, object] = {
        "event": "plan",
        "ranges": [[str(start), str(stop)] for start, stop in request.ranges],
        "size": str(request.size),
        "kernel": request.job.kernel,
        "encoding": request.encoding,
        "match": request.match,
        "stop": job.rule.value,
        "hits_wanted": str(job.hits_wanted),
        "tests_per_hit": tries,
        "expected_hits": request.expected_hits,
        "chance_of_none": None if tries is None else chance_of_none(request.size, tries),
        "chance": None if tries is None else chance(request.size, tries, wanted),
        "verify": options.verify_text,
        "peers": list(resources.peers),
        "trackers": list(resources.trackers),
        "slots": resources.slots,
        "seen": [seen_fields(peer) | {"endpoint": peer.endpoint} for peer in resources.seen],
        "subjob": _subjob_fields(request, resources),
        "hashrate": resources.per_s,
        "eta_s": needed[1] if needed else None,
        "whole_range_s": needed[0] if needed else None,
    }
    if left_out := find_left_out(request):
        fields["omitted"] = str(left_out.candidates)
    if request.rolled is not None:
        fields["versions"] = request.rolled
    if not request.hashes:
        fields["params"] = write_params(request.params)
    return as_json(fields)


def seen_fields(seen: PeerSeen | None) -> dict[str, object]:
    """What a peer says of itself, and how far away it is, see docs/reference/json.md. Null if it did not answer."""
    load = None if seen is None else seen.load
    return {
        "node": None if seen is None else seen.node,
        "slots": None if load is None else load.slots,
        "hashrate": None if load is None else load.total_rate,
        "load_s": None if load is None else load.left_ns / SECOND,
        "rtt_s": None if seen is None else seen.rtt_ns / SECOND,
    }


def _subjob_fields(request: SearchRequest, resources: Resources) -> dict[str, object] | None:
    if (sizes := find_sizes(request, resources)) is None:
        return None
    counts = {"first": str(sizes.first), "grown": str(sizes.grown), "seed": None, "seed_height": None}
    return counts | ({"seed": str(sizes.seed), "seed_height": sizes.seed_height} if resources.seen else {})


def _with_speed(request: SearchRequest, resources: Resources) -> Resources:
    """Return the resources with the slots and speed of the peers that have answered, as far as these say what they are.

    Some kernels know their speed from their parameters. Peers tell theirs for the default kernel only.
    """
    loads = [peer.load for peer in resources.seen if peer.load is not None]
    slots = sum(load.slots for load in loads) or resources.slots
    slot_per_s, speed_from = resources.slot_per_s, resources.speed_from
    tell = getattr(request.kernel, "slot_per_s", None)
    if tell is not None:
        slot_per_s = tell(request.params)
        speed_from = f"as its parameters say, on {humanize.count(slots, 'thread')}"
    elif loads and request.job.kernel == DEFAULT_KERNEL:
        slot_per_s, speed_from = sum(load.total_rate for load in loads) / slots, "as the peers say"
    elif loads or request.target.engine is not None:
        speed_from = "if their slots are as fast as those here"
    elif resources.peers or resources.trackers:
        speed_from = "this machine's speed; the peers' is not known"
    return replace(resources, slots=slots, slot_per_s=slot_per_s, speed_from=speed_from)


def _size(request: SearchRequest) -> str:
    size = f"{request.size} integers"
    if request.rolled is None:
        return size
    return f"{size}: {request.size // request.rolled} nonces in {humanize.count(request.rolled, 'version')}"


def kernel_rows(request: SearchRequest) -> list[tuple[str, str]]:
    """What wins; of a kernel that is none of ours only its parameters are known, and what it expects."""
    if request.kernel is None and not is_held(request.job.kernel):
        return [("kernel", f"{request.job.kernel}, which is not known here")]
    if request.hashes:
        match = "" if request.match is None else f", match {request.match}"
        times = f" {request.params['times']} times" if "times" in request.params else ""
        then = f" then {request.params['then']}" if "then" in request.params else ""
        how = f"{request.job.kernel}{times}{then}, encoding {request.encoding}{match}"
        return [("kernel", how), ("goal", _goal(request))]
    params = {name: value for name, value in request.params.items() if name != PARAMETER}
    rows = [("kernel", request.job.kernel), *(("param", line) for line in show_params(params))]
    if candidates := request.candidates:
        rows.append(("among", humanize.text(candidates.title)))
    return [*rows, ("goal", _tries(request.tests_per_hit))] if request.tests_per_hit is not None else rows


def _tries(tests_per_hit: float) -> str:
    tries = humanize.number(tests_per_hit)
    return f"{tries} {'try' if tries == '1' else 'tries'} for a hit on average"


def _goal(request: SearchRequest) -> str:
    match request.params:
        case {"digest": bytes(digest)}:
            return f"digest {digest.hex()}"
        case {"digests": list(digests)}:
            return humanize.count(len(digests), "digest")
        case {"at_least": bytes(bound), "match": "bitcoin"}:
            goal = f"little-endian digest at least {bound.hex()}"
        case {"digest": str(part)}:
            goal = f"digest {part}"
        case {"at_least": bytes(bound)}:
            goal = f"digest at least {bound.hex()}"
        case {"target": bytes(target)}:
            goal = f"digest at most {target.hex()}"
        case {"difficulty": bits}:
            goal = f"{bits} zero bits"
        case _:
            return "the most trailing zero bits" if request.match == "trailing" else "the lowest digest"
    return goal if request.tests_per_hit is None else f"{goal}: {_tries(request.tests_per_hit)}"


def _hits(request: SearchRequest) -> list[tuple[str, str]]:
    size, tries, mean = request.size, request.tests_per_hit, request.expected_hits
    if request.job.rule.is_ranked:
        return [("hits", "each that beats the earlier ones")]
    if count_listed(request.kernel, request.params):
        return [("hits", "one for each digest whose integer the range holds")]
    if tries is None or mean is None:
        return [("hits", "one, if the range holds its integer" if request.hashes else "unknown")]
    spread = math.sqrt(mean * (1 - 1 / tries))
    return [
        ("hits", f"{_few(mean)} ± {_few(spread)} expected in the whole range"),
        ("chance", _chances(size, tries, max(request.job.hits_wanted, 1))),
    ]


def stop_words(request: SearchRequest) -> str:
    """When the job ends, besides the end of its range."""
    wanted = request.job.hits_wanted
    return {
        "first": "at the first hit",
        "lowest": "at the lowest hit",
        "count": f"after {humanize.count(wanted, 'hit')}",
        "all": "at the end of the range",
        "best": "at the end of the range, with the best hit",
        "records": "at the end of the range, with its records",
    }[request.job.rule.value]


def _chances(size: int, tests_per_hit: float, wanted: int) -> str:
    some = humanize.percent(chance(size, tests_per_hit, wanted))
    none = humanize.percent(chance_of_none(size, tests_per_hit))
    return f"{some} for {'a hit' if wanted == 1 else humanize.count(wanted, 'hit')}, {none} for none at all"


def _grid(request: SearchRequest, resources: Resources) -> list[tuple[str, str]]:
    if resources.trackers:
        rows = [("grid", f"trackers {' '.join(resources.trackers)}")]
    elif resources.peers:
        rows = [("grid", f"peers {' '.join(resources.peers)}")]
    else:
        each = f" of {humanize.rate(resources.slot_per_s)}" if resources.slot_per_s else ""
        rows = [("grid", f"this process, {humanize.count(resources.slots, 'thread')}{each}")]
        if resources.devices:
            rows = [("grid", f"this process, on {resources.devices}")]
        if engine := cast("ClusterConnection | None", request.target.engine):
            rows = [("grid", f"{engine.address.title}, {humanize.count(resources.slots, 'slot')}")]
    if (resources.trackers or resources.peers) and not resources.seen:
        rows.append(("peer", "none answers"))
    rows += [("peer", _peer(peer)) for peer in resources.seen[:PEERS_SHOWN_MAX]]
    if len(resources.seen) > PEERS_SHOWN_MAX:
        rows.append(("peer", f"and {len(resources.seen) - PEERS_SHOWN_MAX} more: see zlb peers"))
    rows = [(label, humanize.shorten(text)) for label, text in rows]
    if (sizes := find_sizes(request, resources)) is not None:
        config = request.options.coordinator
        rows.append(("subjob", _subjob(sizes, config)))
        if resources.seen and config.scheme is Scheme.ROUND_TRIP:
            rows.append(("seed", _round_trip(sizes, resources, config.seed_factor)))
    return rows


def _peer(seen: PeerSeen) -> str:
    away = f"{seen.node} at {seen.endpoint}, round trip {humanize.seconds(seen.rtt_ns / SECOND)}"
    if seen.load is None:
        return away
    busy = (
        f"busy for {humanize.seconds(seen.load.left_ns / SECOND)}" if seen.load.left_ns else seen.load.state
    )
    return f"{away}, {humanize.count(seen.load.slots, 'slot')} of {humanize.rate(seen.load.rate)}, {busy}"


def _subjob(sizes: Sizes, config: CoordinatorConfig) -> str:
    if config.chunk_count is not None or config.scheme is Scheme.ROUND_TRIP:
        return f"{humanize.count(sizes.first, 'integer')} each"
    return f"{humanize.number(sizes.first)} integers at first, then up to {humanize.number(sizes.grown)}"


def _round_trip(sizes: Sizes, resources: Resources, factor: float) -> str:
    """The capacity of `--scheme round-trip`, as its formula has it."""
    product = f"{humanize.rate(resources.slot_per_s or 0)} x {humanize.seconds(resources.rtt_ns / SECOND)} x {factor:g}"
    tree = "" if sizes.seed_height is None else f", in a tree of height {sizes.seed_height}"
    return f"{humanize.number(sizes.seed)} integers each ({product}){tree}, with --scheme round-trip"


def _time(needed: tuple[float, float] | None, resources: Resources) -> str:
    if resources.devices:
        return "unknown: the rates of devices are not kept; zlb bench shows them"
    if needed is None or resources.per_s is None:
        return "unknown: not measured here yet, as zlb-peer does when it starts"
    whole, mean = needed
    speed = f"{humanize.rate(resources.per_s)} ({resources.speed_from})"
    return f"about {humanize.seconds(mean)}, the whole range {humanize.seconds(whole)}, at {speed}"


def _few(value: float) -> str:
    return f"{value:.0f}" if 100 <= value < 10**6 else humanize.number(value)


def find_sizes(request: SearchRequest, resources: Resources) -> Sizes | None:
    """Return what the coordinator would lease to one slot; None without a speed, or if no peer answered."""
    is_unanswered = request.target.endpoints and not resources.seen
    if not resources.per_s or not resources.slot_per_s or is_unanswered:
        return None
    size, config = request.size, request.options.coordinator
    sizer, power = ChunkSizer(config, resources.slot_per_s), resources.slot_per_s * resources.slots
    first = sizer.next_count(size, power, resources.rtt_ns)
    # as if much had been done: what it may be, not what it may grow to with the next step
    sizer.allow_double(size)
    grown = sizer.next_count(size, power, resources.rtt_ns)
    fixed = structs.replace(config, scheme=Scheme.ROUND_TRIP, chunk_count=None)
    capacity = ChunkSizer(fixed, resources.slot_per_s).next_count(size, power, resources.rtt_ns)
    return Sizes(
        min(first, size), min(grown, size), capacity, find_height(size, capacity, len(resources.seen))
    )


def find_height(size: int, capacity: int, peers: int) -> int | None:
    """Return the height of a tree in which each of `peers` passes on what is beyond its capacity. None with one."""
    return None if peers < 2 else max(0, int(math.log(size / capacity, peers)))
