"""Everything that differs between Linux, macOS and Windows, one module per concern.

Code outside this package does not test the platform. Inside it, branches compare `sys.platform` directly, so that mypy
checks each against the right standard library. psutil is imported where it is used, to keep it out of start-up.
"""

import sys

from zlb.core.errors import ExitCode, ZlbError


def require_posix(feature: str) -> None:
    """Raise `ZlbError` (USAGE) on Windows."""
    if sys.platform == "win32":
        raise ZlbError(f"{feature} is not available on Windows; use Linux, macOS or WSL", ExitCode.USAGE)
