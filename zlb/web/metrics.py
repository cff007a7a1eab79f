"""A snapshot as Prometheus metrics.

The progress of jobs is in gauges, because even finished work shrinks when a cheater is caught. Counters come from
`GridTotals`. Programs get no series of their own there: each run would add labels.
"""

from collections import Counter
from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric, SummaryMetricFamily
from prometheus_client.registry import Collector

from zlb.protocols.tracker.commands import Status
from zlb.protocols.tracker.job_state import State
from zlb.web.snapshot import GridSnapshot, Row, is_open, read_status

Gauges = dict[str, tuple[str, str]]
"""By name, the snapshot's field and the help text."""

PEER: Gauges = {
    "peer_slots": ("slots", "Cores that the peer lends."),
    "peer_hashrate": ("hashrate", "Integers per second that the peer can search."),
    "peer_speed": ("speed", "Integers per second that the peer is searching."),
    "peer_load_seconds": ("load_s", "Queued work."),
    "peer_trust_ratio": ("trust", "Lower confidence bound on the share of correct results."),
    "peer_cpu_ratio": ("cpu", "Share of the machine's CPUs that is in use."),
    "peer_memory_used_bytes": ("memory_used", "Memory in use on the machine."),
    "peer_memory_limit_bytes": ("memory_total", "Memory of the machine or its container."),
}
JOB: Gauges = {
    "job_size_integers": ("size", "Size of an open job."),
    "job_done_integers": ("done", "Searched part of an open job."),
    "job_recomputed_integers": ("recomputed", "Estimate of the integers searched more than once."),
    "job_hits": ("hits", "Hits of an open job."),
    "job_eta_seconds": ("eta_s", "Estimated time until the whole range is searched."),
}
CALLS: Gauges = {
    f"calls_{field}": (field, f"Python calls of a recent program that are {field}.")
    for field in ("running", "done", "failed")
}
TASK: Gauges = {
    "task_replicas": ("replicas", "Peers that offer the task."),
    "task_workers": ("workers", "Processes on those peers that have it loaded."),
    "task_running_requests": ("running", "Requests that are running."),
    "task_queued_requests": ("queued", "Requests that wait at peers or in clients."),
}
TRACKER: Gauges = {
    "tracker_up": ("up", "Whether the tracker is reachable."),
    "tracker_leader": ("leader", "Whether the tracker is the Raft leader."),
    "tracker_lag_entries": ("lag", "Log entries behind the leader."),
}
MINING: Gauges = {
    "mining_height": ("height", "Height of the block being mined."),
    "mining_blocks": ("blocks", "Blocks found."),
    "mining_shares": ("shares", "Shares accepted."),
}


class SnapshotCollector(Collector):
    def __init__(self, snapshot: GridSnapshot) -> None:
        self._snapshot = snapshot

    def collect(self) -> Iterator[Metric]:
        snapshot = self._snapshot
        yield GaugeMetricFamily("zlb_grid_up", "Whether the grid answers.", value=not snapshot.problem)
        yield _count("peers", snapshot.peers, "state", ["busy", "idle", "resting", "unreachable", "dead"])
        statuses = [{"status": read_status(job)} for job in snapshot.jobs]
        yield _count("jobs", statuses, "status", [*map(str, Status), State.STOPPED.value])
        yield _count("jobs_by_state", snapshot.jobs, "state", list(map(str, State)))
        yield from _gauges(PEER, snapshot.peers, "node")
        # Prometheus reserves the label `job` for the scrape configuration.
        jobs = [job | {"id": job["job"]} for job in snapshot.jobs if is_open(job) and not job["calls"]]
        yield from _gauges(JOB, jobs, "id", "name")
        yield from _gauges(CALLS, snapshot.calls, "node", "submitter")
        yield from _gauges(TASK, snapshot.tasks, "task")
        yield _count_requests(snapshot)
        yield _summarize_batches(snapshot)
        trackers = [
            row | {"leader": row["role"] == "leader", "up": row["role"] not in ("unknown", "unreachable")}
            for row in snapshot.trackers
        ]
        yield from _gauges(TRACKER, trackers, "node")
        yield from _gauges(MINING, snapshot.mining, "node", "chain")
        yield from _gauges({"credit_integers": ("integers", "Credited work.")}, snapshot.credit, "node")
        yield from _counters(snapshot)


def _counters(snapshot: GridSnapshot) -> Iterator[Metric]:
    searched = snapshot.totals.get("searched", 0)
    yield CounterMetricFamily("zlb_grid_searched_integers", "Integers that peers have searched.", searched)
    grid = CounterMetricFamily("zlb_grid_calls", "Python calls that have ended.", labels=["outcome"])
    peers = CounterMetricFamily(
        "zlb_peer_calls", "Python calls that have ended on a peer.", labels=["node", "outcome"]
    )
    for outcome in ("done", "failed"):
        grid.add_metric([outcome], snapshot.totals.get(outcome, 0))
        for peer in snapshot.peers:
            if (count := peer[f"calls_{outcome}"]) is not None:
                peers.add_metric([peer["node"], outcome], count)
    yield from (grid, peers)


def _count_requests(snapshot: GridSnapshot) -> Metric:
    """Each peer has its own series, because its counts begin again when it restarts."""
    labels = ["node", "task", "outcome"]
    family = CounterMetricFamily("zlb_peer_requests", "Requests that have ended on a peer.", labels=labels)
    for peer in snapshot.peers:
        for task in peer.get("served") or ():
            for outcome in ("done", "failed"):
                family.add_metric([peer["node"], task["name"], outcome], task[outcome])
    return family


def _summarize_batches(snapshot: GridSnapshot) -> Metric:
    """The quotient of its sum and its count is the mean size."""
    family = SummaryMetricFamily(
        "zlb_peer_batch_size", "Requests that have shared one call of a task.", labels=["node", "task"]
    )
    for peer in snapshot.peers:
        for task in peer.get("served") or ():
            if task["batches"]:
                requests = task["done"] + task["failed"]
                family.add_metric([peer["node"], task["name"]], task["batches"], requests)
    return family


def _count(name: str, rows: list[Row], field: str, values: list[str]) -> GaugeMetricFamily:
    family = GaugeMetricFamily(
        f"zlb_{name}", f"Number of {name.partition('_')[0]} by {field}.", labels=[field]
    )
    counts = Counter(row[field] for row in rows)
    for value in values:
        family.add_metric([value], counts[value])
    return family


def _gauges(gauges: Gauges, rows: list[Row], *labels: str) -> Iterator[GaugeMetricFamily]:
    series = {tuple(row[label] for label in labels): row for row in rows}
    for name, (field, description) in gauges.items():
        family = GaugeMetricFamily(f"zlb_{name}", description, labels=labels)
        for values, row in series.items():
            if row[field] is not None:
                family.add_metric(values, float(row[field]))
        yield family
