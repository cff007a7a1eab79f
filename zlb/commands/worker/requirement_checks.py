"""Decides in a worker whether an item may run with what this machine has at its outside paths, and whether it counts.

`path_check.py` gives each path a `PathStanding`. If one is `UNMET`, the item is declined before it starts, with two
exceptions. A hidden entry of the home that only a script reads may go unused, so the item is tried. And a cache is
borrowed once all machines have declined the item. The functions raise `CommandNotFound` to decline it.
"""

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager

from zlb.calls.exchange.command_errors import LAST_ROUND, CommandNotFound, decline
from zlb.calls.exchange.host_variables import is_at_home
from zlb.commands.path_evidence import ListedEntry
from zlb.commands.requirements import BEFORE_REMEDY, EQUAL, SHARED, ItemNeeds
from zlb.commands.worker.missed_paths import list_missed
from zlb.commands.worker.path_check import PathCheck, PathStanding, Verdicts
from zlb.drivers.system.fresh_status import fresh_stat
from zlb.store.versions import sign_contents
from zlb.workspace.directory.running_call import running
from zlb.workspace.notices import DISCARDED_TOPIC, notices
from zlb.workspace.outside_paths import PathKind

NAMED_LEFTOVERS_MAX = 3
_CHANGED = "is not shared, and the command has changed that machine's own"


class PathAttempt:
    """The outside paths of one attempt. `provide_paths` calls the steps."""

    def __init__(self, needs: ItemNeeds, variables: Mapping[str, str], values: Sequence[str]) -> None:
        self._needs = needs
        self.tolerated: list[str] = []
        """The replicas that the command may overwrite. They are put back like files that the item's value names."""
        self._checks = [PathCheck(path, variables, values) for path in needs.paths]
        self._inputs: dict[str, os.stat_result | None] = {}
        """The status of each shared file that the command names."""
        self._shared_entries: list[str] = []
        """What the shared directories and patterns hold, if the command could move that to this machine's disk."""
        self.has_stranded_files = False
        """Whether it has changed both shared inputs and this machine's own paths. Another attempt would hide that."""
        self.stderr = b""
        """The caller sets it when the command has ended."""

    def _select(self, *standings: PathStanding) -> list[PathCheck]:
        return [check for check in self._checks if check.standing in standings]

    @property
    def may_append(self) -> bool:
        """Whether the command may append to a file of the submitter's."""
        if not self._needs.appends:
            return False
        return any(check.required.level == SHARED for check in self._select(PathStanding.SHARED))

    def has_changed_inputs(self) -> bool:
        """Return whether another attempt would find other shared files than this one has."""
        return any(_has_changed(before, _read_status(path)) for path, before in self._inputs.items())

    def compare(self, is_live: bool) -> None:
        verdicts: Verdicts = {}
        for check in self._checks:
            check.compare(verdicts)
        if self.is_settled():
            return
        if self._needs.round_mark == LAST_ROUND:
            for check in self._select(PathStanding.UNMET, PathStanding.REPLICA, PathStanding.EMPTY):
                if check.required.is_in_cache:
                    check.standing = PathStanding.BORROWED
        for check in self._select(PathStanding.EMPTY):
            if not self._may_try(is_live):
                check.reject("is not shared")
        self._require_named()
        self._protect_own_files()

    def is_settled(self) -> bool:
        """Return whether no path needs a further look, as for most items."""
        return self._select(PathStanding.SHARED, PathStanding.ACCEPTED) == self._checks

    def _may_try(self, is_live: bool) -> bool:
        """Return whether the command may try an empty directory, although it may then have to be repeated."""
        for check in self._select(PathStanding.SHARED):
            if check.required.written and not check.required.is_followed:  # it may move the user's file there
                return False
        if self._needs.round_mark == LAST_ROUND:
            return True
        return not (is_live or self.may_append or self._names_shared_directory())

    def _names_shared_directory(self) -> bool:
        shared = (check.required for check in self._select(PathStanding.SHARED))
        return any(path.is_directory and not path.new_entry for path in shared)

    def _require_named(self) -> None:
        for check in self._select(PathStanding.UNMET):
            if check.required.kind != PathKind.HIDDEN:
                raise self._decline(check)

    def _protect_own_files(self) -> None:
        """Discarding an attempt would not bring them back."""
        at_risk = self._select(PathStanding.UNMET, PathStanding.REPLICA)
        if any(check.required.level == SHARED for check in self._select(PathStanding.UNMET)):
            at_risk += self._select(
                PathStanding.ACCEPTED
            )  # as for a directory that a script creates, and then fills
        for check in at_risk:
            if self._may_tolerate_write(check):
                self.tolerated += check.list_overwritten()
            elif check.list_overwritten():
                check.reject("is not shared, and the command would overwrite or delete that machine's own")
                raise self._decline(check)

    def _may_tolerate_write(self, check: PathCheck) -> bool:
        """It may never happen, as in `[ -f db ] || cp a db`, and the item would otherwise fail."""
        if not check.is_equal or self._needs.round_mark != LAST_ROUND:
            return False
        from zlb.commands.worker.former_files import can_recover

        return can_recover(check.list_watched())

    def begin(self, held: ExitStack) -> None:
        for check in self._checks:
            check.link(held)
        self._require_named()
        for check in self._checks:
            check.begin(held)
        own = self._select(PathStanding.UNMET, PathStanding.REPLICA, PathStanding.EMPTY)
        has_own_directory = any(check.required.is_directory for check in own)
        for check in self._select(PathStanding.SHARED):
            if running.project:  # see `report_missed`
                running.call.shared_paths.append(os.path.abspath(check.path))
            if check.required.level == EQUAL and os.path.isfile(check.path):
                self._inputs[check.path] = _read_status(check.path)
            if has_own_directory:
                self._shared_entries += check.list_named()

    def _refuse_change(self, check: PathCheck) -> CommandNotFound:
        """Return the error for an attempt that has changed one of this machine's own paths."""
        is_last_resort = check.required.kind == PathKind.EMPTY and self._names_shared_directory()
        has_removed_inputs = not all(map(os.path.lexists, self._shared_entries))
        if not (is_last_resort or has_removed_inputs or self.has_changed_inputs()):
            return self._decline(check)
        self.has_stranded_files = True
        left = ", ".join(check.list_left()[:NAMED_LEFTOVERS_MAX]) or check.path
        check.problem += (
            f". It may have taken or changed your shared files, so it fails: look there at {left}"
        )
        # With --retries, the error may not be shown.
        notices.add(check.problem, f"{DISCARDED_TOPIC}: stranded")
        return self._decline(check)

    def _decline(self, check: PathCheck) -> CommandNotFound:
        return decline(check.problem + self._advise())

    def _advise(self) -> str:
        pairs = zip(self._checks, self._needs.single_advice, strict=False)
        needed = {advice for check, advice in pairs if check.standing is not PathStanding.SHARED}
        return needed.pop() if len(needed) == 1 else self._needs.advice

    def require_unused(self) -> None:
        """Decline the item if it has changed or missed a hidden entry that is unmet."""
        for check in self._select(PathStanding.UNMET):
            if check.has_changed():
                raise self._refuse_change(check)
            may_miss = self._needs.round_mark == LAST_ROUND
            if not may_miss and any(map(check.covers, list_missed(self.stderr))):
                raise self._decline(check)

    def list_at_risk(self) -> list[tuple[ListedEntry, ...]]:
        """Return, for each path, this machine's own entries whose change would make the attempt void."""
        checks = self._select(PathStanding.UNMET, PathStanding.REPLICA)
        return [entries for check in checks if (entries := check.list_watched())]

    def conclude(self) -> None:
        if self.is_settled():
            return
        advice = self._advise()
        changed = [check for check in self._select(PathStanding.REPLICA) if check.has_changed()]
        changed += [check for check in self._select(PathStanding.EMPTY) if check.has_leftovers()]
        if changed:
            changed[0].reject(_CHANGED)
            raise self._refuse_change(changed[0])
        for check in self._select(PathStanding.UNMET):
            text = f"{check.required.script} names an outside path: {check.problem}{advice}"
            notices.add(text, f"{DISCARDED_TOPIC}: hidden")
        for check in self._select(PathStanding.BORROWED):
            cache = os.path.join(check.required.shown, check.required.new_entry).rstrip(os.sep)
            text = (
                f"no machine that can run the commands has your {cache}, so they use the peer's cache{advice}"
            )
            notices.add(text, f"{DISCARDED_TOPIC}: cache")


@contextmanager
def provide_paths(
    needs: ItemNeeds, variables: Mapping[str, str], is_live: bool = False, values: Sequence[str] = ()
) -> Iterator[PathAttempt]:
    """Surround the item's command. With `is_live`, the user sees its output at once."""
    attempt = PathAttempt(needs, variables, values)
    if not is_at_home():
        attempt.compare(is_live)
    if attempt.is_settled() and not running.project:  # there is nothing to link or to watch
        yield attempt
        return
    with ExitStack() as recovery:
        with ExitStack() as held:
            attempt.begin(held)
            for at_risk in attempt.list_at_risk():
                from zlb.commands.worker.former_files import recover_on_error

                recovery.enter_context(recover_on_error(at_risk, [*values, *attempt.tolerated]))
            yield attempt
            attempt.require_unused()
        attempt.conclude()


def add_path_advice(error: str, needs: ItemNeeds, variables: Mapping[str, str]) -> str:
    """Append the options for the item's paths to an error that `ends_with_includes`, if this machine lacks those."""
    adding = f"{BEFORE_REMEDY}add"
    for path in needs.paths:
        check = PathCheck(path, variables)
        check.compare({})
        if check.standing is PathStanding.UNMET:
            return error + needs.advice.partition(adding)[2]
    return error


def _read_status(path: str) -> os.stat_result | None:
    try:
        return fresh_stat(path)
    except OSError:
        return None


def _has_changed(before: os.stat_result | None, after: os.stat_result | None) -> bool:
    """An edit may preserve the modification time. So only `chmod` or `chown` excuses a new change time."""
    if before is None or after is None:
        return before is not after
    if sign_contents(before) != sign_contents(after):
        return True
    if (before.st_mode, before.st_uid, before.st_gid) != (after.st_mode, after.st_uid, after.st_gid):
        return False
    return before.st_ctime_ns != after.st_ctime_ns
