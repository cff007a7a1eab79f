"""Chooses the machine that keeps a detached job."""

from __future__ import annotations

import logging
from typing import NamedTuple

from zlb.calls.host.function_owners import PYTHON
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.grid_errors import Refused, Unreachable
from zlb.core.ids import NodeId, find_machine
from zlb.drivers.system.host_name import read_host_name
from zlb.jobs.job_peers import JobPeers
from zlb.membership.grid_membership import find_grid
from zlb.membership.grid_target import GridTarget
from zlb.membership.signing_key import own_key
from zlb.wire.job_messages import AskToKeep, KeeperOffer

Offers = dict[NodeId, KeeperOffer]

log = logging.getLogger("zlb")


class KeeperChoice(NamedTuple):
    host: str
    node: NodeId | None = None
    offer: KeeperOffer | None = None
    """These two are None if it is this machine."""
    has_peers: bool = False
    submitter: str = ""
    """This machine's fingerprint, if the job runs on its grid."""
    answered: frozenset[str] = frozenset()
    """The machines that were found."""


def choose_keeper(target: GridTarget, name: str | None) -> KeeperChoice:
    """`name` is a host name, or the name of a machine in the grid. Raise `ZlbError`."""
    here, grid = read_host_name(), find_grid(target.state_dir)
    is_here = name is not None and name in (here, grid and grid.record.name)
    if not (target.endpoints and grid):
        if name is not None and not is_here:
            why = "it runs on this machine only" if grid else "this machine is in no grid"
            raise ZlbError(f"{name} cannot keep the job, because {why}", ExitCode.USAGE)
        return KeeperChoice(here, has_peers=bool(target.endpoints))
    with JobPeers(target.endpoints, target.state_dir) as peers:
        replies = peers.ask_each(peers.discover(), AskToKeep(own_key(target.state_dir).public, PYTHON))
    offers = {
        node: reply.offer or KeeperOffer("", bytes(32), reply.refusal, False, 0, "")
        for node, reply in replies.items()
    }
    has_peers = target.is_named or bool(offers)
    local = KeeperChoice(here, None, None, has_peers, peers.machine, frozenset(map(find_machine, offers)))
    others = {node: offer for node, offer in offers.items() if find_machine(node) != peers.machine}
    chosen = _choose_best(others) if name is None else _find_named(others, name, is_here)
    if chosen is None:
        return local
    return local._replace(host=_name(chosen, others[chosen]), node=chosen, offer=others[chosen])


def _choose_best(offers: Offers) -> NodeId | None:
    """Return None if this machine has to keep the job."""
    node = _find_willing(offers)
    if node is None:
        reasons = _list_refusals(offers) or "none answers"
        log.warning("this machine keeps the job and must stay on, because no other can (%s)", reasons)
    elif not offers[node].stays_on:
        log.warning(
            "%s may not stay on, and the job waits while its keeper is off", _name(node, offers[node])
        )
    return node


def _find_named(offers: Offers, name: str, is_here: bool) -> NodeId | None:
    """Return None if `name` means this machine."""
    named = {
        node: offer for node, offer in offers.items() if name in (offer.host, node.partition(".")[0], node)
    }
    if len(set(map(find_machine, named))) + is_here > 1:
        raise ZlbError(
            f"several machines are called {name}: use the name that zlb peers shows", ExitCode.USAGE
        )
    if is_here:
        return None
    if not named:
        raise Unreachable(f"no peer called {name} answers, or it has a zlb before 0.4.0, or is a volunteer")
    node = _find_willing(named)
    if node is None:
        raise Refused(f"a keeper must run your functions unconfined. {_list_refusals(named)}")
    return node


def _find_willing(offers: Offers) -> NodeId | None:
    """Prefer a machine that stays on, and then the one with the most room."""
    willing = [node for node, offer in offers.items() if not offer.refusal]
    return max(willing, key=lambda node: (offers[node].stays_on, offers[node].free_bytes), default=None)


def _list_refusals(offers: Offers) -> str:
    return "; ".join(
        f"{_name(node, offer)}: {humanize.text(offer.refusal)}" for node, offer in offers.items()
    )


def _name(node: NodeId, offer: KeeperOffer) -> str:
    return humanize.text(offer.host) or node.partition(".")[0]
