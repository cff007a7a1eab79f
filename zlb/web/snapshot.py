"""The one model behind the page, the JSON routes and the metrics. docs/reference/web.md lists its fields."""

import time
from collections import Counter, defaultdict, deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Literal, NamedTuple

from msgspec import Struct
from msgspec.structs import asdict, replace

from zlb.api.status_fields import (
    format_time,
    host_fields,
    job_fields,
    list_served_tasks,
    peer_fields,
    roster_fields,
    summary_fields,
    usage_fields,
)
from zlb.core import humanize
from zlb.core.call_progress import CallProgress, summarize_command_failure, summarize_traceback
from zlb.core.held_searches import is_held
from zlb.core.ids import BROWSER_PREFIX, NodeId, find_machine
from zlb.core.job_summary import JobSummary
from zlb.core.limits import CREDITED_TOLD_MAX, HIT_DIGEST_BYTES, SECOND, STATUS_HITS_MAX
from zlb.core.load import Load
from zlb.core.machine_names import merge_visitors, name_nodes, short_name
from zlb.core.work import find_task_name, score_result
from zlb.kernels.hashes.functions.registry import HASHES
from zlb.membership.added_hosts import AddedHost
from zlb.nodes.dashboard import Observation, ReportedJob, ReportedNode
from zlb.nodes.observer import PeerWatched
from zlb.nodes.program_board import ProgramJob
from zlb.protocols.jobs.access import hide_items
from zlb.protocols.membership.admission import name_node
from zlb.protocols.search.coordinator.range_map import DONE, FLAG_BITS, LEASED, REDONE
from zlb.protocols.tracker.commands import CANCELLING, OPEN, Status
from zlb.protocols.tracker.job_state import JobState, State, decide_state, describe_silence
from zlb.protocols.tracker.queries import JobLine
from zlb.web.grid_link import ENDED_SHOWN, Hits, TrackerPoll
from zlb.web.job_goal import JobGoal, describe_result, read_goal
from zlb.web.searches import HostedSearch
from zlb.web.totals import GridTotals
from zlb.wire.status_messages import WorkerStatus

Row = dict[str, Any]
HISTORY_SAMPLES = 60
SPEED_SAMPLES = 6
EVENTS_MAX = 50
LOGGED_MAP_S = 5
"""A shorter map that succeeds is no event: a program may run thousands."""
LOGGED_ERROR_CHARACTERS = 100
DOWN_NODE = NodeId("p-down")
"""Stands in for the unknown id of the peer of an added host that is down."""
LEVELS = {"failed": "bad", "stopped": "bad", "found": "good", "complete": "good"}


class GridSnapshot(Struct):
    """The state of the grid at one moment."""

    peers: list[Row] = []
    jobs: list[Row] = []
    calls: list[Row] = []
    tasks: list[Row] = []
    trackers: list[Row] = []
    mining: list[Row] = []
    credit: list[Row] = []
    events: list[Row] = []
    throughput: list[float] = []
    call_throughput: list[float] = []
    totals: dict[str, int] = {}
    problem: str = ""
    may_poll: bool = True
    reporters: list[str] = []
    """The programs that report their progress."""


class KnownSearch(NamedTuple):
    """A search, as the best of its sources describes it."""

    line: JobLine
    state: JobState
    last_hits: Hits
    goal: JobGoal
    owner: Literal["submitter", "server", "trackers"] = "submitter"


class Trend:
    """The recent speed of a counter, and a history of loads."""

    def __init__(self) -> None:
        self.loads: deque[float] = deque(maxlen=HISTORY_SAMPLES)
        self._samples: deque[tuple[int, int]] = deque(maxlen=SPEED_SAMPLES)

    def measure(self, at: int, count: int) -> float:
        if not self._samples or at - self._samples[-1][0] > SECOND // 2:
            self._samples.append((at, count))
        since, before = self._samples[0]
        return max(0, count - before) * SECOND / max(at - since, SECOND // 2)


class JobPicture:
    """The latest report of a job, and a map that outlives its coordinators."""

    def __init__(self, report: ReportedJob, is_listed: bool) -> None:
        self.report = report
        self.is_listed = is_listed
        """Mining has a job per block template, and its own panel instead."""
        self.submitted_wall_ns = max(0, time.time_ns() - report.status.elapsed_ns)
        self.goal = read_goal(report.status.kernel, report.status.params)
        self._inherited: dict[int, tuple[str, int]] = {}
        self._cells: list[tuple[str, int]] = []
        self.map: Row = {}

    def update(self, report: ReportedJob) -> None:
        before, status, self.report = self.report.status, report.status, report
        if status.cell_size != before.cell_size:
            self._inherited = {}
        elif status.epoch != before.epoch:
            self._inherited = dict(enumerate(self._cells))
        names = {number: worker.node for number, worker in enumerate(status.workers, 1)}
        self._cells = []
        for index, cell in enumerate(status.cells):
            owner = names.get(cell >> FLAG_BITS, "")
            flags = cell & (LEASED | DONE | REDONE)
            former, old_flags = self._inherited.get(index, ("", 0))
            if flags & DONE and not owner:
                owner = former
                flags = flags | old_flags & REDONE
            elif old_flags:
                flags |= REDONE
            self._cells.append((owner, flags))
        owners = {
            owner: number for number, owner in enumerate(sorted({"", *(cell[0] for cell in self._cells)}))
        }
        self.map = {
            "cell_size": str(status.cell_size),
            "nodes": list(owners),
            "cells": [owners[owner] << FLAG_BITS | flags for owner, flags in self._cells],
        }

    def to_line(self, is_reported: bool) -> JobLine:
        """Describe a job that neither a tracker nor this process knows."""
        line = self.report.to_line(self.submitted_wall_ns)
        if line.status in OPEN and not is_reported:
            return replace(
                line, status=Status.FAILED, detail="its coordinator stopped answering; the outcome is unknown"
            )
        return line


class SnapshotBuilder:
    """The source of `GridSnapshot`s.

    It merges what the node, the trackers and the hosted searches know, and remembers the recent past.
    """

    def __init__(self) -> None:
        self.latest = GridSnapshot()
        self._credit = Counter[str]()
        """Integers by worker, in all jobs that were observed."""
        self._untracked_credit = Counter[str]()
        self._trust: dict[str, float] = {}
        self._names: dict[str, str] = {}
        self._pictures: dict[str, JobPicture] = {}
        self._trends: defaultdict[str, Trend] = defaultdict(Trend)
        self._throughput: deque[float] = deque(maxlen=2 * HISTORY_SAMPLES)
        self._call_throughput: deque[float] = deque(maxlen=2 * HISTORY_SAMPLES)
        self._call_trends: defaultdict[str, Trend] = defaultdict(Trend)
        self._totals = GridTotals()
        self._events: deque[Row] = deque(maxlen=EVENTS_MAX)
        self._recorded: set[str] = set()
        """The maps and runs that have had a record, for as long as peers report them."""
        self._tracked: set[str] = set()
        """The searches that the trackers had when they last answered."""
        self._sample_at = 0
        self._began = format_time(time.time_ns())
        """Such times compare correctly as text."""

    def update(
        self,
        seen: Observation,
        tracked: TrackerPoll,
        hosted: Mapping[str, HostedSearch],
        runs: Sequence[JobSummary],
        uncollected: Collection[str] = (),
        down: Iterable[AddedHost] = (),
    ) -> None:
        is_sample = seen.at >= self._sample_at
        self._absorb_reports(seen)
        self._totals.update(seen.nodes)
        peers = self._list_peers(seen, tracked, down, is_sample)
        _add_titles(peers)
        running = [job.progress for job in seen.programs if job.line.status in OPEN]
        searches = [progress for progress in running if progress.search]
        speed = sum(peer["speed"] or 0 for peer in peers) + sum(search.per_s for search in searches)
        _add_search_speeds(peers, searches)
        jobs = self._list_jobs(seen, tracked, hosted, runs)
        for job in jobs:
            job["uncollected"] = job["job"] in uncollected
        if is_sample:
            self._sample_at = seen.at + SECOND * 3 // 4
            self._throughput.append(speed)
            self._call_throughput.append(sum(progress.per_s for progress in running if not progress.search))
        has_peers = any(peer["state"] != "dead" for peer in peers)
        credit = self._untracked_credit + Counter({line.node: line.integers for line in tracked.credit})
        silence = "" if has_peers or tracked.state else "no peer answers"
        snapshot = GridSnapshot(
            peers=peers,
            jobs=jobs,
            calls=[
                {
                    "node": node,
                    "name": self._name(node),
                    "program": humanize.shorten(calls.submitter),
                    **asdict(calls),
                }
                for node, report in seen.nodes.items()
                for calls in report.status.calls
            ],
            tasks=list_served_tasks(seen),
            trackers=_list_trackers(tracked),
            mining=[
                asdict(mining) | {"node": node, "accounts": list(map(asdict, mining.accounts))}
                for node, report in seen.nodes.items()
                if (mining := report.status.mining) is not None
            ],
            credit=self._list_credit(credit if tracked.state else +self._credit),
            throughput=list(self._throughput),
            call_throughput=list(self._call_throughput),
            may_poll=seen.may_poll,
            reporters=[job.line.coordinator for job in seen.programs],
            totals=dict(self._totals.grid),
            problem=tracked.error or silence,
        )
        self._log_changes(
            self.latest, snapshot, {run.job: run.failures[0].cause for run in runs if run.failures}
        )
        snapshot.events = list(self._events)
        self.latest = snapshot
        self._forget_old(seen)

    def _name(self, node: str) -> str:
        return self._names.get(node) or short_name(node)

    def _list_credit(self, credit: Counter[str]) -> list[Row]:
        return [
            {"node": node, "name": self._name(node), "integers": str(integers)}
            for node, integers in merge_visitors(credit.items())
        ]

    def _log(self, level: str, text: str) -> None:
        self._events.appendleft({"at": time.time(), "level": level, "text": text})

    def _absorb_reports(self, seen: Observation) -> None:
        for job, report in seen.jobs.items():
            picture = self._pictures.get(job)
            status = report.status
            before: dict[str, WorkerStatus] = {}
            if picture is None:
                node = seen.nodes.get(report.coordinator)
                picture = self._pictures[job] = JobPicture(report, not (node and node.status.mining))
            elif picture.report is report:
                continue
            elif picture.report.status.epoch == status.epoch:
                before = {worker.node: worker for worker in picture.report.status.workers}
            for worker in status.workers:
                old = before.get(worker.node) or replace(worker, credit=0, banned="")
                self._credit[worker.node] += worker.credit - old.credit
                if not status.epoch:
                    self._untracked_credit[worker.node] += worker.credit - old.credit
                self._trust[worker.node] = worker.trust
                if worker.banned and not old.banned:
                    self._log("bad", f"{self._name(worker.node)} is banned from {job}: {worker.banned}")
            picture.update(report)

    def _gather_peers(
        self, seen: Observation, tracked: TrackerPoll, stand_ins: list[NodeId]
    ) -> dict[str, Row]:
        rows: dict[str, Row] = {peer.node: peer_fields(peer) for peer in seen.peers}
        unknown = dict.fromkeys(peer_fields(PeerWatched(NodeId(""), "", Load(0, 0, 0, 0)))) | {
            "event": "peer"
        }
        for line in tracked.peers:
            rows[line.node] = unknown | roster_fields(line) | rows.get(line.node, {})
        for hidden in seen.hidden:
            if hidden not in self._names:  # else we had a link, and the mention is stale
                rows.setdefault(hidden, unknown | {"node": hidden})
        for lost, dead in seen.dead.items():
            rows[lost] = unknown | {"node": lost, "endpoint": dead.endpoint or None}
        machines = set(map(find_machine, rows))
        return rows | {
            node: unknown | {"node": node} for node in stand_ins if find_machine(node) not in machines
        }

    def _list_peers(
        self, seen: Observation, tracked: TrackerPoll, down: Iterable[AddedHost], is_sample: bool
    ) -> list[Row]:
        stand_ins = [name_node(host.name, host.curve, DOWN_NODE) for host in down]
        rows = self._gather_peers(seen, tracked, stand_ins)
        bans = seen.list_bans()
        pythons = {
            peer.node: peer.software.python for peer in seen.peers if peer.software and peer.software.python
        }
        for node, row in rows.items():
            report = seen.nodes.get(NodeId(node))
            trend = self._trends[node]
            if node in seen.dead:
                silent_s = (seen.at - seen.dead[NodeId(node)].at) // (60 * SECOND) * 60
                since = f" {humanize.seconds(silent_s).removesuffix(' 00 s')} ago" if silent_s > 60 else ""
                report = None
                state = "dead"
                reason = f"stopped answering{since}"
            elif node in stand_ins:
                state = "dead"
                reason = "host is down"
            elif row["load_s"] is None:
                state = "unreachable"
                reason = "no link to this dashboard"
            else:
                state = row["state"]
                reason = ""
                if state != "busy":
                    reason = report.status.idle_reason if report else ""
                    if node in bans:
                        reason = f"banned: {bans[node]}"
                socket_name = (row["endpoint"] or "").partition("ipc://")[2]
                self._names[node] = socket_name.rpartition("/")[2]
            if is_sample:
                trend.loads.append(round(row["load_s"] or 0, 1))
            row |= {
                "name": self._name(node),
                "state": state,
                "idle_reason": reason,
                "banned": bans.get(node),
                "speed": trend.measure(report.at, report.status.tested) if report else None,
                "trust": self._trust.get(node),
                "version": seen.releases.get(NodeId(node)),
                "python": pythons.get(NodeId(node)),
                "browser": node.startswith(BROWSER_PREFIX) and node not in seen.releases,
                "load_history": list(trend.loads),
                **host_fields(report.status if report else None),
                **usage_fields(report.status.usage if report else None),
                **self._count_calls(node, report),
            }
        return sorted(rows.values(), key=lambda row: (row["browser"], row["name"]))

    def _count_calls(self, node: str, report: ReportedNode | None) -> Row:
        if (totals := self._totals.by_peer.get(node)) is None:
            return dict.fromkeys(("calls_done", "calls_failed", "call_speed"))
        speed = report and self._call_trends[node].measure(report.at, totals["done"] + totals["failed"])
        return {"calls_done": totals["done"], "calls_failed": totals["failed"], "call_speed": speed}

    def _list_jobs(
        self,
        seen: Observation,
        tracked: TrackerPoll,
        hosted: Mapping[str, HostedSearch],
        runs: Sequence[JobSummary],
    ) -> list[Row]:
        searches = self._gather_searches(seen, tracked, hosted, runs)
        rows = [(search.line.submitted_wall_ns, self._describe_search(seen, search)) for search in searches]
        # Each runner of a detached job reports as a program of its own. Only the latest one counts.
        by_age = sorted(seen.programs, key=lambda job: (job.line.status in OPEN, job.line.elapsed_ns))
        reports = {job.line.job: job for job in by_age if not job.progress.is_held}
        for summary in (summary for summary in runs if not summary.progress.is_held):
            row = self._describe_run(hide_items(summary), reports.pop(summary.job, None), is_managed=True)
            rows.append((summary.progress.began_wall_ns, row))
        self._recorded = (self._recorded & {job.line.job for job in seen.programs}) | {
            run.job for run in runs
        }
        for report in reports.values():
            had_record = report.progress.is_detached or report.line.job in self._recorded
            if had_record and report.line.status not in OPEN:  # it was forgotten, which peers are not told
                continue
            row = self._describe_run(report.summarize(), report, is_managed=bool(report.progress.job))
            rows.append((report.line.submitted_wall_ns, row))
        return [row for _, row in sorted(rows, key=lambda entry: entry[0])]

    def _gather_searches(
        self,
        seen: Observation,
        tracked: TrackerPoll,
        hosted: Mapping[str, HostedSearch],
        runs: Sequence[JobSummary],
    ) -> Iterable[KnownSearch]:
        """Its owner knows a search better than its coordinator's last report does."""
        self._hide_forgotten(tracked)
        known: dict[str, KnownSearch] = {}
        for job, picture in self._pictures.items():
            if picture.is_listed:
                line = picture.to_line(job in seen.jobs)
                hits = [(hit.n, hit.digest) for hit in picture.report.status.last_hits]
                known[job] = KnownSearch(line, decide_reported(line, seen.jobs.get(job)), hits, picture.goal)
        for job, search in hosted.items():
            line = search.line
            report = seen.jobs.get(job)
            if line.status in OPEN and report:
                line = replace(line, coordinator=report.coordinator, recomputed=report.status.recomputed)
            state = decide_reported(line, report)
            known[job] = KnownSearch(line, state, search.hits[-STATUS_HITS_MAX:], search.goal, "server")
        holders = {summary.job: summary for summary in runs if summary.progress.is_held}
        for line in tracked.jobs:
            if tracked.error and line.status in OPEN:
                state = describe_silence(tracked.error)
            elif is_held(line.kernel):
                state = decide_state(line, holders.get(line.folder))
            else:
                state = decide_reported(line, seen.jobs.get(line.job), tracked.jobs)
            last_hits = tracked.hits.get((line.job, line.hits), ())
            goal = tracked.goals.get(line.job, JobGoal())
            known[line.job] = KnownSearch(line, state, last_hits, goal, "trackers")
        return known.values()

    def _hide_forgotten(self, tracked: TrackerPoll) -> None:
        """A search that the trackers have dropped is gone, although its coordinators have reported it."""
        if tracked.state is None or tracked.error:
            return
        kept = {line.job for line in tracked.jobs}
        for job in (self._tracked - kept) & self._pictures.keys():
            self._pictures[job].is_listed = False
        self._tracked = kept

    def _describe_run(self, summary: JobSummary, report: ProgramJob | None, is_managed: bool) -> Row:
        """All viewers get this, so it names no item. The last traceback is the one that its program reports."""
        if report is not None:
            is_newer = (
                summary.state == report.line.status == "running"
                and report.progress.done >= summary.progress.done
            )
            progress = report.progress if is_newer else summary.progress
            last_error = report.progress.last_error if progress.failed else ""
            progress = replace(progress, last_error=last_error, error_peer=report.progress.error_peer)
            detail = summary.detail or (report.line.detail if is_newer else "")
            summary = replace(summary, progress=progress, detail=detail)
        row = summary_fields(summary)
        del row["running"], row["failures"]
        row |= {
            "label": decide_state(ProgramJob.from_summary(summary).line, summary).word,
            "last_hits": [],
            "best": None,
            "goal": "",
            "managed": is_managed,
            "resumable": bool(summary.keeper) and summary.state != "complete",
            "offered": None,
            "map": None,
        }
        if report is not None:
            row["coordinator"] = report.line.coordinator
        if summary.kind == "commands":
            row["calls"]["traceback"] = summarize_command_failure(summary.progress.last_error)
        for lane in row["calls"]["timeline"]:
            lane["name"] = self._name(lane["node"])
        row["calls"]["error_peer"] = self._name(summary.progress.error_peer) or None
        return row

    def _describe_search(self, seen: Observation, search: KnownSearch) -> Row:
        line, state, hits, goal, owner = search
        speed = self._trends[line.job].measure(seen.at, line.done) if line.status in OPEN else 0
        picture = self._pictures.get(line.job)
        return job_fields(line, state) | {
            "label": state.word,
            "speed": speed,
            "eta_s": (line.size - line.done) / speed if speed and state.state is State.RUNNING else None,
            "last_hits": hit_fields(((n, digest[:HIT_DIGEST_BYTES]) for n, digest in hits), goal),
            "best": _describe_best(line, goal),
            "goal": goal.description,
            "task": find_task_name(line.kernel),
            "calls": None,
            "managed": owner != "submitter",
            "resumable": owner == "trackers" and (line.status in OPEN or line.may_reopen),
            "offered": seen.offered.get(line.job) if line.status in OPEN else None,
            "map": picture and picture.map | {"names": list(map(self._name, picture.map["nodes"]))},
        }

    def _log_changes(self, before: GridSnapshot, after: GridSnapshot, causes: Mapping[str, str]) -> None:
        """`causes` has a cause of failure for each job whose record names one."""
        had, has = (
            {peer["node"] for peer in snapshot.peers if peer["state"] != "dead"}
            for snapshot in (before, after)
        )
        dead = {peer["node"] for peer in after.peers} - has
        for node in sorted(had - has):
            level, what = ("bad", "stopped answering") if node in dead else ("info", "left")
            self._log(level, f"{self._name(node)} {what}")
        for node in sorted(has - had):
            self._log("info", f"{self._name(node)} joined")
        jobs = {job["job"]: job for job in before.jobs}
        for job in after.jobs:
            old = jobs.get(job["job"])
            title = job["name"] or job["job"]
            status = read_status(job)
            if job["calls"]:
                self._log_program(old, job, causes.get(job["job"], ""))
            elif job["detail"] == CANCELLING:  # its end follows
                continue
            elif read_status(old) != status if old else is_open(job):
                self._log(LEVELS.get(status, "info"), f"{title}: {status}")
            elif old and job["epoch"] > 1 and job["coordinator"] not in (None, old["coordinator"]):
                self._log("good", f"{self._name(job['coordinator'])} took over {title}")
        roles = {tracker["node"]: tracker["role"] for tracker in before.trackers}
        for tracker in after.trackers:
            node = tracker["node"]
            role = tracker["role"]
            if role != roles.get(node) and role in ("leader", "unreachable"):
                self._log("good" if role == "leader" else "bad", f"Tracker {node} is {role}")

    def _log_program(self, old: Row | None, job: Row, cause: str) -> None:
        calls = job["calls"]
        status = read_status(job)
        is_unnamed_command = (
            job["kind"] == "commands" and job["name"] == f"{calls['script']}: {calls['function']}"
        )
        title = job["job"] if is_unnamed_command else job["name"]  # a command may fill many lines
        # An event bears the present time, which would be wrong for a failure before our start.
        is_older = (job["submitted"] or self._began) < self._began
        has_ended_unexplained = not is_open(job) and not (calls["traceback"] or cause)
        is_history = old is None and (is_older or has_ended_unexplained)
        had_failed = old and old["calls"]["failed"]
        if calls["failed"] and not is_history and not had_failed:
            error = (summarize_traceback(calls["traceback"]) or cause)[:LOGGED_ERROR_CHARACTERS]
            self._log("bad", f"{title}: first failure: {error}" if error else f"{title}: an item has failed")
        is_notable = status != "complete" or job["elapsed_s"] >= LOGGED_MAP_S
        has_halted = job["state"] in (State.STOPPED, State.ENDED)
        if old and is_open(old) and has_halted and read_status(old) != status and is_notable:
            self._log("bad" if calls["failed"] else LEVELS.get(status, "info"), f"{title}: {status}")

    def _forget_old(self, seen: Observation) -> None:
        over = {job: picture for job, picture in self._pictures.items() if job not in seen.jobs}
        for job in over.keys() - [job for job in over if over[job].is_listed][-ENDED_SHOWN:]:
            del self._pictures[job]
        live = {peer["node"] for peer in self.latest.peers} | {job["job"] for job in self.latest.jobs}
        for trends in (self._trends, self._call_trends):
            for name in trends.keys() - live:
                del trends[name]
        for table in (self._credit, self._untracked_credit, self._trust, self._names):
            if len(table) > CREDITED_TOLD_MAX:
                for node in [node for node in table if node not in live][: len(table) - CREDITED_TOLD_MAX]:
                    del table[node]


def _add_search_speeds(peers: list[Row], searches: Iterable[CallProgress]) -> None:
    """Add the integers of sent kernels, which a peer knows only as calls. A timeline's last column is incomplete."""
    by_node = {peer["node"]: peer for peer in peers if peer["speed"] is not None}
    for search in searches:
        for lane in search.timeline:
            recent = lane.calls[-1 - SPEED_SAMPLES : -1]
            if recent and search.per_s and lane.peer in by_node:
                by_node[lane.peer]["speed"] += sum(recent) * SECOND / (len(recent) * search.column_ns)


def _add_titles(peers: list[Row]) -> None:
    """Add what the page calls each peer. Browsers and peers at named sockets keep their own names."""
    names = name_nodes({peer["node"]: peer["host"] or "" for peer in peers})
    for peer in peers:
        is_machine = peer["name"] == humanize.shorten(peer["node"])
        peer["title"] = names[peer["node"]] if is_machine else peer["name"]


def _describe_best(line: JobLine, goal: JobGoal) -> Row | None:
    if line.best is None:
        return None
    (row,) = hit_fields([line.best], goal)
    return row if line.kernel in HASHES else row | {"result": str(score_result(line.best[1]))}


def hit_fields(hits: Iterable[tuple[int, bytes]], goal: JobGoal) -> list[Row]:
    rows = []
    for n, digest in hits:
        row: Row = {"n": str(n), "digest": digest.hex()}
        if text := goal.written(n):
            row["text"] = text
        if goal.is_task:
            row["result"] = describe_result(digest)
        rows.append(row)
    return rows


def _list_trackers(tracked: TrackerPoll) -> list[Row]:
    rows = []
    state = tracked.state
    if state is None:
        return []
    for member in state.members:
        is_self = member.node == state.node
        if member.node == state.leader:
            role = "leader"
        elif member.votes:
            role = "follower"
        else:
            role = "learner"
        if tracked.error and state.leader:
            role = "unknown"
        elif not (member.linked or is_self):
            role = "unreachable"
        knows_lag = state.node == state.leader and not tracked.error
        lag = None
        if knows_lag:
            lag = 0 if is_self else max(0, state.last - member.match)
        rows.append({"node": member.node, "role": role, "term": state.term, "lag": lag})
    return rows


def is_open(job: Row) -> bool:
    return bool(job["state"] != State.ENDED)


def read_status(job: Row) -> str:
    """Return the status for events and metrics. Unlike the field, it tells a stopped job from a running one."""
    return str(job["state"] if job["state"] == State.STOPPED else job["status"])


def decide_reported(line: JobLine, report: ReportedJob | None, others: Iterable[JobLine] = ()) -> JobState:
    """Only a search's coordinator knows why it makes no progress. The detail of an earlier end is no such reason."""
    is_running = report is not None and report.status.status == Status.RUNNING
    return decide_state(line, None, report.status.detail if report and is_running else "", others)
