"""Which machine keeps a detached job: the one that is most likely to be there in the morning."""

from collections import defaultdict
from collections.abc import Mapping
from typing import NamedTuple

from zlb.core.ids import NodeId, find_machine
from zlb.wire.job_messages import KeeperOffer

SHARES_KEY = "it shares its key with other machines, as the nodes of a cluster do"


class Rank(NamedTuple):
    """The merits of a machine, the most important first. The greatest rank wins."""

    stays_on: bool
    is_owners: bool
    """Whether it is the submitter itself or one of the owner's, so that no colleague gets the submitter's rights."""
    is_elsewhere: bool
    """The submitter may then leave."""
    free_bytes: int


def explain_refusals(offers: Mapping[NodeId, KeeperOffer]) -> dict[NodeId, str]:
    """Return why each of the peers that cannot keep a job cannot.

    Requests to a keeper are addressed to its key. If machines with different disks have that key, the job would be
    stored on one and sought on another.
    """
    hosts: defaultdict[str, set[str]] = defaultdict(set)
    folders: defaultdict[str, set[str]] = defaultdict(set)
    for node, offer in offers.items():
        hosts[find_machine(node)].add(offer.host)
        folders[find_machine(node)].add(offer.state_dir)
    refusals = {}
    for node, offer in offers.items():
        machine = find_machine(node)
        if offer.refusal:
            refusals[node] = offer.refusal
        elif len(hosts[machine] - {""}) > 1 or len(folders[machine] - {""}) > 1:
            refusals[node] = SHARES_KEY
    return refusals


def choose_best(others: Mapping[NodeId, Rank], stays_on_here: bool) -> NodeId | None:
    """Return None if the submitter is the best keeper."""
    here = Rank(stays_on_here, is_owners=True, is_elsewhere=False, free_bytes=0)
    best = max(others, key=others.__getitem__, default=None)
    if best is None or others[best] < here:
        return None
    return best


def list_cut_off(offers: Mapping[NodeId, KeeperOffer], keeper: NodeId, submitter: str) -> list[NodeId]:
    """Return the peers that no chain of links joins with the keeper, once the machine `submitter` has left.

    Return none if a peer does not name its links, because it might join them all.
    """
    return _list_unjoined(offers, find_machine(keeper), without=submitter)


def explain_unfit_standby(
    offers: Mapping[NodeId, KeeperOffer], keeper: NodeId, standby: NodeId, submitter: str
) -> str:
    """Return why a peer that could keep the job cannot be its standby; empty if it can."""
    if standby in list_cut_off(offers, keeper, submitter):
        return "it has no link with the keeper once this machine is off"
    if standby in _list_unjoined(offers, submitter, without=find_machine(keeper)):
        return "it reaches this machine only through the keeper"
    return ""


def _list_unjoined(offers: Mapping[NodeId, KeeperOffer], start: str, without: str) -> list[NodeId]:
    """Return the peers that no chain of links joins with the machine `start`, if the machine `without` is gone."""
    groups = {}
    for node, offer in offers.items():
        if find_machine(node) == without:
            continue
        if offer.linked is None:
            return []
        groups[node] = {find_machine(node), *offer.linked} - {without}
    reached = {start}
    while joined := [node for node, machines in groups.items() if machines & reached]:
        for node in joined:
            reached |= groups.pop(node)
    return list(groups)
