"""`zlb submit --lend`: which searches browsers may join, and the server that prints their link."""

from functools import partial
from typing import TYPE_CHECKING

import click

from zlb.cli.options import web_options
from zlb.cli.options.submit_options import SubmitFlags
from zlb.cli.output.continuation import suggest_here
from zlb.core import humanize
from zlb.core.config import Method
from zlb.core.errors import ExitCode, ZlbError
from zlb.drivers.system.host_name import read_host_name
from zlb.kernels.function_kernel import FunctionKernel
from zlb.search.request import SearchRequest

if TYPE_CHECKING:
    from zlb.browsers.server import LendingServer

KERNEL_IS_PUBLIC = "Visitors can read the compiled kernel, with its constants, parameters and tables."
PUZZLE_IS_PUBLIC = "Visitors can read the prefix, the suffix and the goal of the search."


def check_lending(request: SearchRequest, flags: SubmitFlags) -> list[str]:
    """Return a warning, and clear the option, if browsers cannot join. Raise `click.UsageError` for a conflict."""
    given = [name for name in web_options.NAMES if name in flags.typed]
    if given and (flags.detach or not flags.lend):
        need = "belongs to zlb web, which serves a detached search" if flags.lend else "needs --lend"
        raise click.UsageError(f"--{given[0].replace('_', '-')} {need}")
    if not flags.lend:
        return []
    web_options.check_options(vars(flags))
    if request.options.verify is Method.QUORUM:
        raise click.UsageError(
            "--lend and --verify quorum cannot be combined: one visitor can open many tabs"
        )
    if request.hashes and request.options.verify is Method.NONE:
        raise click.UsageError("--lend and --verify none cannot be combined: samples check the browsers")
    if why := _explain_obstacle(request, flags):
        flags.lend = False
        return [f"--lend has no effect: {why}"]
    if not flags.detach:
        web_options.require_web_extra()
    return []


def _explain_obstacle(request: SearchRequest, flags: SubmitFlags) -> str:
    if request.job.rule.is_ranked:
        return f"browsers do not search with --{request.job.rule}"
    target = request.target
    if request.hashes and target.engine is not None:
        return "browsers cannot join a hash search on an engine"
    if request.hashes:
        refusal = _explain_refusal(request) if target.endpoints and not flags.detach else ""
        return f"{refusal}. With --local, browsers join this machine alone" if refusal else ""
    if not isinstance(request.kernel, FunctionKernel):
        return "browsers run only the built-in hashes and functions with @zlb.kernel"
    if flags.file_kernel is None and (target.endpoints or target.engine is not None):
        return "browsers cannot join an installed kernel on other machines; pass its file to --algo"
    return ""


def _explain_refusal(request: SearchRequest) -> str:
    """The browsers of a hash search on peers become workers of the grid."""
    from zlb.membership.grid_membership import explain_no_lending, find_grid

    return explain_no_lending(find_grid(request.target.state_dir))


def start_server(ctx: click.Context, request: SearchRequest, flags: SubmitFlags) -> LendingServer:
    """It ends with the command. Even `--quiet` prints its link."""
    options = web_options.read_options(vars(flags))
    from zlb.browsers.server import LendingServer
    from zlb.cli.output.lending_link import print_link
    from zlb.web.lent_search import describe_job, name_subject

    open_server = partial(
        LendingServer,
        job=describe_job(request),
        state_dir=request.target.state_dir,
        subject=name_subject(request),
    )
    try:
        server = open_server(options)
    except ZlbError as error:
        if error.exit_code is not ExitCode.BIND or flags.typed & {"listen", "public_url"}:
            raise
        click.echo(f"Port {web_options.PORT} is taken, so the link has another.", err=True)
        server = open_server(options._replace(listen=(options.listen[0], 0)))
    ctx.call_on_close(server.close)
    print_link(server.url, server.expires_at, has_qr_code=not (flags.quiet or flags.json), err=True)
    click.echo(PUZZLE_IS_PUBLIC if request.hashes else KERNEL_IS_PUBLIC, err=True)
    return server


def print_offer(request: SearchRequest) -> None:
    """Say how a detached search gets its link."""
    words = "web", "--lend", "--offer", request.job.id
    keeper = humanize.text(request.options.keeper)
    if request.hashes and _explain_refusal(request):
        where = "the machine of the grid's owner"
        click.echo(f"for a link that browsers open, run this on {where}: zlb {' '.join(words)}", err=True)
    elif request.hashes or keeper == read_host_name():
        click.echo(f"for a link that browsers open: {suggest_here(*words)}", err=True)
    else:
        click.echo(f"for a link that browsers open, run this on {keeper}: zlb {' '.join(words)}", err=True)
    click.echo(PUZZLE_IS_PUBLIC if request.hashes else KERNEL_IS_PUBLIC, err=True)
