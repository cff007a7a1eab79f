"""Where a job of `zlb-submit` runs, and what of its options makes sense there."""

from __future__ import annotations

import click
from msgspec import Struct
from msgspec.structs import replace

from zlb.cli.options.job_request import JobRequest
from zlb.cli.options.submit_options import SubmitOptions
from zlb.cli.options.types import Verification
from zlb.core.config import Method, Scheme
from zlb.core.ids import Endpoint
from zlb.core.limits import TEXT_BYTES_MAX
from zlb.kernels import KernelError, load_kernel
from zlb.kernels.hashes.kernel import HashKernel

_OF_HASHES = ("difficulty", "target", "nbits", "at_least", "digest", "match", "encoding", "prefix", "suffix")
_OF_TRACKERS = ("detach", "priority", "deadline")


class Destination(Struct, frozen=True):
    """A job runs at `trackers`, on `peers`, or else in this process on `slots` threads (None: one per core).

    `is_chosen`: a person named the place; else peers of this machine's grid may do it, if there is one.
    """

    trackers: tuple[Endpoint, ...] = ()
    peers: tuple[Endpoint, ...] = ()
    slots: int | None = None
    is_chosen: bool = True


def choose_destination(options: SubmitOptions) -> Destination:
    """Return where the job runs: the command line wins over the environment, and there trackers over peers.

    Raise `click.UsageError` if the command line names two places.
    """
    places = {"local", "peer", "tracker"} & options.typed
    if len(places) > 1:
        first, second = sorted(places)[:2]
        raise click.UsageError(f"--{first} and --{second} cannot be combined")
    if "local" in places or (options.local is not None and not places):
        return Destination(slots=options.local or None)
    if options.tracker and "peer" not in places:
        return Destination(trackers=options.tracker)
    return Destination(peers=options.peer, is_chosen=bool(options.peer))


def drop_inapplicable(
    options: SubmitOptions, destination: Destination
) -> tuple[SubmitOptions, tuple[str, ...]]:
    """Return the options without environment settings that do not apply, and a warning for each of these.

    Raise `click.UsageError` if the command line asks for such a thing.
    """
    if destination.trackers and options.checkpoint is not None:
        raise click.UsageError(
            "--checkpoint and --tracker cannot be combined: trackers keep the progress themselves"
        )
    ignored: dict[str, str] = {}
    for name in () if destination.trackers else _OF_TRACKERS:
        if name in options.typed:
            raise click.UsageError(f"--{name} needs --tracker")
        if name in options.from_environment and (name != "detach" or options.detach):
            ignored[name] = f"--{name} needs --tracker"
    if options.algo is not None and not _hashes(options.algo):
        of_hashes = [name for name in _OF_HASHES if name in options.from_environment]
        ignored |= dict.fromkeys(of_hashes, f"kernel {options.algo} does not hash")
    nothing = {name: False if name == "detach" else None for name in ignored}
    warnings = tuple(f"ignoring ZLB_{name.upper()}: {why}" for name, why in ignored.items())
    return replace(options, **nothing), warnings


def require_sense(options: SubmitOptions) -> None:
    """Raise `click.UsageError` for options that contradict each other, or a name that cannot be shown."""
    if options.detach and options.timeout is not None:
        raise click.UsageError("--timeout and --detach cannot be combined; --deadline limits the job itself")
    if options.checkpoint is not None and options.certificate is not None:
        raise click.UsageError(
            "--checkpoint and --certificate cannot be combined: a certificate covers one run"
        )
    if options.scheme[0] is Scheme.ROUND_TRIP and options.chunk is not None:
        raise click.UsageError("--chunk and --scheme seed cannot be combined: that scheme sets the size")
    if options.name is not None:
        if len(options.name) > TEXT_BYTES_MAX:
            raise click.UsageError(f"--name is too long: {TEXT_BYTES_MAX} characters at most")
        if not options.name.isprintable():
            raise click.UsageError(f"--name {options.name!a} contains characters that cannot be printed")


def choose_checks(
    options: SubmitOptions, destination: Destination, request: JobRequest
) -> tuple[Verification, str]:
    """Return how results are checked, and a note if the kernel allows less than usual.

    Raise `click.UsageError` if it allows less than was asked for.
    """
    wanted, kernel = options.verify, request.search.kernel_name
    if wanted.method is Method.QUORUM and not (destination.peers or destination.trackers):
        raise click.UsageError(f"--verify {wanted.text} needs --peer or --tracker: this process is one peer")
    if wanted.method not in (Method.SHARES, Method.SPOT) or hasattr(request.search.kernel, "sampler"):
        return wanted, ""
    why = f"kernel {kernel} has no test samples, so only its hits can be checked"
    if "verify" in options.typed | options.from_environment:
        raise click.UsageError(
            f"--verify {wanted.text}: {why}. --verify quorum:2 has two peers search everything"
        )
    return Verification(
        Method.NONE, 1
    ), f"note: {why}. To have two peers search everything: --verify quorum:2"


def _hashes(kernel: str) -> bool:
    """Return whether that kernel hashes. An unknown one is reported later, with the installed ones."""
    try:
        return isinstance(load_kernel(kernel), HashKernel)
    except KernelError:
        return True
