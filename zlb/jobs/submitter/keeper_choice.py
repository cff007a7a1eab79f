"""Asks the peers who would keep a detached job. `protocols/jobs/choice.py` ranks them."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, NamedTuple

from zlb.calls.host.function_owners import PYTHON
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.grid_errors import Refused, Unreachable
from zlb.core.ids import NodeId, find_machine
from zlb.core.machine_names import NamedMachine, resolve_machine
from zlb.drivers.system.host_name import read_host_name
from zlb.jobs.folder import FORMAT
from zlb.membership.grid_membership import GridMembership, find_grid
from zlb.membership.grid_target import GridTarget
from zlb.membership.host_routes import warn_of_down_hosts
from zlb.membership.signing_key import own_key
from zlb.protocols.jobs.choice import Rank, choose_best, explain_refusals, list_cut_off
from zlb.protocols.membership.admission import fingerprint_of
from zlb.wire.job_messages import AskToKeep, KeeperOffer
from zlb.workspace.parts import ProjectParts

if TYPE_CHECKING:
    from zlb.jobs.job_peers import JobPeers

log = logging.getLogger("zlb")

FOREIGN_KEEPER = "%s is not one of the owner's machines, and acts with your rights until the job has ended"


class KeeperChoice(NamedTuple):
    """The machine that keeps a job, and what was learnt of the grid while it was chosen."""

    host: str
    node: NodeId | None = None
    offer: KeeperOffer | None = None
    """These two are None if it is this machine."""
    has_peers: bool = False
    submitter: str = ""
    """This machine's fingerprint, if the job runs on its grid."""
    answered: frozenset[str] = frozenset()
    """The machines that were found."""
    may_lack_python: bool = False
    """Whether some peer runs another minor version of Python than this process."""

    @property
    def has_own_and_other_peers(self) -> bool:
        return self.submitter in self.answered and len(self.answered) > 1


class _Offers:
    """What the peers have answered."""

    def __init__(
        self, peers: JobPeers, key: bytes, project: ProjectParts | None, labels: tuple[str, ...]
    ) -> None:
        replies = peers.ask_each(peers.discover(), AskToKeep(key, PYTHON, FORMAT.version))
        self.all = {
            node: reply.offer or KeeperOffer("", bytes(32), reply.refusal, False, 0, "")
            for node, reply in replies.items()
        }
        self.others = {node: offer for node, offer in self.all.items() if find_machine(node) != peers.machine}
        self._refusals = explain_refusals(
            self.others, project is not None, bool(project and project.others), labels
        )
        self.ranks = {
            node: Rank(offer.stays_on, peers.is_owners_key(offer.key), True, offer.free_bytes)
            for node, offer in self.others.items()
            if node not in self._refusals
        }
        own = [offer for node, offer in self.all.items() if node not in self.others]
        self.stays_on_here = any(offer.stays_on and offer.host == read_host_name() for offer in own)

    def name(self, node: NodeId) -> str:
        return humanize.text(self.all[node].host) or node.partition(".")[0]

    def list_refusals(self, nodes: list[NodeId]) -> str:
        refused = [node for node in nodes if node in self._refusals]
        return "; ".join(f"{self.name(node)}: {humanize.text(self._refusals[node])}" for node in refused)


def choose_keeper(
    target: GridTarget, name: str | None, project: ProjectParts | None = None, labels: tuple[str, ...] = ()
) -> KeeperChoice:
    """`name` is a host name, or the name of a machine in the grid. Raise `ZlbError`."""
    here = read_host_name()
    grid = find_grid(target.state_dir)
    this = NamedMachine(here, here, here)
    if grid is not None:
        this = NamedMachine(fingerprint_of(grid.curve.public), grid.record.name, here)
    if not (target.endpoints and grid):
        if name is not None and not this.is_called(name):
            why = "it runs on this machine only" if grid else "this machine is in no grid"
            raise ZlbError(f"{name} cannot keep the job, because {why}", ExitCode.USAGE)
        return KeeperChoice(here, has_peers=bool(target.endpoints))
    from zlb.jobs.job_peers import JobPeers

    with JobPeers(target.endpoints, target.state_dir) as peers:
        offers = _Offers(peers, own_key(target.state_dir).public, project, labels)
        may_lack_python = peers.list_pythons() not in (set(), {PYTHON})
    warn_of_down_hosts(target.state_dir, offers.all)
    has_peers = target.is_named or bool(offers.all)
    answered = frozenset(map(find_machine, offers.all))
    local = KeeperChoice(here, None, None, has_peers, peers.machine, answered, may_lack_python)
    chosen = _choose_unnamed(offers) if name is None else _find_named(offers, name, this)
    if chosen is None:
        return local
    if name is not None and not offers.ranks[chosen].is_owners:
        check_claimed_name(grid, name, NamedMachine.from_node(chosen, offers.all[chosen].host))
    _warn_of_cut_off(offers, chosen, peers.machine)
    return local._replace(host=offers.name(chosen), node=chosen, offer=offers.all[chosen])


def _warn_of_cut_off(offers: _Offers, keeper: NodeId, submitter: str) -> None:
    if cut_off := list_cut_off(offers.others, keeper, submitter):
        going_on = ", ".join(sorted({offers.name(node) for node in offers.others if node not in cut_off}))
        left_out = ", ".join(sorted(set(map(offers.name, cut_off))))
        text = "without this machine, the job goes on only on %s: its keeper %s has no link with %s"
        log.warning(text, going_on, offers.name(keeper), left_out)


def check_claimed_name(grid: GridMembership, name: str, keeper: NamedMachine) -> None:
    """A colleague's machine may claim the name of one that is switched off. Only the owner's list can show that."""
    from zlb.membership.grid_owner import identify_member, list_members

    if grid.is_owner:
        current = [member for member in list_members(grid) if not member.is_revoked]
        resolve_machine(name, [keeper, *map(identify_member, current)])
    elif name != keeper.full_name:
        log.warning(FOREIGN_KEEPER, keeper.full_name)


def _choose_unnamed(offers: _Offers) -> NodeId | None:
    """Return None if this machine keeps the job."""
    node = choose_best(offers.ranks, offers.stays_on_here)
    if node is None:
        reasons = offers.list_refusals(list(offers.others))
        if not offers.ranks and (reasons or not offers.stays_on_here):
            text = "this machine keeps the job and must stay on, because no other can (%s)"
            log.warning(text, reasons or "none answers")
        return None
    if not offers.ranks[node].stays_on:
        log.warning("%s may not stay on, and the job waits while its keeper is off", offers.name(node))
    if not offers.ranks[node].is_owners:
        log.warning(FOREIGN_KEEPER, offers.name(node))
    return node


def _find_named(offers: _Offers, name: str, this: NamedMachine) -> NodeId | None:
    """Return None if `name` means this machine."""
    machines = {node: NamedMachine.from_node(node, offer.host) for node, offer in offers.others.items()}
    if resolve_machine(name, [this, *machines.values()]) == this:
        return None
    named = [node for node, machine in machines.items() if machine.is_called(name)]
    if not named:
        raise Unreachable(f"no peer called {name} answers that can keep jobs")
    willing = [node for node in named if node in offers.ranks]
    if not willing:
        raise Refused(f"a keeper must stay, and run your functions unconfined. {offers.list_refusals(named)}")
    return max(willing, key=offers.ranks.__getitem__)
