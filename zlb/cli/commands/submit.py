"""`zlb-submit`: search ranges of integers for hits, on peers or on this machine's cores."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any

import click
from msgspec.structs import replace

from zlb.cli.commands.signals import stop_on_signals
from zlb.cli.options import command as shared
from zlb.cli.options import puzzle_types, types
from zlb.cli.options.block_headers import HeaderType
from zlb.cli.options.command import option
from zlb.cli.options.destination import (
    Destination,
    choose_checks,
    choose_destination,
    drop_inapplicable,
    require_sense,
)
from zlb.cli.options.invocation import suggest
from zlb.cli.options.job_request import JobRequest, request_job
from zlb.cli.options.kernel_params import ParamType
from zlb.cli.options.puzzle_examples import print_examples
from zlb.cli.options.submit_options import SubmitOptions, read_options
from zlb.cli.options.typed_puzzle import TypedPuzzleType
from zlb.cli.output.odds import warn_of_bad_odds
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.limits import PRIORITY_MAX
from zlb.core.work import Oracle
from zlb.kernels.hashes.registry import describe_hashes
from zlb.membership.grid_target import find_grid_peers
from zlb.search.result_checker import make_oracle

if TYPE_CHECKING:
    from zlb.drivers.state_dir import State
    from zlb.search.certificate_writer import CertificateWriter

SEARCH, STOP, RUN, WHERE, OUTPUT = "What to search", "When to stop", "How to run", "Where", "Output"

EPILOG = """\b
Examples:
  zlb-submit --range '0:2**32' --difficulty 20
  zlb-submit -r :4Gi -d 24 --lowest --prefix 'hello '
  zlb-submit --digest 7902699be42c8a8e46fbbb4501726517e86b22c56a189f7625a6da49081b2451
  zlb-submit --digest e7b0... --lowest     the first integer whose digest begins so
  zlb-submit --words list.txt --algo md5 --digest 5f4dcc3b5aa765d61d8327deb882cf99
  zlb-submit -d 28 --all --json --peer tcp://127.0.0.1:7001 --peer tcp://127.0.0.1:7002
  zlb-submit -d 36 --tracker tcp://127.0.0.1:7101 --detach
  printf %s 828028 | sha256sum             checks a hit of the default encoding

\b
Quote ranges with *: zsh and fish take them for file names. :4Gi needs no quotes.
Exit codes: 0 found, 2 wrong option, 3 not found, 4 time is up, 5 nobody answers, 6 failed, 130 Ctrl-C.
"""


@shared.command(
    "submit", epilog=EPILOG, common=("--range", "--difficulty", "--digest", "--algo", "--prefix", "--all")
)
@option(
    "--like",
    heading=SEARCH,
    type=TypedPuzzleType(),
    help='A puzzle as it is written in the task: \'sha256(X + "YNT7") = "9a1f..."\'. X is a number, XXXX are four '
    "letters and digits.",
)
@option(
    "-r",
    "--range",
    type=types.RangeType(),
    multiple=True,
    show_default="0:2**32",
    help="A:B is A up to B - 1; also A:+N and :B, with 2**32, 2^32, 1e6, 4Gi, 0xff. Repeatable.",
)
@option(
    "-d",
    "--difficulty",
    type=types.NumberType(0, 512),
    metavar="BITS",
    help="Number of zero bits that the hash must end in. Alternatives: --digest, --target, --at-least, --nbits, "
    "--header.",
)
@option(
    "--target",
    type=puzzle_types.HexType(),
    help="Largest digest that is a hit, in hex at full length. Implies --match bitcoin.",
)
@option(
    "--nbits",
    type=puzzle_types.HexType(4),
    metavar="HEX8",
    help="Target in Bitcoin's compact form, such as 1d00ffff.",
)
@option(
    "--at-least",
    type=puzzle_types.BoundType(),
    help="Smallest digest that is a hit, in hex, padded with zeros on the right.",
)
@option(
    "--digest",
    type=puzzle_types.DigestType(),
    help="This digest, or part of it: e7b0..., ...ffff; ? is any digit, and bits:0001... are bits.",
)
@option(
    "-m",
    "--match",
    type=click.Choice(["trailing", "leading", "bitcoin"]),
    show_default="trailing",
    help="Where the zero bits are.",
)
@option(
    "-a",
    "--algo",
    type=types.KernelType(),
    show_default="sha256",
    help=f"{describe_hashes()} or another installed kernel.",
)
@option("--times", type=types.CountType(), help="Number of hash iterations.")
@option(
    "--words",
    type=types.EXISTING_FILE,
    help="Search a word list (one word per line) instead of integers.",
)
@option(
    "-e",
    "--encoding",
    type=puzzle_types.EncodingType(),
    show_default="dec",
    help="How an integer becomes bytes: dec, hex, u32le, u32be, u64le, u64be; dec:6 has zeros in front, "
    "[a-z0-9]:4 are words of four such characters.",
)
@option("--prefix", type=puzzle_types.BytesType(), help="Bytes before the integer: text, hex:00ff or @FILE.")
@option("--suffix", type=puzzle_types.BytesType(), help="Bytes after the integer: text, hex:00ff or @FILE.")
@option(
    "--header",
    type=HeaderType(),
    help="An 80-byte block header: sha256d, its nonce searched, the target from its nBits.",
)
@option(
    "--roll-version",
    type=puzzle_types.VersionsType(),
    help="Try N versions of the header for each nonce (BIP 320): a power of two up to 65536.",
)
@option(
    "--param",
    type=ParamType(),
    multiple=True,
    help="A parameter of a kernel without options: 100, 0xff, hex:00ff, json:[1], @FILE or text; repeatable.",
)
@option(
    "--examples",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=print_examples,
    help="Print example puzzles with their commands, and exit.",
)
@option("--first", heading=STOP, is_flag=True, help="At any hit; the default of long searches.")
@option(
    "--lowest", is_flag=True, help="At the smallest hit: always the same answer. The default up to 24 bits."
)
@option("-n", "--count", type=types.CountType(), help="After N hits.")
@option("--all", is_flag=True, help="At the end of the range, with every hit.")
@option("--timeout", type=types.DurationType(), help="After 90, 90s, 5m or 1h30m; the job is cancelled.")
@option(
    "--chunk",
    heading=RUN,
    type=types.ChunkType(),
    show_default="a share of what is left, 10s at most",
    help="Subjob size: a maximum duration (250ms) or a number of integers (1e6).",
)
@option(
    "--verify",
    type=types.VerifyType(),
    default="shares",
    help="How results are checked: none, shares (samples), spot (parts again), quorum:N (N peers search all).",
)
@option(
    "--certificate",
    type=types.FILE,
    help="Write a signed coverage certificate for zlb verify.",
)
@option(
    "--checkpoint",
    type=types.FILE,
    help="Without a tracker: save progress and hits to this file every second, and resume from it if it exists.",
)
@option(
    "--scheme",
    type=types.SchemeType(),
    metavar="NAME",
    default="factoring",
    help="Subjob sizing, for experiments: factoring (adaptive) or seed[:1-4] (fixed).",
)
@option(
    "--local",
    type=types.SlotsType(),
    is_flag=False,
    flag_value="cores",
    metavar="[N]",
    help="Search on N local threads (default: one per core). Implied without --peer, --tracker or a grid.",
)
@option("--name", metavar="TEXT", help="A name for the job.")
@option("--detach", is_flag=True, help="With --tracker: print the job id and exit. Reattach with zlb wait.")
@option(
    "--priority",
    type=types.NumberType(0, PRIORITY_MAX),
    show_default="5",
    help="With --tracker: 0 to 9. Jobs with a higher one go first.",
)
@option("--deadline", type=types.DurationType(), help="With --tracker: the job fails if it takes longer.")
@option("--dry-run", is_flag=True, help="Print the plan (probability, time, peers) without searching.")
@shared.peer_option(WHERE, "A running peer, like 127.0.0.1:7001. Repeatable; one is enough.")
@shared.tracker_option(WHERE, "A tracker, which keeps the job while you are away. Repeatable.")
@shared.state_dir_option(
    WHERE, "Where this machine keeps measured rates, compiled kernels, its key, and whom it trusts."
)
@option(
    "--json",
    heading=OUTPUT,
    is_flag=True,
    help="One JSON object per line: accepted, hit, accused, done; with -v also progress.",
)
@option(
    "--progress",
    type=click.Choice(["auto", "bar", "plain", "none"]),
    default="auto",
    help="How progress is shown, on stderr.",
)
@shared.common_options(OUTPUT, quiet="No summary, no progress.", verbose="Log peers and events to stderr.")
@click.pass_context
def submit(ctx: click.Context, /, **given: Any) -> None:
    """Search a range of integers for those whose hash ends in zeros, or is a given one.

    Each hit is a line on stdout: the integer, a tab, and its hash. Everything else goes to stderr.
    """
    options = read_options(ctx, given)
    destination = choose_destination(options)
    options, ignored = drop_inapplicable(options, destination)
    require_sense(options)
    if options.words is not None:
        from zlb.cli.commands.submit_words import search_words

        ctx.exit(search_words(options, destination))
    request, overlap = request_job(options)
    destination = _turn_to_grid(destination, options)
    checks, note = choose_checks(options, destination, request)
    options = replace(options, verify=checks)
    for line in filter(None, (*ignored, overlap)):
        shared.complain(ctx, f"warning: {line}")
    for line in filter(None, (note, warn_of_bad_odds(request))):
        if not options.quiet and not options.dry_run:
            shared.complain(ctx, line)
    if options.dry_run or options.verbose:
        _print_plan(ctx, request, destination, options)
    if options.dry_run:
        ctx.exit()
    if destination.trackers:
        from zlb.search.start import fit_to_trackers
        from zlb.tracker.tracker_client import TrackersUnreachable

        try:
            request = replace(request, job=fit_to_trackers(request.job, _oracle(request)))
        except ValueError as error:
            raise click.UsageError(f"--range: {error}") from None
        try:
            ctx.exit(_run_at_trackers(request, destination, options))
        except TrackersUnreachable as error:
            destination = _turn_to_known_peers(ctx, destination, options, error)
            timeout = min(filter(None, (options.timeout, options.deadline)), default=None)
            options = replace(options, timeout=timeout)
    try:
        ctx.exit(_run_here(request, destination, options))
    except ZlbError as error:
        is_of_grid = bool(destination.peers) and not destination.is_chosen
        if not is_of_grid or error.exit_code is not ExitCode.UNREACHABLE:
            raise
        if not options.quiet:
            shared.complain(ctx, "no other peer of the grid answers: this machine does it alone")
    ctx.exit(_run_here(request, Destination(), options))


def main() -> None:
    """The command `zlb-submit`."""
    if os.environ.get("_ZLB_SUBMIT_COMPLETE") == "zsh_source":
        from zlb.cli.options.completion import add_noglob_alias

        add_noglob_alias()
    submit(prog_name="zlb-submit")


def _turn_to_grid(destination: Destination, options: SubmitOptions) -> Destination:
    """Return the peers of this machine's grid if nobody chose a place, and there is a grid."""
    if destination.is_chosen:
        return destination
    return replace(destination, peers=find_grid_peers(options.state_dir))


def _print_plan(
    ctx: click.Context, request: JobRequest, destination: Destination, options: SubmitOptions
) -> None:
    """Print what to expect; with --verbose only who does the job, and in which pieces.

    Raise what the job would, if its certificate could not be written.
    """
    from zlb.cli.output import dry_run
    from zlb.drivers.runtime import count_cores
    from zlb.membership.peer_status import survey
    from zlb.tracker.tracker_client import find_peers

    if options.certificate is not None:
        from zlb.search.certificate_writer import require_writable

        require_writable(options.certificate)
    state = _open_state(destination, options)
    peers = destination.peers
    if destination.trackers:
        try:
            peers = find_peers(destination.trackers)
        except ZlbError as error:
            shared.complain(ctx, str(error))
            peers = state.find_peers()
    place = dry_run.Resources(
        destination.peers,
        destination.slots or count_cores(),
        state.rates().get(request.search.kernel_name),
        destination.trackers,
        tuple(survey(peers)),
    )
    if not options.dry_run:
        lines = dry_run.grid_lines(request, place, options.coordinator)
    elif options.json:
        lines = [dry_run.plan_json(request, place, options.verify, options.coordinator)]
    else:
        lines = dry_run.plan_lines(request, place, options.verify, options.coordinator)
    for line in lines:
        click.echo(line, err=not options.dry_run)


def _turn_to_known_peers(
    ctx: click.Context, destination: Destination, options: SubmitOptions, error: ZlbError
) -> Destination:
    """Return the peers of unreachable trackers that are known from before and answer.

    Raise `error` if there are none, or if the job was to outlive this process.
    """
    from zlb.membership.peer_status import survey

    known = _open_state(destination, options).find_peers()
    found = [] if options.detach else survey(known)
    if not found:
        raise error
    if not options.quiet:
        who = f"{len(found)} of {humanize.count(len(known), 'peer')} known from before"
        shared.complain(ctx, f"{error}: asking {who}; the job ends with this process")
    return Destination(peers=tuple(one.endpoint for one in found))


def _run_at_trackers(request: JobRequest, destination: Destination, options: SubmitOptions) -> int:
    """Hand the job to the trackers; return the exit code."""
    from zlb.cli.commands import tracked_job

    state = _open_state(destination, options)
    certificate = _open_certificate(request, state, options)
    with state:
        return tracked_job.submit(request, destination.trackers, options, certificate, state)


def _run_here(request: JobRequest, destination: Destination, options: SubmitOptions) -> int:
    """Coordinate the job in this process, to its end; return the exit code."""
    from zlb.cli.output.job_report import exit_code, name_cheats, open_report
    from zlb.cli.output.screen import open_screen
    from zlb.drivers.process_setup import prepare_process
    from zlb.search.checkpoint_file import SearchCheckpoint
    from zlb.search.run_submitter import SubmitterOptions, run_submitter

    state, oracle = _open_state(destination, options), _oracle(request)
    certificate = _open_certificate(request, state, options)
    checkpoint = SearchCheckpoint(request.job, options.checkpoint)
    checkpoint.load(oracle)
    checkpoint.save()
    how = SubmitterOptions(
        destination.peers, destination.slots, options.coordinator, options.timeout, resumed=checkpoint.resumed
    )
    with open_screen(request, options.output) as screen:
        cheats = name_cheats(state) if destination.peers else {}
        report = open_report(request, screen, options.output, max(len(destination.peers), 1), cheats)
        if checkpoint.done:
            report.on_resumed(sum(stop - start for start, stop in checkpoint.done))
        listen = report.on_event if certificate is None else certificate.listen(report.on_event)
        log_warnings_only = options.quiet or options.json
        try:
            with shared.log_lines(screen.note, log_warnings_only), stop_on_signals() as stop, state:
                prepare_process(None if destination.peers else state.kernel_dir())
                with checkpoint.record(listen) as record:
                    ended = run_submitter(request.job, oracle, how, state, record, stop)
        except ZlbError as error:
            if str(error) in report.refusals:  # it is on the screen already
                return error.exit_code
            raise
        report.end(ended)
        if certificate is not None:
            certificate.write(ended)
            if not options.quiet:
                screen.say(f"to check the certificate: {suggest('verify', certificate.path)}")
    if ended.status == "cancelled" and not options.quiet:
        from zlb.cli.output.resume_command import describe_resumption

        # Not through the screen, which shortens the keys in endpoints.
        if line := describe_resumption(click.get_current_context(), checkpoint, ended.hits):
            click.echo(line, err=True)
    return exit_code(ended)


def _open_state(destination: Destination, options: SubmitOptions) -> State:
    """Return what this machine remembers."""
    from zlb.drivers.state_dir import State

    return State(options.state_dir, destination.trackers)


def _oracle(request: JobRequest) -> Oracle:
    assert request.search.kernel is not None, "a submitter has the kernel of its job"
    return make_oracle(request.search.kernel, request.search.params)


def _open_certificate(request: JobRequest, state: State, options: SubmitOptions) -> CertificateWriter | None:
    """Return what will write the certificate, if one is asked for. Raise what makes that impossible."""
    if options.certificate is None:
        return None
    from zlb.search.certificate_writer import CertificateWriter

    word = _oracle(request).word
    return CertificateWriter(options.certificate, request.job, options.verify.text, word, state.path)


if __name__ == "__main__":
    main()
