"""Decides which commands run in the submitter's directory, and tells the user. Attached and detached runs share it."""

import logging
import os
from collections.abc import Callable, Sequence
from enum import Enum, IntEnum, auto
from typing import NamedTuple

from zlb.calls.exchange.host_variables import RESERVED_THREAD_VARIABLES, belongs_to_host
from zlb.calls.shared import Shared
from zlb.commands.command_call import NO_DIRECTORY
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


class _Stage(Enum):
    """Where the next commands run. A run only moves down this list, and may skip stages."""

    ANYWHERE = auto()
    """On any machine, in an empty directory."""
    LEAVING_OUTPUT = auto()
    """The same, although they write into a temporary directory. That output stays on the peers."""
    NEAR_OUTPUT = auto()
    """On the machines that share the directory into which they write, in an empty directory."""
    IN_DIRECTORY = auto()
    """In the submitter's directory."""


class _Isolation(IntEnum):
    """What has happened to commands that ran anywhere. It only rises, so that no warning is repeated."""

    UNUSED = auto()
    """No command has run anywhere yet."""
    USED = auto()
    """One has, and the user has got the warning for it, if any was due."""
    PATHS_NAMED = auto()
    """The user has also been told which paths mean the peer's own."""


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
        can_reach: CanReach | None = None,
        tokens: SharingTokens | None = None,
    ) -> None:
        self.environment: Shared[dict[str, str]] | None = None
        """The submitter's variables, once they travel with each item."""
        self._plan = plan
        self._require_directory = require_directory
        self._can_reach = can_reach
        self._tokens = tokens or SharingTokens()
        self._has_volunteers = has_volunteers
        self._assigned = RESERVED_THREAD_VARIABLES if cores else ()
        self._stage = _Stage.ANYWHERE
        self._access: DirectoryAccess | None = None
        """The machines of the stages NEAR_OUTPUT and IN_DIRECTORY; None before those."""
        self._isolation = _Isolation.UNUSED
        self._finders: dict[int, PathFinder] = {}
        """The finder for each number of columns that an item has."""

    def choose(self, item: Item, values: Sequence[str], is_line: bool) -> DirectoryProof | OutputProof | str:
        """Return what the worker unpickles as `CommandCall.directory`. With `is_line`, the item is code."""
        plan = self._plan
        if self._require_directory is None:
            if plan.line.workdir and plan.may_use_directory:
                return plan.directory
            return NO_DIRECTORY
        if not plan.may_use_directory:
            self._warn_of_unreturned(item, values)
            return NO_DIRECTORY
        folders = self._open_finder(item).find_output_folders(item, values)
        if (
            self._access is None
            and folders
            and not is_line
            and self._must_leave_output(item, values, folders[0])
        ):
            return NO_DIRECTORY
        if self._stage is not _Stage.IN_DIRECTORY and (reason := self._explain_need(item, values, is_line)):
            self._access = self._access or self._require_directory(plan.directory, reason)
            self._enter_directory(self._access, reason)
        if self._access is None and folders:
            reason = f"they write into {folders[0]!r}"
            self._access = self._require_directory(folders[0], reason)
            self._stage = _Stage.NEAR_OUTPUT
            self._announce(self._access, folders[0], reason)
        if self._access is None:
            self._note_isolated(item, values)
            return NO_DIRECTORY
        if self._access.proof is None:
            return plan.directory
        return self._extend_proof(self._access.proof, item, values, folders)

    def _extend_proof(
        self, proof: DirectoryProof, item: Item, values: Sequence[str], folders: Sequence[str]
    ) -> DirectoryProof | OutputProof:
        """Return the run's `proof` with the paths that this item names, and the `folders` into which it writes."""
        outputs = [os.path.join(folder, "*") for folder in folders]  # the command does not list these
        if self._stage is _Stage.NEAR_OUTPUT:
            return OutputProof(proof.add_paths(outputs, self._tokens), NO_DIRECTORY)
        directory = self._plan.directory
        named = [os.path.join(directory, path) for path in self._open_finder(item).find(item, values)]
        proof = proof.add_paths([directory, *named, *outputs], self._tokens)
        if proof.path == directory:
            return proof
        return OutputProof(proof, directory)

    def _must_leave_output(self, item: Item, values: Sequence[str], folder: str) -> bool:
        """Return whether the item would fail only for want of a temporary `folder`, which each machine has."""
        if self._can_reach is None or self._plan.line.workdir:
            return False
        if not self._open_finder(item).writes_only_temporary(item, values):
            return False
        if self._stage is _Stage.ANYWHERE and not self._can_reach(folder):
            self._stage = _Stage.LEAVING_OUTPUT
            self._isolation = max(self._isolation, _Isolation.USED)
            log.warning(UNRETURNED, folder)
        return self._stage is _Stage.LEAVING_OUTPUT

    def _warn_of_unreturned(self, item: Item, values: Sequence[str]) -> None:
        """Warn if the first item of a run with `--send` or `--return` writes into a peer's temporary directory."""
        line = self._plan.line
        if self._isolation is not _Isolation.UNUSED:
            return
        if line.workdir or line.project or any(map(os.path.isabs, line.returns)):
            return
        self._isolation = _Isolation.USED
        folders = self._open_finder(item).find_output_folders(item, values)
        if folder := next(filter(is_temporary, folders), None):
            log.warning(UNRETURNED, folder)

    def _explain_need(self, item: Item, values: Sequence[str], is_line: bool) -> str | None:
        """Return why the item needs the submitter's directory; None if it does not."""
        if self._plan.line.workdir:
            return "they have a --workdir"
        if is_line:  # their variables would not travel elsewhere
            return "the items are command lines"
        paths = self._open_finder(item).find(item, values)
        if not paths:
            return None
        return f"they name the path {paths[0]!r}"

    def _open_finder(self, item: Item) -> PathFinder:
        plan = self._plan
        if len(item) not in self._finders:
            self._finders[len(item)] = PathFinder(
                plan.find_template(item),
                plan.directory,
                plan.functions,
                takes_any_ancestor=self._stage is _Stage.IN_DIRECTORY,
                is_peer_path=plan.paths.find_peer_path,
            )
        return self._finders[len(item)]

    def _note_isolated(self, item: Item, values: Sequence[str]) -> None:
        """Tell the user that commands run anywhere.

        Whoever asks for volunteers has chosen that, and is told only which paths mean the peer's own.
        """
        if self._isolation is _Isolation.PATHS_NAMED:
            return
        if paths := self._open_finder(item).list_absolute(values):
            log.warning(PEERS_PATHS, ", ".join(map(repr, paths[:PATHS_NAMED_MAX])))
            self._isolation = _Isolation.PATHS_NAMED
            return
        if self._isolation is _Isolation.UNUSED and not self._has_volunteers:
            log.warning(ANYWHERE)
        self._isolation = _Isolation.USED

    def _announce(self, access: DirectoryAccess, directory: str, reason: str) -> None:
        subject = "commands" if self._isolation is _Isolation.UNUSED else "further commands"
        log.warning("%s %s", subject, describe_access(access, directory, reason, self._has_volunteers))

    def _enter_directory(self, access: DirectoryAccess, reason: str) -> None:
        self._stage = _Stage.IN_DIRECTORY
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
    """Return where commands run, why, and how to use more machines. The caller adds the sentence's subject."""
    where = f"machines that share {directory}" if access.proof else "this machine"
    limitation = access.limitation and f" ({access.limitation})"
    remedy = TO_USE_VOLUNTEERS if has_volunteers else TO_RUN_ANYWHERE
    return f"run on {where}, because {reason}{limitation}. {remedy}"
