"""Applies committed entries to the state machine, takes and installs snapshots (§5), and releases reads (§6.4)."""

from zlb.core.config import RaftConfig
from zlb.core.events import CommandApplied, ReadConfirmed
from zlb.core.ids import NodeId
from zlb.core.node import Core, Subcore
from zlb.core.replica import Configuration, EntryKind, Index, Snapshot
from zlb.protocols.raft.log import Log
from zlb.protocols.raft.state_machine import StateMachine
from zlb.wire.raft_messages import (
    InstallSnapshot,
)

COMMAND = EntryKind.COMMAND  # a member of an `IntEnum` is slow to look up


class LogApplier(Subcore):
    """The part of a replica that is the same in every role. Entries are applied as soon as they are `committed`."""

    def __init__(self, owner: Core, log: Log, machine: StateMachine, config: RaftConfig) -> None:
        super().__init__(owner)
        self.log = log
        self.machine = machine
        self.config = config
        self.committed: Index = 0
        if log.snapshot is not None:
            machine.restore(log.snapshot.data)
            self.committed = log.snapshot.last_index
        self._applied_bytes = 0
        self._applied_at = 0 if log.snapshot is None else log.snapshot.last_time_ns
        """Log time of the last entry applied."""
        self._tokens: list[tuple[Index, int]] = []
        """Reads of ours whose index is known but not applied yet."""

    def apply(self, index: Index) -> None:
        for at, entry in enumerate(self.log.entries(self.committed + 1, index), self.committed + 1):
            self.committed = at
            self._applied_bytes += len(entry.data)
            self._applied_at = entry.time_ns
            if entry.kind is COMMAND:
                result = self.machine.apply(entry.time_ns, entry.data)
                self._emit(CommandApplied(at, entry.term, result))
        self._answer_reads()
        self._compact_if_long()

    def await_index(self, index: Index, token: int) -> None:
        """Emit `ReadConfirmed(token)` once the entry at `index` is applied."""
        self._tokens.append((index, token))
        self._answer_reads()

    def install(self, install: InstallSnapshot, data: bytes) -> None:
        """Install a leader's snapshot. The log after it stays if it continues it (§5.3)."""
        replaces_log = self.log.term_at(install.last_index) != install.last_term
        snapshot = Snapshot(
            install.last_index,
            install.last_term,
            install.last_time_ns,
            Configuration(tuple(map(NodeId, install.voters)), tuple(map(NodeId, install.learners))),
            data,
            install.last_index,
            replaces_log,
        )
        self.log.take(snapshot)
        self._persist(snapshot)
        self.machine.restore(data)
        self.committed = install.last_index
        self._applied_bytes = 0
        self._applied_at = install.last_time_ns
        self._answer_reads()

    def cut(self, trim_to: Index = 0) -> None:
        term = self.log.term_at(self.committed)
        assert term is not None
        trimmed = max(trim_to, self.log.first - 1, self.committed - self.config.trailing_entries)
        snapshot = Snapshot(
            self.committed,
            term,
            self._applied_at,
            self.log.configuration_at(self.committed),
            self.machine.snapshot(),
            trimmed,
            False,
        )
        self.log.take(snapshot)
        self._persist(snapshot)
        self._applied_bytes = 0

    def _answer_reads(self) -> None:
        waiting = []
        for index, token in self._tokens:
            if index <= self.committed:
                self._emit(ReadConfirmed(token))
            else:
                waiting.append((index, token))
        self._tokens = waiting

    def _compact_if_long(self) -> None:
        """Replace applied entries by a snapshot if they have grown larger than the last snapshot (§5.1)."""
        last = self.log.snapshot
        applied = self.committed
        if last is not None:
            if self._applied_bytes < len(last.data):
                return
            applied -= last.last_index
        if applied >= self.config.snapshot_entries or self._applied_bytes >= self.config.snapshot_bytes:
            self.cut()
