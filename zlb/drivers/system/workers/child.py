"""Selects the worker's side for this system."""

import sys

if sys.platform == "win32":
    from zlb.drivers.system.workers.windows_child import WindowsLink as ParentLink
    from zlb.drivers.system.workers.windows_child import identify_machine
else:
    from zlb.drivers.system.workers.posix_child import ParentLink, identify_machine

__all__ = ["ParentLink", "identify_machine"]
