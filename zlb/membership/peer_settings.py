"""What a member remembers for its peers, and which of their options its role or address makes useless.

`zlb.peer.run_peer` applies the remembered settings, so they hold whichever command starts the peer.
"""

from collections.abc import Collection
from typing import NamedTuple

from msgspec import structs

from zlb.drivers.lending import NO_LIMITS, PeerLimits
from zlb.membership.grid_files import GridRecord
from zlb.membership.grid_membership import GridMembership
from zlb.protocols.membership.permissions import GridRole, Operation, permits

FUNCTIONS_FROM, ADVERTISE, PUBLISH = "--functions-from", "--advertise", "--publish"
TRUST_OPTIONS = "functions_from", "trust_owner", "sandbox", "allow_read", "allow_network"
"""The saved settings that decide whose code a peer runs, and with what rights."""


class UselessOption(NamedTuple):
    """A warning about an option that has no effect, with its remedy."""

    text: str
    remedy: str


class PeerSettings(NamedTuple):
    """The remembered fields of `GridRecord`. Each default means that the option is not given."""

    functions_from: tuple[str, ...] = ()
    advertise: str = ""
    beacon: bool = False
    sandbox: bool = False
    allow_read: tuple[str, ...] = ()
    allow_network: bool = False
    trust_owner: bool = False

    @property
    def wants_visitors(self) -> bool:
        """Whether other machines will want to dial the peer."""
        return self.runs_others_code or bool(self.advertise)

    @property
    def runs_others_code(self) -> bool:
        """Whether any of the `TRUST_OPTIONS` is given. Those that widen the sandbox need `sandbox`."""
        return bool(self.functions_from or self.sandbox or self.trust_owner)


def read_settings(grid: GridMembership) -> PeerSettings:
    """Return the saved settings. The owner's machine always trusts the machines that it has invited as its own."""
    saved = PeerSettings(*(getattr(grid.record, name) for name in PeerSettings._fields))
    return saved._replace(trust_owner=saved.trust_owner or grid.role == GridRole.OWNER)


def remember_settings(grid: GridMembership, settings: PeerSettings, replace: bool, add: bool = False) -> None:
    """Store the settings that are given. Raise `ZlbError` if that fails.

    With `replace`, forget the others. With `add`, given keys and paths join the saved ones instead of replacing them.
    Otherwise they come from a join line, and one that asks for the sandbox promises that the owner's code is confined.
    """

    def change(record: GridRecord) -> None:
        for name, value in settings._asdict().items():
            if add and isinstance(value, tuple):
                setattr(record, name, tuple(dict.fromkeys(getattr(record, name) + value)))
            elif value or replace:
                setattr(record, name, value)
        if settings.sandbox and not add:
            record.trust_owner = settings.trust_owner

    grid.change(change, must_save=True)


def remember_limits(grid: GridMembership, limits: PeerLimits, add: bool = False) -> None:
    """Store them in place of the saved ones, or `add` them, including further quiet hours. Raise `ZlbError`."""

    def change(record: GridRecord) -> None:
        former = record.limits if add else NO_LIMITS
        quiet_hours = tuple(dict.fromkeys(former.quiet_hours + limits.quiet_hours))
        record.limits = structs.replace(limits.fill(former), quiet_hours=quiet_hours)

    grid.change(change, must_save=True)


def replace_trust(grid: GridMembership, settings: PeerSettings) -> None:
    """Store exactly the `TRUST_OPTIONS` of `settings`, and keep the other settings. Raise `ZlbError` if that fails."""

    def change(record: GridRecord) -> None:
        for name in TRUST_OPTIONS:
            setattr(record, name, getattr(settings, name))

    grid.change(change, must_save=True)


def describe_functions(settings: PeerSettings) -> str:
    """Say whose functions and commands a peer runs, and whose unconfined."""
    trusted = ["its own account"]
    if settings.trust_owner:
        trusted.append("the grid owner's machines")
    if settings.functions_from:
        trusted.append(f"the keys in {FUNCTIONS_FROM} ({', '.join(settings.functions_from)})")
    others = "of other submitters in the sandbox" if settings.sandbox else "of nobody else"
    return f"code of {' and '.join(trusted)} unconfined, and code {others}"


def find_useless_options(
    grid: GridMembership, options: Collection[str], is_public: bool
) -> list[UselessOption]:
    """Check the named `options` of a peer, which `is_public` if it listens beyond loopback."""
    useless = []
    if FUNCTIONS_FROM in options and not permits(role := grid.role, Operation.RETURN_PICKLES):
        text = (
            f"{FUNCTIONS_FROM} has no effect on ordinary programs: "
            f"the role {role.name.lower()} gets calls only from those that ask for volunteers"
        )
        remedy = (
            "if the owner trusts this machine to run any code there, run zlb grid invite --role submitter on the "
            "owner's machine, and zlb grid join with the result here"
        )
        useless.append(UselessOption(text, remedy))
    if ADVERTISE in options and not is_public:
        text = f"{ADVERTISE} has no effect: the peer listens on loopback only"
        useless.append(UselessOption(text, "start it with --listen 'tcp://*:7401'"))
    if PUBLISH in options:
        text = f"{PUBLISH} has no effect: in a grid, load reports travel over the encrypted links"
        useless.append(UselessOption(text, "start the peer without it"))
    return useless
