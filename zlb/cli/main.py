"""`zlb`: all commands under one name, grouped by what people want to do. A command is loaded when it is called."""

from importlib import import_module
from typing import Any

import click

from zlb.cli.options import command as shared

SECTIONS = {
    "Search, mine and run commands": {
        "submit": ("submit", "Search for a hash, locally or on a grid."),
        "demo": ("demo", "Watch a search survive three crashes."),
        "mine": ("mine", "Mine Bitcoin for a node or a pool, and pay peers."),
        "run": ("run", "Run a command for each item, locally or on a grid."),
        "bench": ("bench", "Measure this machine's hash rate."),
        "tasks": ("tasks", "Run a file of short tasks, balanced across peers."),
        "kernels": ("kernels", "List the installed search kernels."),
    },
    "Follow and control jobs": {
        "jobs": ("jobs", "List searches, maps and commands."),
        "status": ("jobs", "Show one job."),
        "logs": ("runs", "Show each item's outcome and output."),
        "wait": ("jobs", "Follow a job to its end, and collect it."),
        "result": ("jobs", "Print a job's results so far."),
        "retry": ("runs", "Continue a job that has failed or stopped."),
        "pause": ("jobs", "Pause a job."),
        "resume": ("jobs", "Resume a paused job."),
        "cancel": ("jobs", "Cancel a job."),
        "priority": ("jobs", "Change a search's priority."),
        "undo": ("undo", "Restore your files as they were before a job."),
        "forget": ("runs", "Delete an ended job and its results."),
    },
    "Add and watch machines": {
        "grid": ("grid", "Connect machines: create, invite, join, revoke."),
        "peer": ("peer", "Lend this machine's cores."),
        "peers": ("jobs", "List the peers with their speed and load."),
        "service": ("service", "Start a peer at login."),
        "top": ("top", "Watch the load of all peers."),
        "web": ("web", "Serve a dashboard, and let browsers volunteer."),
        "tracker": ("tracker", "Run or administer the replicated registry of searches."),
        "doctor": ("doctor", "Diagnose keys, membership and connectivity."),
    },
    "Share data": {
        "files": ("files", "Serve a directory, or access a file server."),
        "store": ("store", "Show or empty this machine's cache of inputs and outputs."),
        "feed": ("feed", "Publish and subscribe without a broker."),
    },
    "Balance HTTP load": {
        "gateway": ("gateway", "Run an HTTP load balancer."),
        "agent": ("agent", "Report a backend's load to gateways."),
    },
    "Check work": {
        "verify": ("verify", "Verify a coverage certificate."),
        "keys": ("keys", "Show this machine's public key and fingerprint."),
        "credit": ("jobs", "Show each peer's contribution."),
    },
    "Simulate": {"sim": ("sim", "Simulate a thousand peers, with crashes and bad networks.")},
}
"""Heading: command: its module in `zlb.cli.commands`, which has a click command of that name, and a line of help."""

COMMON = {
    "demo",
    "submit",
    "run",
    "mine",
    "peer",
    "top",
    "web",
    "grid",
    "doctor",
    "tracker",
    "jobs",
    "wait",
    "files",
    "feed",
    "gateway",
}
"""What `zlb` without arguments lists. It has to fit a terminal of 24 lines."""
BRIEF = "zlb.brief_help"


class Sections(shared.CliGroup):
    """A group whose commands are those of `SECTIONS`."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names in the order of the help."""
        return [name for commands in SECTIONS.values() for name in commands]

    def get_command(self, ctx: click.Context, name: str) -> click.Command | None:
        """Load the command; None if there is none of that name."""
        for commands in SECTIONS.values():
            if name in commands:
                found = getattr(import_module(f"zlb.cli.commands.{commands[name][0]}"), name)
                assert isinstance(found, click.Command)
                return found
        return None

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command that `args` begin with; for a typo say which one may be meant."""
        try:
            return super().resolve_command(ctx, args)
        except click.NoSuchCommand as error:
            raise click.NoSuchCommand(
                error.command_name, possibilities=self.list_commands(ctx), ctx=ctx
            ) from None

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Take `help COMMAND` for `COMMAND --help`."""
        ctx.meta[BRIEF] = not args
        return super().parse_args(ctx, [*args[1:], "--help"] if args[:1] == ["help"] else args)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write a table for each section, all of one width, and then the options."""
        if ctx.meta.get(BRIEF):
            rows = [
                (name, line)
                for commands in SECTIONS.values()
                for name, (_, line) in commands.items()
                if name in COMMON
            ]
            with formatter.section("Common commands"):
                formatter.write_dl(rows)
            return
        width = max(map(len, self.list_commands(ctx)))
        for heading, commands in SECTIONS.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), line) for name, (_, line) in commands.items()])
        shared.CliCommand.format_options(self, ctx, formatter)


@click.command(
    "zlb", cls=Sections, epilog="Run 'zlb help' for all commands, or 'zlb help COMMAND' for its options."
)
def zlb(**_: Any) -> None:
    """zlb compiles a search that you write in plain Python, and runs it on every core and GPU of your machines."""


def main() -> None:
    """The command `zlb`."""
    zlb(prog_name="zlb")


if __name__ == "__main__":
    main()
