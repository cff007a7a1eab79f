"""The public exceptions, under the module name that pickles from zlb 0.1 use."""

from zlb.core.grid_errors import JobFailed, Refused, Unreachable, WorkerLost

__all__ = ["JobFailed", "Refused", "Unreachable", "WorkerLost"]
