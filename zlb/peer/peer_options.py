"""The settings of a peer."""

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from msgspec import structs

from zlb.core.ids import Endpoint
from zlb.drivers.lending import DEFAULT_LENDING, NO_LIMITS, LendingPolicy, PeerLimits
from zlb.drivers.system.gpus import Gpus
from zlb.membership.grid_membership import GridMembership
from zlb.membership.peer_settings import PeerSettings
from zlb.protocols.balancing.policy import Policy

if TYPE_CHECKING:
    from zlb.drivers.devices.choice import HashChoice


@dataclass(frozen=True, slots=True)
class PeerOptions:
    """Where a peer listens, whom it dials, and what it lends.

    `publish`: None is a free port of the same host. `slots`: None is one per core. `rtt_ns_max`: coordinators that are
    further away get no work done; None is any distance. `advertise`: where others dial it, if that is not `listen`.
    `idle_ns_max`: it stops after so long without work; None is never.
    `functions_from`: fingerprints of keys whose Python functions run here, besides those of the same user.
    `policy`: which peer gets a single task; None is the usual one.
    `beacon`: whether peers of the grid on the local network find it, and it finds them, by UDP.
    In a `grid`, the peer uses the remembered settings, dials that grid's peers, and may listen beyond this machine.
    """

    listen: Endpoint
    publish: Endpoint | None = None
    peers: tuple[Endpoint, ...] = ()
    trackers: tuple[Endpoint, ...] = ()
    slots: int | None = None
    lending: LendingPolicy = DEFAULT_LENDING
    rtt_ns_max: int | None = None
    advertise: Endpoint | None = None
    functions_from: tuple[str, ...] = ()
    idle_ns_max: int | None = None
    grid: GridMembership | None = None
    policy: Policy | None = None
    beacon: bool = False
    pay_to: str | None = None
    """The Bitcoin address that its mining work is paid to."""
    sandbox: bool = False
    """Whether functions of all other keys, and all named tasks, run confined. The next two widen what they may do."""
    allow_read: tuple[str, ...] = ()
    allow_network: bool = False
    trust_owner: bool = False
    """Whether functions of the grid owner's own machines run unconfined, like those of `functions_from`."""
    gpus: Gpus | None = None
    """Those that it lends; None is all that it finds."""
    labels: tuple[str, ...] = ()
    finds_local_nodes: bool = False
    """Whether it links with the running peers and trackers of its state directory."""
    hash_on: HashChoice | None = None
    """The devices on which it hashes; None for the CPU alone."""
    limits: PeerLimits = field(default=NO_LIMITS, compare=False)
    """The limits that the user has given, which win over saved ones. See `with_limits`."""
    tasks: tuple[str, ...] = ()
    """The modules whose `@zlb.task` functions it serves as requests."""
    requests_only: bool = False
    """Whether it takes no other work."""

    def with_limits(self, limits: PeerLimits) -> PeerOptions:
        """Return the options with `slots` and `lending` set to the limits that are given."""
        lending = structs.replace(
            self.lending,
            share=limits.max_cpu / 100 if limits.max_cpu else self.lending.share,
            idle_only=limits.idle_only or self.lending.idle_only,
            quiet=limits.quiet_hours or self.lending.quiet,
        )
        return replace(self, limits=limits, lending=lending, slots=limits.slots or self.slots)

    def spell_saved_limits(self) -> str:
        """Return the options of the saved limits that are in force."""
        saved = self.grid.record.limits if self.grid else NO_LIMITS
        in_force = self.limits.fill(saved).spell()
        return " ".join(option for option in saved.spell() if option in in_force)

    @property
    def grid_id(self) -> str:
        return "" if self.grid is None else self.grid.id

    @property
    def settings(self) -> PeerSettings:
        """Those of the options that a member can save."""
        return PeerSettings(
            self.functions_from,
            self.advertise or "",
            self.beacon,
            self.sandbox,
            self.allow_read,
            self.allow_network,
            self.trust_owner,
        )
