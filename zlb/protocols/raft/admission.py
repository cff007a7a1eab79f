"""Decides when a replica that started with an empty log may vote and count.

Raft assumes that a replica never forgets its term, its vote or an entry that it has acknowledged. One that has lost its
disk has forgotten all three, and cannot tell that from a first start. If it simply voted, it could elect a candidate
that lacks a committed entry. So every replica that starts empty *abstains*, until one of two things admits it:

* **The cluster is new.** Every other voter has asked for a vote with an empty log since we started. A majority is not
  enough, because the absent voter may have the only copy of the log.
* **A leader has brought us up to date.** The leader may have been deposed with the help of our lost vote, so we
  acknowledge nothing until it has answered a read of ours (§6.4). Meanwhile we confirm none of its rounds, so the
  answer proves that a majority of the others follows it. Then our log must reach everything that it has committed, and
  everything that it may believe us to have.

Both use only messages that every release sends. One assumption remains: an election in which the lost disk voted is
over before the replica has been restarted and brought up to date.
"""

import random
from dataclasses import dataclass

from zlb.core.ids import NodeId
from zlb.core.replica import Index, Saved, Term, Vote
from zlb.wire.raft_messages import ReadIndexReply, RequestVote

ABSTAINS = NodeId("(abstains)")
"""Saved as the vote of each term until we are admitted, so that a restart with half of the log admits nobody."""
TOKEN_BITS = 62
"""Our read has a random token, so that an answer to a process before us does not match."""


def must_abstain(saved: Saved) -> bool:
    """Return whether a replica that has saved this was never admitted."""
    if saved.vote.voted_for == ABSTAINS:
        return True
    if saved.snapshot is not None and saved.snapshot.last_index > 0:
        return False
    return saved.vote == Vote(0, None) and not saved.entries


@dataclass(slots=True)
class CatchUp:
    """The progress of an abstaining replica with the leader of `term`."""

    term: Term
    token: int
    target: Index = 0
    """Our log must match the leader's up to here."""
    is_confirmed: bool = False
    """Whether the leader has answered our read."""


class AdmissionEvidence:
    """The evidence for admitting a replica. One that does not abstain only uses it to explain failed elections."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self.empty_voters: dict[NodeId, Term] = {}
        """Replicas whose last request for a vote showed an empty log, and their terms."""
        self.catch_up: CatchUp | None = None

    def on_request_vote(self, src: NodeId, ask: RequestVote) -> None:
        if ask.last_index:
            self.empty_voters.pop(src, None)
        else:
            self.empty_voters[src] = ask.term - 1 if ask.pre else ask.term

    def on_leader_known(self) -> None:
        """Forget the empty logs, which the leader will fill."""
        self.empty_voters.clear()

    def follow(self, term: Term, sent_up_to: Index) -> CatchUp:
        """Note a message of the leader of `term`, which has sent us, or our lost disk, entries up to that index."""
        if self.catch_up is None or self.catch_up.term != term:
            self.catch_up = CatchUp(term, self._rng.getrandbits(TOKEN_BITS))
        if not self.catch_up.is_confirmed:
            self.catch_up.target = max(self.catch_up.target, sent_up_to)
        return self.catch_up

    def on_read_reply(self, reply: ReadIndexReply) -> bool:
        """Return whether `reply` answers our read."""
        if self.catch_up is None or reply.token != self.catch_up.token:
            return False
        self.catch_up.target = max(self.catch_up.target, reply.index)
        self.catch_up.is_confirmed = True
        return True
