"""One replica of a log: follower, candidate or leader. § numbers are of Ongaro's thesis.

```
 follower ──timeout──► pre-candidate ──a majority would vote──► candidate ──a majority has voted──► leader
    ▲─────────── any role: a higher term, or a leader is heard; the leader: its majority is silent ───┘
```

Invariants:

* A replica votes at most once in a term, and the vote is durable before it is sent. So a term has at most one leader.
* It votes only for a log that is at least as up to date as its own. So a leader has every committed entry (§3.6.1).
* It counts as having an entry only once that is durable: `Persist` precedes the reply in the list of effects.
* `committed` never decreases while it runs, and entries up to it are applied once, in order.
"""

import random

from msgspec.structs import replace

from zlb.core.config import RaftConfig
from zlb.core.effects import Effect
from zlb.core.events import Notice, RoleChanged
from zlb.core.ids import NodeId
from zlb.core.limits import ENTRY_BYTES_MAX, REPLICAS_MAX, TERMS_AHEAD_MAX
from zlb.core.message import Message
from zlb.core.node import Core
from zlb.core.replica import Append, Configuration, Index, Saved, Term, Vote
from zlb.core.timers import Timers
from zlb.protocols.raft.admission import ABSTAINS, AdmissionEvidence
from zlb.protocols.raft.applier import COMMAND, LogApplier
from zlb.protocols.raft.follower import SnapshotReceiver, accept, well_formed
from zlb.protocols.raft.leader import Leader, PendingRead
from zlb.protocols.raft.log import Log, pack_configuration
from zlb.protocols.raft.majority import majority, members, with_learner, with_voter, without
from zlb.protocols.raft.state_machine import Refusal, Role, StateMachine
from zlb.wire.raft_messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    ReadIndex,
    ReadIndexReply,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
)
from zlb.wire.transport_messages import TransferProgress


class Replica(Core):
    """A member of a cluster that replicates a log. It applies committed entries to `machine`.

    `saved` is what it persisted before; `initial` the configuration of a new cluster, the same for all its founders,
    and empty for one that joins. If it `abstains`, it neither votes nor counts until it is admitted: see `admission`.
    """

    def __init__(
        self,
        me: NodeId,
        saved: Saved,
        initial: Configuration,
        machine: StateMachine,
        config: RaftConfig,
        rng: random.Random,
        abstains: bool = False,
    ) -> None:
        super().__init__()
        self.me = me
        self.machine = machine
        self.config = config
        self.term, self.voted_for = saved.vote
        if abstains:
            self.voted_for = ABSTAINS
        self.admission = AdmissionEvidence(rng)
        self.log = Log(saved, initial)
        self.role = Role.FOLLOWER
        self.known_leader: NodeId | None = None
        self.leader: Leader | None = None
        """Only while we lead."""
        self._applier = LogApplier(self, self.log, machine, config)
        self._rng = rng
        self._timers = Timers()
        self._votes: set[NodeId] = set()
        self._heard_at: int | None = None
        self._receiver = SnapshotReceiver()

    # -- the outside

    def deadline(self) -> int:
        """Return the time in ns at which to call `on_tick`."""
        return self._timers.next()

    def on_start(self, now: int) -> list[Effect]:
        """Called once, first."""
        self._reset_election_timer(now)
        if self.configuration.voters == (self.me,):
            self._admit_if_cluster_is_new()
            self._timers.set("election", now)  # nobody else could be leading
        return self.flush()

    def on_tick(self, now: int) -> list[Effect]:
        """Start an election, or send heartbeats, if it is time."""
        for name in self._timers.due(now):
            match name:
                case "election":
                    self._start_election(now, pre=True, transfer=False)
                case _ if self.leader is None:
                    pass  # the remaining timers are a leader's, and an earlier one in this tick has deposed us
                case "flush":
                    self._replicate(now)
                case "heartbeat":
                    self._broadcast(now)
                    self._replicate(now)
                case "quorum":
                    self._check_quorum(now)
                case "transfer":  # it took too long
                    self.leader.transfer_to = None
        return self.flush()

    def on_message(self, now: int, src: NodeId, message: Message) -> list[Effect]:
        """Handle a message of another replica."""
        if getattr(message, "term", 0) > self.term + TERMS_AHEAD_MAX:
            return self.flush()
        match message:
            case RequestVote():
                self._on_request_vote(now, src, message)
            case RequestVoteReply():
                self._on_vote_reply(now, src, message)
            case AppendEntries():
                self._on_append_entries(now, src, message)
            case AppendEntriesReply():
                if leader := self._check_reply_term(now, message.term):
                    leader.on_append_reply(now, src, message)
                    self._advance(now)
            case InstallSnapshot():
                self._on_install_snapshot(now, src, message)
            case InstallSnapshotReply():
                if leader := self._check_reply_term(now, message.term):
                    leader.on_snapshot_reply(now, src, message)
                    self._advance(now)
            case TimeoutNow(term):
                may_vote = self.me in self.configuration.voters and not self.abstains
                if term == self.term and self.role is Role.FOLLOWER and may_vote:
                    self._start_election(now, pre=False, transfer=True)
            case ReadIndex(token):
                self._read(now, src, token)
            case ReadIndexReply(token, index):
                if not self.admission.on_read_reply(message):
                    self._applier.await_index(index, token)
        return self.flush()

    def on_progress(self, now: int, src: NodeId, progress: TransferProgress) -> None:
        """Count entries or a snapshot in transit as a heartbeat. Reads and commits still need real replies."""
        if progress.kind not in (AppendEntries, InstallSnapshot):
            return
        if self.leader is not None and src in self.leader.progress:
            self.leader.progress[src].heard_at = now
        elif self.role is Role.FOLLOWER and self.known_leader in (src, None):
            self._heard_at = now
            self._reset_election_timer(now)

    def propose(self, now: int, command: bytes) -> tuple[Index, Term] | Refusal:
        """Append a command. Return its index, if it is ever committed, or why it was refused.

        `CommandApplied` follows once it is; should another entry be committed at that index, it never will be.
        Entries proposed in one go travel together: they leave with the next tick, which is due at once.
        """
        if self.leader is None:
            return Refusal.NOT_LEADER
        if self.leader.transfer_to is not None:
            return Refusal.TRANSFERRING
        if len(command) > ENTRY_BYTES_MAX:
            return Refusal.TOO_LARGE
        index = self.leader.append(now, COMMAND, command)
        self._timers.set("flush", now)
        return index, self.term

    def read(self, now: int, token: int) -> list[Effect]:
        """Begin a read. `ReadConfirmed(token)` follows, or nothing if a message was lost (§6.4)."""
        self._read(now, self.me, token)
        return self.flush()

    def add(self, now: int, node: NodeId) -> Index | Refusal:
        """Add `node` as a learner; or, if it is one, as a voter (§4.2.1)."""
        configuration = self.configuration
        if self.leader is None:
            return Refusal.NOT_LEADER
        if node in configuration.voters:
            return Refusal.NO_CHANGE
        if node not in configuration.learners:
            if len(members(configuration)) >= REPLICAS_MAX:
                return Refusal.FULL
            return self._change(now, with_learner(configuration, node))
        if not self.leader.caught_up(node):
            return Refusal.NOT_CAUGHT_UP
        return self._change(now, with_voter(configuration, node))

    def remove(self, now: int, node: NodeId) -> Index | Refusal:
        """Remove `node`, which may be the leader itself (§4.2.2)."""
        configuration = self.configuration
        if self.leader is not None and configuration.voters == (node,):
            return Refusal.LAST_VOTER
        return self._change(now, without(configuration, node))

    def transfer(self, now: int, node: NodeId) -> Refusal | None:
        """Hand leadership over to a voter. It is given up after an election timeout (§3.10)."""
        if self.leader is None:
            return Refusal.NOT_LEADER
        if node == self.me or node not in self.configuration.voters:
            return Refusal.NO_CHANGE
        self.leader.transfer_to = node
        self._timers.set("transfer", now + self.config.election_ns_min)
        self._timers.set("heartbeat", now)  # its reply tells whether the other has everything
        return None

    def cut(self, trim_to: Index = 0) -> list[Effect]:
        """Replace all applied entries, at least one, by a snapshot. None up to `trim_to` is kept for slow followers."""
        self._applier.cut(trim_to)
        return self.flush()

    @property
    def abstains(self) -> bool:
        return self.voted_for == ABSTAINS

    @property
    def committed(self) -> Index:
        return self._applier.committed

    @property
    def configuration(self) -> Configuration:
        """The latest configuration in the log, committed or not."""
        return self.log.configuration[1]

    # -- elections (§3.4)

    def _reset_election_timer(self, now: int) -> None:
        least = self.config.election_ns_min
        self._timers.set("election", now + self._rng.randint(least, 2 * least - 1))

    def _start_election(self, now: int, pre: bool, transfer: bool) -> None:
        self._reset_election_timer(now)
        if self.leader is not None or self.me not in self.configuration.voters:
            return
        self.known_leader = None
        self._votes = {self.me}
        if pre:
            self._become(Role.PRE_CANDIDATE)
        else:
            self._set_term(self.term + 1, self.me)
            self._become(Role.CANDIDATE)
        term = self.term + 1 if pre else self.term
        for voter in self.configuration.voters:
            if voter != self.me:
                self._send(voter, RequestVote(term, pre, transfer, self.log.last, self.log.last_term))
        self._count_votes(now)

    def _on_request_vote(self, now: int, src: NodeId, ask: RequestVote) -> None:
        if src in self.configuration.voters:
            self.admission.on_request_vote(src, ask)
            self._admit_if_cluster_is_new()
        if self.abstains:
            return
        if self._has_leader(now) and not ask.transfer:
            # §4.2.3: a replica that hears a leader does not help to depose it, and a removed member cannot disturb.
            if ask.term > self.term or ask.pre:
                self._send(src, RequestVoteReply(self.term, ask.pre, False))
            return
        up_to_date = (ask.last_term, ask.last_index) >= (self.log.last_term, self.log.last)
        if ask.pre:
            granted = up_to_date and ask.term > self.term
            self._send(src, RequestVoteReply(ask.term if granted else self.term, True, granted))
            return
        if ask.term > self.term:
            self._become_follower(now, ask.term, None)
        is_current = ask.term == self.term
        is_free_to_vote = self.role is Role.FOLLOWER and self.voted_for in (None, src)
        granted = is_current and is_free_to_vote and up_to_date
        if granted:
            if self.voted_for is None:
                self._set_term(self.term, src)
            self._reset_election_timer(now)
        self._send(src, RequestVoteReply(self.term, False, granted))

    def _on_vote_reply(self, now: int, src: NodeId, reply: RequestVoteReply) -> None:
        if not reply.granted and reply.term > self.term:
            self._become_follower(now, reply.term, None)
            return
        wanted = Role.PRE_CANDIDATE if reply.pre else Role.CANDIDATE
        term = self.term + 1 if reply.pre else self.term
        if reply.granted and self.role is wanted and reply.term == term:
            self._votes.add(src)
            self._count_votes(now)

    def _count_votes(self, now: int) -> None:
        # An abstaining replica asks for pre-votes only to tell the others how long its log is.
        if self.abstains or not majority(self.configuration.voters, self._votes):
            return
        if self.role is Role.PRE_CANDIDATE:
            self._start_election(now, pre=False, transfer=False)
        elif self.role is Role.CANDIDATE:
            self._become_leader(now)

    def _become_leader(self, now: int) -> None:
        self.leader = Leader(self.me, self.term, self.log, self.config, self._send, self.log.last)
        self.leader.committed = self.committed
        self.known_leader = self.me
        self.admission.on_leader_known()
        self._become(Role.LEADER)
        self.leader.begin(now)
        self._timers.cancel("election")
        self._timers.set("quorum", now + self.config.election_ns_min)
        self._broadcast(now)
        self._replicate(now)

    def _become_follower(self, now: int, term: Term, leader: NodeId | None) -> None:
        """Follow `term`, and its leader if that is known."""
        if self.leader is not None:
            self._step_down()
        if term > self.term:
            self._set_term(term, ABSTAINS if self.abstains else None)
        self.known_leader = leader
        self._become(Role.FOLLOWER)
        self._reset_election_timer(now)

    def _step_down(self) -> None:
        """Stop leading. Entries that were neither sent nor saved are removed."""
        assert self.leader is not None
        if self.leader.persisted < self.log.last:
            self.log.truncate(self.leader.persisted + 1)
        self.leader = None
        for name in ("heartbeat", "quorum", "transfer", "flush"):
            self._timers.cancel(name)

    def _set_term(self, term: Term, voted_for: NodeId | None) -> None:
        self.term, self.voted_for = term, voted_for
        self._persist(Vote(term, voted_for))

    def _become(self, role: Role) -> None:
        self.role = role
        self._emit(RoleChanged(role.value, self.term, self.known_leader))

    def _has_leader(self, now: int) -> bool:
        """Return whether we lead, or have heard our leader within the shortest election timeout."""
        if self.leader is not None:
            return True
        if self.known_leader is None or self._heard_at is None:
            return False
        return now - self._heard_at < self.config.election_ns_min

    # -- admission after a start with an empty log

    def _admit_if_cluster_is_new(self) -> None:
        if not self.abstains or self.log.last > 0:
            return
        empty = self.admission.empty_voters
        others = [node for node in self.configuration.voters if node != self.me]
        if all(node in empty for node in others):
            # A lost disk may have voted in any term so far.
            self._set_term(max([self.term, *empty.values()]), self.me)

    def _may_acknowledge(self, leader: NodeId, sent_up_to: Index) -> bool:
        """Return whether we may answer the leader. If not, ask it to prove that it still leads."""
        if not self.abstains:
            return True
        if self.admission.catch_up is None and self.me in self.configuration.voters:
            why = "started with an empty log, and does not vote until a leader has brought it up to date"
            self._emit(Notice(f"{self.me} {why}"))
        catch_up = self.admission.follow(self.term, sent_up_to)
        if not catch_up.is_confirmed:
            self._send(leader, ReadIndex(catch_up.token))
        return catch_up.is_confirmed

    def _admit_if_caught_up(self, leader: NodeId, match: Index) -> None:
        catch_up = self.admission.catch_up
        if self.abstains and catch_up is not None and match >= catch_up.target:
            self._set_term(self.term, leader)
            if self.me in self.configuration.voters:
                self._emit(Notice(f"{self.me} is up to date, and votes from now on"))

    def _acknowledge(self, leader: NodeId, reply: AppendEntriesReply | InstallSnapshotReply) -> None:
        """Send a reply. While we abstain, it confirms no round, so the leader serves no read on our word."""
        self._send(leader, replace(reply, round=0) if self.abstains else reply)

    # -- following (§3.5)

    def _on_append_entries(self, now: int, src: NodeId, append: AppendEntries) -> None:
        if append.term < self.term:
            self._send(src, AppendEntriesReply(self.term, False, 0, 0, append.round))
            return
        if not well_formed(append):
            return
        self._hear(now, src, append.term)
        if not self._may_acknowledge(src, append.previous_index):
            return
        reply, record = accept(self.log, self.committed, self.term, append)
        if record is not None:
            self._persist(record)
        if reply.success:
            self._admit_if_caught_up(src, reply.index)
        self._acknowledge(src, reply)
        if reply.success:
            self._commit(now, min(append.commit, reply.index))

    def _on_install_snapshot(self, now: int, src: NodeId, install: InstallSnapshot) -> None:
        if install.term < self.term:
            self._send(src, InstallSnapshotReply(self.term, install.last_index, 0, install.round))
            return
        self._hear(now, src, install.term)
        if not self._may_acknowledge(src, install.last_index):
            return
        received = install.size
        if install.last_index > self.committed:
            received, data = self._receiver.add(install)
            if data is not None:
                self._applier.install(install, data)
        self._acknowledge(src, InstallSnapshotReply(self.term, install.last_index, received, install.round))

    def _hear(self, now: int, leader: NodeId, term: Term) -> None:
        """Note that the leader of `term`, which is not below ours, is alive."""
        assert self.role is not Role.LEADER or term > self.term, f"two leaders in term {term}"
        follows_it = self.role is Role.FOLLOWER and self.known_leader == leader
        if term > self.term or not follows_it:
            self._become_follower(now, term, leader)
        self.admission.on_leader_known()
        self._heard_at = now
        self._reset_election_timer(now)

    # -- leading

    def _check_reply_term(self, now: int, term: Term) -> Leader | None:
        """Return our state as leader if we lead in the `term` of a reply. Step down if that term is higher."""
        if term > self.term:
            self._become_follower(now, term, None)
        return self.leader if term == self.term else None

    def _broadcast(self, now: int) -> None:
        assert self.leader is not None
        self.leader.broadcast()
        self._timers.set("heartbeat", now + self.config.heartbeat_ns)

    def _replicate(self, now: int) -> None:
        """Send new entries, and make them durable meanwhile. From then on we count as a member that has them (§10.2.1).

        Nothing is committed and no read is answered before that, so that a read sees all of the state.
        """
        leader = self.leader
        assert leader is not None
        if any(read.round > leader.round for read in leader.reads):
            self._broadcast(now)
        leader.replicate()
        if leader.persisted < self.log.last:
            self._persist(Append(leader.persisted + 1, self.log.tail(leader.persisted + 1)))
            leader.persisted = self.log.last
        self._advance(now)

    def _advance(self, now: int) -> None:
        """Commit what a majority has, and answer reads that a majority has confirmed."""
        leader = self.leader
        if leader is None:
            return
        self._commit(now, leader.majority_holds())
        if self.leader is None:  # we have just committed our own removal
            return
        for read in leader.confirmed_reads():
            self._confirm(read.asker, read.token, read.index)

    def _check_quorum(self, now: int) -> None:
        assert self.leader is not None
        if self.leader.has_quorum(now):
            self._timers.set("quorum", now + self.config.election_ns_min)
        else:
            self._become_follower(now, self.term, None)

    def _change(self, now: int, configuration: Configuration) -> Index | Refusal:
        leader = self.leader
        if leader is None:
            return Refusal.NOT_LEADER
        if leader.transfer_to is not None:
            return Refusal.TRANSFERRING
        if configuration == self.configuration:
            return Refusal.NO_CHANGE
        if not leader.may_change():
            return Refusal.CHANGE_PENDING
        self._timers.set("flush", now)
        return leader.configure(now, configuration, pack_configuration(configuration))

    # -- reads (§6.4)

    def _read(self, now: int, asker: NodeId, token: int) -> None:
        if self.leader is not None:
            index = max(self.committed, self.leader.noop)
            self.leader.reads.append(PendingRead(self.leader.round + 1, index, asker, token))
            self._timers.set("flush", now)
        elif asker == self.me and self.known_leader is not None:
            self._send(self.known_leader, ReadIndex(token))

    def _confirm(self, asker: NodeId, token: int, index: Index) -> None:
        if asker == self.me:
            self._applier.await_index(index, token)
        else:
            self._send(asker, ReadIndexReply(token, index))

    # -- applying (§3.5, §5)

    def _commit(self, now: int, index: Index) -> None:
        """Apply committed entries up to `index`."""
        if index <= self.committed:
            return
        self._applier.apply(index)
        if self.leader is not None:
            self.leader.committed = self.committed
        self._leave_if_removed(now)

    def _leave_if_removed(self, now: int) -> None:
        """Step down once a configuration without us is committed (§4.2.2)."""
        at, configuration = self.log.configuration
        is_removed = at <= self.committed and self.me not in configuration.voters
        if self.leader is not None and is_removed:
            self.leader.broadcast()  # so that the others learn of the commit
            self._become_follower(now, self.term, None)
