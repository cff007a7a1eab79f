"""`zlb bench`: how many integers this machine hashes in a given time on a given number of threads."""

from __future__ import annotations

from pathlib import Path
from queue import SimpleQueue

import click

from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.options.command import option
from zlb.cli.options.simd import simd_option
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.limits import SECOND
from zlb.kernels.hashes.registry import describe_hashes

WHAT, OUTPUT = "What to measure", "Output"


@shared.command("bench")
@option(
    "-s",
    "--seconds",
    heading=WHAT,
    type=types.DurationType(),
    default="1s",
    help="Duration of the measurement: 5, 100ms, 1m.",
)
@option("-t", "--threads", type=types.SlotsType(), show_default="one per core", help="Number of threads.")
@option(
    "-a",
    "--algo",
    type=types.KernelType(),
    default="sha256",
    help=f"Hash to measure: {describe_hashes()}.",
)
@simd_option(WHAT)
@shared.state_dir_option(WHAT, "Directory for compiled kernels and the measured rate that --dry-run uses.")
@option("--json", heading=OUTPUT, is_flag=True, help="One JSON object.")
def bench(
    seconds: int, threads: int | None, algo: str, simd: str | None, state_dir: Path, json: bool
) -> None:
    """Measure the hash rate of this machine."""
    from zlb.core import humanize
    from zlb.drivers.runtime import count_cores

    threads = threads or count_cores()
    aim_s = seconds / SECOND
    with shared.log_lines(lambda line: click.echo(line, err=True), json):
        per_s = measure(algo, threads, seconds, state_dir, remember=simd is None)
    if json:
        fields = {"event": "bench", "kernel": algo, "threads": threads, "seconds": aim_s}
        click.echo(shared.as_json(fields | {"thread_per_s": per_s, "hashrate": per_s * threads}))
        return
    each = f"{humanize.number(int(per_s * aim_s))} integers in {humanize.seconds(aim_s)}"
    together = humanize.rate(per_s * threads)
    click.echo(f"{algo}: {each} on each of {humanize.count(threads, 'thread')}, {together} together")


def measure(kernel: str, threads: int, aim_ns: int, state_dir: Path, remember: bool = True) -> float:
    """Return integers a second of one thread while `threads` search for about `aim_ns`.

    With `remember`, save the rate if every core had a thread. Raise `click.UsageError` for a kernel that does not hash,
    `ZlbError` (FAILED) if the measurement failed.
    """
    from zlb.core.work import Measure, Measured, Outcome, Rate, WorkFailed
    from zlb.drivers.benchmark import RateMeasurement
    from zlb.drivers.process_setup import prepare_process
    from zlb.drivers.runtime import count_cores
    from zlb.drivers.state_dir import State
    from zlb.kernels import KernelError, load_kernel
    from zlb.kernels.hashes.kernel import HashKernel
    from zlb.wire import values

    try:
        found = load_kernel(kernel)
    except KernelError as error:
        raise click.UsageError(str(error)) from None
    if not isinstance(found, HashKernel):
        raise click.UsageError(
            f"kernel {kernel} cannot be measured, because its speed depends on its parameters: choose a hash"
        )
    with State(state_dir) as state:
        prepare_process(state.kernel_dir())
        params = values.pack({"difficulty": found.algorithm.digest_bits})  # nothing hits
        outcomes = SimpleQueue[Outcome]()
        measurement = RateMeasurement(Measure(kernel, params, threads, aim_ns), outcomes.put, nice=0)
        try:
            outcome = outcomes.get()
        finally:
            measurement.stop()
        if isinstance(outcome, WorkFailed):
            raise ZlbError(f"kernel {kernel} was not measured: {outcome.detail}", ExitCode.FAILED)
        assert isinstance(outcome, Measured)
        if remember and threads == count_cores():
            state.save([Rate(kernel, outcome.per_s)])
    return outcome.per_s
