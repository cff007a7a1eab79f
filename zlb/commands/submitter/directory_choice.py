"""Decides which commands run in the submitter's directory, and tells the user. Attached and detached runs share it."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Sequence
from typing import NamedTuple

from zlb.calls.exchange.host_variables import RESERVED_THREAD_VARIABLES, belongs_to_host
from zlb.calls.shared import Shared
from zlb.commands.line.placeholders import Item
from zlb.commands.line.references import PathFinder
from zlb.commands.shared_directory import DirectoryProof, OutputProof
from zlb.commands.submitter.plan import CommandPlan
from zlb.workspace.outside_paths import is_temporary
from zlb.workspace.sharing_tokens import SharingTokens

ANYWHERE = (
    "commands name no path here, so they run anywhere, in an empty directory. "
    "To use yours, pass --workdir . or --project"
)
PEERS_PATHS = (
    "commands run anywhere, in an empty directory, and a path that does not exist here means the peer's own: %s. "
    "To use yours, pass --workdir . or --project"
)
UNRETURNED = (
    "commands write into %r, which means the peer's own. Unless peers share it, name the files in --return"
)
PATHS_NAMED_MAX = 5
TO_USE_VOLUNTEERS = "To use any machine, name the files in --send and --return, or pass --workdir ..."
TO_RUN_ANYWHERE = (
    "To use any machine, pass --project, name the files in --send and --return, or pass --workdir ..."
)

log = logging.getLogger("zlb")


class DirectoryAccess(NamedTuple):
    """The machines that run the commands which need a directory."""

    proof: DirectoryProof | None
    """None if only this machine does."""
    limitation: str = ""
    """Which machines are left out, if that is known of any."""


RequireDirectory = Callable[[str, str], DirectoryAccess]
"""Takes a directory and why commands need it. Raises `ZlbError` if they cannot run."""
CanReach = Callable[[str], bool]
"""Returns whether a machine that can run the commands shares a directory."""


class DirectoryChoice:
    """The working directory of each item. `require_directory` is None if the run uses no grid.

    Once an item needs the submitter's directory, all later ones get it too, because earlier commands may be about to
    create their files. Commands that only redirect output into another directory need machines that share that one,
    where they run in an empty directory. If that is a temporary directory, and none of those machines can run them,
    they run anywhere.
    """

    def __init__(
        self,
        plan: CommandPlan,
        require_directory: RequireDirectory | None,
        has_volunteers: bool,
        cores: int | None,
        items_are_commands: bool,
        can_reach: CanReach | None = None,
        tokens: SharingTokens | None = None,
    ) -> None:
        self.environment: Shared[dict[str, str]] | None = None
        """What travels with each item from now on."""
        self._plan = plan
        self._require_directory = require_directory
        self._can_reach = can_reach
        self._tokens = tokens or SharingTokens()
        self._has_volunteers = has_volunteers
        self._items_are_commands = items_are_commands
        self._assigned = RESERVED_THREAD_VARIABLES if cores else ()
        self._access: DirectoryAccess | None = None
        self._is_in_directory = False
        self._has_isolated_items = False
        self._has_named_peers_paths = False
        self._leaves_temporary = False
        """Whether output into temporary directories stays on the peers."""
        self._finders: dict[int, PathFinder] = {}
        """By the width of the item."""

    def choose(self, item: Item, values: Sequence[str]) -> DirectoryProof | OutputProof | str:
        """Return what the worker unpickles as `CommandCall.directory`."""
        plan = self._plan
        if self._require_directory is None:
            return plan.directory if plan.line.workdir and plan.may_use_directory else ""
        if not plan.may_use_directory:
            self._warn_of_unreturned(item, values)
            return ""
        folders = self._open_finder(item).find_output_folders(item, values)
        if self._access is None and folders and self._must_leave_output(item, values, folders[0]):
            return ""
        if not self._is_in_directory and (reason := self._explain_need(item, values)):
            self._access = self._access or self._require_directory(plan.directory, reason)
            self._enter_directory(self._access, reason)
        if self._access is None and folders:
            reason = f"they write into {folders[0]!r}"
            self._access = self._require_directory(folders[0], reason)
            self._announce(self._access, folders[0], reason)
        if self._access is None:
            self._note_isolated(item, values)
            return ""
        proof = self._access.proof
        if proof is None:
            return plan.directory
        outputs = [os.path.join(folder, "*") for folder in folders]  # the command does not list these
        if not self._is_in_directory:
            return OutputProof(proof.add_paths(outputs, self._tokens), "")
        named = [os.path.join(plan.directory, path) for path in self._open_finder(item).find(item, values)]
        proof = proof.add_paths([plan.directory, *named, *outputs], self._tokens)
        return proof if proof.path == plan.directory else OutputProof(proof, plan.directory)

    def _must_leave_output(self, item: Item, values: Sequence[str], folder: str) -> bool:
        """Return whether the item would fail only for want of a temporary `folder`, which each machine has."""
        if self._can_reach is None or self._plan.line.workdir or self._items_are_commands:
            return False
        if not self._open_finder(item).writes_only_temporary(item, values):
            return False
        if not self._leaves_temporary and not self._can_reach(folder):
            self._leaves_temporary = True
            self._has_isolated_items = True
            log.warning(UNRETURNED, folder)
        return self._leaves_temporary

    def _warn_of_unreturned(self, item: Item, values: Sequence[str]) -> None:
        """With `--send` or `--return`, commands run anywhere if they redirect into a temporary directory."""
        line = self._plan.line
        if self._has_isolated_items or line.workdir or line.project or any(map(os.path.isabs, line.returns)):
            return
        self._has_isolated_items = True
        folders = self._open_finder(item).find_output_folders(item, values)
        if folder := next(filter(is_temporary, folders), ""):
            log.warning(UNRETURNED, folder)

    def _explain_need(self, item: Item, values: Sequence[str]) -> str:
        if self._plan.line.workdir:
            return "they have a --workdir"
        if self._items_are_commands:  # their variables would not travel elsewhere
            return "the items are command lines"
        paths = self._open_finder(item).find(item, values)
        if not paths:
            return ""
        return f"they name the path {paths[0]!r}"

    def _open_finder(self, item: Item) -> PathFinder:
        plan = self._plan
        if len(item) not in self._finders:
            self._finders[len(item)] = PathFinder(
                plan.find_template(item),
                plan.directory,
                plan.functions,
                takes_any_ancestor=self._is_in_directory,
                is_peer_path=plan.paths.find_peer_path,
            )
        return self._finders[len(item)]

    def _note_isolated(self, item: Item, values: Sequence[str]) -> None:
        """Whoever asks for volunteers has chosen machines without the directory, but may expect other files here."""
        if self._has_named_peers_paths:
            return
        if paths := self._open_finder(item).list_absolute(values):
            log.warning(PEERS_PATHS, ", ".join(map(repr, paths[:PATHS_NAMED_MAX])))
            self._has_named_peers_paths = True
        elif not (self._has_isolated_items or self._has_volunteers):
            log.warning(ANYWHERE)
        self._has_isolated_items = True

    def _announce(self, access: DirectoryAccess, directory: str, reason: str) -> None:
        subject = "further commands" if self._has_isolated_items else "commands"
        log.warning("%s %s", subject, describe_access(access, directory, reason, self._has_volunteers))

    def _enter_directory(self, access: DirectoryAccess, reason: str) -> None:
        self._is_in_directory = True
        self._finders.clear()
        if access.limitation or not self._plan.line.workdir:
            self._announce(access, self._plan.directory, reason)
        if access.proof and self._has_volunteers:
            log.warning(
                "with --volunteers, other machines do not get your environment: name variables in --env"
            )
        elif access.proof:
            names = [name for name in os.environ if not (belongs_to_host(name) or name in self._assigned)]
            self.environment = Shared({name: os.environ[name] for name in names})


def describe_access(
    access: DirectoryAccess, directory: str, reason: str, has_volunteers: bool = False
) -> str:
    """Return a sentence about commands, without its subject."""
    where = f"machines that share {directory}" if access.proof else "this machine"
    limitation = access.limitation and f" ({access.limitation})"
    remedy = TO_USE_VOLUNTEERS if has_volunteers else TO_RUN_ANYWHERE
    return f"run on {where}, because {reason}{limitation}. {remedy}"
