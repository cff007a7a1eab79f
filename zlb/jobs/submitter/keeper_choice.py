"""Asks the peers who would keep a detached job. `protocols/jobs/choice.py` ranks them."""

import logging
import os
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from zlb.calls.packing.resources import STANDBY_VARIABLE
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.grid_errors import Refused, Unreachable
from zlb.core.ids import NodeId, find_machine
from zlb.core.machine_names import NamedMachine, resolve_machine
from zlb.drivers.system.host_name import read_host_name
from zlb.jobs.folder import FORMAT, Partner
from zlb.membership.addresses import find_owner_key
from zlb.membership.bans import read_bans
from zlb.membership.grid_membership import GridMembership, find_grid
from zlb.membership.grid_target import GridTarget
from zlb.membership.signing_key import own_key
from zlb.protocols.jobs.choice import Rank, choose_best, explain_refusals, explain_unfit_standby, list_cut_off
from zlb.protocols.membership.admission import fingerprint_of
from zlb.wire.capabilities import CURRENT, Capability
from zlb.wire.job_messages import AskToKeep, KeeperOffer

if TYPE_CHECKING:
    from zlb.jobs.job_peers import JobPeers

log = logging.getLogger("zlb")

BANNED = "it is banned (see zlb grid bans)"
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
    holders: tuple[Partner, ...] = ()
    """With a standby: the keeper, and the standby."""
    own_machines: frozenset[str] = frozenset()
    """The other machines that may store the user's environment with a job."""

    def describe(self) -> str:
        if self.holders:
            return f"{self.host}, with {self.holders[1].host} as its standby"
        return self.host

    @property
    def has_own_and_other_peers(self) -> bool:
        return self.submitter in self.answered and len(self.answered) > 1


class _Offers:
    """What the peers have answered."""

    def __init__(
        self,
        peers: JobPeers,
        state_dir: Path,
        is_search: bool,
    ) -> None:
        key = own_key(state_dir).public
        replies = peers.ask_each(peers.discover(), AskToKeep(key, CURRENT.python, FORMAT.version))
        self.all = {
            node: reply.offer or KeeperOffer("", bytes(32), reply.refusal, False, 0, "")
            for node, reply in replies.items()
        }
        self.others = {node: offer for node, offer in self.all.items() if find_machine(node) != peers.machine}
        self._refusals = explain_refusals(self.others)
        banned = read_bans(state_dir)
        self._refusals |= {node: BANNED for node in self.others if find_machine(node) in banned}
        self._routes = peers.list_direct_routes()
        self.ranks = {
            node: Rank(offer.stays_on, peers.is_owners_key(offer.key), True, offer.free_bytes)
            for node, offer in self.others.items()
            if node not in self._refusals
        }
        own = [offer for node, offer in self.all.items() if node not in self.others]
        self.may_keep_here = not is_search or any(not offer.refusal for offer in own)
        """A search runs for so long that a peer has to restart its runner."""
        stays_on = any(offer.stays_on and offer.host == read_host_name() for offer in own)
        self.stays_on_here = stays_on and self.may_keep_here

    def name(self, node: NodeId) -> str:
        return humanize.text(self.all[node].host) or node.partition(".")[0]

    def describe(self, node: NodeId) -> Partner:
        offer = self.all[node]
        return Partner(
            find_machine(node), self.name(node), offer.key, offer.state_dir, self._routes.get(node, "")
        )

    def list_refusals(self, nodes: list[NodeId]) -> str:
        refused = [node for node in nodes if node in self._refusals]
        return "; ".join(f"{self.name(node)}: {humanize.text(self._refusals[node])}" for node in refused)


def choose_keeper(
    target: GridTarget,
    name: str | None,
    has_standby: bool = False,
    is_search: bool = False,
) -> KeeperChoice:
    """`name` is a host name, or the name of a machine in the grid. Raise `ZlbError`."""
    here = read_host_name()
    grid = find_grid(target.state_dir)
    this = NamedMachine(here, here, here)
    if grid is not None:
        this = NamedMachine(fingerprint_of(grid.curve.public), grid.record.name, here)
    if not (target.endpoints and grid):
        why = "it runs on this machine only" if grid else "this machine is in no grid"
        if has_standby:
            raise refuse_standby(why)
        if name is not None and not this.is_called(name):
            raise ZlbError(f"{name} cannot keep the job, because {why}", ExitCode.USAGE)
        return KeeperChoice(here, has_peers=bool(target.endpoints))
    from zlb.jobs.job_peers import JobPeers
    from zlb.membership.host_routes import warn_of_down_hosts

    with JobPeers(target.endpoints, target.state_dir) as peers:
        offers = _Offers(peers, target.state_dir, is_search)
        may_lack_python = peers.list_pythons() not in (set(), {CURRENT.python})
        own_peers = set(peers.select_own(offers.others))
        own_peers.difference_update(peers.list_lacking(Capability.JOB_VARIABLES, offers.others))
    warn_of_down_hosts(target.state_dir, offers.all)
    has_peers = target.is_named or bool(offers.all)
    answered = frozenset(map(find_machine, offers.all))
    local = KeeperChoice(here, None, None, has_peers, peers.machine, answered, may_lack_python)
    if name is not None:
        chosen = _find_named(offers, name, this)
    elif has_standby:
        chosen = _choose_other(offers)
    elif is_search:
        chosen = _choose_for_search(offers, grid)
    else:
        chosen = _choose_unnamed(offers)
    if chosen is None and has_standby:
        raise refuse_standby("its keeper must then be another machine than this one")
    if chosen is None:
        return local
    if name is not None and not offers.ranks[chosen].is_owners:
        check_claimed_name(grid, name, NamedMachine.from_node(chosen, offers.all[chosen].host))
    if has_standby:
        standby = _choose_standby(offers, chosen, peers.machine)
        local = local._replace(holders=(offers.describe(chosen), offers.describe(standby)))
    _warn_of_cut_off(offers, chosen, peers.machine)
    own_machines = frozenset(map(find_machine, own_peers))
    return local._replace(
        host=offers.name(chosen), node=chosen, offer=offers.all[chosen], own_machines=own_machines
    )


def is_standby_wanted(given: bool | None) -> bool:
    if given is not None:
        return given
    text = os.environ.get(STANDBY_VARIABLE, "")
    if text not in ("", "0", "1"):
        raise ZlbError(f"{STANDBY_VARIABLE} must be 0 or 1, not {text!r:.40}", ExitCode.USAGE)
    return text == "1"


def refuse_standby(why: str) -> ZlbError:
    text = f"the job cannot have a standby, because {why}"
    if os.environ.get(STANDBY_VARIABLE) == "1":
        text += f". --no-standby or standby=False overrides {STANDBY_VARIABLE}"
    return ZlbError(text, ExitCode.USAGE)


def refuse_search(reasons: str) -> ZlbError:
    remedy = "Start zlb peer here, or on another machine of yours that stays on"
    return Unreachable(f"no peer can keep the search ({reasons or 'none answers that could'}). {remedy}")


def _choose_other(offers: _Offers) -> NodeId:
    """Return the best keeper that is not this machine."""
    if not offers.ranks:
        reasons = offers.list_refusals(list(offers.others)) or "none answers"
        raise refuse_standby(f"that takes two other machines that can keep it ({reasons})")
    node = max(offers.ranks, key=offers.ranks.__getitem__)
    _warn_if_foreign(offers, node)
    return node


def _choose_standby(offers: _Offers, keeper: NodeId, submitter: str) -> NodeId:
    others = [node for node in offers.others if find_machine(node) != find_machine(keeper)]
    reasons = [offers.list_refusals(others)]
    willing = [node for node in others if node in offers.ranks]
    for node in sorted(willing, key=offers.ranks.__getitem__, reverse=True):
        why = explain_unfit_standby(offers.others, keeper, node, submitter)
        if not why:
            _warn_if_foreign(offers, node)
            return node
        reasons.append(f"{offers.name(node)}: {why}")
    details = "; ".join(filter(None, reasons)) or "no other answers, and this one does not count"
    raise refuse_standby(f"no second machine suits besides its keeper, {offers.name(keeper)} ({details})")


def _warn_if_foreign(offers: _Offers, node: NodeId) -> None:
    if not offers.ranks[node].is_owners:
        log.warning(FOREIGN_KEEPER, offers.name(node))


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


def _choose_for_search(offers: _Offers, grid: GridMembership) -> NodeId | None:
    """A search cannot move, so the user must know beforehand which machine has to stay on: the grid's first."""
    if grid.is_owner and offers.stays_on_here:
        return None
    first = fingerprint_of(find_owner_key(grid.record))
    for node, rank in offers.ranks.items():
        if rank.stays_on and find_machine(node) == first:
            return node
    return _choose_unnamed(offers)


def _choose_unnamed(offers: _Offers) -> NodeId | None:
    """Return None if this machine keeps the job."""
    node = choose_best(offers.ranks, offers.stays_on_here)
    if node is None and not offers.may_keep_here:
        if not offers.ranks:
            raise refuse_search(offers.list_refusals(list(offers.all)))
        node = max(offers.ranks, key=offers.ranks.__getitem__)
    if node is None:
        reasons = offers.list_refusals(list(offers.others))
        if not offers.ranks and (reasons or not offers.stays_on_here):
            text = "this machine keeps the job and must stay on, because no other can (%s)"
            log.warning(text, reasons or "none answers")
        return None
    if not offers.ranks[node].stays_on:
        log.warning("%s may not stay on, and the job waits while its keeper is off", offers.name(node))
    _warn_if_foreign(offers, node)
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
