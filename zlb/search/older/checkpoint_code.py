"""The kernel in a checkpoint of a release up to 0.14.0, which has fewer digests. Before 0.11.0 it has none."""

import logging
from collections.abc import Mapping
from pathlib import Path

from zlb.search.copies.kernel_code import INSTALLED, NOT_INSTALLED, UNKNOWN

UNRECORDED = (
    "checkpoint %s: an earlier release has written it without a record of all that the kernel reaches. "
    "If you have changed any of that since, delete the file"
)


def complete_parts(saved: Mapping[str, str], current: Mapping[str, str], path: Path) -> dict[str, str]:
    """Return the saved digests, with the current ones for the parts that their release did not record."""
    if INSTALLED in saved or not current:
        return dict(saved)
    recorded = {name: digest for name, digest in saved.items() if digest != UNKNOWN and name in current}
    if not saved or UNKNOWN in saved.values() or current[INSTALLED] != NOT_INSTALLED:
        logging.getLogger("zlb").warning(UNRECORDED, path)
    return {**current, **recorded}
