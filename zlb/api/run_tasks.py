"""An alias of `zlb.tasks.run_tasks`."""

from zlb.tasks.submit import run_tasks

__all__ = ["run_tasks"]
