"""What `snakemake --executor zlb` adds to a job, beyond the Snakemake that runs it on the peer.

A chain of trivial jobs runs on a peer over loopback TCP. The figure is the time from the exit of one job's Snakemake
to the start of the next one's, so it includes the scheduling in the user's Snakemake. It needs the extra `snakemake`.
"""

import os
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

import click
from support import common

from tests.support.ports import free_ports

SNAKEFILE = """
for number in range(%d):
    rule:
        name: f"step{number}"
        input: f"{number - 1}.txt" if number else []
        output: f"{number}.txt"
        shell: "cat Snakefile {input} > {output}"
"""


def time_chain(directory: Path, jobs: int) -> list[float]:
    """Return the times at which each job's Snakemake has started and ended."""
    workflow = directory / "workflow"
    workflow.mkdir()
    (workflow / "Snakefile").write_text(SNAKEFILE % jobs)
    times = directory / "times"
    note = f"date +%s.%N >> {shlex.quote(str(times))}"
    options = "--executor", "zlb", "-j", "1", "--precommand", f"trap {shlex.quote(note)} EXIT; {note}"
    command = sys.executable, "-m", "snakemake", f"{jobs - 1}.txt", *options
    done = subprocess.run(command, cwd=workflow, capture_output=True, text=True, check=False)
    if done.returncode or "on this machine" in done.stderr:
        raise click.ClickException(done.stderr)
    return list(map(float, times.read_text().split()))


@click.command(help=__doc__)
@click.option("--jobs", default=10, show_default=True, type=click.IntRange(2))
def main(jobs: int) -> None:
    endpoint = f"tcp://127.0.0.1:{free_ports(1)[0]}"
    with tempfile.TemporaryDirectory() as directory:
        os.environ["ZLB_STATE_DIR"] = f"{directory}/state"
        command = sys.executable, "-m", "zlb", "peer", "--listen", endpoint, "--slots", "1", "--nice", "0"
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as peer:
            try:
                assert peer.stdout is not None
                peer.stdout.readline()
                os.environ["ZLB_PEERS"] = endpoint
                times = time_chain(Path(directory), jobs)
            finally:
                peer.terminate()
    figures = [
        {"seconds in Snakemake": end - start, "seconds until the next job": following - end}
        for start, end, following in zip(times[::2], times[1::2], times[2::2], strict=False)
    ]
    common.print_figures({"one job": figures})


if __name__ == "__main__":
    main()
