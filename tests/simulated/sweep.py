"""Runs many seeds of a simulation, and stops at the first failure: `bin/sweep --help`."""

from __future__ import annotations

import sys

import click

from tests.simulated import founders, grid, raft, tracker, two_clusters
from zlb.sim.engine.faults import FAULT_MIX, LEASE_FAULTS

FAILURES = grid.GridFailure, raft.ReplicasFailure, tracker.TrackedFailure, two_clusters.ClustersFailure


@click.command(context_settings={"help_option_names": ["-h", "--help"], "show_default": True})
@click.option("--first", default=0, help="First seed.")
@click.option("--seeds", default=1000, help="How many seeds.")
@click.option(
    "--scenario",
    type=click.Choice(["grid", "replicas", "tracked", "clusters", "founders"]),
    default="grid",
    help="What is simulated.",
)
@click.option(
    "--faults",
    type=click.Choice(["seed", "mix", "leases"]),
    default="seed",
    help="For the grid: those of the seed; 20 % each of all messages lost, doubled and late; or failing lease holders.",
)
@click.option(
    "-v", "--verbose", is_flag=True, help="Write a line for each seed: digest, number of effects, results."
)
def main(first: int, seeds: int, scenario: str, faults: str, verbose: bool) -> None:
    """Simulate peers and jobs, replicas of a log, both together, two clusters that meet, or founders with different
    lists. Each seed has other faults, and everything is checked."""
    if faults != "seed" and scenario != "grid":
        raise click.UsageError("only the grid takes --faults")
    scenarios = {"replicas": _replicas, "tracked": _tracked, "clusters": _clusters, "founders": _founders}
    run = scenarios.get(scenario, {"seed": _grid, "mix": _mixed, "leases": _leases}[faults])
    for seed in range(first, first + seeds):
        try:
            line = run(seed)
        except FAILURES as failure:
            click.echo(str(failure), err=True)
            sys.exit(6)
        if verbose:
            click.echo(line)
    click.echo(f"{seeds} seeds passed")


def _grid(seed: int) -> str:
    return _describe(grid.run(seed))


def _mixed(seed: int) -> str:
    return _describe(grid.run(seed, faults=FAULT_MIX))


def _leases(seed: int) -> str:
    return _describe(grid.run(seed, faults=LEASE_FAULTS))


def _describe(outcome: grid.Outcome) -> str:
    ended = " ".join(f"{job}={status}" for job, status in outcome.ended.items())
    sent = f"{outcome.topology} {outcome.sent} sent {outcome.lost} lost {outcome.late} late"
    did = f"{outcome.digest} {outcome.effects} {ended} {sent} {outcome.recomputed} again, {outcome.subjobs} subjobs"
    return f"{outcome.seed} {did} {outcome.virtual_ns / 1e9:.1f}s"


def _replicas(seed: int) -> str:
    outcome = raft.run(seed)
    did = f"{outcome.operations} operations, {outcome.terms} terms"
    return f"{seed} {outcome.digest} {outcome.effects} {did} {outcome.virtual_ns / 1e9:.1f}s"


def _tracked(seed: int) -> str:
    outcome = tracker.run(seed)
    ended = " ".join(f"{job}={status}" for job, status in outcome.ended.items())
    did = f"{outcome.epochs} epochs, {outcome.again} again"
    return f"{seed} {outcome.digest} {outcome.effects} {ended} {did} {outcome.virtual_ns / 1e9:.1f}s"


def _clusters(seed: int) -> str:
    return _describe_clusters(two_clusters.run(seed))


def _founders(seed: int) -> str:
    return _describe_clusters(founders.run(seed))


def _describe_clusters(outcome: two_clusters.ClustersOutcome) -> str:
    return f"{outcome.seed} {outcome.digest} {outcome.effects} {outcome.virtual_ns / 1e9:.1f}s"


if __name__ == "__main__":
    main()
