#!/usr/bin/env python3
"""Tests a real tracker cluster for linearizability: `record` what its clients see, then `check` the history."""

from zlb.cli.commands.tracker_history import check, record
from zlb.cli.options.command import group


@group("history", commands=[record, check])
def main() -> None:
    """See "Linearizability" in docs/internals/testing.md."""


if __name__ == "__main__":
    main()
