"""Submits single tasks and calls of named tasks.

They travel as a name and plain data, so any peer may run them without trusting the submitter. `protocols/balancing`
decides where single tasks run. Read `submit.py` first.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from zlb.core.events import TaskEnded
    from zlb.tasks.submit import make_task, run_tasks

__all__ = ["TaskEnded", "make_task", "run_tasks"]


def __getattr__(name: str) -> object:
    """Import on first use, because peers and `Grid` load this package at start-up."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from zlb.tasks import submit

    return getattr(submit, name)
