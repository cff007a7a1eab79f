"""`zlb bench`: how many integers this machine hashes in a given time on a given number of threads."""

from contextlib import closing
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import TYPE_CHECKING

import click

from zlb.cli.options import command as shared
from zlb.cli.options import types
from zlb.cli.options.command import option
from zlb.cli.options.hash_on import find_devices, hash_on_option
from zlb.cli.options.simd import simd_option
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.limits import SECOND

if TYPE_CHECKING:
    from zlb.kernels.devices.description import DeviceInfo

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
    help="Hash to measure, such as sha1 or md5; zlb kernels lists them.",
)
@simd_option(WHAT)
@hash_on_option(WHAT)
@shared.state_dir_option(WHAT, "Directory for compiled kernels and the measured rate that --dry-run uses.")
@option("--json", heading=OUTPUT, is_flag=True, help="One JSON object for the CPU, and one for each device.")
def bench(
    seconds: int, threads: int | None, algo: str, simd: str | None, hash_on: str, state_dir: Path, json: bool
) -> None:
    """Measure the hash rate of this machine. The devices of --hash-on are measured one after the other."""
    choice = find_devices(hash_on)
    if choice is None or choice.uses_cpu:
        _bench_cpu(seconds, threads, algo, simd, state_dir, json)
    elif threads or simd:
        click.echo("warning: --threads and --simd have no effect on a device", err=True)
    if choice is not None:
        passed = [_bench_device(device, algo, seconds, json) for device in choice.devices]
        if not all(passed):
            raise ZlbError("a device failed; please report the lines above", ExitCode.FAILED)


def _bench_device(device: DeviceInfo, kernel: str, aim_ns: int, json: bool) -> bool:
    """Return whether the device worked."""
    from zlb.cli.output import device_report
    from zlb.core.ids import RunId
    from zlb.core.work import Measure, Measured, Outcome
    from zlb.drivers.devices.process import DeviceProcess, describe_loss

    work = Measure(kernel, _pack_no_hit(kernel), 1, aim_ns)
    say = partial(click.echo, err=True)
    outcomes = SimpleQueue[Outcome]()
    process = DeviceProcess(
        device,
        lambda _, outcome: outcomes.put(outcome),
        lambda loss: say(describe_loss(device, loss)),
        nice=0,
    )
    with closing(process):
        process.run(RunId(1), work)
        outcome = outcomes.get()
    if not isinstance(outcome, Measured):
        say(f"{device.describe()}; {device_report.describe_system(device)}")
        return False
    if json:
        fields = {"event": "bench_device", "kernel": kernel, "seconds": aim_ns / SECOND}
        click.echo(shared.as_json(fields | device_report.make_device_fields(device, outcome)))
    else:
        click.echo("\n".join(device_report.list_device_lines(kernel, device, outcome)))
    return True


def _bench_cpu(
    seconds: int, threads: int | None, algo: str, simd: str | None, state_dir: Path, json: bool
) -> None:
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

    params = _pack_no_hit(kernel)
    with State(state_dir) as state:
        prepare_process(state.kernel_dir())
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


def _pack_no_hit(kernel: str) -> bytes:
    """Return parameters with which nothing is a hit. Raise `click.UsageError` for a kernel that does not hash."""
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
    return values.pack({"difficulty": found.algorithm.digest_bits})
