"""Compares the `--cluster` lists of a cluster's founders.

Each founder saves its own list as its first Raft configuration. With different lists they would share one log but
count different majorities, and could lose committed jobs. So a founder sends its list in HELLO and WELCOME until its
cluster has formed, that is, until it knows the cluster id.

* A founder takes no part in elections while it is linked with a founder whose list differs.
* A formed cluster refuses such a founder and continues.
* A refused founder saves the refusal. Otherwise several of them would form a second cluster as soon as the first fell
  silent, and accept jobs that it never learns of. Even with a new list, which may be wrong again, such a founder only
  joins a formed cluster that accepts it.

`raft.admission` keeps founders that have lost their logs from forming a second cluster.

Members are identified by name, because endpoints change. A mistyped host name can then cost a link, but cannot change
the majority.
"""

import re
from collections.abc import Mapping
from typing import NamedTuple

from msgspec.structs import replace

from zlb.core import endpoints
from zlb.core.effects import Effect, Emit, Send
from zlb.core.errors import ErrorCode
from zlb.core.events import Notice
from zlb.core.humanize import clip
from zlb.core.ids import NodeId
from zlb.core.node import Core
from zlb.core.replica import FoundingRefused
from zlb.protocols.membership.links import Links
from zlb.protocols.raft.majority import members
from zlb.protocols.raft.replica import Replica
from zlb.protocols.tracker.registry import Registry
from zlb.wire.messages import ErrorReply, Hello, Welcome
from zlb.wire.raft_messages import RaftMessage

Founders = Mapping[NodeId, str]
"""Endpoints by tracker name. An endpoint is empty if it is unknown."""

ADVICE = "restart with the same --cluster everywhere, keeping --data"
ADVICE_IF_GONE = "if that cluster is gone for good, start with an empty --data"


class Difference(NamedTuple):
    """How two lists differ. It is no conflict if they may only spell the same hosts differently."""

    text: str
    is_conflict: bool


def compare_lists(me: str, ours: Founders, other: str, theirs: Founders) -> Difference:
    """Compare the lists of `me` and `other`, ignoring their order."""
    parts, is_conflict = [], ours.keys() != theirs.keys()
    if only_ours := sorted(ours.keys() - theirs.keys()):
        parts.append(f"{me} lists {', '.join(only_ours)} but {other} does not")
    if only_theirs := sorted(theirs.keys() - ours.keys()):
        parts.append(f"{other} lists {', '.join(only_theirs)} but {me} does not")
    for node in sorted(ours.keys() & theirs.keys()):
        # Keys are optional in a list, and the transport verifies them.
        here, there = endpoints.shown(ours[node]), endpoints.shown(theirs[node])
        if here and there and here != there:
            parts.append(f"{me} lists {node}={here} but {other} lists {node}={there}")
            is_conflict |= not _may_be_aliases(here, there)
    return Difference(", ".join(parts), is_conflict)


def _may_be_aliases(first: str, second: str) -> bool:
    """Return whether the ports are equal, and a host is a DNS name or a wildcard, which a core cannot resolve."""
    return first.rpartition(":")[2] == second.rpartition(":")[2] and any(
        endpoints.is_wildcard(endpoint) or not re.fullmatch(r"tcp://([\d.]+|\[.*\]):\d+", endpoint)
        for endpoint in (first, second)
    )


class Founding(Core):
    """Decides with which trackers Raft messages must not be exchanged because their lists differ from `founders`."""

    def __init__(
        self,
        founders: Founders,
        refused: FoundingRefused | None,
        links: Links,
        replica: Replica,
        registry: Registry,
    ) -> None:
        super().__init__()
        self._founders, self._links, self._replica, self._registry = founders, links, replica, registry
        self._incarnations: dict[NodeId, int] = {}
        """Of linked trackers: a late handshake of a previous process may carry a list that was corrected since."""
        self._conflicts: dict[NodeId, str] = {}
        """Linked founders whose list differs, and how."""
        self._refused = refused
        """The last refusal by a formed cluster, perhaps from before a restart. It is void once we have a cluster id."""
        self._reported: dict[NodeId, str] = {}

    @property
    def obstacle(self) -> str:
        """Why this founder must not help to form a cluster; empty if it may."""
        if self._registry.history or not (self._conflicts or self._refused):
            return ""
        if self._refused and self._is_unchanged(self._refused):
            return f"{self._refused.why}; {ADVICE_IF_GONE}"
        if any(map(self._has_formed, self._replica.configuration.voters)):
            return ""  # our cluster has formed, and may need us for its majority
        if self._refused:
            return (
                f"waiting for the running cluster that refused the previous --cluster list; {ADVICE_IF_GONE}"
            )
        return next(iter(self._conflicts.values()))

    def on_start(self) -> list[Effect]:
        if obstacle := self.obstacle:
            self._emit(Notice(f"{self._links.me} accepts no jobs yet: {obstacle}"))
        return self.flush()

    def excludes(self, node: NodeId) -> bool:
        """Return whether Raft messages from and to `node` are dropped."""
        if not (self._conflicts or self._refused) or self._has_formed(node):
            return False  # a formed cluster makes the decision itself
        if node in self._replica.configuration.learners:
            return False  # `zlb tracker add` overrides its list
        return node in self._conflicts or bool(self.obstacle)

    def filter(self, send: Send) -> list[Effect]:
        """Add our list to an outgoing handshake, and drop Raft messages to excluded trackers."""
        message = send.message
        if isinstance(message, RaftMessage) and self.excludes(NodeId(send.to)):
            return []
        if not self._registry.history and isinstance(message, Hello | Welcome):
            return [Send(send.to, replace(message, founders=tuple(sorted(self._founders.items()))))]
        return [send]

    def on_handshake(self, message: Hello | Welcome) -> list[Effect]:
        """Compare lists, after `Links` has handled the message. Handshakes are repeated, and so are refusals."""
        node = NodeId(message.node)
        if not message.cluster or message.cluster != self._links.cluster_of(node):
            return []
        if message.incarnation < self._incarnations.get(node, 0):
            return []
        self._incarnations[node] = message.incarnation
        self._conflicts.pop(node, None)
        if not message.founders or self._has_formed(node) or node in self._replica.configuration.learners:
            return []
        theirs = {NodeId(name): endpoint for name, endpoint in message.founders}
        if self._registry.history:
            self._check_newcomer(node, theirs)
        elif self._founders:
            self._check_founder(node, theirs)
        return self.flush()

    def on_refused(self, node: NodeId, detail: str) -> list[Effect]:
        if effects := self.remember_refusal(node, detail):
            effects.append(Emit(Notice(f"{self._links.me} is refused and accepts no jobs: {detail}")))
        return effects

    def remember_refusal(self, node: NodeId, why: str) -> list[Effect]:
        """Save that the tracker `node` has refused our list. Return nothing if that is no news."""
        is_known = self._refused is not None and self._is_unchanged(self._refused)
        if not is_known and not self._registry.history and self._links.cluster_of(node):
            self._refused = FoundingRefused(tuple(sorted(self._founders.items())), why)
            self._persist(self._refused)
        return self.flush()

    def on_lost(self, node: NodeId) -> None:
        for by_node in (self._incarnations, self._conflicts, self._reported):
            by_node.pop(node, None)

    def _is_unchanged(self, refused: FoundingRefused) -> bool:
        return not compare_lists("", self._founders, "", dict(refused.founders)).text

    def _has_formed(self, node: NodeId) -> bool:
        return bool(self._links.identity_of(node).history)

    def _check_founder(self, node: NodeId, theirs: Founders) -> None:
        text, is_conflict = compare_lists(self._links.me, self._founders, node, theirs)
        if is_conflict:
            why = self._conflicts[node] = f"the --cluster lists differ: {text}; {ADVICE}"
            self._report(node, f"{self._links.me} accepts no jobs yet: {why}")
        else:
            self._warn_about_aliases(node, text)

    def _check_newcomer(self, node: NodeId, theirs: Founders) -> None:
        """Accept our own list or that of the current members, which may have changed since the cluster formed."""
        current = {
            member: self._founders.get(member) or self._registry.trackers.get(member, "")
            for member in members(self._replica.configuration)
        }
        for ours in (self._founders, current | self._registry.trackers, current):
            text, is_conflict = compare_lists("the running cluster", ours, node, theirs)
            if not is_conflict:
                self._warn_about_aliases(node, text)
                return
        advice = f"correct the --cluster of {node} and restart it, keeping --data"
        if node not in current:
            advice = f"'zlb tracker add {node}={self._links.listen_of(node)}' makes it a member"
        why = self._conflicts[node] = f"the --cluster lists differ: {text}; {advice}"
        self._report(node, f"{node} is refused: {why}")
        detail = clip(why)
        self._send(node, ErrorReply(ErrorCode.WRONG_FOUNDERS, detail))

    def _warn_about_aliases(self, node: NodeId, difference: str) -> None:
        if difference:
            self._report(
                node, f"the --cluster lists differ in host names, assumed to be aliases: {difference}"
            )

    def _report(self, node: NodeId, text: str) -> None:
        if self._reported.get(node) != text:
            self._reported[node] = text
            self._emit(Notice(text))
