"""The refusal of `--insecure`, which scripts and saved services of peers and trackers may still pass."""

import click

from zlb.cli.options.command import option


def _refuse(_ctx: click.Context, _param: click.Parameter, is_set: bool) -> None:
    if is_set:
        raise click.BadParameter(
            "links between machines need keys: remove it, run zlb grid create, and invite the other machines"
        )


refuse_insecure = option(
    "--insecure", is_flag=True, is_eager=True, hidden=True, expose_value=False, callback=_refuse
)
