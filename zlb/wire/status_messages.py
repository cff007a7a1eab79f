"""Messages of dashboards and browser volunteers."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from zlb.core import limits
from zlb.core.call_progress import ProgramProgress
from zlb.core.message import AlwaysTrue, Count, Key, Message, Name, NodeOrNone, Text, Where
from zlb.wire.membership_messages import HostName
from zlb.wire.messages import PerSecond, WireHit

ProgramLink = Literal["linked", "silent", "ended"]
DeviceState = Literal["idle", "hashing", "reserved", "failed"]
DeviceName = Annotated[str, Meta(pattern=r"^[0-9A-Za-z/-]{1,100}\Z")]
Labels = Annotated[tuple[Text, ...], Meta(max_length=2 * limits.LABELS_MAX)]
"""A peer adds its names to the labels that it was given."""


class Forwarded(Message, frozen=True):
    """Carries a frame between a dashboard and a coordinator, through one peer if neither of them listens.

    With `browser`, the frame is from or for that volunteer of the dashboard.
    """

    source: Name
    target: Name
    frame: bytes
    browser: NodeOrNone = ""


class StatusRequest(Message, frozen=True):
    """Asks for NODE_STATUS and a JOB_STATUS per job, and subscribes to the end of jobs for a few seconds."""

    wants_adverts: bool = False
    introduce: bool = False
    """Whether to forward this request to submitters as they connect, so that short jobs are seen too."""
    runs_puzzles: AlwaysTrue = True
    kernel: NodeOrNone = ""
    """A kernel for `NodeStatus.has_kernel`."""


class CallsStatus(Struct, array_like=True, frozen=True, gc=False):
    """The Python calls of one program on one peer."""

    submitter: Name
    running: Count
    done: Count
    failed: Count
    last_error: Text


class ProgramStatus(Struct, array_like=True, frozen=True, gc=False):
    """The latest report that a peer has of a program, `age_ns` after it arrived."""

    submitter: Name
    link: ProgramLink
    age_ns: Count
    report: ProgramProgress


class MachineUsage(Struct, array_like=True, frozen=True, gc=False):
    """What all processes use of a peer's machine: a share of its CPUs, and bytes."""

    cpu: Annotated[float, Meta(ge=0, le=1)]
    memory_used: Count
    memory_total: Count


class DeviceStatus(Struct, array_like=True, frozen=True, gc=False):
    """A device that a peer hashes on, with the kernel that it ran last and its rate then."""

    name: Name
    model: Text
    state: DeviceState
    kernel: NodeOrNone
    rate: PerSecond


class AccountStatus(Struct, array_like=True, frozen=True, gc=False):
    address: Text
    hashes: Annotated[float, Meta(ge=0)]
    owed: int
    paid: Count


class MiningStatus(Struct, array_like=True, frozen=True, gc=False):
    chain: Text
    height: Count
    blocks: Count
    shares: Count
    accounts: Annotated[tuple[AccountStatus, ...], Meta(max_length=limits.STATUS_ROWS_MAX)]


class TaskStatus(Struct, array_like=True, frozen=True, gc=False):
    """The requests of one task on one peer. `workers` is 0 while the peer does not offer the task."""

    name: Key
    workers: Count
    running: Count
    queued: Count
    """Those that wait there, and those that clients hold back and report to this peer."""
    done: Count
    failed: Count
    batches: Count = 0
    """The calls of the function in which those `done` and `failed` have run."""


class NodeStatus(Message, frozen=True):
    """`tested` counts integers since the process started. `submitters` are neighbours that advertise jobs."""

    tested: Count = 0
    idle_reason: Text = ""
    submitters: Annotated[tuple[Name, ...], Meta(max_length=limits.STATUS_ROWS_MAX)] = ()
    calls: Annotated[tuple[CallsStatus, ...], Meta(max_length=limits.STATUS_ROWS_MAX)] = ()
    mining: MiningStatus | None = None
    trackers: Annotated[tuple[Where, ...], Meta(max_length=limits.REPLICAS_MAX)] = ()
    """Where the trackers of a peer listen."""
    programs: Annotated[tuple[ProgramStatus, ...], Meta(max_length=limits.STATUS_ROWS_MAX)] = ()
    call_totals: tuple[Count, Count] | None = None
    """Calls that have succeeded and failed since the process started."""
    usage: MachineUsage | None = None
    host: HostName = ""
    functions: Text = ""
    """Whose code a peer runs, and whose unconfined, in words."""
    gpus: Annotated[tuple[tuple[DeviceName, Count], ...], Meta(max_length=limits.DEVICES_MAX)] = ()
    """Each with the amount that is taken: see `core/devices.py`."""
    labels: Labels = ()
    hash_devices: Annotated[tuple[DeviceStatus, ...], Meta(max_length=limits.DEVICES_MAX)] = ()
    served: Annotated[tuple[TaskStatus, ...], Meta(max_length=limits.SERVED_TASKS_MAX)] = ()
    has_kernel: bool | None = None
    """Whether the kernel that the request names is installed there."""
    missing: Annotated[tuple[Name, ...], Meta(max_length=limits.DEAD_PEERS_MAX)] = ()
    """Peers that this one was linked with, and that have stopped or fallen silent."""
    kernel_version: NodeOrNone = ""
    """That of the kernel which the request names."""


class WorkerStatus(Struct, array_like=True, frozen=True, gc=False):
    node: Name
    credit: Count
    trust: Annotated[float, Meta(ge=0, le=1)]
    banned: Text


class JobStatus(Message, frozen=True):
    """A job as its coordinator sees it. Counts saturate at 2**64 - 1."""

    job: Name
    epoch: Count
    kernel: Name
    verify: Name
    status: Name
    detail: Text
    size: Count
    done: Count
    hits: Count
    tested: Count
    recomputed: Count
    elapsed_ns: Count
    last_hits: Annotated[tuple[WireHit, ...], Meta(max_length=limits.STATUS_HITS_MAX)]
    workers: Annotated[tuple[WorkerStatus, ...], Meta(max_length=limits.STATUS_WORKERS_MAX)]
    cell_size: Count
    cells: Annotated[tuple[Count, ...], Meta(max_length=limits.MAP_CELLS)]
    """See `protocols.search.coordinator.range_map`."""
    params: Annotated[bytes, Meta(max_length=limits.STATUS_PARAMS_BYTES_MAX)] = b""
    """The kernel's parameters; empty if they are longer."""
    name: Text = ""
    """Of a search without a tracker."""
    best: tuple[Count, Annotated[bytes, Meta(max_length=limits.SCORE_BYTES_MAX)]] | None = None
    """Under a ranked rule: the best hit so far."""
