"""Selects the pool's side for this system."""

import sys

if sys.platform == "win32":
    from zlb.drivers.system.workers.windows_parent import WindowsEvents as ProcessEvents
    from zlb.drivers.system.workers.windows_parent import WindowsWorker as WorkerProcess
else:
    from zlb.drivers.system.workers.posix_parent import ProcessEvents, WorkerProcess

__all__ = ["ProcessEvents", "WorkerProcess"]
