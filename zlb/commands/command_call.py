"""What a worker gets for one item of `zlb run`, and what it returns.

`CommandCall` and `CommandResult` never leave a process. A new field travels once `released_forms.py` gives it a place.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from zlb.commands.item_extras import NO_EXTRAS, ItemExtras
from zlb.pickled_names import keep_name

if TYPE_CHECKING:
    from zlb.commands.requirements import ItemNeeds
    from zlb.commands.worker.capture import Output

NO_DIRECTORY = ""
"""The `CommandCall.directory` of an item that does not run in the submitter's directory."""


@keep_name
class CommandCode(NamedTuple):
    """What a worker runs. See `CommandTemplate` for the first two fields. With `words`, the shell can be skipped."""

    script: str
    words: Sequence[Sequence[str]]
    redirections: Sequence[tuple[str, bool]] = ()
    """The files that the shell opens for writing, and whether it appends. Value n is written as NUL, n, NUL."""

    @property
    def evaluates_item(self) -> bool:
        """Whether the first value is code, such as a whole command line."""
        return '; eval "${zlb_1}"' in self.script


class CommandCall(NamedTuple):
    """One item. A field of type `Any` holds an object in the submitter that the worker unpickles as a plainer one."""

    values: Sequence[str]
    """Of the placeholders, in their order in the command."""
    problem: str = ""
    """Why it fails without running."""
    returns: Any = ()
    """The patterns of `--return`. In the submitter they are `OutputPatterns`."""
    files: Sequence[object] = ()
    """Those of `--send` that only this item gets. They travel only if `returns` is set, even to no patterns."""
    directory: Any = NO_DIRECTORY
    """The submitter's directory, if it runs there. In the submitter it may be a `DirectoryProof`."""
    environment: Any = None
    """All of the submitter's variables, which are `Shared` there. Only an item with a `directory` has them."""
    code: CommandCode | None = None
    """Replaces that of the run, as for a last group that is shorter than the others."""
    tag: bytes = b""
    """Begins each line that is printed live."""
    extras: ItemExtras = NO_EXTRAS
    needs: ItemNeeds | None = None


class CommandResult(NamedTuple):
    """What a command has left, whether it has succeeded or not."""

    stdout: Output = b""
    stderr: Output = b""
    duration_s: float | None = None
    """None with `--verify`, because two machines would never agree on it."""
    slot: int | None = None
    """The value of `{%}`, if the command has that."""
