"""Runs many seeds of a simulation, and stops at the first failure: `bin/sweep --help`."""

import sys

import click

from tests.sim_harness import (
    calls,
    feeds,
    founders,
    gateways,
    grid,
    jobs,
    lost_disks,
    mixed_work,
    night,
    overload,
    raft,
    requests,
    standby,
    tracker,
    two_clusters,
)
from tests.sim_harness.fault_mixes import (
    FAULT_MIX,
    LEASE_FAULTS,
)
from tests.sim_harness.scenario import ScenarioFailure

SCENARIOS = {
    "grid": grid,
    "replicas": raft,
    "tracked": tracker,
    "clusters": two_clusters,
    "founders": founders,
    "disks": lost_disks,
    "feeds": feeds,
    "gateways": gateways,
    "calls": calls,
    "mixed": mixed_work,
    "requests": requests,
    "night": night,
    "overload": overload,
    "jobs": jobs,
    "standby": standby,
}
GRID_FAULTS = {"mix": FAULT_MIX, "leases": LEASE_FAULTS}


@click.command(context_settings={"help_option_names": ["-h", "--help"], "show_default": True})
@click.option("--first", default=0, help="First seed.")
@click.option("--seeds", default=1000, help="How many seeds.")
@click.option(
    "--scenario",
    type=click.Choice(list(SCENARIOS)),
    default="grid",
    help="What is simulated.",
)
@click.option(
    "--faults",
    type=click.Choice(["seed", *GRID_FAULTS]),
    default="seed",
    help="For the grid: those of the seed; 20 % each of all messages lost, doubled and late; or failing lease holders.",
)
@click.option(
    "-v", "--verbose", is_flag=True, help="Write a line for each seed: digest, number of effects, results."
)
def main(first: int, seeds: int, scenario: str, faults: str, verbose: bool) -> None:
    """Simulate peers and jobs, replicas of a log, both together, two clusters that meet, founders with different lists,
    trackers that lose disks, feeds, Python calls, calls mixed with searches and tasks, requests, a night of long
    calls, a grid without CPU, or a detached job without or with a standby. Each seed has other faults."""
    if faults != "seed" and scenario != "grid":
        raise click.UsageError("only the grid takes --faults")
    options = {} if faults == "seed" else {"faults": GRID_FAULTS[faults]}
    for seed in range(first, first + seeds):
        try:
            outcome = SCENARIOS[scenario].run(seed, **options)
        except ScenarioFailure as failure:
            click.echo(str(failure), err=True)
            sys.exit(6)
        if verbose:
            click.echo(outcome)
    click.echo(f"{seeds} seeds passed")


if __name__ == "__main__":
    main()
