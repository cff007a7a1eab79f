"""What zlb's own functions need when they run as calls: the worker's variables, its deadlines, and their errors.

`commands/` uses it, in workers and in the submitter. `cli/` reads the errors.
"""

from typing import TYPE_CHECKING

from zlb.calls.forwarding import forward

if TYPE_CHECKING:
    from zlb.calls.exchange.command_errors import KILLED_BY_SIGNAL, CommandFailed, CommandNotFound
    from zlb.calls.exchange.host_variables import (
        LABELS_VARIABLE,
        THREAD_VARIABLES,
        belongs_to_host,
        is_at_home,
    )
    from zlb.calls.exchange.messages import CLEAN_UP_S
    from zlb.calls.exchange.results import REPORT_MARK
    from zlb.calls.packing.resources import WORKER_VARIABLES
    from zlb.calls.program.common.snapshots import read_only_types
else:
    __getattr__ = forward(
        {
            "zlb.calls.exchange.command_errors": ["KILLED_BY_SIGNAL", "CommandFailed", "CommandNotFound"],
            "zlb.calls.exchange.host_variables": [
                "LABELS_VARIABLE",
                "THREAD_VARIABLES",
                "belongs_to_host",
                "is_at_home",
            ],
            "zlb.calls.exchange.messages": ["CLEAN_UP_S"],
            "zlb.calls.exchange.results": ["REPORT_MARK"],
            "zlb.calls.packing.resources": ["WORKER_VARIABLES"],
            "zlb.calls.program.common.snapshots": ["read_only_types"],
        }
    )
