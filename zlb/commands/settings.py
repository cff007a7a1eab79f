"""What all commands of a run have in common, as it travels to workers and is stored in detached jobs."""

from __future__ import annotations

from typing import NamedTuple

IMPLIED_VARIABLES = ("TZ", "LC_ALL", "LC_COLLATE")
"""They change what `date` or `sort` prints, so every command counts as naming them."""
DISCARDED = "use --return to fetch files, --workdir . to run here, or --workdir ... to discard them"


class CommandSettings(NamedTuple):
    """The settings of a run. The defaults are the rules of release 0.3.0, and 0.4.0 refuses any further field."""

    shell: str = "sh"
    """Empty for bash."""
    named_variables: tuple[tuple[str, str | None], ...] = ()
    """The submitter's values, which a peer gets if it has none. A warning says if it has another."""
    machine_variables: tuple[tuple[str, str], ...] = ()
    """The same, but only `IMPLIED_VARIABLES` cause the warning."""
    forced_variables: tuple[tuple[str, str], ...] = ()
    is_isolated: bool = False
    """Whether commands without files start in an empty directory."""
    keeps_files: bool = False
    """Whether a command fails if it has printed nothing, and all files that it has written are discarded."""
    output_bytes_max: int = 0
    """For each stream. With 0 there is no limit, and all of it is returned as bytes."""
    is_timed: bool = False
    """Whether results have their duration. See `may_be_verified`."""
    is_live: bool = False
    """Whether lines are printed as they come."""
    returns_output: bool = True
    umask: int = -1
    """With -1 it is the worker's."""
    language: str = ""
    """The submitter's LANG."""

    @property
    def may_be_verified(self) -> bool:
        """Whether the results of two machines may be compared, so that nothing in them may depend on the machine.

        No field could be added for that. But only runs with `--verify`, and those of release 0.3.0, are not timed.
        """
        return not self.is_timed

    def list_offered(self) -> dict[str, str]:
        """Return the variables that a peer gets if it lacks them."""
        pairs = *self.named_variables, *self.machine_variables
        return {name: value for name, value in pairs if value is not None}
