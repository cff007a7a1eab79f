"""One frozen configuration per protocol. Each field says what it means, and what changing it costs. Times in ns."""

from enum import StrEnum
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace

from zlb.core.capacity import UNLIMITED_BYTES
from zlb.core.limits import (
    BANS_PER_JOB_MAX,
    BATCH_BYTES_MAX,
    COPIES_MAX,
    EXPLORED_MAX,
    HEARSAY_MAX,
    JOB_DEPTH_MAX,
    MS,
    NEIGHBOURS_MAX,
    PAUSE_NS,
    PEERS_KNOWN_MAX,
    PRIORITY_DEFAULT,
    PRIORITY_MAX,
    SECOND,
    SLICE_NS,
)
from zlb.core.message import Count, Name, NodeOrNone, Text


class NeighboursConfig(Struct, frozen=True):
    """Links with the nodes at given endpoints."""

    hello_ns_max: int = 2 * SECOND
    """Longest wait between HELLOs to a silent endpoint: how late a returning peer is noticed."""
    neighbours_max: int = NEIGHBOURS_MAX
    """Nodes that may have dialled us; one more is refused as FULL."""
    unused_ns: int = 10 * SECOND
    """A link that was dialled for a reason that is gone is closed once nothing was said over it for this long."""
    silence_ns: int = 4 * SECOND
    """A neighbour not heard for this long is lost. Over two heartbeats, so that a lost one is no alarm."""
    pause_ns: int = PAUSE_NS
    """A node that looks for silent neighbours this much too late assumes that it was suspended itself; `NEVER`: it
    assumes that they have failed."""
    rtt_ns_max: int | None = None
    """Nodes further away are not linked with, unless they are trackers."""
    explored_max: int = EXPLORED_MAX
    """Endpoints that are dialled because neighbours mentioned them. More: more of the grid is reached directly."""
    is_quiet: bool = False
    """Whether neighbours may have nothing to say for long: then HELLO is repeated several times within a silence."""
    uses_relays: bool = False
    """Whether to link through relays with all peers that cannot be dialled directly."""


QUIET_LINKS = NeighboursConfig(is_quiet=True)
"""Send HELLO more often: nodes that only ask questions may be silent for long."""
WIDE_LINKS = NeighboursConfig(is_quiet=True, explored_max=PEERS_KNOWN_MAX, uses_relays=True)
"""For nodes that list all peers of a grid, or give each of them work themselves."""


class GossipConfig(Struct, frozen=True):
    """Publishing and hearing loads."""

    period_ns: int = 500 * MS
    """The time between two adverts of a node. Below the length of a subjob, more frequent ones gain nothing."""
    forget_ns: int = 4 * SECOND
    """An advert older than this says nothing any more."""
    hearsay: int = HEARSAY_MAX
    """Reports of others that are passed on in one advert. More: a wider choice for new tasks, more traffic."""
    idle_period_ns: int = 1_500 * MS
    """`period_ns` while no single tasks are near, and no slot changes its state: a heartbeat."""


class DeviceConfig(Struct, frozen=True):
    """The devices that a worker hashes on."""

    models: tuple[tuple[str, str], ...] = ()
    """The name and the model of each."""
    kernels: frozenset[str] = frozenset()
    """The kernels that they can run."""
    uses_cpu: bool = True
    """Whether the CPU slots hash beside them."""
    tries_others: bool = False
    """Whether they are asked to run the other kernels too, job by job."""
    takes_slot: bool = False
    """Whether each occupies a CPU slot while it runs."""


class WorkerConfig(Struct, frozen=True):
    """Getting leases, searching them in slices, and reporting."""

    slots: int = 1
    """Runs at once: kernel threads. One lease is held per slot, and one more is prefetched."""
    slice_ns: int = SLICE_NS
    """Aimed length of a run. Longer: fewer wake-ups; shorter: less work unreported, faster reports of many hits."""
    interrupts_runs: bool = True
    """Whether runs that take far too long are stopped. Browsers and engines cannot end a run halfway."""
    run_ns: int = 50 * MS
    """Short leases that follow each other share a run of at most this length. Longer: fewer wake-ups, later reports."""
    report_ns: int = 1 * SECOND
    """The time between progress reports of a lease, and the most work that a crash can lose on each slot."""
    subleases: bool = True
    """Whether to pass work on to neighbours that do not hear of the job otherwise."""
    offer_ns: int = 2 * SECOND
    """A job is passed on when we have held it for this long: until then its coordinator may reach them itself."""
    offer_period_ns: int = 500 * MS
    """The time between two adverts of jobs that are passed on."""
    sublease_ns: int = 2_800 * MS
    """Longest time that what is passed on takes its worker. Longer: less traffic, more to wait for in the end. Just
    under a multiple of `report_ns`, the report of a sublease's end replaces a periodic one."""
    sublease_silence_ns: int = 3 * SECOND
    """Subleases that were not mentioned for this long are taken back: 3 reports."""
    rtt_ns_max: int | None = None
    """Coordinators whose answers come to take longer than this are not worked for any more."""
    silence_ns: int = 10 * SECOND
    """A coordinator not heard for this long is gone, and its job with it, unless a tracker knows the job. Longer: more
    work kept for a slow one."""
    devices: DeviceConfig = DeviceConfig()


class Method(StrEnum):
    """How results are checked, besides hashing each hit."""

    NONE = "none"
    SHARES = "shares"
    """Shares are counted and planted samples looked for: next to no cost."""
    SPOT = "spot"
    """And slices of some leases are searched again by another worker."""
    QUORUM = "quorum"
    """And every integer is searched by `copies` workers."""


class Scheme(StrEnum):
    """How the sizes of subjobs are chosen."""

    FACTORING = "factoring"
    ROUND_TRIP = "seed"  # the value is stored in tracker logs
    """A fixed size, rate x round trip x `seed_factor`, without splits and duplicates at the end. For comparisons."""


class CoordinatorConfig(Struct, frozen=True):
    """Leasing the subjobs of one job."""

    verify: Method = Method.SHARES
    copies: int = 1
    """Workers that search each integer; more than 1 under `Method.QUORUM`."""
    rows: bool = False
    """Whether to keep evidence for a certificate: memory grows with the number of subjobs then."""
    remembers: bool = False
    """Whether to persist what was learned of workers when the job ends."""
    banned: tuple[str, ...] = ()
    pardoned: tuple[str, ...] = ()
    """The machines that the submitter has banned, and those whose ban it has lifted."""
    scheme: Scheme = Scheme.FACTORING
    seed_factor: float = 1.0
    batches: float = 3.0
    """x of weighted factoring: a subjob is a worker's share of what is left, divided by it. 2 for machines that do
    nothing else, 4 if rates change a lot."""
    chunk_ns: int = 10 * SECOND
    """Longest subjob. Longer: less traffic; more time until a worker turns to another job."""
    chunk_count: int | None = None
    """Fixed subjob size in integers instead, for measurements and kernels of unequal cost."""
    first_ns: int = 50 * MS
    """Aimed length of an unknown worker's first subjob; doubles with each clean one up to `chunk_ns`."""
    first_count: int = 1
    """First subjob, in integers, of a worker with no known rate: one integer may take minutes. A fast kernel costs this
    two more round trips."""
    tail_ns: int = 20 * MS
    """Smallest subjob at the end of a job, where sizes shrink, unless two round trips are longer. Shorter: workers
    finish closer together."""
    shortest_ns_per_worker: int = 0
    """Subjobs last at least this long for each worker of the job, which bounds the rate of messages."""
    split_ns: int = 20 * MS
    """The time between two looks for stragglers."""
    silence_ns: int = 3 * SECOND
    """A lease not mentioned for this long expires: 3 reports of `WorkerConfig.report_ns`. It outlasts a link that
    timed out, but ends at once when its worker leaves or restarts."""
    period_ns: int = 500 * MS
    """The time between job adverts."""
    progress_ns: int = 100 * MS
    """The time between two `JobProgress` events."""
    adopt_ns: int = 2 * SECOND
    """A coordinator that takes a job over leases nothing for this long, and hears what workers have finished. At least
    the time in which they learn of it; shorter: a little less idling, more hashed twice."""
    depth: int = 0
    kernel_version: str = ""
    confirms_volunteers: bool = False
    admits_volunteers: bool = False
    """For these four, see `SearchOptions`."""


LENT_CHUNK_NS = SECOND
"""A tab's subjobs are sized for a native slot. It needs many slices for each, whose authors are kept until its end."""


class SearchOptions(Struct, frozen=True, kw_only=True):
    """How a job is scheduled and checked, wherever it is coordinated.

    Trackers store these fields by position, as the tail of `Submit`. Only append, with a default.
    """

    priority: Annotated[int, Meta(ge=0, le=PRIORITY_MAX)] = PRIORITY_DEFAULT
    within_ns: Count = 0
    """Trackers fail the job this long after its submission, in log time; 0 means never."""
    chunk_ns: Count = 0
    chunk_count: Count = 0
    """The subjob size as a duration or a number of integers. If both are 0, the coordinator's default applies."""
    submitted_wall_ns: Count = 0
    """The submitter's wall clock, set on submission and used only for display."""
    verify: Method = Method.SHARES
    copies: Annotated[int, Meta(ge=1, le=COPIES_MAX)] = 1
    """How many peers search each integer."""
    certified: bool = False
    """Whether evidence is kept for a certificate."""
    scheme: Scheme = Scheme.FACTORING
    seed_factor: Annotated[float, Meta(ge=1, le=4)] = 1.0
    depth: Annotated[int, Meta(ge=0, le=JOB_DEPTH_MAX)] = 0
    """How deeply the submitter is nested in Python calls, which hold their slots while they wait for the job."""
    banned: Annotated[tuple[Name, ...], Meta(max_length=BANS_PER_JOB_MAX)] = ()
    pardoned: Annotated[tuple[Name, ...], Meta(max_length=BANS_PER_JOB_MAX)] = ()
    """See `CoordinatorConfig`."""
    kernel_version: NodeOrNone = ""
    """A digest of the submitter's copy of a user's kernel, which peers compare with theirs. Empty for zlb's own."""
    keeper: NodeOrNone = ""
    """The host name of a held search's keeper, for display only."""
    kernel_file: Text = ""
    """Of a held search: its `--algo`, with the absolute path on the submitter; empty if no file defines the kernel."""
    call_verify: Text = ""
    """Of a held search: its `--verify`, which its calls carry out. Empty in older logs."""
    uses_volunteers: bool = False
    """Of a held search or a named task: its `--volunteers`."""
    lends: bool = False
    """Whether tabs are among its coordinator's slots. Replacing a held kernel needs these three."""
    confirms_volunteers: bool = False
    """Whether the answer of a volunteer or a tab needs a second machine's, because there are no samples."""
    is_detached: bool = False
    """Whether nobody reads the hits as they arrive, so that trackers or the dashboard must keep them all."""
    rest_of: NodeOrNone = ""
    """The earlier job whose remaining ranges this one searches, for display only."""
    submitter: NodeOrNone = ""
    """The machine that may make the trackers forget it, as `find_machine` names it."""

    @property
    def verify_text(self) -> str:
        """The verification level as `--verify` takes it."""
        return f"{self.verify}:{self.copies}" if self.verify is Method.QUORUM else str(self.verify)

    @property
    def admits_volunteers(self) -> bool:
        """Whether volunteers get the calls of a named task: the user has asked for them, or for a quorum."""
        return self.uses_volunteers or self.verify is Method.QUORUM

    @property
    def coordinator(self) -> CoordinatorConfig:
        config = CoordinatorConfig(
            verify=self.verify,
            copies=self.copies,
            rows=self.certified,
            scheme=self.scheme,
            seed_factor=self.seed_factor,
            depth=self.depth,
            banned=self.banned,
            pardoned=self.pardoned,
            kernel_version=self.kernel_version,
            confirms_volunteers=self.confirms_volunteers,
            admits_volunteers=self.admits_volunteers,
        )
        if self.chunk_count:
            return replace(config, chunk_count=self.chunk_count)
        return replace(config, chunk_ns=self.chunk_ns or (LENT_CHUNK_NS if self.lends else config.chunk_ns))


BALANCING_POLICY = "two-choices+stealing+trust"
"""Which peer gets a single task, unless its user says otherwise: see `protocols.balancing.policy_names`."""


class BalancingConfig(Struct, frozen=True):
    """Single tasks that peers give to each other."""

    period_ns: int = 100 * MS
    """The time between two looks at whether waiting tasks should move, with 10 % of jitter. A tenth of a usual task."""
    suspect_ns: int = 1_500 * MS
    """Tasks of a peer that has not told its load for this long are given to others, too: three reports. Shorter: less
    waiting for a peer that has died, more work done twice because of a slow one."""


class PeerConfig(Struct, frozen=True):
    """A peer: its neighbours, gossip, worker and tracker, and how it measures its rate."""

    neighbours: NeighboursConfig = NeighboursConfig()
    links: int = 15
    """Peers that it aims to keep links with: up to 16 peers are all linked with each other. More: more adverts; 0: only
    those that its user names are dialled."""
    gossip: GossipConfig = GossipConfig()
    worker: WorkerConfig = WorkerConfig()
    trackers: int = 0
    """How many trackers its user has named. If there are any, it says so when none answers."""
    measure_kernel: str = "sha256"
    """Kernel measured at start; empty: none."""
    idle_ns_max: int | None = None
    """A peer that has had nothing to do for this long stops, as on a machine that is paid by the hour; None: never."""
    requests_only: bool = False
    """Whether its slots are for requests alone. It then reports none, so nodes of any release plan without it."""
    memory: int = UNLIMITED_BYTES
    """The bytes that Python calls can reserve."""
    gpus: tuple[str, ...] = ()
    labels: tuple[str, ...] = ()
    names: tuple[str, ...] = ()
    """Those of its machine. They work as labels too."""
    spelled_labels: tuple[str, ...] = ()
    """`labels` in their owner's case, for calls that compare them with the names of their models."""

    @property
    def all_labels(self) -> tuple[str, ...]:
        return self.labels + self.names

    @property
    def labels_for_calls(self) -> tuple[str, ...]:
        return self.spelled_labels + self.names


class SubmitterConfig(Struct, frozen=True):
    """A submitter: its neighbours and its coordinator."""

    neighbours: NeighboursConfig = NeighboursConfig()
    coordinator: CoordinatorConfig = CoordinatorConfig()
    explore: bool = True
    """Whether to dial peers that peers tell of, too. Without: those it reaches pass its job on to the others."""
    connect_ns: int = 3 * SECOND
    """If no peer has answered by then, the job is given up as unreachable."""
    timeout_ns: int | None = None
    """If the job has not ended by then, it is cancelled."""
    name: str = ""
    """What dashboards call the job."""


class RaftConfig(Struct, frozen=True):
    """Replicating a log (Ongaro 2014)."""

    election_ns_min: int = 500 * MS
    """A follower that heard no leader for this long, and up to twice as long, stands for election. At least ten round
    trips and 20 one-way latencies, or votes split. Shorter: faster failover, more needless elections."""
    heartbeat_ns: int = 50 * MS
    """The time between broadcasts of an idle leader. At most a fifth of `election_ns_min`, so that lost ones do no
    harm."""
    batch_bytes: int = BATCH_BYTES_MAX
    """Data of one AppendEntries. Longer: fewer, larger syncs of a follower's disk."""
    snapshot_entries: int = 10_000
    """Applied entries after which the log is cut. Longer: rarer pauses, slower restarts."""
    snapshot_bytes: int = 4 << 20
    """Log in bytes after which it is cut, however few entries that is."""
    trailing_entries: int = 1_000
    """Entries kept behind a snapshot, so that a slow follower needs none."""
    caught_up_entries: int = 1_000
    """A learner may become a voter when it is no further behind (§4.2.1)."""


class Polling(StrEnum):
    """When a sink of a pull tree polls its parent."""

    RANDOM = "random"
    """At random times. Each level of the tree adds half a period on average."""
    LOCKED = "locked"
    """Right after its parent has polled: a level adds a round trip."""
    LONG = "long"
    """At once, and the answer waits for news. Each level of the tree adds half a round trip."""


class FeedConfig(Struct, frozen=True):
    """A node of a pull tree."""

    children_max: int = 32
    """Sinks that it serves itself. More: a flatter tree, more work for each node. 0: none."""
    period_ns: int = 100 * MS
    """Shortest time between two updates that its user wants. Nodes above it poll as often."""
    polling: Polling = Polling.LONG
    breadth_first: bool = False
    """Whether to ask all nodes of one level for a place before those of the next. Else: where room is nearest."""
    steady_ns: int = 0
    """Time between two updates of a source that publishes at a fixed rate; 0: it does not. For `Polling.LOCKED`."""
    traces: bool = False
    """Whether to say what each poll brings."""


class TableMode(StrEnum):
    """How the servers of a pushed feed learn which of them serves which sink."""

    BROADCAST = "broadcast"
    """Each change is sent at once: few bytes, fresh."""
    LISTS = "lists"
    """Each heartbeat lists all sinks of a server: nothing can be missed for long."""
    LOG = "log"
    """The trackers' log has it: its order decides who serves a sink, and it outlives all servers."""


class PushConfig(Struct, frozen=True):
    """A server of a pushed feed."""

    heartbeat_ns: int = 250 * MS
    """The time between heartbeats. Shorter: failures are noticed sooner, and busy machines are more often believed
    dead."""
    missed_max: int = 3
    """A server has failed after this many heartbeats without one."""
    table: TableMode = TableMode.BROADCAST

    @property
    def silence_ns(self) -> int:
        """How long a server may be silent."""
        return self.missed_max * self.heartbeat_ns
