"""Jobs and trackers as arguments: a shell completes those that there are now."""

from collections.abc import Callable
from typing import TYPE_CHECKING

import click
from click.shell_completion import CompletionItem

from zlb.cli.options import types
from zlb.cli.options.command import STATE_DIR, read_named_trackers
from zlb.core.limits import MS

if TYPE_CHECKING:
    from zlb.tracker.tracker_client import Trackers

COMPLETION_NS = 500 * MS
"""So long a shell waits for trackers; without an answer it offers nothing."""


class JobType(types.TextType[str]):
    """The id or the name of a job, or a checkpoint. The catalog finds out which."""

    name = "job"

    def __init__(self, open_only: bool) -> None:
        self.open_only = open_only

    def parse(self, text: str) -> str:
        if not text or "://" in text:
            raise ValueError(f"{text!a} is not a job id, which looks like j-7Q2MXK")
        return text

    def shell_complete(
        self, ctx: click.Context, param: click.Parameter, incomplete: str
    ) -> list[CompletionItem]:
        """The jobs there are; only open ones for a command that can do nothing with others."""

        def ask(trackers: Trackers) -> list[CompletionItem]:
            from zlb.core import humanize
            from zlb.protocols.tracker.commands import OPEN

            lines = trackers.list_jobs()
            wanted = [line for line in lines if not self.open_only or line.status in OPEN]
            return [
                CompletionItem(line.job, help=humanize.text(f"{line.status.value} {line.name}".rstrip()))
                for line in reversed(wanted)
            ]

        return _offer(ctx, incomplete, ask)


class MemberType(types.NodeNameType):
    """The id of a tracker."""

    def shell_complete(
        self, ctx: click.Context, param: click.Parameter, incomplete: str
    ) -> list[CompletionItem]:
        """The members of the cluster."""

        def ask(trackers: Trackers) -> list[CompletionItem]:
            return [CompletionItem(member.node, help=member.endpoint) for member in trackers.state().members]

        return _offer(ctx, incomplete, ask)


def add_noglob_alias() -> None:
    """Let zsh's completion script also define an alias, so that `--range 0:2**32` needs no quotes."""
    from click import shell_completion

    class Zsh(shell_completion.ZshComplete):
        """The completion for zsh, with an alias that turns off globbing in zlb's arguments."""

        source_template = (
            shell_completion.ZshComplete.source_template + "alias %(prog_name)s='noglob %(prog_name)s'\n"
        )

    shell_completion.add_completion_class(Zsh)


def _offer(
    ctx: click.Context, incomplete: str, ask: Callable[[Trackers], list[CompletionItem]]
) -> list[CompletionItem]:
    """What the trackers of the command line so far say; a shell is no place for what went wrong."""
    from zlb.core.errors import ZlbError
    from zlb.tracker.lookup import find_trackers
    from zlb.tracker.tracker_client import Trackers

    try:
        endpoints = find_trackers(ctx.meta[STATE_DIR], read_named_trackers(ctx)).endpoints
        with Trackers(endpoints, COMPLETION_NS, state_dir=ctx.meta[STATE_DIR]) as trackers:
            return [item for item in ask(trackers) if item.value.startswith(incomplete)]
    except ZlbError:
        return []
