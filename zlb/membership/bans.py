"""`bans.json`: the machines that were proven to forge results of calls or searches, until the user lifts the ban."""

import time
from pathlib import Path

from msgspec import Struct, field

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import find_machine
from zlb.core.limits import BANS_PER_JOB_MAX
from zlb.core.machine_names import NamedMachine, resolve_machine
from zlb.drivers.state_dir import State
from zlb.membership.grid_files import change_record, read_record
from zlb.protocols.search.verification.trust import STRANGER, list_distrusted, read_standing

FILE = "bans.json"
LOW_TRUST = "it has failed checks in earlier jobs"


class Ban(Struct, frozen=True):
    """`at_s` is in seconds since 1970; None if it is not known."""

    node: str
    why: str
    at_s: int | None = None


class BanRecord(Struct):
    bans: dict[str, Ban] = field(default_factory=dict)
    """By `find_machine`, because a peer can choose another name, but not another key."""
    lifted: dict[str, int] = field(default_factory=dict)
    """When the latest bans were lifted, in ns since 1970. Trackers and coordinators may still remember the cause."""


def read_bans(state_dir: Path) -> dict[str, Ban]:
    """Return the proven forgers. Raise `ZlbError` if the file is damaged."""
    return (read_record(state_dir / FILE, BanRecord) or BanRecord()).bans


def read_lifted(state_dir: Path) -> dict[str, int]:
    return (read_record(state_dir / FILE, BanRecord) or BanRecord()).lifted


def list_bans(state_dir: Path) -> dict[str, Ban]:
    """Return the proven forgers, and the peers that are no volunteers because of their score in `trust.json`."""
    trust = {standing.node: read_standing(standing) for standing in State(state_dir).standings()}
    distrusted = list_distrusted(trust)
    return {find_machine(node): Ban(node, LOW_TRUST) for node in distrusted} | read_bans(state_dir)


def save_ban(state_dir: Path, ban: Ban) -> None:
    """Raise `ZlbError` if the file cannot be written."""

    def add(record: BanRecord | None) -> BanRecord:
        record = record or BanRecord()
        record.bans[find_machine(ban.node)] = ban
        return record

    change_record(state_dir / FILE, BanRecord, add)


def lift_ban(state_dir: Path, name: str) -> Ban:
    """Make a newcomer of the machine that a user calls `name`. Raise `ZlbError` unless exactly one is banned."""
    bans = list_bans(state_dir)
    hosts = _list_hosts(state_dir)
    # Like a host name, a node id may be shortened to the part before its first dot.
    banned = {NamedMachine.from_node(ban.node, hosts.get(key, ban.node)): key for key, ban in bans.items()}
    found = resolve_machine(name, banned)
    if found is None:
        raise ZlbError(f"no banned machine is called {name}: give a PEER from zlb grid bans", ExitCode.USAGE)
    machine = banned[found]

    def remove(record: BanRecord | None) -> BanRecord:
        record = record or BanRecord()
        record.bans.pop(machine, None)
        record.lifted.pop(machine, None)
        lifted = [*record.lifted.items(), (machine, time.time_ns())]
        return BanRecord(record.bans, dict(lifted[-BANS_PER_JOB_MAX:]))

    change_record(state_dir / FILE, BanRecord, remove)
    with State(state_dir) as state:
        nodes = [standing.node for standing in state.standings() if find_machine(standing.node) == machine]
        state.save([STRANGER.to_standing(node) for node in nodes])
    return bans[machine]


def _list_hosts(state_dir: Path) -> dict[str, str]:
    """Return the members' host names by fingerprint. Only the grid's owner knows them."""
    from zlb.membership.grid_membership import find_grid
    from zlb.membership.grid_owner import identify_member, list_members

    grid = find_grid(state_dir)
    if grid is None or not grid.is_owner:
        return {}
    return {machine.fingerprint: machine.host for machine in map(identify_member, list_members(grid))}
