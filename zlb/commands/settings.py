"""What all commands of a run have in common, as it travels to workers and is stored in detached jobs."""

from typing import NamedTuple

IMPLIED_VARIABLES = ("TZ", "LC_ALL", "LC_COLLATE")
"""They change what `date` or `sort` prints, so every command counts as naming them."""
DISCARDED = "use --return to fetch files, --workdir . to run here, or --workdir ... to discard them"


class CommandSettings(NamedTuple):
    """The settings of a run. Other releases refuse any further field."""

    shell: str = "sh"
    """Empty for bash."""
    named_variables: tuple[tuple[str, str | None], ...] = ()
    """The submitter's values, which replace a peer's own. None: the submitter has not set it."""
    machine_variables: tuple[tuple[str, str], ...] = ()
    """A peer gets these only if it has none, except for `IMPLIED_VARIABLES`."""
    forced_variables: tuple[tuple[str, str], ...] = ()
    is_isolated: bool = False
    """Whether commands without files start in an empty directory."""
    keeps_files: bool = False
    """Whether a command fails if all files that it has written are discarded."""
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

        No field could be added for that. But only runs with `--verify` are not timed.
        """
        return not self.is_timed
