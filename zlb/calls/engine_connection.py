"""The version check on a cluster's workers. Every release imports it from here, whatever else has moved."""

from zlb.version import __version__


def _require_version(version: str) -> None:
    """Run in a worker. Other releases call this by name, and recognize the error by its `name`."""
    if version != __version__:
        raise ImportError(f"zlb {__version__}", name="zlb.version")
