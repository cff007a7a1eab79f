#!/usr/bin/env python3
"""Tests a real tracker cluster for linearizability: `record` what its clients see, then `check` the history.

A history has one JSON line for each operation, in any order, timed by one clock. The first argument is the key.

    {"client": "c1", "operation": "write", "arguments": ["x", 1], "result": null, "invoke_ns": 5, "return_ns": 20}
    {"client": "c2", "operation": "read", "arguments": ["x"], "result": 1, "invoke_ns": 8, "return_ns": 30}

Values are JSON scalars or arrays of them. A null `return_ns` means that the outcome is unknown: the operation may take
effect at any later time, or never. Refused operations are omitted; if in doubt, record an unknown outcome. Retries
within a session count as one operation. Equal timestamps count as overlapping, which can hide a violation, so a client
should start its next operation at least 1 ns later.

    Register     a job's priority, initially 5    read(key), write(key, value), compare_and_set(key, old, new)
    AppendLog    the jobs with one name           read(key), append(key, value) -> length, submit(key, value) -> value

To use another checker, partition by key. For Porcupine, give unknown outcomes a final `Return` time and an output that
the model always accepts. For Knossos, emit `:invoke` and `:ok` or `:info` events, with a new process number after each
`:info`.
"""

from zlb.cli.commands.tracker_history import check, record
from zlb.cli.options.command import group


@group("history", commands=[record, check])
def main() -> None:
    """Use a dedicated cluster without peers, because the clients submit jobs."""


if __name__ == "__main__":
    main()
