"""What the owner's machine and a host say over SSH, as one line of JSON each.

    host                            owner
    HostHello                ──►
                             ◄──    HostOrder
    add:    FileWanted       ──►                       if it needs zlb, uv, Python or other packages
                             ◄──    the names and sizes of files, and then their bytes
            AgentReady       ──►
                             ◄──    GridTerms
            HostApplication  ──►
                             ◄──    JoinReply
            HostStarted      ──►
                             ◄──    PeerAddresses      repeatedly, until the owner closes stdin
                             ◄──    TrackerOrder       between those, if it has or gets a tracker
            TrackerReport    ──►
    remove: UnreleasedJobs   ──►
                             ◄──    true               or it closes stdin to refuse
    meet:   AgentReady       ──►
                             ◄──    PeerAddresses
    check:  HostFailure      ──►                       if its peer does not answer there
    HostDone                 ──►

A host may send `SetupStep`, `SetupNote` and `HostFailure` at any time. `remove` and `meet` talk to the release that is
installed there, so their messages may only gain fields with defaults. `bootstrap.py` writes its messages by hand.
"""

from typing import Literal

from msgspec import Struct, field

from zlb.membership.added_hosts import AddedHost
from zlb.wire.membership_messages import JoinRequest, Public, SignedByGrid

NO_INVITATION = SignedByGrid(b"", bytes(64))
PeerRestart = Literal["boot", "login", "never", "uncertain"]
"""When a peer starts again after a reboot."""
PeerAddresses = list[tuple[str, ...]]
"""For each peer, the endpoints at which it may listen."""


def name_grid(key: bytes) -> str:
    """Return what a grid is called in the names of a host's directory and service."""
    return key[:4].hex()


def name_folder(grid: bytes, host: AddedHost) -> str:
    return host.folder or f"{host.host}-{name_grid(grid)}"


class HostOrder(Struct):
    """What the bootstrap program is to do. Only "add" uses the fields after `folder`."""

    action: Literal["add", "remove", "meet", "check"]
    grid: str
    folder: str = ""
    """The folder to which this destination has led before."""
    digest: str = ""
    python: str = ""
    requires_python: str = ""
    requirements: tuple[str, ...] = ()
    versions: dict[str, str] = {}
    """The owner's versions of packages, which the host prefers."""
    packages: tuple[str, ...] | None = None
    install_dir: str | None = None
    uses_devices: bool | None = None
    """For these three, None keeps the former value."""
    gpu_requirements: tuple[str, ...] = ()
    """What it installs too if its peer `uses_devices`."""


class GridTerms(Struct):
    """What a host needs to know of the grid before it applies."""

    grid: bytes
    is_open: bool
    owner_endpoints: tuple[str, ...]
    revocations: tuple[SignedByGrid, ...]
    joined_by_hand: dict[bytes, str]
    """The host names of the own machines that have used an invitation, by CURVE key."""
    options: tuple[str, ...] | None
    """The options of its peer; None keeps the former ones."""


class TrackerOrder(Struct):
    """What a host is to do with its tracker, which others reach at the address `host`."""

    action: Literal["resume", "found", "join", "drop"]
    host: str
    cluster: str = "zlb"
    members: dict[str, str] = field(default_factory=dict)
    """For "join": where the cluster's members listen."""


class HostMessage(Struct, tag=True):
    """A message from a host."""


class HostHello(HostMessage):
    """A host's first message, with its host name."""

    host: str


class SetupStep(HostMessage):
    """The step that a host is beginning, for the progress display."""

    text: str


class SetupNote(HostMessage):
    """A remark for the report about a host."""

    text: str


class HostFailure(HostMessage):
    """The reason why a step has failed on a host."""

    text: str


class FileWanted(HostMessage):
    """A request for files from the owner's machine.

    They are wheels, except for "python": micromamba and conda archives, or no files if the owner cannot get them.
    """

    name: Literal["wheel", "uv", "packages", "python"]
    platform: tuple[str, str, str] = ("", "", "")
    python: str = ""
    requirements: tuple[str, ...] = ()
    error: str = ""
    """Why the host could not fetch them itself."""
    kept: dict[str, str] = {}
    """The host's versions of packages that the owner lacks."""


class AgentReady(HostMessage):
    """A notice that zlb is installed, under this version of Python."""

    python: str


class HostApplication(HostMessage):
    """A request with the host's certificate or `NO_INVITATION`."""

    curve: Public
    request: JoinRequest


class HostStarted(HostMessage):
    """A notice that the host's peer runs, and where it may be reached."""

    outcome: Literal["added", "updated", "unchanged"]
    restart: PeerRestart
    endpoints: tuple[str, ...]
    folder: str
    local: str
    has_tracker: bool = False


class TrackerReport(HostMessage):
    """The answer to a `TrackerOrder`. `endpoint` is empty unless the tracker runs."""

    endpoint: str = ""
    has_changed: bool = False
    error: str = ""


class UnreleasedJob(Struct):
    """A detached job whose results are still on its keeper."""

    job: str
    is_open: bool
    retries: int


class UnreleasedJobs(HostMessage):
    """The jobs that a host still keeps. It waits for the owner's consent to its removal."""

    curve: bytes
    """The key of the member that keeps them; empty if it has left the grid."""
    jobs: list[UnreleasedJob]


class HostDone(HostMessage):
    """A host's last message, if it has carried out the order."""


AnyHostMessage = (
    HostHello
    | SetupStep
    | SetupNote
    | HostFailure
    | FileWanted
    | AgentReady
    | HostApplication
    | HostStarted
    | TrackerReport
    | UnreleasedJobs
    | HostDone
)
